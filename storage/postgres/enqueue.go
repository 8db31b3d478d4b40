package postgres

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxInlinePayload is the size in bytes of the largest payload that stays in its message's row. See
// queries/payload.sql.
const maxInlinePayload = 512

// columns holds a batch of messages as one array per column, for use with unnest.
type columns struct {
	queueID                          []int64
	priority, maxAttempts, wireBytes []int32
	payload                          [][]byte
	contentType                      []string
	attributes, metadata, flow       []*string
	delay                            []*int64
	available, expire                []*time.Time
}

func columnsOf(messages []storage.NewMessage) columns {
	n := len(messages)
	c := columns{
		queueID: make([]int64, 0, n), priority: make([]int32, 0, n), maxAttempts: make([]int32, 0, n),
		wireBytes: make([]int32, 0, n), payload: make([][]byte, 0, n), contentType: make([]string, 0, n),
		attributes: []*string{}, metadata: []*string{}, flow: []*string{}, delay: make([]*int64, 0, n),
		available: make([]*time.Time, 0, n), expire: make([]*time.Time, 0, n),
	}
	for i := range messages {
		m := &messages[i]
		encoded := column.Encode(m)
		var delay *int64
		if m.Delay > 0 {
			us := m.Delay.Microseconds()
			delay = &us
		}
		payload := m.Payload
		if payload == nil {
			payload = []byte{} // nil would encode as NULL
		}
		c.queueID = append(c.queueID, m.QueueID)
		c.priority = append(c.priority, m.Priority)
		c.maxAttempts = append(c.maxAttempts, m.MaxAttempts)
		c.wireBytes = append(c.wireBytes, int32(min(max(m.WireBytes, int64(len(payload))), math.MaxInt32)))
		c.payload = append(c.payload, payload)
		c.contentType = append(c.contentType, m.ContentType)
		c.attributes = setText(c.attributes, i, n, encoded.Attributes)
		c.metadata = setText(c.metadata, i, n, encoded.Metadata)
		c.flow = setText(c.flow, i, n, encoded.Flow)
		c.delay = append(c.delay, delay)
		c.available = append(c.available, nullTime(m.AvailableTime))
		c.expire = append(c.expire, nullTime(m.ExpireTime))
	}
	return c
}

// setText sets element i of an array of n nullable strings. It allocates the array only when the
// first non-NULL value is set. An empty array is enough until then, because unnest pads short
// arrays with NULL.
func setText(array []*string, i, n int, value sql.NullString) []*string {
	if !value.Valid {
		return array
	}
	if len(array) == 0 {
		array = make([]*string, n)
	}
	text := value.String
	array[i] = &text
	return array
}

// sparseArgs returns the arguments of "enqueue". To save encoding and decoding, it lists each queue
// once and sends an empty array for a column that has only default values.
func (c columns) sparseArgs() []any {
	queues := make([]int64, 0, 1)
	var which []int32
	for i, id := range c.queueID {
		at := slices.Index(queues, id)
		if at < 0 {
			at = len(queues)
			queues = append(queues, id)
		}
		if at > 0 && which == nil {
			which = make([]int32, len(c.queueID))
			for k := range i {
				which[k] = 1 // all earlier messages belong to the first queue
			}
		}
		if which != nil {
			which[i] = int32(at + 1)
		}
	}
	return []any{
		queues, c.payload, nonNil(which), omitZeros(c.contentType), c.attributes, omitZeros(c.priority), omitZeros(c.delay),
		omitZeros(c.available), omitZeros(c.maxAttempts), omitZeros(c.expire), c.wireBytes, c.metadata, c.flow,
	}
}

// omitZeros returns an empty slice if every element is zero. Otherwise it returns its argument.
func omitZeros[T comparable](values []T) []T {
	var zero T
	for _, v := range values {
		if v != zero {
			return values
		}
	}
	return []T{}
}

// nonNil replaces a nil slice, which would encode as NULL, with an empty one.
func nonNil[T any](values []T) []T {
	if values == nil {
		return []T{}
	}
	return values
}

// inserted is the row that an enqueue statement returns for each new message.
type inserted struct {
	position int64
	ready    time.Time
	created  time.Time
}

func scanInserted(into *[]inserted) func(pgx.Rows) error {
	return scanEach(func() { *into = (*into)[:0] }, func(r pgx.Rows) error {
		row := rawRow(r)
		*into = append(*into, inserted{position: row.int(0), ready: row.time(1), created: row.time(2)})
		return row.err
	})
}

// Enqueue implements storage.Messages. It normally takes one round trip. If any message has an
// ordering or idempotency key, the whole batch goes through the additional statements that keys
// require. Messages without keys are not sent separately, because the batch must be atomic.
func (s *Store) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	if len(p.Messages) == 0 {
		now, err := s.Now(ctx)
		return storage.EnqueueResult{Now: now}, err
	}
	if p.FindLocked && p.LockWait > 0 {
		if out, found := s.findLocked(ctx, p.Messages); found {
			return out, nil
		}
	}
	for i := range p.Messages {
		// A replacement needs its position before the insert has returned, as an idempotency key does.
		if m := &p.Messages[i]; m.IdempotencyKey != "" || m.ReplacePending {
			return s.enqueueKeyed(ctx, p)
		}
	}
	c := columnsOf(p.Messages)
	rows := make([]inserted, 0, len(p.Messages))
	insert := step{sql: s.sql["enqueue"], args: c.sparseArgs(), scan: scanInserted(&rows)}
	var steps []step
	keys := orderingKeys(p.Messages)
	if len(keys) > 0 {
		steps = s.lockOrCreateKeys(keys, p.LockWait)
		which, parked := keys.indexes(p.Messages)
		insert.sql, insert.args = s.sql["enqueue_ordered"], append(insert.args, which, omitZeros(parked), []int64{}, []string{}, (*time.Time)(nil))
	} else if slices.ContainsFunc(c.payload, func(p []byte) bool { return len(p) > maxInlinePayload }) {
		insert.sql, insert.args = s.sql["enqueue_keyed"], append(insert.args, []int64{}, []string{}, (*time.Time)(nil))
	}
	steps = append(steps, s.blockQueueDeletion(c.queueID), insert)
	if err := s.write(ctx, "enqueue", append(steps, s.admitIf(keys.hasGroup(), nil)...)...); err != nil {
		return storage.EnqueueResult{}, mapMissingQueue("enqueue", err)
	}
	return insertedResult(p.Messages, rows)
}

// insertedResult returns the result of a batch in which every message was inserted.
func insertedResult(messages []storage.NewMessage, rows []inserted) (storage.EnqueueResult, error) {
	out := storage.EnqueueResult{Items: make([]storage.Enqueued, len(messages))}
	if len(rows) != len(messages) {
		return out, fmt.Errorf("postgres: enqueue: the database returned %d rows, expected %d", len(rows), len(messages))
	}
	// RETURNING has no guaranteed order, but positions increase in message order.
	slices.SortFunc(rows, func(a, b inserted) int { return int(a.position - b.position) })
	for i, row := range rows {
		out.Items[i] = storage.Enqueued{
			Status:    storage.EnqueueInserted,
			Ref:       storage.Ref{QueueID: messages[i].QueueID, Position: row.position, Created: row.created.UnixMicro()},
			State:     storage.StatePending,
			ReadyTime: row.ready.UTC(),
		}
		out.Now = row.created.UTC()
	}
	return out, nil
}

// orderingKeys returns the distinct stored keys of messages, in lock order.
func orderingKeys(messages []storage.NewMessage) namedKeys { return core.OrderingKeys(messages) }

// mapMissingQueue converts a NOT NULL violation on max_attempts to ErrQueueNotFound. The insert
// statements produce that null if the queue does not exist.
func mapMissingQueue(op string, err error) error {
	if nullColumn(err) == "max_attempts" {
		return fmt.Errorf("postgres: %s: %w", op, storage.ErrQueueNotFound)
	}
	return err
}
