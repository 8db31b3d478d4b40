package mongodb

import (
	"context"
	"errors"
	"fmt"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// TransactionSQL implements storage.ClientTx. It always returns storage.ErrNotSupported. On
// MongoDB, applications use package mongotx instead of SQL.
func (s *Store) TransactionSQL(string) (storage.TransactionSQL, error) {
	return storage.TransactionSQL{}, fmt.Errorf("%w: MongoDB has no SQL; use the Go package mongotx", storage.ErrNotSupported)
}

// Finish implements storage.ClientTx.
func (s *Store) Finish(ctx context.Context, p storage.FinishParams) (res storage.FinishResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	limit := min(max(p.Limit, 1), maintenanceBatch)
	found, _, err := search[message](ctx, s, tasks(taskFinish, limit))
	errs := []error{classify("finish", err)}
	discarded := false
	for _, refs := range batches(found) {
		var finished []storage.FinishedMark
		id := refs[0].QueueID
		err := s.write(ctx, "finish", id, func(t *tx, q *queue) error {
			finished = nil
			err := t.load(id, refs, false)
			for _, ref := range refs {
				if m := t.unlocked(ref); m != nil && m.Mark != nil {
					rec := t.finishMark(q, m)
					finished = append(finished, storage.FinishedMark{Ref: ref, Outcome: rec.Outcome, DeadReason: rec.DeadReason})
				}
			}
			return err
		})
		if errors.Is(err, storage.ErrQueueNotFound) {
			finished = nil
			err = s.discard(ctx, id, refs, &discarded)
		}
		errs = append(errs, stepError("finish", id, err))
		if err == nil && len(finished) > 0 {
			res.Finished = append(res.Finished, finished...)
			res.Ready = core.AddReady(res.Ready, res.Now, id)
		}
	}
	res.More = len(found) == limit && (len(res.Finished) > 0 || discarded)
	return res, errors.Join(errs...)
}

func (t *tx) finishMark(q *queue, m *message) core.Record {
	token := storage.Token(m.Token)
	rec := m.applyMark(q, t.now)
	t.record(q, m, token, rec)
	return rec
}

// Notify implements storage.Notifier. It does nothing, and replicas poll for new messages instead.
// MongoDB's change streams are unsuitable because they lag by many seconds whenever a shard is
// idle.
func (s *Store) Notify(context.Context, storage.Notice) error { return nil }

// Listen implements storage.Notifier.
func (s *Store) Listen(context.Context, func(storage.Notice), func(bool)) error {
	return storage.ErrNotSupported
}
