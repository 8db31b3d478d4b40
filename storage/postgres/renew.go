package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Renew implements storage.Messages.
func (s *Store) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	return s.fence.Renew(ctx, p)
}

// TryRenew implements core.ClaimDriver with one statement.
func (s claimDriver) TryRenew(ctx context.Context, items []storage.Renewal, mode core.LockMode) (storage.RenewResult, error) {
	n := len(items)
	ids, positions, tokens := make([]int64, n), make([]int64, n), make([][16]byte, n)
	leases, maxLeases, maxDurations := make([]int64, n), make([]int64, n), make([]int64, n)
	for i, it := range items {
		ids[i], positions[i], tokens[i] = it.Ref.QueueID, it.Ref.Position, it.Token
		leases[i], maxLeases[i] = it.Lease.Microseconds(), it.MaxLease.Microseconds()
		maxDurations[i] = it.MaxAttemptDuration.Microseconds()
	}
	checkpoints := checkpointArgs(items, func(it *storage.Renewal) storage.Checkpoint { return it.Checkpoint })
	sql := s.sql["renew"]
	if mode.WaitForRow {
		sql = s.sql["renew_wait"]
	}
	out := storage.RenewResult{Items: make([]storage.Renewed, n)}
	err := s.write(ctx, "renew", step{
		sql: sql, args: append([]any{ids, positions, tokens, leases, maxLeases, maxDurations}, checkpoints...),
		scan: scanEach(func() { clear(out.Items) }, func(r pgx.Rows) error {
			row := rawRow(r)
			out.Now = row.time(0)
			switch i := row.int(1) - 1; {
			case i < 0: // the statement locked none of the messages
			case row.null(2):
				out.Items[i] = storage.Renewed{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
			default:
				out.Items[i] = core.Renewed(&items[i], row.time(4), row.time(2), row.bool(3))
			}
			return row.err
		}),
	})
	return out, err
}
