package sqlite

import (
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Renew implements [storage.Messages]. Leases are checked only after the write lock is acquired, so
// a renewal that waits past its lease end fails (S13).
func (s *Store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	res := storage.RenewResult{Items: make([]storage.Renewed, len(p.Items))}
	err := s.write(ctx, "renew", func(txCtx context.Context, c *session) (txAction, error) {
		var err error
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		v := rollback
		for i, it := range p.Items {
			if err := ctx.Err(); err != nil {
				return rollback, err
			}
			if res.Items[i], err = c.renew(txCtx, it); err != nil {
				return rollback, err
			}
			if res.Items[i].Status == storage.ItemApplied {
				v = commit
			}
		}
		return v, nil
	})
	if err != nil {
		return storage.RenewResult{}, err
	}
	return res, nil
}

func (c *session) renew(ctx context.Context, it storage.Renewal) (storage.Renewed, error) {
	var leaseEnd, claimed sql.NullTime
	var cancelRequested bool
	a := args(it.Ref.QueueID, it.Ref.Position, it.Token[:], toMillis(it.Lease), toMillis(it.MaxLease), toMillis(it.MaxAttemptDuration))
	err := c.one(ctx, qRenew, a, &leaseEnd, &cancelRequested, &claimed)
	if err == nil {
		return core.Renewed(&it, claimed.Time, leaseEnd.Time, cancelRequested), nil
	}
	if !errors.Is(err, sql.ErrNoRows) {
		return storage.Renewed{}, err
	}
	facts, err := c.claimFacts(ctx, it.Ref, it.Token)
	return facts.Renewed(), err
}
