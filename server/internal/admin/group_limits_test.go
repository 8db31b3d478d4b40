package admin_test

import (
	"database/sql"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

// Rules: G5
func TestGroupLimits_NewLimitReachesAnEnqueueThatAppliedTheOldOne(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		const oldLimit, newLimit = int32(1), int32(3)
		limit := func(n int32) api.QueueSpec {
			return api.QueueSpec{Name: "q", Settings: api.Settings{MaxInFlightPerGroup: &n}}
		}
		q, err := h.CreateQueue(t.Context(), access.Caller{}, limit(oldLimit))
		require.NoError(t, err)
		_, err = h.UpdateQueue(t.Context(), access.Caller{}, limit(newLimit))
		require.NoError(t, err)
		replicatest.Pass(3) // the key sweep applies the change

		// SQLite has one writer, so the test shows the old limit to the enqueue by hand.
		db, err := sql.Open("sqlite", "file:"+h.Path+"?_pragma=busy_timeout(60000)")
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		show := func(n int32) {
			_, err := db.ExecContext(t.Context(), "UPDATE queue SET group_max_in_flight = ?", n)
			require.NoError(t, err)
		}
		admitted := func() int64 {
			groups, err := h.Store.LargestGroups(t.Context(), q.ID, 1)
			require.NoError(t, err)
			return groups[0].Admitted
		}
		show(oldLimit)
		members := slices.Repeat([]storage.NewMessage{{QueueID: q.ID, GroupKey: "a"}}, 5)
		_, err = h.Store.Enqueue(t.Context(), storage.EnqueueParams{Messages: members})
		require.NoError(t, err)
		require.EqualValues(t, oldLimit, admitted())
		show(newLimit)
		replicatest.Pass(2)
		require.EqualValues(t, newLimit, admitted())
	})
}
