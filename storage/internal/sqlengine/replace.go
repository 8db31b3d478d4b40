package sqlengine

import (
	"context"
	"database/sql"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qReplaceFind        statement = "replace_find"
	qReplaceLock        statement = "replace_lock"
	qReplaceFindDead    statement = "replace_find_dead"
	qReplaceLockDead    statement = "replace_lock_dead"
	qReplaceDead        statement = "replace_dead"
	qReplaceFindRefused statement = "replace_find_refused"
	qReplaceRefused     statement = "replace_refused"
	qReplaceSet         statement = "replace_set"
	qReplaceRunning     statement = "replace_running"
	qReplacePlace       statement = "replace_place"
	qReplaceAdmit       statement = "replace_admit"
	qReplaceUnfinished  statement = "replace_unfinished"
	qReplaceLater       statement = "replace_later"
)

// version is a message that replaces the older messages of its ordering key (DB1).
type version struct {
	keyID int64
	key   string
	ref   storage.Ref
	flow  storage.Flow

	// The following fields are set by supersede. old describes the pending messages that it has
	// cancelled, and slot is the group in which one of them was admitted.
	old  []core.Replaced
	slot sql.NullString
	// left counts the older messages that were found but not locked.
	left int
}

// replace cancels the messages that the batch's new messages replace, and updates the heads of
// their ordering keys (DB1, DB2). Call it after insertNew, with the same keys.
func (b *batch) replace(ctx context.Context, keys map[core.Key]int64) error {
	last := map[int64]int{} // by key id, the last message that replaces others
	for _, i := range b.New {
		if m := &b.messages[i]; m.Replaces() && m.OrderingKey != "" && !b.ended[i] {
			last[keys[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}]] = i
		}
	}
	if len(last) == 0 {
		return nil
	}

	keyIDs := slices.Sorted(maps.Keys(last))
	versions := core.Map(keyIDs, func(id int64) *version {
		m := &b.messages[last[id]]
		return &version{keyID: id, key: m.OrderingKey, ref: b.Items[last[id]].Ref, flow: m.Flow()}
	})

	if err := b.replaceRefused(ctx, versions, last); err != nil {
		return err
	}
	found, err := b.session.supersede(ctx, versions, b.now)
	if err != nil {
		return err
	}
	if !found {
		return nil
	}

	var (
		places [][]any
		admit  []*version
	)
	set := make([][]any, 0, len(versions))
	for _, v := range versions {
		i := last[v.keyID]
		item := &b.Items[i]
		id := core.IDOf(item.Ref.Position)
		r := core.Replace(v.flow, item.ReadyTime, b.now, v.old)
		item.ReadyTime = r.ReadyTime.UTC()
		item.Replaced = len(v.old)
		set = append(set, []any{id, r.Flow.Encode(), jsonTime(r.ReadyTime)})

		if r.KeepsPlace {
			places = append(places, []any{id, jsonTime(r.ReadyTime)})
		}
		if r.KeepsPlace && v.slot.Valid && v.slot == b.ties[i].group {
			admit = append(admit, v)
		}
	}

	if err := b.session.pipeline(ctx, b.session.writeSteps(qReplaceSet, set)...); err != nil {
		return err
	}

	if _, err := b.session.promote(ctx, lockedKeys{ids: keyIDs}); err != nil {
		return err
	}
	if len(places) == 0 {
		return nil
	}

	if _, err := b.session.exec(ctx, qReplacePlace, b.session.list(places)); err != nil {
		return err
	}
	return b.session.takeSlots(ctx, admit)
}

// takeSlots gives each version the slot of the member that it has replaced. Otherwise a key that
// changes often would go to the back of the ready set each time (DB2).
func (c *session) takeSlots(ctx context.Context, versions []*version) error {
	taken := make([]int64, len(versions))
	steps := make([]step, len(versions))
	for i, v := range versions {
		steps[i] = execStep(qReplaceAdmit, &taken[i], arg("id", core.IDOf(v.ref.Position)))
	}

	err := c.pipelineAll(ctx, steps)
	for i, v := range versions {
		c.groups[core.Key{QueueID: v.ref.QueueID, Name: storage.GroupPrefix + v.slot.String}] -= taken[i]
	}
	return err
}

// replaceRefused marks the older versions that remain in the incoming table, even if they were retried
// since their refusal. Ingestion stores them as cancelled messages. last maps the id of a key to the
// index of its version.
func (b *batch) replaceRefused(ctx context.Context, versions []*version, last map[int64]int) error {
	c := b.session
	var marked [][]any
	handled := map[int64]bool{}
	for i := range b.rows {
		handled[b.rows[i].id] = true
	}

	err := c.pipelineAll(ctx, core.Map(versions, func(v *version) step {
		seq := int64(math.MaxInt64)
		if b.rows != nil {
			seq = b.rows[last[v.keyID]].id
		}
		params := args(arg("queue_id", v.ref.QueueID), arg("name", c.store.engine.Values.Name(v.key)), arg("seq", seq))
		return queryStep(qReplaceFindRefused, params, func(rows Row) error {
			var (
				id   int64
				flow sql.NullString
			)
			err := rows.Scan(&id, &flow)
			old := core.Superseded(storage.DecodeFlow(flow.String), v.ref)
			if old.ReplacePending && !handled[id] {
				handled[id] = true
				marked = append(marked, []any{id, old.Encode()})
			}
			return err
		})
	}))
	if err != nil {
		return err
	}
	if len(marked) == 0 {
		return nil
	}

	c.retriedIncoming = true
	_, err = c.exec(ctx, qReplaceRefused, c.list(marked))
	return err
}

// supersede replaces the live and dead messages that precede versions, and reports whether it found
// any. If some are locked, or there are too many, it leaves them to the next call of promote and
// wakes their key. The caller must update the heads of the keys.
func (c *session) supersede(ctx context.Context, versions []*version, now time.Time) (found bool, err error) {
	live := map[int64]*version{}
	dead := map[int64]*version{}
	steps := make([]step, 0, 2*len(versions))
	for _, v := range versions {
		id := arg("id", core.IDOf(v.ref.Position))
		limit := arg("limit", core.MaxReplaced+1)
		name := arg("name", c.store.engine.Values.Name(v.key))
		steps = append(steps,
			queryStep(qReplaceFind, args(arg("key_id", v.keyID), id, limit), v.scanOlder(live)),
			queryStep(qReplaceFindDead, args(arg("queue_id", v.ref.QueueID), name, id, limit), v.scanOlder(dead)))
	}
	if err := c.pipelineAll(ctx, steps); err != nil {
		return false, err
	}
	if len(live)+len(dead) == 0 {
		return false, nil
	}

	if err := c.supersedeLive(ctx, live, now); err != nil {
		return false, err
	}
	if err := c.supersedeDead(ctx, dead, now); err != nil {
		return false, err
	}

	var later [][]any
	for _, v := range versions {
		if v.left > 0 {
			c.wake = core.Earlier(c.wake, now)
			c.moreReplaced = c.moreReplaced || len(v.old) >= core.MaxReplaced-1
			// The new version may finish before the remaining messages are replaced, so store its
			// reference in the key's row.
			left := storage.Flow{ReplacedBy: v.ref}
			later = append(later, []any{v.keyID, left.Encode(), flag(true)})
		}
	}
	return true, c.pipeline(ctx, c.writeSteps(qReplaceLater, later)...)
}

// scanOlder returns a function that adds up to core.MaxReplaced ids to found.
func (v *version) scanOlder(found map[int64]*version) func(Row) error {
	n := 0
	return func(rows Row) error {
		var id int64
		err := rows.Scan(&id)
		v.left++
		n++
		if n <= core.MaxReplaced {
			found[id] = v
		}
		return err
	}
}

// supersedeLive cancels the pending messages among found, and marks the claimed versions.
func (c *session) supersedeLive(ctx context.Context, found map[int64]*version, now time.Time) error {
	if len(found) == 0 {
		return nil
	}

	var (
		set, running [][]any
		moves        []deadMove
	)
	err := c.each(ctx, qReplaceLock, args(c.ids(slices.Sorted(maps.Keys(found)))), func(rows Row) error {
		var (
			id             int64
			state, visible storage.State
			stage          int
			m              core.Replaced
			t              ties
		)
		if err := rows.Scan(t.after(&id, &state, &visible, &stage, &m.CreateTime, &m.ReadyTime, &m.Delivered)...); err != nil {
			return err
		}

		v := found[id]
		v.left--
		m.Flow = storage.DecodeFlow(t.flow.String)
		replaceable := visible == storage.StatePending || (m.Flow.ReplacePending && visible != storage.StateCompleted)
		if !replaceable {
			return nil
		}

		t.flow = sql.NullString{String: core.Superseded(m.Flow, v.ref).Encode(), Valid: true}
		set = append(set, []any{id, t.flow.String, jsonTime(m.ReadyTime)})
		if state != storage.StatePending {
			running = append(running, []any{id})
			return nil
		}

		m.Ready = stage == stageReady || t.waitsFor == waitsForSlot
		v.old = append(v.old, m)
		if t.waitsFor == waitsForNothing {
			v.slot = t.group
		}

		ref := storage.Ref{QueueID: v.ref.QueueID, Position: core.PositionOf(id, true)}
		moves = append(moves, deadMove{ref: ref, ties: t, state: storage.StateCancelled})
		return nil
	})
	if err != nil {
		return err
	}

	if err := c.pipeline(ctx, slices.Concat(c.writeSteps(qReplaceSet, set), c.writeSteps(qReplaceRunning, running))...); err != nil {
		return err
	}
	return c.moveToDead(ctx, now, moves)
}

// supersedeDead cancels the dead letters among found.
func (c *session) supersedeDead(ctx context.Context, found map[int64]*version, now time.Time) error {
	if len(found) == 0 {
		return nil
	}

	var cancelled [][]any
	err := c.each(ctx, qReplaceLockDead, args(c.ids(slices.Sorted(maps.Keys(found)))), func(rows Row) error {
		var (
			id   int64
			text string
		)
		if err := rows.Scan(&id, &text); err != nil {
			return err
		}

		v := found[id]
		v.left--
		flow := core.Superseded(storage.DecodeFlow(text), v.ref)
		cancelled = append(cancelled, []any{id, flow.Encode()})
		return nil
	})
	if err != nil {
		return err
	}

	return c.pipeline(ctx, c.writeSteps(qReplaceDead, cancelled, arg("now", c.store.engine.Values.Time(now)))...)
}

// resumeReplacing continues what supersede has left undone for the given locked keys.
func (c *session) resumeReplacing(ctx context.Context, keyIDs []int64) error {
	var (
		versions []*version
		now      time.Time
	)
	err := c.pipeline(ctx, clockStep(&now), queryStep(qReplaceUnfinished, args(c.ids(keyIDs)), func(rows Row) error {
		var (
			v    version
			text string
		)
		err := rows.Scan(&v.keyID, &v.key, &text)
		v.ref = storage.DecodeFlow(text).ReplacedBy
		versions = append(versions, &v)
		return err
	}), expectStep(qReplaceLater, len(keyIDs), c.ids(keyIDs)))
	if err != nil {
		return err
	}

	_, err = c.supersede(ctx, versions, now)
	return err
}
