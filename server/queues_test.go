package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestQueues_CreateQueueFillsDefaults(t *testing.T) {
	h := serve(t)
	out, err := h.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q", MaxAttempts: new(int32(3))}})
	require.NoError(t, err)
	q := out.GetQueue()
	require.EqualValues(t, 30_000, q.GetDefaultLeaseMs())
	require.EqualValues(t, 1000, q.GetMinLeaseMs())
	require.EqualValues(t, 12*3600*1000, q.GetMaxLeaseMs())
	require.EqualValues(t, 3, q.GetMaxAttempts())
	require.EqualValues(t, 1000, q.GetRetryPolicy().GetMinBackoffMs())
	require.EqualValues(t, 3600*1000, q.GetRetryPolicy().GetMaxBackoffMs())
	require.InDelta(t, 2, q.GetRetryPolicy().GetMultiplier(), 0)
	require.InDelta(t, 0.2, q.GetRetryPolicy().GetJitter(), 0)
	require.EqualValues(t, 3600*1000, q.GetCompletedRetentionMs())
	require.Zero(t, q.GetDeadRetentionMs())
	require.Equal(t, queueboxv1.OrderingMode_ORDERING_MODE_SKIP_DEAD, q.GetOrderingMode())
	require.NotEmpty(t, q.GetEtag())
	require.NotNil(t, q.GetCreateTime())
	got, err := h.GetQueue(h.ctx(), &queueboxv1.GetQueueRequest{Queue: "q"})
	require.NoError(t, err)
	require.Equal(t, q.String(), got.GetQueue().String())
}

func TestQueues_UpdateQueueChangesOnlyWhatIsSet(t *testing.T) {
	h := serve(t)
	created, err := h.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q", MaxAttempts: new(int32(3))}})
	require.NoError(t, err)
	update := func(q *queueboxv1.Queue) (*queueboxv1.Queue, error) {
		q.Queue = "q"
		out, err := h.UpdateQueue(h.ctx(), &queueboxv1.UpdateQueueRequest{Queue: q})
		return out.GetQueue(), err
	}
	change := &queueboxv1.Queue{RetryPolicy: &queueboxv1.RetryPolicy{MinBackoffMs: new(int64(5000))}, Paused: true, Etag: created.GetQueue().GetEtag()}
	q, err := update(change)
	require.NoError(t, err)
	require.EqualValues(t, 5000, q.GetRetryPolicy().GetMinBackoffMs())
	require.InDelta(t, 0.2, q.GetRetryPolicy().GetJitter(), 0)
	require.EqualValues(t, 3, q.GetMaxAttempts())
	require.False(t, q.GetPaused())
	_, err = update(change)
	requireReason(t, err, codes.Aborted, "ETAG_MISMATCH")
	// The new limits apply immediately on this replica.
	_, err = update(&queueboxv1.Queue{MinLeaseMs: new(int64(10)), MaxLeaseMs: new(int64(20)), DefaultLeaseMs: new(int64(15))})
	require.NoError(t, err)
	_, err = h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", LeaseMs: 21})
	requireReason(t, err, codes.InvalidArgument, "LEASE_OUT_OF_RANGE")
}

func TestQueue_IsCopiedToAServerWithOtherDefaults(t *testing.T) {
	from := serve(t)
	_, err := from.CreateQueue(from.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{
		Queue: "q", Paused: true, MaxAttempts: new(int32(0)), RetryPolicy: &queueboxv1.RetryPolicy{Jitter: new(0.0)},
	}})
	require.NoError(t, err)
	got, err := from.GetQueue(from.ctx(), &queueboxv1.GetQueueRequest{Queue: "q"})
	require.NoError(t, err)

	to := serve(t, func(c *Config) { c.QueueDefaults.DeadRetention = 7 * 24 * time.Hour })
	want := got.GetQueue()
	copied, err := to.CreateQueue(to.ctx(), &queueboxv1.CreateQueueRequest{Queue: want})
	require.NoError(t, err)
	want.Etag = copied.GetQueue().GetEtag()
	want.CreateTime = copied.GetQueue().GetCreateTime()
	want.Owners["dead_retention_ms"] = queueboxv1.SettingOwner_SETTING_OWNER_OPERATOR
	require.Equal(t, want.String(), copied.GetQueue().String())
}

func TestQueues_WritingBackAQueueChangesNothing(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		c.call("worker", "DeclareQueue", `{$q, "max_attempts": 0, "min_backoff_ms": 172800000}`)
		c.call("admin", "UpdateQueue", `{"queue": {$q, "retry_policy": {"jitter": 0}}}`)
		c.call("admin", "PauseQueue", `{$q}`)
		got := c.call("observer", "GetQueue", `{$q}`)
		require.Equal(t, "SETTING_OWNER_DECLARATION", got.text("queue.owners.max_attempts"))
		require.Equal(t, got, c.call("admin", "UpdateQueue", `{"queue": %s}`, got.text("queue")))
	})
}

func TestQueues_ScheduleKeepsAnOmittedPayload(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		put := func(fields string) string {
			c.call("admin", "PutSchedule", `{"schedule": {$q, "name": "s", %s}}`, fields)
			s := c.call("admin", "GetSchedule", `{$q, "name": "s", "include_payload": true}`).at("schedule")
			return s.text("payload") + " " + s.text("contentType") + " " + s.text("paused")
		}
		require.Equal(t, "aGk= text/plain true", put(`"cron": "@yearly", "payload": "aGk=", "content_type": "text/plain", "paused": true`))
		redacted := c.call("admin", "GetSchedule", `{$q, "name": "s"}`).text("schedule")
		c.call("admin", "PutSchedule", `{"schedule": %s}`, redacted)
		require.Equal(t, "aGk= text/plain true", put(`"cron": "@monthly"`))
		require.Equal(t, "  true", put(`"cron": "@monthly", "payload": ""`))
	})
}

func TestQueues_ListQueuesPages(t *testing.T) {
	h := serve(t)
	for i := range 5 {
		h.enqueue(fmt.Sprintf("q%d", i), "x")
	}
	var names []string
	token := ""
	for pages := 1; ; pages++ {
		out, err := h.ListQueues(h.ctx(), &queueboxv1.ListQueuesRequest{PageSize: 2, PageToken: token})
		require.NoError(t, err)
		for _, q := range out.GetQueues() {
			names = append(names, q.GetQueue())
		}
		if token = out.GetNextPageToken(); token == "" {
			require.Equal(t, 3, pages)
			break
		}
	}
	require.Equal(t, []string{"q0", "q1", "q2", "q3", "q4"}, names)
}

func TestQueue_CreationRestrictions(t *testing.T) {
	t.Run("automatic creation disabled", func(t *testing.T) {
		h := serve(t, func(c *Config) { c.CreateQueues = false })
		_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q"})
		requireReason(t, err, codes.NotFound, "QUEUE_NOT_FOUND")
		_, err = h.CreateQueue(h.ctx(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: "q"}})
		require.NoError(t, err)
		h.enqueue("q", "x")
	})
	t.Run("queue limit reached", func(t *testing.T) {
		h := serve(t, func(c *Config) { c.MaxQueues = 1 })
		h.enqueue("q", "x")
		_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "r"})
		require.Positive(t, requireReason(t, err, codes.ResourceExhausted, "QUEUE_LIMIT").retry)
	})
}

func TestQueues_MessagesAreReadAndListed(t *testing.T) {
	h := serve(t)
	var ids []string
	for i := range 5 {
		ids = append(ids, h.enqueue("q", fmt.Sprint(i)))
	}
	m := h.claim()
	got, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), IncludePayload: true})
	require.NoError(t, err)
	require.Equal(t, "0", string(got.GetMessage().GetPayload()))
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, got.GetMessage().GetState())
	require.NotNil(t, got.GetMessage().GetLeaseExpireTime())

	var listed []string
	token := ""
	for {
		out, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "q", PageSize: 2, PageToken: token})
		require.NoError(t, err)
		for _, m := range out.GetMessages() {
			require.Empty(t, m.GetPayload())
			require.EqualValues(t, 1, m.GetPayloadBytes())
			listed = append([]string{m.GetMessageId()}, listed...)
		}
		if token = out.GetNextPageToken(); token == "" {
			break
		}
	}
	require.Equal(t, ids, listed, "newest first, each once")

	out, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "q", Filter: &queueboxv1.MessageFilter{
		States: []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_PROCESSING},
	}})
	require.NoError(t, err)
	require.Len(t, out.GetMessages(), 1)
	h.enqueue("other", "x")
	other, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "other", Filter: &queueboxv1.MessageFilter{MessageIds: ids}})
	require.NoError(t, err)
	require.Empty(t, other.GetMessages(), "ids of another queue match nothing")
}

func TestQueues_ListMessagesLimitsResponseSize(t *testing.T) {
	h := serve(t)
	for range 8 {
		h.enqueue("q", string(make([]byte, 1<<20)))
	}
	n, token := 0, ""
	for {
		out, err := h.ListMessages(h.ctx(), &queueboxv1.ListMessagesRequest{Queue: "q", IncludePayload: true, PageToken: token})
		require.NoError(t, err)
		n += len(out.GetMessages())
		if token = out.GetNextPageToken(); token == "" {
			break
		}
	}
	require.Equal(t, 8, n)
}

func TestStatsCount(t *testing.T) {
	h := serve(t)
	for range 3 {
		h.enqueue("q", "x")
	}
	h.claim()
	_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", DelayMs: 3_600_000})
	require.NoError(t, err)
	h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "elsewhere", WaitMs: 20_000})
	var st *queueboxv1.GetQueueStatsResponse
	require.Eventually(t, func() bool {
		st, err = h.GetQueueStats(h.ctx(), &queueboxv1.GetQueueStatsRequest{Queue: "q"})
		return err == nil && st.GetReadyCount()+st.GetLeasedCount()+st.GetDelayedCount() == 4
	}, 20*time.Second, 50*time.Millisecond, "the statistics must include all messages")
	require.EqualValues(t, 2, st.GetReadyCount())
	require.EqualValues(t, 1, st.GetLeasedCount())
	require.EqualValues(t, 1, st.GetDelayedCount())
	require.EqualValues(t, 1, st.GetScheduledCount())
	require.Zero(t, st.GetRetryingCount())
	require.Zero(t, st.GetWaitingClaims())
	require.NotNil(t, st.GetAsOfTime())
	counts, began := h.faults.Calls(faults.QueueStats), time.Now()
	for range 50 {
		_, err := h.GetQueueStats(h.ctx(), &queueboxv1.GetQueueStatsRequest{Queue: "q"})
		require.NoError(t, err)
	}
	require.LessOrEqual(t, h.faults.Calls(faults.QueueStats)-counts, 1+int(2*time.Since(began).Seconds()), "at most two counts per second")
}

// Rules: E7
func TestQueues_PastTimesMeanNow(t *testing.T) {
	h := serve(t)
	for _, at := range []time.Time{time.Unix(-1<<33, 0), time.Unix(0, 0), time.Now().Add(-time.Hour)} {
		_, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", AvailableTime: timestamppb.New(at)})
		require.NoError(t, err)
		h.claim()
	}
}
