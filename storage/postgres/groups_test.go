package postgres_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func inGroup(_ int, m *storage.NewMessage) { m.GroupKey = "tenant" }

// Completing a member reads no other admitted member, and does not write the group's row (G1).
//
// Rules: G1
func TestGroups_MemberCostDoesNotGrowWithLimit(t *testing.T) {
	const samples = 20
	cost := func(limit int32) float64 {
		d := newDatabase(t, false)
		newCounter(t, d)
		q := d.limitedQueue(t, limit)
		enqueue(t, d.store, q.ID, 2100, inGroup)
		held := claim(t, d.store, q.ID, int(limit)-1, time.Hour)
		require.Len(t, held, int(limit)-1)
		var blocks float64
		versions := map[string]bool{}
		for i := range samples + 1 {
			done := completions(claim(t, d.store, q.ID, 1, time.Hour))
			d.exec(t, resetStats)
			settle(t, d.store, done...)
			if i > 0 { // the first plans the statements
				blocks += d.allBlocks(t)
			}
			versions[d.lines(t, "SELECT concat(k.xmin, c.xmin) FROM queuebox.ordering_key k, queuebox.group_count c")[0]] = true
		}
		require.Less(t, len(versions), samples/4, "only raising the bounds writes the row")
		return blocks / samples
	}
	small := cost(8)
	large := cost(2000)
	t.Logf("buffers per completion: %.0f with N = 8, %.0f with N = 2,000", small, large)
	require.LessOrEqual(t, large, 1.5*small)
}

// Each scan of members or callbacks keeps to its own index, even if the planner expects no rows.
func TestGroups_MemberScansUseTheirIndexes(t *testing.T) {
	d := newDatabase(t, false)
	d.fill(t, queue(t, d.store, "drained").ID, 2000, pendingShape)
	d.exec(t, "DELETE FROM queuebox.message")
	d.exec(t, "VACUUM (TRUNCATE FALSE, ANALYZE) queuebox.message")
	p := newPlanner(t, d)
	for name, want := range map[string][]string{
		"group_read":       {"message_admitted", "message_deferred", "message_waiting"},
		"group_read_short": {"message_deferred", "message_waiting"},
		"largest_groups":   {"message_waiting"},
		"callbacks_lock":   {"message_callback"},
		"sample_callbacks": {"message_callback"},
		"sample_delayed":   {"message_deferred", "message_delayed"},
		"count_parked":     {"message_callback", "message_deferred", "message_parked", "message_waiting"},
		"replace_lock":     {"dead_pkey", "dead_replaceable", "incoming_replaceable", "message_head", "message_parked", "message_pkey"},
		"batch_read":       {"incoming_batch"},
	} {
		prepared, err := p.conn.Prepare(t.Context(), name, p.statements[name])
		require.NoError(t, err)
		plan := p.explain(t, name, slices.Repeat([]string{"NULL"}, len(prepared.ParamOIDs))...)
		requireIndexPlan(t, name, plan)
		var used []string
		plan.walk(func(n planNode) {
			if n.Index != "" && slices.Contains([]string{"message", "dead", "incoming"}, n.Table) {
				used = append(used, n.Index)
			}
		})
		slices.Sort(used)
		require.Equal(t, want, slices.Compact(used), name)
	}
}

// Members that start to wait before the point at which their group's scans begin are still
// admitted, and in order (G2).
//
// Rules: G2
func TestGroups_MembersBeforeTheScanBoundAreAdmitted(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 100)
	enqueue(t, d.store, q.ID, 100, inGroup)
	enqueue(t, d.store, q.ID, 100, inGroup)
	setLimit := func(limit int32) {
		set := q.QueueSettings
		set.PerGroup.MaxInFlight = limit
		_, err := d.store.UpdateQueue(t.Context(), q.Name, set, 0)
		require.NoError(t, err)
		_, err = d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true})
		require.NoError(t, err)
	}
	first := d.lines(t, "SELECT min(position)::text FROM queuebox.message WHERE stage = 3")
	setLimit(199)
	require.Equal(t, first, d.lines(t, "SELECT first_waiting -> 1 ->> 'position' FROM queuebox.ordering_key"), "the bound has been raised")

	setLimit(1) // earlier members wait again
	want := d.lines(t, "SELECT position::text FROM queuebox.message m ORDER BY m.position LIMIT 3")
	for range want {
		settle(t, d.store, completions(claim(t, d.store, q.ID, 10, time.Minute))...)
	}
	require.Equal(t, want, d.lines(t, "SELECT position::text FROM queuebox.completed c ORDER BY c.position"))
}

// The scan of all keys corrects the number of admitted members, in either direction (G1).
//
// Rules: G1
func TestGroups_ScanRepairsTheAdmittedCount(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 2)
	enqueue(t, d.store, q.ID, 5, inGroup)
	for _, wrong := range []string{"0", "7"} {
		d.exec(t, "UPDATE queuebox.group_count SET admitted = "+wrong)
		_, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
		require.NoError(t, err)
		require.Equal(t, []string{"2"}, d.lines(t, "SELECT admitted::text FROM queuebox.group_count"))
	}
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 2)
}

// The completion of a message that has only an ordering key locks no group. Its successor still
// gets a slot within the same call (G4, O5).
//
// Rules: G4, O5
func TestGroups_MemberFollowsMessageWithoutGroup(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 1)
	enqueue(t, d.store, q.ID, 1, withKey("k"))
	enqueue(t, d.store, q.ID, 1, withKey("k"), inGroup)
	r, err := d.store.Settle(t.Context(), storage.SettleParams{Items: completions(claim(t, d.store, q.ID, 10, time.Minute))})
	require.NoError(t, err)
	require.Equal(t, []int64{q.ID}, r.Ready)
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 1)
	require.Equal(t, []string{"1"}, d.lines(t, "SELECT sum(admitted)::text FROM queuebox.group_count"))
}

// Every enqueue here changes a count. A long-running transaction keeps its earlier values, which
// later enqueues must not read.
func TestGroups_OldSnapshotDoesNotSlowCounts(t *testing.T) {
	const samples = 200
	for name, kind := range map[string]func(storage.Queue, *storage.NewMessage){
		"group": func(_ storage.Queue, m *storage.NewMessage) { m.GroupKey = "tenant" },
		"batch": func(q storage.Queue, m *storage.NewMessage) {
			m.Batch = storage.BatchRef{QueueID: q.ID, Queue: q.Name, Key: "import"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, false)
			newCounter(t, d)
			q := queue(t, d.store, "q")
			defer d.snapshot(t)()
			cost := func(n int) float64 {
				d.exec(t, resetStats)
				for range n {
					enqueue(t, d.store, q.ID, 1, func(_ int, m *storage.NewMessage) { kind(q, m) })
				}
				return d.allBlocks(t) / float64(n)
			}
			cost(samples) // plans the statements, and gives the indexes a second level
			first := cost(samples)
			cost(3 * samples)
			last := cost(samples)
			t.Logf("buffers per enqueue: %.0f, then %.0f", first, last)
			require.LessOrEqual(t, last, 1.5*first)
		})
	}
}

// A change of settings cannot wake a group whose first member has yet to commit. That member must
// not depend on the scan of all keys (G5, G7).
//
// Rules: G7
func TestGroups_ResumptionOverlapsTheFirstMember(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 1)
	d.exec(t, `UPDATE queuebox.queue SET group_overrides = '{"tenant": {"paused": true}}'`)
	enqueue(t, d.store, q.ID, 1, inGroup)
	require.Empty(t, claim(t, d.store, q.ID, 1, time.Minute))
	d.exec(t, "UPDATE queuebox.queue SET group_overrides = NULL")
	_, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true})
	require.NoError(t, err)
	require.Len(t, claim(t, d.store, q.ID, 1, time.Minute), 1)
}

// An enqueue reads its groups before it knows its members' ready times. A member that precedes the
// bound of the scan is still admitted (G1).
//
// Rules: G1
func TestGroups_NewMemberBeforeTheScanBoundIsAdmitted(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 2)
	enqueue(t, d.store, q.ID, 1, inGroup)
	d.exec(t, `UPDATE queuebox.ordering_key SET first_waiting = '[{"highest": 0, "lowest": 0, "ready_time": "2200-01-01T00:00:00Z"}]'`)
	enqueue(t, d.store, q.ID, 1, inGroup)
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 2)
}

// The tables of groups and batches are often tiny when a statement is planned, and grow later.
func TestGroups_CountsAreLookedUpInTinyTables(t *testing.T) {
	d := newDatabase(t, false)
	q := d.limitedQueue(t, 1)
	enqueue(t, d.store, q.ID, 1, inGroup, func(_ int, m *storage.NewMessage) {
		m.Batch = storage.BatchRef{QueueID: q.ID, Queue: q.Name, Key: "import"}
	})
	d.exec(t, "VACUUM ANALYZE queuebox.ordering_key, queuebox.group_count, queuebox.batch, queuebox.batch_lock")
	p := newPlanner(t, d)
	for _, name := range []string{
		"group_read", "group_read_short", "group_store", "group_move", "group_remove", "batch_read", "batch_remove", "callbacks_lock",
	} {
		prepared, err := p.conn.Prepare(t.Context(), name, p.statements[name])
		require.NoError(t, err)
		plan := p.explain(t, name, slices.Repeat([]string{"NULL"}, len(prepared.ParamOIDs))...)
		requireIndexPlan(t, name, plan)
		plan.walk(func(n planNode) {
			if n.Index != "" {
				require.NotEmpty(t, n.Cond, "%s scans all of %s", name, n.Index)
			}
		})
	}
}
