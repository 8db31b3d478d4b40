package sqlengine

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRedriveCopy statement = "redrive_copy"
	qDeadDelete  statement = "dead_delete"
)

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BatchResult, error) {
	return s.pager().Redrive(ctx, p, s.redrive)
}

func (s *Store) redrive(ctx context.Context, p storage.RedriveParams, rows []core.Match) (storage.BatchResult, error) {
	out, unpromoted, err := s.changePage(ctx, "redrive", p.Filter.QueueID, rows,
		func(m core.Match) bool { return m.OrderingKey != "" },
		func(c *session, rows []core.Match, k lockedKeys) (int, error) { return c.redrive(ctx, p, rows, k) })
	if err != nil || len(unpromoted) == 0 {
		return out, err
	}
	core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
		err = s.write(ctx, "redrive: promote", func(c *session) (txAction, error) {
			keys, err := c.lockKeyIDs(ctx, unpromoted, waitLocked)
			if err == nil {
				_, locked, err = c.promote(ctx, keys)
			}
			return commit, err
		})
		return locked, err
	})
	return out, nil
}

// redrive moves dead letters back to the message table, skipping locked rows, and returns how many
// it moved. The caller must have locked their ordering keys, and passes them in k.
func (c *session) redrive(ctx context.Context, p storage.RedriveParams, rows []core.Match, k lockedKeys) (int, error) {
	matches, err := c.lockMatches(ctx, core.Dead, p.Filter, rows)
	locked := make(map[int64]bool, len(matches))
	for _, m := range matches {
		locked[m.id] = true
	}
	if err != nil || len(locked) == 0 {
		return 0, err
	}
	// Read the clock once, after locking, so that every message's delay starts at the same time.
	now, err := c.now(ctx)
	if err != nil {
		return 0, err
	}
	moved := make([][]any, 0, len(locked))
	deleted := make([]int64, 0, len(locked))
	for _, m := range rows {
		id, keyID := m.ID, k.byName[core.Key{QueueID: p.Filter.QueueID, Name: m.OrderingKey}]
		if !locked[id] {
			continue
		}
		after := (p.Delay + time.Duration(len(moved))*p.Step).Microseconds()
		var groupID any
		if storage.IsGroup(m.OrderingKey) {
			groupID = keyID
		}
		moved = append(moved, []any{id, after, keyID, groupID})
		deleted = append(deleted, id)
	}
	v := c.s.engine.Values
	copied, err := c.exec(ctx, qRedriveCopy, c.list(moved), arg("now", v.Time(now)), arg("max_attempts", p.MaxAttempts))
	if err != nil {
		return 0, err
	}
	removed, err := c.exec(ctx, qDeadDelete, arg("queue_id", p.Filter.QueueID), c.ids(deleted))
	if err == nil && (copied != removed || int(copied) != len(moved)) {
		err = fmt.Errorf("redrive: locked %d messages but copied %d and deleted %d", len(moved), copied, removed)
	}
	return len(moved), err
}
