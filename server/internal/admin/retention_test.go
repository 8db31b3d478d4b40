package admin_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

func TestRetention_ThatBreaksAScheduleOrSourceIsRefused(t *testing.T) {
	h, ctx := replicatest.New(t), t.Context()
	update := func(queue, field string, d time.Duration) error {
		spec := api.QueueSpec{Name: queue, Settings: api.Pick(&storage.QueueSettings{CompletedRetention: d, DeadRetention: d}, field)}
		return replicatest.ErrorOf(h.UpdateQueue(ctx, access.Caller{}, spec))
	}
	h.StoreSchedule(schedule.Spec{Queue: "q", Name: "s", Cron: "@yearly"})
	h.Catalog.RequireRetention(map[string]catalog.RetentionNeed{"in": {Period: 2 * time.Hour, Source: "sources.in.dedup-window"}})
	_ = replicatest.RequireReason(t, replicatest.ErrorOf(h.CreateQueue(ctx, access.Caller{}, api.QueueSpec{Name: "in"})), api.ReasonInvalidArgument)
	require.NoError(t, h.Send(access.Caller{}, "in", 1))
	in, err := h.GetQueue(ctx, access.Caller{}, "in")
	require.NoError(t, err)
	require.Equal(t, 2*time.Hour, in.CompletedRetention, "an enqueue creates the queue with enough retention")

	for queue, want := range map[string]string{"q": `schedule "s" needs at least 40m`, "in": "sources.in.dedup-window needs at least 2h"} {
		for _, field := range []string{"completed_retention_ms", "dead_retention_ms"} {
			e := replicatest.RequireReason(t, update(queue, field, 10*time.Minute), api.ReasonInvalidArgument)
			require.Equal(t, "queue."+field, e.Field)
			require.Contains(t, e.Message, want)
		}
	}
	require.NoError(t, update("q", "completed_retention_ms", 40*time.Minute))
	require.NoError(t, replicatest.ErrorOf(h.DeleteSchedule(ctx, access.Caller{}, "q", "s")))
	require.NoError(t, update("q", "completed_retention_ms", 10*time.Minute))
}
