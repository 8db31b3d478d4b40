package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Renew implements storage.Messages.
func (s *Store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	return s.claimWriter.Renew(ctx, p)
}

type renewArgs struct {
	heldArgs
	LeasesUS, MaxLeasesUS, MaxAttemptsUS []int64
	checkpointArgs
}

type renewRow struct {
	Now             time.Time
	Ord             int       // 0 if the statement locked none of the messages
	LeaseEnd        time.Time // zero if the lease had expired
	ClaimTime       time.Time
	CancelRequested bool
}

// TryRenew implements core.ClaimDriver with one statement.
func (s claimDriver) TryRenew(ctx context.Context, items []storage.Renewal, mode core.LockMode) (storage.RenewResult, error) {
	n := len(items)
	args := renewArgs{
		heldArgs:       newHeldArgs(n),
		LeasesUS:       make([]int64, n),
		MaxLeasesUS:    make([]int64, n),
		MaxAttemptsUS:  make([]int64, n),
		checkpointArgs: newCheckpointArgs(items),
	}
	for i, it := range items {
		args.add(it.Ref, it.Token)
		args.LeasesUS[i] = it.Lease.Microseconds()
		args.MaxLeasesUS[i] = it.MaxLease.Microseconds()
		args.MaxAttemptsUS[i] = it.MaxAttemptDuration.Microseconds()
	}

	renew := &s.sql.Renew
	if mode.WaitForRow {
		renew = &s.sql.RenewWait
	}

	out := storage.RenewResult{Items: make([]storage.Renewed, n)}
	reset := func() { clear(out.Items) }
	err := s.write(ctx, "renew", renew.each(args, reset, func(row *renewRow) error {
		out.Now = row.Now
		switch i := row.Ord - 1; {
		case i < 0:
		case row.LeaseEnd.IsZero():
			out.Items[i] = storage.Renewed{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
		default:
			out.Items[i] = core.Renewed(&items[i], row.ClaimTime, row.LeaseEnd, row.CancelRequested)
		}
		return nil
	}))
	return out, err
}
