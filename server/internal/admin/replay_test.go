package admin_test

import (
	"bytes"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// addCompleted enqueues and completes n messages whose payloads are their indexes.
func addCompleted(h *replicatest.Replica, n int) (payloads []string) {
	h.T.Helper()
	var ms []storage.NewMessage
	for i := range n {
		payloads = append(payloads, strconv.Itoa(i))
		ms = append(ms, storage.NewMessage{Queue: "q", Payload: []byte(payloads[i]), Attributes: map[string]string{"rest": strconv.Itoa(i % 600)}})
	}
	for batch := range slices.Chunk(ms, api.MaxBatchItems) {
		require.NoError(h.T, replicatest.ErrorOf(h.Enqueue(h.T.Context(), access.Caller{}, batch)))
	}
	require.Equal(h.T, payloads, h.CompleteAll())
	return payloads
}

func TestReplay_CopyKeepsContent(t *testing.T) {
	h := replicatest.New(t)
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{
		Queue: "q", Payload: []byte("x"), ContentType: "text/plain", Attributes: map[string]string{"a": "1"}, Metadata: storage.Metadata{"m": "2"},
		OrderingKey: "k", Priority: 3, IdempotencyKey: "original", ExpireTime: time.Now().Add(time.Hour),
	})))
	h.RequireReplay(replicatest.ReplayAll(), 0, false)
	h.CompleteAll()
	h.RequireReplay(replicatest.ReplayAll(), 1, false)
	ms := h.Snapshot()
	require.Len(t, ms, 2)
	content := func(m *storage.Message) []any {
		return []any{m.Payload, m.ContentType, m.Attributes, m.Metadata, m.OrderingKey, m.Priority}
	}
	require.Equal(t, content(&ms[1]), content(&ms[0]))
	require.Zero(t, ms[0].ExpireTime)
	require.NotEqual(t, "original", ms[0].IdempotencyKey)
	h.RequireReplay(replicatest.ReplayAll(), 1, false)
	require.Len(t, h.Snapshot(), 3, "a new replay makes a new copy")
}

func TestReplay_CopyDoesNotCancelANewerVersion(t *testing.T) {
	h := replicatest.New(t)
	enqueue := func(payload string) {
		version := storage.NewMessage{Queue: "q", Payload: []byte(payload), OrderingKey: "k", ReplacePending: true}
		require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, version)))
	}
	enqueue("v1")
	h.CompleteAll()
	enqueue("v2")
	h.RequireReplay(replicatest.ReplayAll(), 1, false)
	require.Equal(t, []string{"v2", "v1"}, h.CompleteAll())
}

func TestReplay_OldestFirstWithoutOwnCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		want := addCompleted(h, 1300)

		sparse := admin.BulkRequest{Queue: "q", Filter: api.Filter{Attributes: map[string]string{"rest": "7"}}, DryRun: true}
		h.RequireReplay(sparse, 3, false)
		require.Empty(t, h.CompleteAll())

		// Complete the copies during the replay, so that they match its filter.
		var got []string
		h.Store.Inject(faults.PutRecord, faults.Fault{OnCall: func() { got = append(got, h.CompleteAll()...) }})
		h.RequireReplay(replicatest.ReplayAll(), int64(len(want)), false)
		h.Store.Clear()
		require.NotEmpty(t, got)
		got = append(got, h.CompleteAll()...)
		require.Equal(t, want, got)

		sparse.DryRun = false
		h.RequireReplay(sparse, 6, false)
		require.Equal(t, []string{"7", "607", "1207", "7", "607", "1207"}, h.CompleteAll())
	})
}

func TestReplay_ContinueAndRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		want, r := addCompleted(h, 10), replicatest.ReplayAll()
		r.DryRun = true
		r.ResumeToken = h.RequireReplay(r, 10, false)
		r.DryRun, r.MaxMessages = false, 4
		h.RequireReplay(r, 4, false) // the client does not receive this response
		got := h.CompleteAll()
		r.ResumeToken = h.RequireReplay(r, 4, false)

		r.MaxMessages = 10
		h.Store.Inject(faults.Enqueue, faults.Fault{Err: storage.ErrUnavailable})
		require.Error(t, replicatest.ErrorOf(h.Replay(t.Context(), access.Caller{}, r)))
		h.Store.Clear()
		r.ResumeToken = h.RequireReplay(r, 6, false)
		h.RequireReplay(r, 0, false)
		require.Equal(t, want, append(got, h.CompleteAll()...))
	})
}

func TestReplay_LargePayloadsUseSmallBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		m := storage.NewMessage{Queue: "q", Payload: bytes.Repeat([]byte("x"), admin.ReplayBatchBytes/4)}
		require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{m}, 6))))
		h.CompleteAll()
		before := h.Store.Calls(faults.Enqueue)
		h.RequireReplay(replicatest.ReplayAll(), 6, false)
		require.Equal(t, 2, h.Store.Calls(faults.Enqueue)-before)
	})
}

func TestReplay_StopsAtFullQueue(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		require.NoError(t, replicatest.ErrorOf(h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: api.Settings{MaxMessages: new(int64(3))}})))
		const statsAge = time.Minute // long enough for the broker to count the queue again
		want := addCompleted(h, 3)
		time.Sleep(statsAge)
		want = append(want, addCompleted(h, 2)...)
		time.Sleep(statsAge)
		r := replicatest.ReplayAll()
		r.ResumeToken = h.RequireReplay(r, 3, true)
		require.Equal(t, api.ReasonQueueFull, api.AsError(replicatest.ErrorOf(h.Replay(t.Context(), access.Caller{}, r))).Reason)
		got := h.CompleteAll()
		time.Sleep(statsAge)
		h.RequireReplay(r, 2, false)
		require.Equal(t, want, append(got, h.CompleteAll()...))
	})
}

func TestReplay_InvalidRequests(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	for _, c := range []struct {
		field string
		r     admin.BulkRequest
	}{
		{"filter", admin.BulkRequest{Queue: "q"}},
		{"filter.states[0]", admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StateDead}}}},
		{"resume_token", admin.BulkRequest{Queue: "q", All: true, ResumeToken: "x"}},
	} {
		require.Equal(t, c.field, replicatest.RequireReason(t, replicatest.ErrorOf(h.Replay(t.Context(), access.Caller{}, c.r)), api.ReasonInvalidArgument).Field)
	}
}
