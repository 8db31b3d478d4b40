package sqlengine

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qPurgeCompletedLock   statement = "purge_completed_lock"
	qPurgeDeadLock        statement = "purge_dead_lock"
	qPurgePendingLock     statement = "purge_pending_lock"
	qPurgeCompletedDelete statement = "purge_completed_delete"
	qPurgePendingDelete   statement = "purge_pending_delete"
	qPurgeHistory         statement = "purge_history"
	qPurgeKeysLock        statement = "purge_keys_lock"
	qPurgeKeysExisting    statement = "purge_keys_existing"
	qPurgeKeysDelete      statement = "purge_keys_delete"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BatchResult, error) {
	return s.pager().Purge(ctx, p, s.purge)
}

func (s *Store) purge(ctx context.Context, t core.Table, f storage.ListMessagesParams, rows []core.Match) (storage.BatchResult, error) {
	// Deleting a pending message, or a dead letter that blocks its ordering key, can make the key's
	// next message claimable. Deleting a dead member can release a callback (F3). These cases
	// therefore require the lock on the key.
	needsKey := func(m core.Match) bool {
		return m.OrderingKey != "" && (t == core.Pending || t == core.Dead && (m.BlocksKey || storage.IsGroup(m.OrderingKey)))
	}
	out, _, err := s.changePage(ctx, "purge", f.QueueID, rows, needsKey, func(c *session, rows []core.Match, _ lockedKeys) (int, error) {
		return c.purge(ctx, t, f, rows)
	})
	return out, err
}

// lockedMatch is a message that a bulk operation has locked.
type lockedMatch struct {
	id, position   int64
	idempotencyKey string
}

// lockMatches locks and returns the messages that still match the filter. It skips locked rows.
func (c *session) lockMatches(ctx context.Context, t core.Table, f storage.ListMessagesParams, matches []core.Match) ([]lockedMatch, error) {
	filter, err := filterArgs(c.s.engine.Values, f)
	if err != nil || len(matches) == 0 {
		return nil, err
	}
	var rows []lockedMatch
	err = c.each(ctx, tableSQL[t].tryLock, append(filter, c.ids(core.MatchIDs(matches))), func(r Row) error {
		var m lockedMatch
		var orderingKey string
		var created time.Time
		err := r.Scan(&m.id, &created, &m.idempotencyKey, &orderingKey)
		m.position = core.PositionOf(m.id, orderingKey != "")
		if core.Matched(matches, m.id, created) {
			rows = append(rows, m)
		}
		return err
	})
	return rows, err
}

// purge deletes messages with their idempotency keys and settlement history, skipping locked rows.
// It returns the number deleted.
func (c *session) purge(ctx context.Context, t core.Table, f storage.ListMessagesParams, matches []core.Match) (int, error) {
	rows, err := c.lockMatches(ctx, t, f, matches)
	if err != nil {
		return 0, err
	}
	if rows, err = c.purgeIdempotencyKeys(ctx, f.QueueID, rows); err != nil || len(rows) == 0 {
		return 0, err
	}
	deleted := core.Map(rows, func(m lockedMatch) int64 { return m.id })
	if _, err := c.exec(ctx, qPurgeHistory, arg("queue_id", f.QueueID), c.ids(deleted)); err != nil {
		return 0, err
	}
	n, err := c.exec(ctx, tableSQL[t].purge, arg("queue_id", f.QueueID), c.ids(deleted))
	if err == nil && int(n) != len(deleted) {
		err = fmt.Errorf("purge: locked %d messages but deleted %d", len(deleted), n)
	}
	return int(n), err
}

// purgeIdempotencyKeys deletes the messages' idempotency keys and returns the messages that can now
// be deleted. It omits a message whose key another transaction has locked, because a transaction
// that has locked messages must not wait for a key (D12).
func (c *session) purgeIdempotencyKeys(ctx context.Context, queueID int64, rows []lockedMatch) ([]lockedMatch, error) {
	var list [][]any
	for _, m := range rows {
		if m.idempotencyKey != "" {
			list = append(list, []any{queueID, c.s.engine.Values.NameText(m.idempotencyKey), m.position})
		}
	}
	if len(list) == 0 {
		return rows, nil
	}
	locked, err := c.queryIDSet(ctx, qPurgeKeysLock, c.list(list))
	if err != nil {
		return nil, err
	}
	existing, err := c.queryIDSet(ctx, qPurgeKeysExisting, c.list(list))
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(k []any) bool { return !locked[k[2].(int64)] }) //nolint:forcetypeassert // Built above.
	if len(list) > 0 {
		if _, err := c.exec(ctx, qPurgeKeysDelete, c.list(list)); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(rows, func(m lockedMatch) bool { return existing[m.position] && !locked[m.position] }), nil
}
