package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BatchResult, error) {
	return s.pager().Redrive(ctx, p, s.redrive)
}

func (s *Store) redrive(ctx context.Context, p storage.RedriveParams, scanned []core.Match) (storage.BatchResult, error) {
	return s.changePage(ctx, "redrive", core.Dead, p.Filter, scanned, func(ctx context.Context, c *session, rows []core.Match) ([]int32, error) {
		return nil, c.redrive(ctx, p, rows)
	})
}

// redrive moves dead messages back to the message table. The rows must have been selected under the
// current write lock.
func (c *session) redrive(ctx context.Context, p storage.RedriveParams, rows []core.Match) error {
	keys := make(keySet)
	if err := c.orderingKeys(ctx, p.Filter.QueueID, rows, keys, true); err != nil {
		return err
	}
	list, err := toJSON(core.MatchIDs(rows))
	if err != nil {
		return err
	}
	copied, err := c.exec(ctx, qRedriveCopy, list, p.Delay.Nanoseconds(), p.Step.Nanoseconds(), p.MaxAttempts)
	if err != nil {
		return err
	}
	removed, err := c.exec(ctx, qRedriveDelete, list)
	if err == nil && (copied != removed || copied != int64(len(rows))) {
		err = fmt.Errorf("redrive: %d messages picked, %d copied, %d removed", len(rows), copied, removed)
	}
	if err == nil {
		_, err = c.promote(ctx, keys.sorted())
	}
	return err
}

// orderingKeys adds the ordering keys of finished messages to keys. A key without a row is created
// if add is set, and skipped otherwise.
func (c *session) orderingKeys(ctx context.Context, queueID int32, rows []core.Match, keys keySet, add bool) error {
	seen := make(map[string]bool)
	for _, m := range rows {
		if m.OrderingKey == "" || seen[m.OrderingKey] {
			continue
		}
		seen[m.OrderingKey] = true
		var id int64
		var behind bool
		a := args(queueID, m.OrderingKey)
		err := c.one(ctx, qOrderingKeyGet, a, &id, &behind)
		if errors.Is(err, sql.ErrNoRows) {
			if !add {
				continue
			}
			err = c.one(ctx, qOrderingKeyPut, a, &id)
		}
		if err != nil {
			return err
		}
		keys[id] = struct{}{}
	}
	return nil
}
