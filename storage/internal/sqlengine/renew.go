package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRenew           statement = "renew"
	qRenewCheckpoint statement = "renew_checkpoint"
	qRenewed         statement = "renewed"
)

// Renew implements storage.Messages.
func (s *Store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	return s.claimWriter.Renew(ctx, p)
}

// TryRenew implements core.ClaimDriver. It locks the rows, extends the leases and reads them back.
func (s claimDriver) TryRenew(ctx context.Context, items []storage.Renewal, mode core.LockMode) (storage.RenewResult, error) {
	claims := core.Map(items, func(it storage.Renewal) storage.HeldClaim { return storage.HeldClaim{Ref: it.Ref, Token: it.Token} })
	lock := qLeaseTryLock
	if mode.WaitForRow {
		lock = qLeaseLock
	}

	results := make([]storage.Renewed, len(items))
	var now time.Time
	err := s.write(ctx, "renew", func(c *session) (txAction, error) {
		clear(results)
		var locked []lockedClaim
		err := c.pipeline(ctx, queryStep(lock, args(c.list(c.claimsToLock(claims))), scanLockedClaims(&locked)))
		if err != nil {
			return rollback, err
		}
		if len(locked) == 0 {
			now, err = c.now(ctx)
			return rollback, err
		}

		renewals := make([][]any, len(locked))
		leases := make([][]any, len(locked))
		before := make(map[int]time.Time, len(locked))
		renew := qRenew
		for n, l := range locked {
			it := &items[l.item]
			before[l.item] = l.leaseEnd
			renewals[n] = append(c.claimRow(claims[l.item]), ceilDuration(it.Lease).Microseconds(), it.MaxLease.Microseconds(), it.MaxAttemptDuration.Microseconds())
			if it.Checkpoint.HasData || it.Checkpoint.HasProgress {
				renew = qRenewCheckpoint
				renewals[n] = withCheckpoint(c.store.engine.Values, renewals[n], it.Checkpoint)
			}
			leases[n] = []any{l.item, core.IDOf(it.Ref.Position)}
		}

		var n int64
		// Checkpoints can make the list too long for one statement.
		for fit := rowsPerList(renewals); fit < len(renewals); fit = rowsPerList(renewals) {
			var part int64
			if err := c.pipeline(ctx, execStep(renew, &part, c.list(renewals[:fit]))); err != nil {
				return rollback, err
			}
			n += part
			renewals = renewals[fit:]
		}

		var last int64
		err = c.pipeline(ctx, execStep(renew, &last, c.list(renewals)), queryStep(qRenewed, args(c.list(leases)), func(rows Row) error {
			var (
				k               int
				end             time.Time
				cancelRequested bool
				claimed         sql.NullTime
			)
			if err := rows.Scan(&now, &k, &end, &cancelRequested, &claimed); err != nil {
				return err
			}

			now = now.UTC()
			end = end.UTC()
			results[k] = core.Renewed(&items[k], claimed.Time, end, cancelRequested)
			someNotRenewed := int(n+last) < len(locked)
			expired := end.Equal(before[k]) && !end.After(now)
			if someNotRenewed && expired {
				// The lease has expired and this transaction has locked the row, so no concurrent
				// renewal can extend it. The claim is lost.
				results[k] = storage.Renewed{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
			}
			return nil
		}))
		return txAction(n+last > 0), err
	})
	return storage.RenewResult{Items: results, Now: now}, err
}
