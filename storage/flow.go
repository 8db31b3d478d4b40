package storage

import (
	"encoding/json"
	"time"
)

// Flow holds a message's batch and debounce state. Backends store it as JSON in one column, which is
// NULL for the zero Flow.
type Flow struct {
	// Batch is the batch of which the message is a member.
	Batch BatchRef `json:"batch,omitzero"`
	// AfterBatch makes the message a callback of that batch of its own queue.
	AfterBatch     string `json:"after_batch,omitempty"`
	RequireSuccess bool   `json:"require_success,omitempty"`
	// Outcome is set when AfterBatch releases the message.
	Outcome *BatchOutcome `json:"outcome,omitempty"`

	ReplacePending bool  `json:"replace_pending,omitempty"`
	MaxDelayMillis int64 `json:"max_delay_ms,omitempty"`
	// First is the create time of the first message in a chain of replacements, in Unix
	// microseconds. It is 0 if this message replaced none.
	First int64 `json:"first,omitempty"`
	// ReplacedBy identifies the message that replaced this one.
	ReplacedBy Ref `json:"replaced_by,omitzero"`

	// GroupInherited and BatchInherited are set only in the incoming table. See [NewMessage].
	GroupInherited bool `json:"group_inherited,omitempty"`
	BatchInherited bool `json:"batch_inherited,omitempty"`
}

// Waits reports whether the message is a callback that its batch has not released.
func (f Flow) Waits() bool { return f.AfterBatch != "" && f.Outcome == nil }

// Revived returns what a redriven message keeps of f. A callback waits again.
func (f Flow) Revived() Flow {
	f.Outcome = nil
	return f
}

// CopyKind is the reason for which a message is copied.
type CopyKind int

// CopyKind values.
const (
	// CopyReplayed is a new message that an operator asks for.
	CopyReplayed CopyKind = iota + 1
	// CopyImported stands for the original, so it keeps its idempotency key and its times.
	CopyImported
	// CopyRouted is a router's follow-up, which inherits the group and the batch. It has no
	// idempotency key, because messages from different queues can have the same one.
	CopyRouted
)

// Copy returns what a copy of m keeps. No copy names a batch. ok is false if m is a callback whose copy
// would run without waiting for anything.
func (m *Message) Copy(kind CopyKind) (c NewMessage, ok bool) {
	c = NewMessage{
		Payload:     m.Payload,
		ContentType: m.ContentType,
		Attributes:  m.Attributes,
		Metadata:    m.Metadata,
		OrderingKey: m.OrderingKey,
		Priority:    m.Priority,
		Copied:      true,
	}
	switch kind {
	case CopyReplayed:
		c.GroupKey = m.GroupKey
		c.ReplacePending = m.Flow.ReplacePending
	case CopyImported:
		c.GroupKey = m.GroupKey
		c.ReplacePending = m.Flow.ReplacePending
		c.IdempotencyKey = m.IdempotencyKey
		c.AvailableTime = m.ReadyTime
		c.ExpireTime = m.ExpireTime
	case CopyRouted:
		c.ExpireTime = m.ExpireTime
	}
	return c, kind == CopyRouted || m.Flow.AfterBatch == ""
}

// Replaces reports whether inserting m replaces the older messages of its ordering key.
func (m *NewMessage) Replaces() bool { return m.ReplacePending && !m.Copied }

// Flow returns the flow state with which m is inserted.
func (m *NewMessage) Flow() Flow {
	return Flow{
		Batch:          m.Batch,
		AfterBatch:     m.AfterBatch,
		RequireSuccess: m.RequireSuccess,
		ReplacePending: m.ReplacePending,
		MaxDelayMillis: m.MaxDelay.Milliseconds(),
	}
}

// SetOptions sets the options of m that the SQL interface writes to the flow column of the incoming
// table. That table has columns of its own for the batch, which m must already have.
func (m *NewMessage) SetOptions(f Flow) {
	m.GroupInherited = f.GroupInherited
	m.BatchInherited = f.BatchInherited && m.Batch.Key != ""
	m.AfterBatch = f.AfterBatch
	m.RequireSuccess = f.RequireSuccess
	m.ReplacePending = f.ReplacePending
	m.MaxDelay = time.Duration(f.MaxDelayMillis) * time.Millisecond
}

// Encode returns the stored form of f, or "" if f is zero.
func (f Flow) Encode() string {
	if f == (Flow{}) {
		return ""
	}
	data, _ := json.Marshal(f) // cannot fail for these types
	return string(data)
}

// DecodeFlow is the inverse of [Flow.Encode]. Like [DecodeMetadata], it ignores malformed input.
func DecodeFlow(text string) Flow {
	if text == "" {
		return Flow{}
	}
	var f Flow
	_ = json.Unmarshal([]byte(text), &f)
	return f
}
