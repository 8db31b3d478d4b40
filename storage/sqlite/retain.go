package sqlite

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Limits for one transaction of Sweep or Retain. Retain limits payload bytes as well as rows,
// because deleting a 1 MiB payload costs as much as deleting a thousand small ones.
const (
	maintenanceRows  = 100
	maintenanceBytes = 4 << 20
	// retainRows is the row limit for Retain. It is higher than Sweep's limit, maintenanceRows,
	// because deleting a row is cheap.
	retainRows = 500
)

// maintenancePause separates maintenance transactions. It exceeds the longest lock polling interval
// (1.5 * maxBusyPause), so that other processes can take the write lock.
const maintenancePause = 5 * time.Millisecond

// Retain implements [storage.Maintenance]. It takes the write lock only after a read has found rows
// to delete.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return s.retention.Retain(ctx, p)
}

// searchExpired implements core.Retention.Search, but reports the zero time instead of the
// timestamp of each queue's oldest expired row. Other backends start their index scan at that
// timestamp, to skip entries left by earlier deletions. SQLite leaves no such entries.
func (s *Store) searchExpired(ctx context.Context, k core.RowKind) (map[int64]time.Time, error) {
	found := map[int64]time.Time{}
	err := s.read(ctx, "retain: search", func(c *session) error {
		return c.each(ctx, qRetainSearch, args(k.String()), func(rows *row) error {
			var id int64
			err := rows.Scan(&id)
			found[id] = time.Time{}
			return err
		})
	})
	return found, err
}

// deleteExpired implements core.Retention.Delete.
func (s *Store) deleteExpired(ctx context.Context, k core.RowKind, queueID int64, _ time.Time, limit int) (b core.DeletedBatch, err error) {
	if err := retry.Sleep(ctx, maintenancePause); err != nil {
		return b, classify(err)
	}
	limit = min(limit, retainRows)
	q := [core.RowKinds]query{qRetainCompleted, qRetainDead, qRetainCancelled, qRetainHistory}[k]
	err = s.writeAlone(ctx, "retain", func(txCtx context.Context, c *session) (_ txAction, err error) {
		var n, bytes int64
		if k == core.HistoryRows {
			n, err = c.exec(txCtx, q, queueID, limit)
		} else {
			n, bytes, err = c.deleteMessages(txCtx, q, queueID, limit)
		}
		b = core.DeletedBatch{Rows: int(n), More: int(n) == limit || bytes >= maintenanceBytes}
		return txAction(n > 0), err
	})
	return b, err
}

// deleteMessages runs statement q, which deletes messages that are past their retention period, and
// frees their idempotency keys. It returns the number of messages and their total payload size.
func (c *session) deleteMessages(ctx context.Context, q query, queueID int64, limit int) (n, bytes int64, err error) {
	keys := map[int64]string{} // by position
	err = c.each(ctx, q, args(queueID, limit, maintenanceBytes), func(rows *row) error {
		var (
			position, size int64
			key            string
		)
		err := rows.Scan(&position, &key, &size)
		if n, bytes = n+1, bytes+size; key != "" {
			keys[position] = key
		}
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	for position, key := range keys {
		if _, err := c.exec(ctx, qRetainKeyDelete, queueID, key, position); err != nil {
			return 0, 0, err
		}
	}
	return n, bytes, nil
}
