package sqlite

import (
	"context"
	"fmt"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BatchResult, error) {
	return s.pager().Purge(ctx, p, s.purge)
}

func (s *Store) purge(ctx context.Context, t core.Table, f storage.ListMessagesParams, scanned []core.Match) (storage.BatchResult, error) {
	return s.changePage(ctx, "purge", t, f, scanned, func(ctx context.Context, c *session, rows []core.Match) ([]int32, error) {
		return c.purge(ctx, t, f.QueueID, rows)
	})
}

// purge deletes messages and advances their ordering keys. The rows must have been selected under
// the current write lock.
func (c *session) purge(ctx context.Context, t core.Table, queueID int32, rows []core.Match) ([]int32, error) {
	positions := core.MatchIDs(rows)
	list, err := toJSON(positions)
	if err != nil {
		return nil, err
	}
	keys := make(keySet)
	switch t {
	case core.Completed:
	case core.Pending:
		keyed, err := c.keyedRows(ctx, list)
		if err != nil {
			return nil, err
		}
		keys.add(keyed)
	case core.Dead:
		// A dead message may be blocking its ordering key.
		if err := c.orderingKeys(ctx, queueID, rows, keys, false); err != nil {
			return nil, err
		}
	}
	n, err := c.deleteMessages(ctx, tableSQL[t].remove, positions)
	if err != nil {
		return nil, err
	}
	if n != len(positions) {
		return nil, fmt.Errorf("purge: %d messages picked, %d removed", len(positions), n)
	}
	if _, err := c.exec(ctx, qPurgeHistoryDelete, list); err != nil {
		return nil, err
	}
	return c.promote(ctx, keys.sorted())
}
