package postgres_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// The statements that count messages read only their limit, even if they were planned on empty tables.
//
// Rules: L4
func TestCount_Plans(t *testing.T) {
	d := newDatabase(t, false)
	q, other := queue(t, d.store, "count"), queue(t, d.store, "other")
	p := newPlanner(t, d)
	id := fmt.Sprint(q.ID)
	probes := []string{id, "'{0, 0, 1}'", "'{1, 2000, 4000}'"}
	calls := map[string][]string{
		"count_live":             {id, "100"},
		"count_ready":            {id, "100", "2147483647"},
		"count_delayed":          {id, "100"},
		"count_parked":           {id, "100"},
		"count_queue":            {id, "100", "100", "100", "'0'"},
		"count_extent":           {id, "'message'"},
		"count_sample_live":      probes,
		"count_sample_completed": probes,
		"count_sample_dead":      probes,
	}
	for name, args := range calls {
		requireIndexPlan(t, name, p.explain(t, name, args...))
	}
	d.fill(t, q.ID, 12_000, pendingShape)
	d.fill(t, other.ID, 2000, pendingShape)
	for name, args := range calls {
		plan := p.explain(t, name, args...)
		requireIndexPlan(t, name, plan)
		require.LessOrEqual(t, plan.buffers(), 150, name)
	}
	st, err := d.store.QueueStats(t.Context(), q.ID, storage.CountOptions{})
	require.NoError(t, err)
	require.InEpsilon(t, 12_000, st.Live(), 0.05)
	require.Equal(t, storage.SetOf(storage.StatusReady, storage.StatusRunning, storage.StatusLeaseExpired), st.Estimated)
}
