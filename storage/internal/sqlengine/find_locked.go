package sqlengine

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// findLocked looks for messages whose ordering key, idempotency key or group is locked by another
// transaction. For each such message, it sets the status in out.Items to EnqueueLocked. It reports
// whether it found any. Its autocommit statements neither wait for locks nor keep them.
func (s *Store) findLocked(ctx context.Context, messages []storage.NewMessage) (out storage.EnqueueResult, found bool, err error) {
	var locked map[core.Key]bool // idempotency keys
	ordering := make(map[core.Key]bool)
	names := core.OrderingKeys(messages)
	for i := range messages {
		if m := &messages[i]; m.InGroup() {
			names = append(names, groupKey(m))
		}
	}
	names = core.SortKeys(names)

	err = s.read(ctx, "enqueue: find locked keys", func(c *session) error {
		locked = make(map[core.Key]bool)
		for i := range messages {
			name := core.Key{QueueID: messages[i].QueueID, Name: messages[i].IdempotencyKey}
			if _, known := locked[name]; known || name.Name == "" {
				continue
			}

			list := c.list([][]any{{name.QueueID, c.store.engine.Values.NameText(name.Name)}})
			err := c.each(ctx, qIdempotencyTryLock, args(list), func(Row) error { return nil })
			locked[name] = err != nil
			if err != nil && !s.runner.RowLocked(err) {
				return err
			}
		}

		clear(ordering)
		if err := c.findLockedOrderingKeys(ctx, names, ordering); err != nil {
			return err
		}

		out.Now, err = c.now(ctx)
		return err
	})
	if err != nil {
		return out, false, err
	}

	out.Items = make([]storage.Enqueued, len(messages))
	for i := range messages {
		m := &messages[i]
		busy := ordering[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}] || (m.InGroup() && ordering[groupKey(m)])
		if busy || locked[core.Key{QueueID: m.QueueID, Name: m.IdempotencyKey}] {
			out.Items[i].Status = storage.EnqueueLocked
			found = true
		}
	}
	return out, found, nil
}

// groupKey returns the name of the row of a member's group.
func groupKey(m *storage.NewMessage) core.Key {
	return core.Key{QueueID: m.QueueID, Name: storage.GroupPrefix + m.GroupKey}
}

// findLockedOrderingKeys sets locked[key] for each ordering key in names that another transaction
// has locked.
func (c *session) findLockedOrderingKeys(ctx context.Context, names []core.Key, locked map[core.Key]bool) error {
	if len(names) == 0 {
		return nil
	}

	byID := make(map[int64]core.Key)
	err := c.each(ctx, qKeyIDs, args(c.names(core.SortKeys(names))), func(rows Row) error {
		var id int64
		var n core.Key
		err := rows.Scan(&id, &n.QueueID, &n.Name)
		byID[id] = n
		locked[n] = true
		return err
	})
	if err != nil {
		return err
	}
	if len(byID) == 0 {
		return nil
	}

	ids := make([]int64, 0, len(byID))
	for id := range byID {
		ids = append(ids, id)
	}
	return c.each(ctx, qKeyTryLock, args(c.ids(ids)), func(rows Row) error {
		var id int64
		err := rows.Scan(&id)
		delete(locked, byID[id])
		return err
	})
}
