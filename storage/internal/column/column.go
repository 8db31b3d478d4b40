// Package column defines the message columns that all SQL backends store in the same way, and
// converts their values. See docs/internals/adding-a-message-field.md.
package column

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"iter"
	"unicode/utf8"

	"github.com/queuebox/queuebox/storage"
)

const (
	// Content lists the columns that accompany the payload from enqueue to delivery. Row scanners
	// read them in this order.
	Content = "content_type, attributes, metadata, flow"
	// lasting lists the columns that keep their values whenever a row moves between the message,
	// completed and dead tables.
	lasting = "queue_id, create_time, claim_time, worker_id, idempotency_key, " + Content + ", payload_bytes, payload"
	// Fixed lists the columns that keep their values when a message finishes.
	Fixed = lasting + ", limit_base"
	// Copied adds the columns that a renewal can change. The completed table has no checkpoint.
	Copied = Fixed + ", progress, checkpoint_data"
	// Redriven lists the columns that keep their values when a message is redriven.
	Redriven = lasting + ", progress, checkpoint_data"
)

// Encoded holds the columns of [Content] as they are stored.
type Encoded struct {
	ContentType                string
	Attributes, Metadata, Flow sql.NullString
}

// Columns yields the name and value of each column, in the order of [Content].
func (e Encoded) Columns() iter.Seq2[string, sql.NullString] {
	return func(yield func(string, sql.NullString) bool) {
		_ = yield("content_type", sql.NullString{String: e.ContentType, Valid: true}) &&
			yield("attributes", e.Attributes) && yield("metadata", e.Metadata) && yield("flow", e.Flow)
	}
}

// Targets returns the destinations for scanning the columns of [Content] into e.
func Targets(e *Encoded) []any { return []any{&e.ContentType, &e.Attributes, &e.Metadata, &e.Flow} }

// Encode encodes the content of m. It encodes a nil attribute map as NULL and an empty one as
// "{}" (E8).
func Encode(m *storage.NewMessage) (e Encoded) {
	e.ContentType = m.ContentType
	if m.Attributes != nil {
		data, _ := json.Marshal(m.Attributes) // cannot fail for a map of strings
		e.Attributes = sql.NullString{String: string(data), Valid: true}
	}
	if data := m.Metadata.Encode(); data != nil {
		e.Metadata = sql.NullString{String: string(data), Valid: true}
	}
	e.Flow = EncodeFlow(m.Flow())
	return e
}

// EncodeFlow returns the value of the flow column.
func EncodeFlow(f storage.Flow) sql.NullString {
	text := f.Encode()
	return sql.NullString{String: text, Valid: text != ""}
}

// EncodeAll calls [Encode] for each message.
func EncodeAll(messages []storage.NewMessage) []Encoded {
	all := make([]Encoded, len(messages))
	for i := range messages {
		all[i] = Encode(&messages[i])
	}
	return all
}

// Decode decodes the attributes and the metadata.
func (e Encoded) Decode() (map[string]string, storage.Metadata, error) {
	metadata := storage.DecodeMetadata([]byte(e.Metadata.String))
	if !e.Attributes.Valid {
		return nil, metadata, nil
	}
	attributes := map[string]string{}
	if err := json.Unmarshal([]byte(e.Attributes.String), &attributes); err != nil {
		return nil, metadata, fmt.Errorf("decode attributes: %w", err)
	}
	return attributes, metadata, nil
}

// DecodeInto is the inverse of [Encode].
func (e Encoded) DecodeInto(m *storage.Message) (err error) {
	m.ContentType = e.ContentType
	m.Flow = storage.DecodeFlow(e.Flow.String)
	m.Attributes, m.Metadata, err = e.Decode()
	return err
}

// outcomeBytes is the room that a message with a flow reserves in a claim response for the fields
// that are set after it is inserted, such as the outcome of the awaited group.
const outcomeBytes = 200

// DecodeIncoming decodes e into m and sets m.ContentHash and m.WireBytes. It is used for messages
// that a client transaction enqueued (E12). On entry, m.OrderingKey holds the stored key. It rejects
// text that is not valid UTF-8, because some engines cannot check that with a table constraint.
func (e Encoded) DecodeIncoming(m *storage.NewMessage) (err error) {
	m.ContentType = e.ContentType
	for _, text := range []struct{ column, value string }{
		{"content_type", m.ContentType},
		{"idempotency_key", m.IdempotencyKey},
		{"ordering_key", m.OrderingKey},
		{"group_key", m.GroupKey},
		{"batch_key", m.Batch.Key},
		{"flow", e.Flow.String},
		{"attributes", e.Attributes.String},
		{"metadata", e.Metadata.String},
	} {
		if !utf8.ValidString(text.value) {
			return fmt.Errorf("%s is not valid UTF-8", text.column)
		}
	}
	m.Attributes, m.Metadata, err = e.Decode()
	// The JSON text of a map is at least as long as its keys and values.
	const entryBytes = 16
	m.WireBytes = int64(storage.WireOverhead + len(m.Queue) + len(m.Payload) + len(m.ContentType) + len(m.IdempotencyKey) +
		len(m.OrderingKey) + len(e.Attributes.String) + len(e.Metadata.String) + entryBytes*(len(m.Attributes)+len(m.Metadata)))
	if e.Flow.String != "" {
		m.WireBytes += int64(len(e.Flow.String) + outcomeBytes)
	}
	m.WireBytes += int64(len(m.GroupKey) + len(m.Batch.Queue) + len(m.Batch.Key))
	m.SetOptions(storage.DecodeFlow(e.Flow.String))
	m.ContentHash = storage.ContentHash(m)
	return err
}
