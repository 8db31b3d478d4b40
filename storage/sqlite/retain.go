package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Limits for one maintenance transaction. Bytes are limited as well as rows because a 1 MiB payload
// costs as much as a thousand small ones. A message above the byte limit gets its own transaction.
const (
	maintenanceRows  = 100
	maintenanceBytes = 4 << 20
)

// maintenancePause separates maintenance transactions. It exceeds the longest lock polling interval
// (1.5 * maxBusyPause), so that other processes can take the write lock.
const maintenancePause = 5 * time.Millisecond

// candidate is a message that was past retention when read without the write lock. Retain checks it
// again before deleting it.
type candidate struct {
	id    int64
	bytes int64
}

// find runs a query that returns the ids and payload sizes of messages past retention.
func (c *session) find(ctx context.Context, q query, a []any) ([]candidate, error) {
	var found []candidate
	err := c.each(ctx, q, a, func(rows *row) error {
		var f candidate
		err := rows.Scan(&f.id, &f.bytes)
		found = append(found, f)
		return err
	})
	return found, err
}

// inBatches calls fn for each transaction-sized batch of candidates, stopping at the first error.
func inBatches(ctx context.Context, found []candidate, fn func(ids []int64) error) error {
	for first := true; len(found) > 0; first = false {
		if !first {
			if err := pauseMaintenance(ctx); err != nil {
				return err
			}
		}
		n := core.Fit(found, maintenanceRows, maintenanceBytes, func(f *candidate) int64 { return f.bytes })
		if err := fn(core.Map(found[:n], func(f candidate) int64 { return f.id })); err != nil {
			return err
		}
		found = found[n:]
	}
	return nil
}

func pauseMaintenance(ctx context.Context) error { return classify(retry.Sleep(ctx, maintenancePause)) }

// Retain implements [storage.Maintenance]. It deletes up to p.Limit rows that are past retention:
// completed messages, then dead and cancelled ones, then settlement history. The result's Deleted
// field counts only messages. Retain takes the write lock only after a read finds rows to delete.
// An error does not undo earlier batches.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	var res storage.RetainResult
	var err error
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	left := p.Limit
	for _, kind := range []struct{ find, remove query }{
		{qRetainCompletedFind, qRetainCompletedDelete},
		{qRetainDeadFind, qRetainDeadDelete},
	} {
		if left == 0 {
			break
		}
		found, deleted, err := s.retainMessages(ctx, kind.find, kind.remove, left)
		res.Deleted += deleted
		if err != nil {
			return res, err
		}
		left -= found
	}
	if left > 0 {
		n, err := s.retainHistory(ctx, left)
		if err != nil {
			return res, err
		}
		left -= n
	}
	res.More = left == 0
	return res, nil
}

// retainMessages deletes up to limit messages that are past retention from one table. It returns
// how many it found and how many it deleted. The two differ if, for example, the retention period
// was extended after the search.
func (s *Store) retainMessages(ctx context.Context, find, remove query, limit int) (found, deleted int, err error) {
	var old []candidate
	err = s.read(ctx, "retain", func(c *session) (err error) {
		old, err = c.find(ctx, find, args(limit))
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	err = inBatches(ctx, old, func(ids []int64) error {
		n := 0
		err := s.writeAlone(ctx, "retain", func(txCtx context.Context, c *session) (txAction, error) {
			var err error
			n, err = c.deleteMessages(txCtx, remove, ids)
			return txAction(n > 0), err
		})
		if err == nil {
			deleted += n
		}
		return err
	})
	return len(old), deleted, err
}

// deleteMessages deletes messages with statement q and frees their idempotency keys. It returns the
// number of messages deleted.
func (c *session) deleteMessages(ctx context.Context, q query, ids []int64) (int, error) {
	list, err := toJSON(ids)
	if err != nil {
		return 0, err
	}
	type named struct {
		ref storage.Ref
		key string
	}
	var gone []named
	err = c.each(ctx, q, args(list), func(rows *row) error {
		var m named
		err := rows.Scan(&m.ref.QueueID, &m.ref.Position, &m.key)
		gone = append(gone, m)
		return err
	})
	if err != nil {
		return 0, err
	}
	for _, m := range gone {
		if m.key == "" {
			continue
		}
		if _, err := c.exec(ctx, qRetainKeyDelete, m.ref.QueueID, m.key, m.ref.Position); err != nil {
			return 0, err
		}
	}
	return len(gone), nil
}

// retainHistory deletes up to limit settlement records that are past retention (S5).
func (s *Store) retainHistory(ctx context.Context, limit int) (int, error) {
	exists := false
	err := s.read(ctx, "retain", func(c *session) error {
		var one int
		err := c.one(ctx, qRetainHistoryFind, nil, &one)
		if errors.Is(err, sql.ErrNoRows) {
			return nil
		}
		exists = err == nil
		return err
	})
	if err != nil || !exists {
		return 0, err
	}
	deleted := 0
	for deleted < limit {
		if deleted > 0 {
			if err := pauseMaintenance(ctx); err != nil {
				return deleted, err
			}
		}
		batch := min(limit-deleted, maintenanceRows)
		var n int64
		err := s.writeAlone(ctx, "retain", func(txCtx context.Context, c *session) (txAction, error) {
			var err error
			n, err = c.exec(txCtx, qRetainHistoryDelete, batch)
			return txAction(n > 0), err
		})
		if err != nil {
			return deleted, err
		}
		deleted += int(n)
		if n < int64(batch) {
			break
		}
	}
	return deleted, nil
}
