package mongodb

import (
	"context"
	"errors"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// changeInBulk reloads messages and passes them to change, all in one transaction. It omits those
// that are no longer as they were seen or that another transaction has locked.
func (s *Store) changeInBulk(
	ctx context.Context, op string, queueID int64, seen []storage.Message, change func(*tx, *queue, []*message) error,
) (res storage.BulkResult, err error) {
	var last *tx
	seen = slices.DeleteFunc(seen, func(m storage.Message) bool { return m.Ref.QueueID != queueID })
	err = s.write(ctx, op, queueID, func(t *tx, q *queue) error {
		last = t
		res = storage.BulkResult{Now: t.now}
		if err := t.load(q.Queue, core.Refs(seen), false); err != nil {
			return err
		}

		var batch []*message
		for i := range seen {
			m := t.unlocked(seen[i].Ref)
			if m == nil || m.Mark != nil {
				continue
			}
			stored := m.public(view{q, t.now}, false)
			if core.Unchanged(&seen[i], &stored) {
				batch = append(batch, m)
			}
		}
		batch = batch[:core.Fit(batch, storage.MaxChange, core.TxBytes, func(m **message) int64 { return (*m).PayloadBytes })]

		for _, m := range batch {
			res.Changed = append(res.Changed, m.ref())
		}
		return change(t, q, batch)
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		now, err := s.Now(ctx)
		return storage.BulkResult{Now: now}, err
	}
	if err != nil {
		return storage.BulkResult{}, err
	}

	res.Ready = len(last.ready) > 0
	if keys := last.delayed; len(keys) > 0 {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			err = s.write(ctx, op, queueID, func(t *tx, q *queue) error {
				last = t
				return t.repair(q, keys)
			})
			return len(last.delayed) > 0, err
		})
	}
	return res, nil
}
