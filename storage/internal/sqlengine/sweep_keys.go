package sqlengine

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeyPage   statement = "key_page"
	qKeyDelete statement = "key_delete"
	qBlocked   statement = "blocked"
)

// SweepKeys implements storage.Maintenance. It deletes unused ordering keys and repairs outdated
// ones. A key is outdated if one of its waiting messages should have been made claimable, or if the
// key still refers to a dead letter that no longer blocks it. A group is outdated if it should
// admit or park a member, or release a callback.
//
// SweepKeys scans a batch of keys without locking, and writes nothing if none needs a change (C11).
// Otherwise it locks and rechecks the affected keys, skipping any that another transaction has
// locked. Transactions that committed before an error remain in effect.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	var (
		out            storage.SweepKeysResult
		idle, outdated []int64
	)
	limit := max(p.Limit, 1)
	err := s.read(ctx, "sweep keys", func(c *session) (err error) {
		out = storage.SweepKeysResult{}
		idle = nil
		outdated = nil
		if out.Now, err = c.now(ctx); err != nil {
			return err
		}
		var page, keys, groupIDs []int64
		err = c.each(ctx, qKeyPage, args(arg("after", p.After), arg("limit", limit)), func(rows Row) error {
			var id int64
			var n core.Key
			err := rows.Scan(&id, &n.QueueID, &n.Name)
			page = append(page, id)
			if storage.IsGroup(n.Name) {
				groupIDs = append(groupIDs, id)
			} else {
				keys = append(keys, id)
			}
			out.Queues = core.Union(out.Queues, n.QueueID)
			return err
		})
		if err != nil {
			return err
		}
		if len(page) == limit {
			out.Next = page[limit-1]
		}
		if p.After != 0 || out.Next != 0 {
			due, err := c.dueGroups(ctx, out.Now, limit)
			if err != nil {
				return err
			}
			groupIDs = slices.Compact(slices.Sorted(slices.Values(append(groupIDs, due...))))
		}
		groups, err := c.planGroups(ctx, groupIDs)
		if err != nil {
			return err
		}
		for _, g := range groups {
			switch {
			case g.idle():
				idle = append(idle, g.id)
			case g.needsChange():
				outdated = append(outdated, g.id)
			}
		}
		states, err := c.readKeys(ctx, keys)
		for _, k := range states {
			switch {
			case k.idle():
				idle = append(idle, k.id)
			case k.stale(), k.needsPromotion() && (!k.head.Valid || k.pending):
				outdated = append(outdated, k.id)
			}
		}
		return err
	})
	if err != nil {
		return storage.SweepKeysResult{}, err
	}
	pace := s.sweepPacer(ctx)
	// Repair the outdated keys before deleting the unused ones, because an outdated key may be
	// preventing its messages from being claimed.
	for chunk := range slices.Chunk(append(outdated, idle...), s.limits.SweepRows) {
		pace()
		var (
			removed int
			ready   []int64
		)
		err := s.writeBulk(ctx, "sweep keys", func(c *session) (_ txAction, err error) {
			removed, ready, err = c.repairKeys(ctx, chunk)
			return commit, err
		})
		if err != nil {
			return out, &storage.StepError{Step: "keys", Err: err}
		}
		out.Removed += removed
		out.Ready = core.Union(out.Ready, ready...)
	}
	return out, nil
}

// repairKeys locks the given ordering keys, skipping any that are already locked. It deletes the
// unused keys and repairs the others. Deleting is safe even if another transaction
// has already looked up a key, because that transaction detects the deletion when it locks the key.
func (c *session) repairKeys(ctx context.Context, keys []int64) (removed int, ready []int64, err error) {
	locked, err := c.lockKeyIDs(ctx, keys, skipLocked)
	if err != nil {
		return 0, nil, err
	}
	states, err := c.readKeys(ctx, locked.ordering)
	if err != nil {
		return 0, nil, err
	}
	groups, err := c.planGroups(ctx, locked.groups)
	if err != nil {
		return 0, nil, err
	}
	var idle []int64
	for _, g := range groups {
		if g.idle() {
			idle = append(idle, g.id)
		}
	}
	for _, k := range states {
		if k.idle() {
			idle = append(idle, k.id)
		}
	}
	if len(idle) > 0 {
		if err := c.execExpect(ctx, qKeyDelete, len(idle), c.ids(idle)); err != nil {
			return 0, nil, err
		}
	}
	if ready, _, err = c.updateHeads(ctx, slices.DeleteFunc(states, keyState.idle)); err != nil {
		return 0, nil, err
	}
	admitted, err := c.changeGroups(ctx, groups)
	return len(idle), core.Union(ready, admitted...), err
}

// Blocked implements storage.Inspector.
func (s *Store) Blocked(ctx context.Context, queueID int64) (blocked bool, err error) {
	err = s.read(ctx, "blocked", func(c *session) error {
		return c.one(ctx, qBlocked, args(arg("queue_id", queueID)), &blocked)
	})
	return blocked, err
}
