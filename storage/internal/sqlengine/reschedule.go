package sqlengine

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const qReschedule statement = "reschedule"

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BulkResult, error) {
	b := &bulk{op: "reschedule", queueID: p.QueueID, seen: core.InState(p.Messages, storage.StatePending), lockRows: qBulkLockLive}
	b.change = func(c *session, locked []lockedMessage, _ lockedKeys, out *storage.BulkResult) error {
		ready := out.Now
		delayed := p.ReadyTime.After(ready)
		if delayed {
			ready = p.ReadyTime
		}

		out.Changed = core.Refs(seenMessages(locked))
		ids := messageIDs(seenMessages(locked))
		err := c.execExpect(ctx, qReschedule, len(ids), c.ids(ids), arg("ready_time", s.engine.Values.Time(ready)), arg("delayed", delayed))
		if err != nil {
			return err
		}

		var moved []requeued
		for i, m := range locked {
			if m.ties.waitsFor < waitsForKey {
				moved = append(moved, requeued{ties: m.ties, queueID: p.QueueID, id: ids[i]})
			}
		}
		return c.awaitSlots(ctx, moved...)
	}

	out, _, err := s.changeInBulk(ctx, b)
	out.Ready = len(out.Changed) > 0
	return out, err
}
