package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func TestBulkProgressIsReportedPerTransaction(t *testing.T) {
	h := replicatest.New(t)
	h.Add(admin.BulkPageSize + 1)
	var counts []int64
	r := admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StatePending}}, Progress: func(n int64) { counts = append(counts, n) }}
	for _, r.DryRun = range []bool{true, false} {
		require.NoError(t, replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, r)))
	}
	require.Greater(t, len(counts), 1)
	require.IsIncreasing(t, counts, "the dry run reports nothing")
	require.EqualValues(t, admin.BulkPageSize+1, counts[len(counts)-1])
}
