package sqlengine

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const qReschedule statement = "reschedule"

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BatchResult, error) {
	return s.pager().Reschedule(ctx, p, s.reschedule)
}

// reschedule updates one batch of messages. It locks their ordering keys first. Otherwise a
// concurrent settlement with the same ordering key could find the key's next message locked by this
// transaction, and fail to make that message claimable.
func (s *Store) reschedule(ctx context.Context, p storage.RescheduleParams, rows []core.Match) (out storage.BatchResult, err error) {
	keyed := func(m core.Match) bool { return m.OrderingKey != "" }
	out, _, err = s.changePage(ctx, "reschedule", p.Filter.QueueID, rows, keyed, func(c *session, rows []core.Match, _ lockedKeys) (int, error) {
		locked, err := c.lockMatches(ctx, core.Pending, p.Filter, rows)
		if err != nil || len(locked) == 0 {
			return 0, err
		}
		now, err := c.now(ctx)
		if err != nil {
			return 0, err
		}
		ready := now
		delayed := p.ReadyTime.After(now)
		if delayed {
			ready = p.ReadyTime
		}
		ids := core.Map(locked, func(m lockedMatch) int64 { return m.id })
		return len(ids), c.execExpect(ctx, qReschedule, len(ids), c.ids(ids), arg("ready_time", s.engine.Values.Time(ready)), arg("delayed", delayed))
	})
	return out, err
}
