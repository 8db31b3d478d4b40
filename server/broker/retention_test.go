package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestA18RetentionThatBreaksAScheduleOrSourceIsRefused(t *testing.T) {
	h, ctx := newHarness(t), t.Context()
	update := func(queue, field string, d time.Duration) error {
		spec := QueueSpec{Name: queue, Settings: storage.QueueSettings{CompletedRetention: d, DeadRetention: d}}
		return errorOf(h.UpdateQueue(ctx, Caller{}, spec, []string{field}))
	}
	h.putSchedule(ScheduleSpec{Queue: "q", Name: "s", Cron: "@yearly"})
	h.RequireRetention(map[string]RetentionNeed{"in": {2 * time.Hour, "sources.in.dedup-window"}})
	_ = requireReason(t, errorOf(h.CreateQueue(ctx, Caller{}, QueueSpec{Name: "in"})), ReasonInvalidArgument)
	require.NoError(t, h.send(Caller{}, "in", 1))
	in, err := h.GetQueue(ctx, Caller{}, "in")
	require.NoError(t, err)
	require.Equal(t, 2*time.Hour, in.CompletedRetention, "an enqueue creates the queue with enough retention")

	for queue, want := range map[string]string{"q": `schedule "s" needs at least 40m`, "in": "sources.in.dedup-window needs at least 2h"} {
		for _, field := range []string{"completed_retention_ms", "dead_retention_ms"} {
			e := requireReason(t, update(queue, field, 10*time.Minute), ReasonInvalidArgument)
			require.Equal(t, "queue."+field, e.Field)
			require.Contains(t, e.Message, want)
		}
	}
	require.NoError(t, update("q", "completed_retention_ms", 40*time.Minute))
	require.NoError(t, errorOf(h.DeleteSchedule(ctx, Caller{}, "q", "s")))
	require.NoError(t, update("q", "completed_retention_ms", 10*time.Minute))
}
