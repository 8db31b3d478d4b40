package catalog_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

// replaceQueue re-creates queue "q" with one message, as another replica would.
func replaceQueue(h *replicatest.Replica) storage.Ref {
	h.T.Helper()
	old, err := h.Store.DeleteQueue(h.T.Context(), "q", true)
	require.NoError(h.T, err)
	q, err := h.Store.CreateQueue(h.T.Context(), "q", old.QueueSettings, 0)
	require.NoError(h.T, err)
	res, err := h.Store.Enqueue(h.T.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: "k"}}})
	require.NoError(h.T, err)
	return res.Items[0].Ref
}

// Rules: I2
func TestStale_Catalog(t *testing.T) {
	h, ctx := replicatest.New(t, func(c *options.Options) { c.PollInterval = 50 * time.Millisecond }), t.Context()
	h.Catalog.Freeze()
	h.Add(1)
	run := func(name string, test func(t *testing.T, ref storage.Ref)) {
		// Cache a version that is higher than that of the new queue.
		for _, paused := range []bool{true, false} {
			_, err := h.SetPaused(ctx, access.Caller{}, "q", paused)
			require.NoError(t, err)
		}
		t.Run(name, func(t *testing.T) { test(t, replaceQueue(h)) })
	}
	claimElsewhere := func(ref storage.Ref) storage.Claimed {
		res, err := h.Store.Claim(ctx, storage.ClaimParams{QueueID: ref.QueueID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}})
		require.NoError(t, err)
		return res.Calls[0].Messages[0]
	}
	run("enqueue", func(t *testing.T, ref storage.Ref) {
		res, err := h.EnqueueOne(ctx, access.Caller{}, storage.NewMessage{Queue: "q"})
		require.NoError(t, err)
		require.Equal(t, ref.QueueID, res.Items[0].Ref.QueueID)
	})
	run("claim", func(t *testing.T, ref storage.Ref) {
		res, err := h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q"})
		require.NoError(t, err)
		require.Len(t, res.Messages, 1)
		require.Equal(t, ref, res.Messages[0].Message.Ref)
	})
	run("settle", func(t *testing.T, ref storage.Ref) {
		require.NoError(t, h.Apply(replicatest.Complete(claimElsewhere(ref))))
	})
	run("renew", func(t *testing.T, ref storage.Ref) {
		res, err := h.Renew(ctx, access.Caller{}, "q", []broker.Renewal{{Claim: api.RefOf(claimElsewhere(ref))}})
		require.NoError(t, err)
		require.NoError(t, res.Items[0].Err)
	})
	run("get", func(t *testing.T, ref storage.Ref) {
		_, err := h.GetMessage(ctx, access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "q", MessageID: api.RefOf(claimElsewhere(ref)).MessageID}})
		require.NoError(t, err)
	})
	run("list", func(t *testing.T, ref storage.Ref) { require.Equal(t, ref, h.Snapshot()[0].Ref) })
	run("cancel by key", func(t *testing.T, ref storage.Ref) {
		res, err := h.Cancel(ctx, access.Caller{}, api.Target{Queue: "q", IdempotencyKey: "k"})
		require.NoError(t, err)
		require.Equal(t, ref, res.Ref)
	})
	run("follow-up", func(t *testing.T, ref storage.Ref) {
		source, err := h.EnqueueOne(ctx, access.Caller{}, storage.NewMessage{Queue: "source"})
		require.NoError(t, err)
		s := replicatest.Complete(claimElsewhere(source.Items[0].Ref), storage.NewMessage{Queue: "q"})
		s.Queue = "source"
		res, _, err := h.SettleOne(ctx, access.Caller{}, s)
		require.NoError(t, err)
		require.Equal(t, ref.QueueID, res.FollowUps[0].QueueID)
	})
	run("waiting claim", func(t *testing.T, ref storage.Ref) {
		require.Equal(t, ref, h.Take().Message.Ref)
		claimed := make(chan []storage.Claimed, 1)
		go func() {
			res, _ := h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q", Wait: time.Minute})
			claimed <- res.Messages
		}()
		h.Eventually("the claim is waiting", func() bool { return h.WaitingClaims() == 1 })
		ref = replaceQueue(h)
		got := <-claimed
		require.Len(t, got, 1)
		require.Equal(t, ref, got[0].Message.Ref)
	})
}

// Rules: I3
func TestStale_DeleteQueueFreesResources(t *testing.T) {
	h, ctx := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxMessages = 10 }), t.Context()
	h.Catalog.Freeze()
	_, err := h.Enqueue(ctx, access.Caller{}, []storage.NewMessage{{Queue: "q"}, {Queue: "kept"}})
	require.NoError(t, err)
	m := h.Take()
	_, err = h.DeleteQueue(ctx, access.Caller{}, "q", "", true)
	require.NoError(t, err)
	_ = replicatest.RequireReason(t, h.Apply(replicatest.Complete(m)), api.ReasonMessageNotFound)
	res, err := h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q"})
	require.NoError(t, err)
	require.Equal(t, broker.EmptyQueueUnknown, res.Empty)
	h.Eventually("the message is removed", func() bool {
		_, err := h.Store.GetMessage(ctx, m.Message.Ref, false)
		return err != nil
	})

	require.NoError(t, h.Catalog.Prune(ctx))
	require.Equal(t, []string{"kept"}, h.Metrics.QueueNames())
	scraped := h.Scrape()
	require.Contains(t, scraped, "messages_enqueued_total kept")
	require.NotContains(t, scraped, "messages_enqueued_total q")
	require.Contains(t, scraped, "message_wait_seconds kept count")
	require.NotContains(t, scraped, "message_wait_seconds q count")
	require.Len(t, h.Catalog.Counts.Tracked(), 1)
}

// Rules: I2
func TestStale_ETagDoesNotMatchRecreatedQueue(t *testing.T) {
	h := replicatest.New(t)
	q, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q"})
	require.NoError(t, err)
	replaceQueue(h)
	_, err = h.UpdateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", ETag: admin.ETag(q)}, "max_attempts")
	_ = replicatest.RequireReason(t, err, api.ReasonETagMismatch)
}
