package sqlengine

import (
	"context"
	"database/sql"
	"maps"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qReplaceFind  statement = "replace_find"
	qReplaceLock  statement = "replace_lock"
	qReplaceSet   statement = "replace_set"
	qReplacePlace statement = "replace_place"
)

// replace cancels the messages that the batch's new messages replace, and updates the heads of
// their ordering keys (DB1, DB2). Call it after insertNew, with the same keys.
func (b *batch) replace(ctx context.Context, keys map[core.Key]int64) error {
	c, last := b.c, map[int64]int{} // by key id, the last message that replaces others
	for _, i := range b.New {
		if m := &b.messages[i]; m.ReplacePending && m.OrderingKey != "" {
			last[keys[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}]] = i
		}
	}
	keyIDs := slices.Sorted(maps.Keys(last))
	steps := make([]step, 0, len(keyIDs))
	var found []int64
	for _, key := range keyIDs {
		params := args(arg("key_id", key), arg("id", core.IDOf(b.Items[last[key]].Ref.Position)), arg("limit", core.MaxReplaced))
		steps = append(steps, queryStep(qReplaceFind, params, func(rows Row) error {
			found = append(found, 0)
			return rows.Scan(&found[len(found)-1])
		}))
	}
	if err := c.pipelineAll(ctx, steps); err != nil || len(found) == 0 {
		return err
	}
	var (
		old         = map[int64][]core.Replaced{}
		moves       []deadMove
		set, places [][]any
	)
	err := c.each(ctx, qReplaceLock, args(c.ids(found)), func(rows Row) error {
		var (
			id, key int64
			flow    sql.NullString
			m       core.Replaced
		)
		if err := rows.Scan(&id, &key, &flow, &m.CreateTime, &m.ReadyTime, &m.Ready); err != nil {
			return err
		}
		by := b.Items[last[key]].Ref
		m.Flow = storage.DecodeFlow(flow.String)
		m.Flow.ReplacedBy = by
		old[key] = append(old[key], m)
		set = append(set, []any{id, m.Flow.Encode(), jsonTime(m.ReadyTime)})
		moves = append(moves, deadMove{ref: storage.Ref{QueueID: by.QueueID, Position: core.PositionOf(id, true)}, state: storage.StateCancelled})
		return nil
	})
	if err != nil || len(moves) == 0 {
		return err
	}
	for _, key := range keyIDs {
		item := &b.Items[last[key]]
		r := core.Replace(b.messages[last[key]].Flow(), item.ReadyTime, b.now, old[key])
		item.ReadyTime = r.ReadyTime.UTC()
		set = append(set, []any{core.IDOf(item.Ref.Position), r.Flow.Encode(), jsonTime(r.ReadyTime)})
		if r.KeepsPlace {
			places = append(places, []any{core.IDOf(item.Ref.Position), jsonTime(r.ReadyTime)})
		}
	}
	if err := c.execExpect(ctx, qReplaceSet, len(set), c.list(set)); err != nil {
		return err
	}
	if err := c.moveToDead(ctx, b.now, moves); err != nil {
		return err
	}
	if _, _, err := c.promote(ctx, lockedKeys{ordering: keyIDs}); err != nil || len(places) == 0 {
		return err
	}
	_, err = c.exec(ctx, qReplacePlace, c.list(places))
	return err
}
