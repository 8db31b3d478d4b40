package sqlite

import (
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
)

// Cancel implements [storage.Operator]. It reads the message under the write lock, so the state
// cannot change before the commit.
func (s *Store) Cancel(ctx context.Context, p storage.CancelParams) (storage.CancelResult, error) {
	var res storage.CancelResult
	err := s.write(ctx, "cancel", func(txCtx context.Context, c *session) (txAction, error) {
		var err error
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		if res.Ref, err = c.cancelRef(txCtx, p); err != nil {
			return rollback, err
		}
		err = c.one(txCtx, qMessageState, args(res.Ref.QueueID, res.Ref.Position), &res.State)
		if errors.Is(err, sql.ErrNoRows) {
			return rollback, storage.ErrMessageNotFound
		}
		if err != nil {
			return rollback, err
		}
		return c.cancel(txCtx, &res)
	})
	if err != nil {
		return storage.CancelResult{}, err
	}
	return res, nil
}

// cancelRef resolves p to a reference. It does not check that the message still exists.
func (c *session) cancelRef(ctx context.Context, p storage.CancelParams) (storage.Ref, error) {
	if p.Ref != (storage.Ref{}) {
		if p.Ref.QueueID != p.QueueID {
			return storage.Ref{}, storage.ErrMessageNotFound
		}
		return p.Ref, nil
	}
	ref := storage.Ref{QueueID: p.QueueID}
	var hash []byte
	err := c.one(ctx, qIdempotencyGet, args(p.QueueID, p.IdempotencyKey), &ref.Position, &hash)
	if errors.Is(err, sql.ErrNoRows) {
		err = storage.ErrMessageNotFound
	}
	return ref, err
}

// cancel cancels an unclaimed message or flags a claimed one for cancellation (S14), and updates
// res. It does not change a finished message.
func (c *session) cancel(ctx context.Context, res *storage.CancelResult) (txAction, error) {
	if res.State != storage.StatePending && res.State != storage.StateProcessing {
		return rollback, nil
	}
	ended, ready, err := c.terminate(ctx, []int64{res.Ref.Position}, true)
	if err != nil {
		return rollback, err
	}
	if len(ended) > 0 {
		res.State, res.Ready = storage.StateCancelled, len(ready) > 0
		return commit, nil
	}
	n, err := c.exec(ctx, qCancelRequest, res.Ref.QueueID, res.Ref.Position)
	return txAction(n > 0), err
}
