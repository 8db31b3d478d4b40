package sqlengine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeyPage   statement = "key_page"
	qKeyDelete statement = "key_delete"
)

// SweepKeys implements storage.Maintenance. Its scan deletes unused ordering keys and repairs
// outdated ones. A key is outdated if one of its waiting messages should have been made claimable,
// or if the key still refers to a dead letter that no longer blocks it. A group is outdated if it
// should move a member, or has miscounted its admitted members.
//
// The scan reads a batch of keys without locking, and writes nothing if none needs a change.
// Otherwise it locks and rechecks the affected keys, skipping any that another transaction has
// locked. Transactions that committed before an error remain in effect.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	pace := s.sweepPacer(ctx)
	driver := keyDriver{Store: s, pace: pace, firstBatchWake: new(time.Time)}
	out, err := s.dueKeys.Sweep(ctx, driver, p)
	err = errors.Join(err, driver.sweepBatches(ctx, *driver.firstBatchWake, max(p.Limit, 1), &out))
	if err != nil {
		return out, err
	}
	if p.SkipScan {
		return out, nil
	}

	var idle, outdated, miscounted []int64
	limit := max(p.Limit, 1)
	err = s.read(ctx, "sweep keys", func(c *session) (err error) {
		out.Next = 0
		idle = nil
		outdated = nil
		miscounted = nil

		var page, keys, groupIDs []int64
		err = c.each(ctx, qKeyPage, args(arg("after", p.After), arg("limit", limit)), func(rows Row) error {
			var id int64
			var name string
			err := rows.Scan(&id, &name)
			page = append(page, id)
			if storage.IsGroup(name) {
				groupIDs = append(groupIDs, id)
			} else {
				keys = append(keys, id)
			}
			return err
		})
		if err != nil {
			return err
		}

		if len(page) == limit {
			out.Next = page[limit-1]
		}

		groups, err := c.planGroups(ctx, groupIDs, countUnlocked)
		if err != nil {
			return err
		}
		for _, g := range groups {
			switch {
			case g.Freed != 0:
				miscounted = append(miscounted, g.id)
			case g.Idle():
				idle = append(idle, g.id)
			case g.Outdated():
				outdated = append(outdated, g.id)
			}
		}

		states, err := c.readKeys(ctx, keys)
		for _, k := range states {
			switch {
			case k.idle():
				idle = append(idle, k.id)
			case k.stale(), k.replacing, k.needsPromotion() && (!k.head.Valid || k.pending):
				outdated = append(outdated, k.id)
			}
		}
		return err
	})
	if err != nil {
		return out, err
	}

	// Repair the outdated keys before deleting the unused ones, because an outdated key may be
	// preventing its messages from being claimed.
	if err := driver.repairScanned(ctx, outdated, trustCount, &out); err != nil {
		return out, err
	}

	// ErrLocked means that another transaction is changing a member of a group. That is not a
	// failure, because the next scan examines the group again.
	err = driver.repairScanned(ctx, idle, trustCount, &out)
	if err == nil || errors.Is(err, storage.ErrLocked) {
		err = driver.repairScanned(ctx, miscounted, countLocked, &out)
	}
	if errors.Is(err, storage.ErrLocked) {
		return out, nil
	}
	return out, err
}

// repairScanned calls repairKeys for ids, in several transactions, and updates out.
func (s keyDriver) repairScanned(ctx context.Context, ids []int64, mode countMode, out *storage.SweepKeysResult) error {
	for chunk := range slices.Chunk(ids, s.limits.SweepRows) {
		s.pace()
		var (
			removed int
			wake    time.Time
		)
		ready, err := s.change(ctx, "sweep keys", TxBulk, func(c *session) (_ txAction, err error) {
			removed, wake, err = c.repairKeys(ctx, chunk, mode)
			return commit, err
		})
		if err != nil {
			return &storage.StepError{Step: "keys", Err: err}
		}

		out.Removed += removed
		out.NextWake = core.Earlier(out.NextWake, wake)
		out.Ready = core.Union(out.Ready, ready...)
	}
	return nil
}

// splitKeys divides rows of ordering_key into ordering keys, which it locks if they are free, and
// groups, which come later in the lock order.
func (c *session) splitKeys(ctx context.Context, ids []int64) (keys lockedKeys, groups []int64, err error) {
	names, err := c.keyNames(ctx, ids)
	if err != nil {
		return keys, nil, err
	}

	for id, key := range names {
		if storage.IsGroup(key.Name) {
			groups = append(groups, id)
			delete(names, id)
		}
	}

	err = c.lockSorted(ctx, names, skipLocked, &keys)
	return keys, groups, err
}

// repairKeys locks the given ordering keys and groups, skipping any that are already locked. It
// deletes the unused ones and repairs the others. Deleting is safe even if another transaction has
// already looked up a key, because that transaction detects the deletion when it locks the key. wake
// is the earliest wake time of the groups.
func (c *session) repairKeys(ctx context.Context, ids []int64, mode countMode) (removed int, wake time.Time, err error) {
	keys, groupIDs, err := c.splitKeys(ctx, ids)
	if err != nil {
		return 0, wake, err
	}

	if _, err := c.promote(ctx, keys); err != nil {
		return 0, wake, err
	}
	states, err := c.readKeys(ctx, keys.ids)
	if err != nil {
		return 0, wake, err
	}

	if groupIDs, err = c.lockGroups(ctx, groupIDs); err != nil {
		return 0, wake, err
	}
	groups, err := c.planGroups(ctx, groupIDs, mode)
	if err != nil {
		return 0, wake, err
	}

	if err := c.changeGroups(ctx, groups); err != nil {
		return 0, wake, err
	}

	var idle [][]any
	for _, g := range groups {
		wake = core.Earlier(wake, g.plan.State.WakeTime)
		if g.Idle() {
			idle = append(idle, []any{g.id})
		}
	}
	for _, k := range states {
		if k.idle() {
			idle = append(idle, []any{k.id})
		}
	}

	return len(idle), wake, c.pipeline(ctx, c.writeSteps(qKeyDelete, idle)...)
}
