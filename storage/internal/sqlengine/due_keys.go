package sqlengine

import (
	"context"
	"database/sql"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeysFirstWake    statement = "keys_first_wake"
	qKeysWoken        statement = "keys_woken"
	qKeysNextWake     statement = "keys_next_wake"
	qQueuesWoken      statement = "queues_woken"
	qQueueKeysWoken   statement = "queue_keys_woken"
	qKeyWake          statement = "key_wake"
	qGroupsClaimed    statement = "groups_claimed"
	qQueueChangeKeys  statement = "queue_change_keys"
	qQueuesChanged    statement = "queues_changed"
	qQueueKeys        statement = "queue_keys"
	qQueueKeysAdvance statement = "queue_keys_advance"
)

// keyDriver implements core.KeyDriver for one call of SweepKeys.
type keyDriver struct {
	*Store

	pace func()
	// firstBatchWake receives the earliest wake time of a batch, which Woken reads along with the
	// keys' so that an idle call needs one statement.
	firstBatchWake *time.Time
}

func scanWoken(into *[]core.QueueKey) func(Row) error {
	return func(rows Row) error {
		var k core.QueueKey
		err := rows.Scan(&k.KeyID, &k.QueueID)
		*into = append(*into, k)
		return err
	}
}

// Woken implements core.KeyDriver.
func (s keyDriver) Woken(ctx context.Context, limit int) (out core.WokenKeys, err error) {
	err = s.read(ctx, "sweep keys", func(c *session) error {
		out = core.WokenKeys{}
		var first, firstBatch sql.NullTime
		err := c.one(ctx, qKeysFirstWake, nil, &out.Now, &first, &firstBatch, &out.HasChangedQueue)
		out.Now = out.Now.UTC()
		out.First = first.Time
		*s.firstBatchWake = utc(firstBatch)
		noneDue := !first.Valid || first.Time.After(out.Now)
		if err != nil || noneDue {
			out.Next = utc(first)
			return err
		}

		now := arg("now", s.engine.Values.Time(out.Now))
		return c.pipeline(ctx,
			queryStep(qKeysWoken, args(now, arg("limit", limit)), scanWoken(&out.Keys)),
			queryStep(qKeysNextWake, args(now), func(rows Row) error { return rows.Scan(&out.Next) }))
	})
	return out, err
}

// WokenByQueue implements core.KeyDriver.
func (s keyDriver) WokenByQueue(ctx context.Context, now time.Time, limit int) (keys []core.QueueKey, err error) {
	until := arg("now", s.engine.Values.Time(now))
	err = s.read(ctx, "sweep keys", func(c *session) error {
		keys = nil
		queues, err := c.queryIDs(ctx, qQueuesWoken, until)
		if err != nil {
			return err
		}

		return c.pipelineAll(ctx, core.Map(queues, func(id int64) step {
			params := args(arg("queue_id", id), until, arg("limit", max(limit/len(queues), 1)))
			return queryStep(qQueueKeysWoken, params, scanWoken(&keys))
		}))
	})
	return keys, err
}

// ClaimedGroups implements core.KeyDriver.
func (s keyDriver) ClaimedGroups(ctx context.Context, names []core.Key) (keys []core.QueueKey, err error) {
	err = s.read(ctx, "sweep keys", func(c *session) error {
		keys = nil
		var groups []*group
		changed := map[int64]bool{}
		err := c.each(ctx, qGroupsClaimed, args(c.names(names)), func(rows Row) error {
			var isChanged bool
			g := &group{}
			err := rows.Scan(&g.id, &g.key.QueueID, &g.key.Name, &isChanged, &g.Limit.MaxClaimsPerSecond, &g.hasOverrides)
			changed[g.id] = isChanged
			groups = append(groups, g)
			return err
		})
		if err == nil {
			err = c.applyOverrides(ctx, groups)
		}

		for _, g := range groups {
			if changed[g.id] || g.Limit.MaxClaimsPerSecond > 0 {
				keys = append(keys, core.QueueKey{KeyID: g.id, QueueID: g.key.QueueID, Name: g.key.Name})
			}
		}
		return err
	})
	return keys, err
}

// ChangedQueues implements core.KeyDriver.
func (s keyDriver) ChangedQueues(ctx context.Context) (queues []core.ChangedQueue, err error) {
	err = s.read(ctx, "sweep keys", func(c *session) error {
		queues = nil
		return c.each(ctx, qQueuesChanged, nil, func(rows Row) error {
			var q core.ChangedQueue
			err := rows.Scan(&q.QueueID, &q.Version, &q.After)
			queues = append(queues, q)
			return err
		})
	})
	return queues, err
}

// NextKeys implements core.KeyDriver.
func (s keyDriver) NextKeys(ctx context.Context, q core.ChangedQueue, limit int) (keys []core.QueueKey, err error) {
	params := args(arg("queue_id", q.QueueID), arg("after", s.engine.Values.Name(q.After)), arg("limit", limit))
	err = s.read(ctx, "sweep keys", func(c *session) error {
		keys = nil
		return c.each(ctx, qQueueKeys, params, func(rows Row) error {
			k := core.QueueKey{QueueID: q.QueueID}
			err := rows.Scan(&k.KeyID, &k.Name, &k.Blocked)
			keys = append(keys, k)
			return err
		})
	})
	return keys, err
}

// Advance implements core.KeyDriver.
func (s keyDriver) Advance(ctx context.Context, q core.ChangedQueue) error {
	params := args(arg("queue_id", q.QueueID), arg("version", q.Version), arg("after", s.engine.Values.Name(q.After)), arg("done", q.After == ""))
	return s.writeBulk(ctx, "sweep keys", func(c *session) (txAction, error) {
		_, err := c.exec(ctx, qQueueKeysAdvance, params...)
		return commit, err
	})
}

// OutdatedGroups implements core.KeyDriver.
func (s keyDriver) OutdatedGroups(ctx context.Context, ids []int64) (outdated []int64, err error) {
	err = s.read(ctx, "sweep keys", func(c *session) error {
		outdated = nil
		groups, err := c.planGroups(ctx, ids, trustCount)
		for _, g := range groups {
			if g.Outdated() {
				outdated = append(outdated, g.id)
			}
		}
		return err
	})
	return outdated, err
}

// Repair implements core.KeyDriver.
func (s keyDriver) Repair(ctx context.Context, ids []int64) (out core.RepairedKeys, err error) {
	s.pace()
	ready, err := s.change(ctx, "sweep keys", TxBulk, func(c *session) (txAction, error) {
		keys, groupIDs, err := c.splitKeys(ctx, ids)
		if err == nil {
			err = c.wakeKeys(ctx, keys.ids, time.Time{})
		}
		if err == nil {
			_, err = c.promote(ctx, keys)
		}
		if err != nil {
			return rollback, err
		}

		groups, err := c.advanceGroups(ctx, groupIDs)
		out = core.RepairedKeys{Locked: len(keys.ids), More: c.moreReplaced, NextWake: c.wake}
		for _, g := range groups {
			if slices.Contains(groupIDs, g.id) {
				out.Locked++
			}
			out.More = out.More || g.plan.More
			out.NextWake = core.Earlier(out.NextWake, g.plan.State.WakeTime)
		}
		return commit, err
	})
	if err != nil {
		return core.RepairedKeys{}, err
	}
	out.Ready = ready
	return out, nil
}

// wakeKeys sets the wake time of locked keys. The zero time clears it.
func (c *session) wakeKeys(ctx context.Context, ids []int64, at time.Time) error {
	return c.setWakeTimes(ctx, core.Map(ids, func(id int64) []any { return []any{id, optionalTime(at)} }))
}

// setWakeTimes sets the wake times of locked keys. Each row holds a key's id and its time.
func (c *session) setWakeTimes(ctx context.Context, rows [][]any) error {
	if len(rows) == 0 {
		return nil
	}
	return c.execExpect(ctx, qKeyWake, len(rows), c.list(rows))
}

// tryWake locks and wakes the given keys, and returns those that it could lock.
func (c *session) tryWake(ctx context.Context, keys map[int64]core.Key) ([]int64, error) {
	var locked lockedKeys
	if err := c.lockSorted(ctx, keys, skipLocked, &locked); err != nil {
		return nil, err
	}
	if len(locked.ids) == 0 {
		return nil, nil
	}

	now, err := c.now(ctx)
	if err != nil {
		return nil, err
	}
	return locked.ids, c.wakeKeys(ctx, locked.ids, now)
}

// changeKeys hands the keys that a change of q's settings affects to SweepKeys (G5, O7). If it cannot
// wake them one by one, it marks the queue as changed.
func (c *session) changeKeys(ctx context.Context, q *storage.Queue, to *storage.QueueSettings) error {
	all, names := core.KeyChanges(q.ID, &q.QueueSettings, to)
	if len(names) > 0 {
		ids := map[core.Key]int64{}
		if err := c.findKeys(ctx, names, ids); err != nil {
			return err
		}

		groups := make(map[int64]core.Key, len(ids))
		for name, id := range ids {
			groups[id] = name
		}
		woken, err := c.tryWake(ctx, groups)
		if err != nil {
			return err
		}
		all = all || len(woken) < len(groups)
	}

	if !all {
		return nil
	}
	_, err := c.exec(ctx, qQueueChangeKeys, arg("queue_id", q.ID))
	return err
}

// wakeBlocked wakes the ordering keys that expired dead letters block (O7), and returns the rows
// that can now be deleted. It omits those whose key it cannot lock.
func (c *session) wakeBlocked(ctx context.Context, queueID int64, rows []expiredRow) ([]expiredRow, error) {
	var names []core.Key
	expired := map[int64]core.Key{} // by position
	for _, o := range rows {
		if o.key != "" {
			name := core.Key{QueueID: queueID, Name: o.key}
			names = append(names, name)
			expired[core.PositionOf(o.id, true)] = name
		}
	}
	if len(names) == 0 {
		return rows, nil
	}

	ids := map[core.Key]int64{}
	if err := c.findKeys(ctx, core.SortKeys(names), ids); err != nil {
		return nil, err
	}
	states, err := c.readKeys(ctx, slices.Collect(maps.Values(ids)))
	if err != nil {
		return nil, err
	}

	blocked := map[int64]core.Key{}
	for _, k := range states {
		if name, ok := expired[k.blockedBy.Int64]; ok {
			blocked[k.id] = name
		}
	}

	woken, err := c.tryWake(ctx, blocked)
	for _, id := range woken {
		delete(blocked, id)
	}
	return slices.DeleteFunc(rows, func(o expiredRow) bool {
		_, busy := blocked[ids[core.Key{QueueID: queueID, Name: o.key}]]
		return busy
	}), err
}
