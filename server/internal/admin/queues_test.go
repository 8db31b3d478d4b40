package admin_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

func TestQueues_CreateQueueAndEnqueueUseTheSameDefaults(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) {
		d := &c.QueueDefaults
		d.DeadRetention, d.MaxInFlight, d.MaxClaimsPerSecond, d.MaxMessages, d.Ordering = time.Hour, 1, 2, 3, storage.OrderingBlockOnDead
	})
	h.Add(1)
	implicit, err := h.GetQueue(t.Context(), access.Caller{}, "q")
	require.NoError(t, err)
	explicit, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "explicit"})
	require.NoError(t, err)
	require.Equal(t, implicit.QueueSettings, explicit.QueueSettings)

	want := implicit.QueueSettings
	want.MaxAttempts, want.DeadRetention, want.MaxInFlight, want.MaxClaimsPerSecond, want.MaxMessages, want.Retry.Jitter = 0, 0, 0, 0, 0, 0
	none := api.Pick(&want, "max_attempts", "dead_retention_ms", "max_in_flight", "max_claims_per_second", "max_messages", "retry_policy.jitter")
	created, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "unlimited", Settings: none})
	require.NoError(t, err)
	require.Equal(t, want, values(created))
	updated, err := h.UpdateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: none})
	require.NoError(t, err)
	require.Equal(t, created.QueueSettings, updated.QueueSettings)
}

// Rules: E11
func TestQueue_NamesHaveNoSurroundingWhitespace(t *testing.T) {
	h, ctx := replicatest.New(t), t.Context()
	h.Add(1)
	held := h.Take()
	for _, name := range []string{"mail ", "\tmail", "mail\n", "mail\u00a0", " "} {
		_, err := h.CreateQueue(ctx, access.Caller{}, api.QueueSpec{Name: name})
		require.Equal(t, "queue.queue", replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
		_, err = h.Enqueue(ctx, access.Caller{}, []storage.NewMessage{{Queue: "inner space"}, {Queue: name}})
		require.Equal(t, "requests[1].queue", replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
		err = h.Apply(replicatest.Complete(held, storage.NewMessage{Queue: name}))
		require.Equal(t, "follow_ups[0].queue", replicatest.RequireReason(t, err, api.ReasonInvalidArgument).Field)
	}
	_, err := h.GetQueue(ctx, access.Caller{}, "inner space")
	_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
}

func TestQueues_RepeatedDeletionSparesANewQueueWithTheSameName(t *testing.T) {
	h := replicatest.New(t)
	etag := func() string {
		q, err := h.GetQueue(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		return admin.ETag(q)
	}
	h.Add(1)
	first := etag()
	_, err := h.DeleteQueue(t.Context(), access.Caller{}, "q", first, true)
	require.NoError(t, err)
	h.Add(1)
	_, err = h.DeleteQueue(t.Context(), access.Caller{}, "q", first, true)
	require.Equal(t, api.ReasonETagMismatch, api.AsError(err).Reason)
	require.NotEqual(t, first, etag())
}

func TestQueues_DeletingAQueueForgetsOnlyItsRepairs(t *testing.T) {
	h, ctx := replicatest.New(t), t.Context()
	var queues []storage.Queue
	for _, name := range []string{"deleted", "kept"} {
		q, err := h.CreateQueue(ctx, access.Caller{}, api.QueueSpec{Name: name})
		require.NoError(t, err)
		h.DB.MarkRepair(ctx, q.ID, store.RepairPurge)
		queues = append(queues, q)
	}
	_, err := h.DeleteQueue(ctx, access.Caller{}, "deleted", "", false)
	require.NoError(t, err)
	require.Zero(t, h.DB.LastRepair(ctx, queues[0].ID, store.RepairPurge))
	require.NotZero(t, h.DB.LastRepair(ctx, queues[1].ID, store.RepairPurge))
}
