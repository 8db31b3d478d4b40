package core

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

// ToInsert returns the messages with which an import begins. A backend inserts them as Enqueue does.
// In the same transaction, it then writes the other fields of [storage.Imported], finishes the
// messages that have a final state and blocks the keys of [Blockers]. Only after that does it
// update the heads of ordering keys and advance groups.
func ToInsert(imported []storage.Imported) []storage.NewMessage {
	messages := make([]storage.NewMessage, len(imported))
	for i := range imported {
		from := &imported[i]
		m := from.NewMessage
		m.Copied = true
		m.WireBytes += int64(len(from.Checkpoint)) // a delivery carries the checkpoint (C13)
		messages[i] = m
	}
	return messages
}

// HasPast reports whether m differs from the row that inserting it creates.
func HasPast(m *storage.Imported) bool {
	return m.Attempt != 0 || m.WorkerID != "" || !m.ClaimTime.IsZero() || m.LastError != "" || m.ReasonCode != "" ||
		len(m.FailedAttempts) > 0 || len(m.Checkpoint) > 0 || m.Progress != ""
}

// Blockers returns the index of the first inserted message of each ordering key that has BlocksKey.
// In a BLOCK_ON_DEAD queue it blocks its key (O7), unless an earlier message already does: a later
// blocker would let the messages between the two pass.
func Blockers(imported []storage.Imported, inserted []int) (first []int) {
	seen := map[string]bool{}
	for _, i := range inserted {
		m := &imported[i]
		if m.BlocksKey && !seen[m.OrderingKey] {
			seen[m.OrderingKey] = true
			first = append(first, i)
		}
	}
	return first
}

// Preview returns the result of a dry run of the plan.
func (p *EnqueuePlan) Preview() []storage.Enqueued {
	if p.Reused {
		return p.Items
	}
	for _, i := range p.New {
		p.Inserted(i, storage.Ref{}, time.Time{})
	}
	return p.Items
}
