package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Another replica takes over counting messages exactly when a crashed replica's lease on the job
// expires.
func TestL3CountFailover(t *testing.T) {
	d := newDatabase(t, true)
	now := time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	d.setClock(t, now)
	q := queue(t, d.store, "counted")
	enqueue(t, d.store, q.ID, 3)
	d.exec(t, `UPDATE queuebox.job_lock SET holder = gen_random_uuid(), held_until = $1`, now.Add(6*time.Second))
	count := func() int {
		t.Helper()
		res, err := d.store.Count(t.Context(), storage.CountParams{})
		require.NoError(t, err)
		return res.Counted
	}
	d.setClock(t, now.Add(6*time.Second-time.Microsecond))
	require.Zero(t, count(), "another replica still holds the job")
	d.setClock(t, now.Add(6*time.Second))
	require.Equal(t, 1, count())
	st, err := d.store.StoredStats(t.Context(), q.ID)
	require.NoError(t, err)
	require.EqualValues(t, 3, st.Ready)
}

// The pause between runs of Count is proportional to how long a run takes. A one-second wait for a
// lock must not lengthen the pause as much as a second of counting would.
func TestL3StallDoesNotExtendCountPause(t *testing.T) {
	d := newDatabase(t, false)
	queue(t, d.store, "counted")
	holder := d.session(t)
	holder.exec(t, "BEGIN")
	holder.exec(t, "SELECT 1 FROM queuebox.job_lock FOR UPDATE")
	done := background(func() (storage.CountResult, error) { return d.store.Count(t.Context(), storage.CountParams{}) })
	require.Eventually(t, func() bool {
		return d.lines(t, `SELECT count(*)::text FROM pg_stat_activity WHERE datname = current_database()
			AND wait_event_type = 'Lock' AND clock_timestamp() - query_start > interval '1 second'`)[0] != "0"
	}, 20*time.Second, 20*time.Millisecond)
	holder.exec(t, "ROLLBACK")
	r := <-done
	require.NoError(t, r.err)
	require.Equal(t, 1, r.value.Counted)
	require.Equal(t, "true", d.lines(t, `SELECT (next_time < clock_timestamp() + interval '15 seconds')::text FROM queuebox.job_lock`)[0])
}

// The statements that count messages use index scans even if they were planned on empty tables.
func TestL3CountPlans(t *testing.T) {
	d := newDatabase(t, false)
	q, other := queue(t, d.store, "count"), queue(t, d.store, "other")
	p := newPlanner(t, d)
	args := []string{repeat(1, "1"), repeat(1, "0"), repeat(1, "0"), repeat(1, "0"), "1000"}
	requireIndexPlan(t, "count_page", p.explain(t, "count_page", args...)) // planned on empty tables
	d.fill(t, q.ID, 20000, pendingShape)
	d.fill(t, other.ID, 20000, pendingShape)
	plan := p.explain(t, "count_page", args...)
	requireIndexPlan(t, "count_page", plan)
	t.Logf("a page of 1000 live messages: %d buffers", plan.buffers())
	require.LessOrEqual(t, plan.buffers(), 2*1000+200)
	for _, name := range []string{"stats_get", "count_queues"} {
		a := []string{"1"}
		if name == "count_queues" {
			a = append(a, "100")
		}
		requireIndexPlan(t, name, p.explain(t, name, a...))
	}
}
