package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BulkResult, error) {
	seen := core.InState(p.Messages, storage.StatePending)
	res, err := s.changeInBulk(ctx, "reschedule", p.QueueID, seen, func(t *tx, _ *queue, batch []*message) error {
		for _, m := range batch {
			m.reschedule(p.ReadyTime.UTC(), t.now)
		}
		return nil
	})
	res.Ready = len(res.Changed) > 0
	return res, err
}
