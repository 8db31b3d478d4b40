package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(envFormWorker); spec != "" {
		fmt.Fprintln(os.Stderr, runFormWorker(spec))
		os.Exit(1)
	}
	os.Exit(Main(m))
}

// shortLeases lowers the minimum lease for tests that wait for expiry.
const shortLeases = "--queue-min-lease=50ms"

// callContext returns a context for one RPC.
func callContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	t.Cleanup(cancel)
	return ctx
}

// enqueue inserts one plain message and returns its id.
func enqueue(t *testing.T, c *Client, queue, payload string) string {
	t.Helper()
	out, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: queue, Payload: []byte(payload)})
	require.NoError(t, err)
	require.NotEmpty(t, out.GetMessageId())
	return out.GetMessageId()
}

// enqueueMany inserts n plain messages in batches and returns their ids.
func enqueueMany(t *testing.T, c *Client, queue string, n int) []string {
	t.Helper()
	var ids []string
	for len(ids) < n {
		var req queueboxv1.BatchEnqueueRequest
		for i := len(ids); i < n && len(req.GetRequests()) < 1000; i++ {
			req.Requests = append(req.Requests, &queueboxv1.EnqueueRequest{Queue: queue, Payload: fmt.Appendf(nil, "%s %d", queue, i)})
		}
		out, err := c.BatchEnqueue(callContext(t), &req)
		require.NoError(t, err)
		for _, r := range out.GetResponses() {
			ids = append(ids, r.GetMessageId())
		}
	}
	return ids
}

// claim claims up to n messages and does not wait.
func claim(t *testing.T, c *Client, queue string, n int32, lease time.Duration) []*queueboxv1.ClaimedMessage {
	t.Helper()
	return claimWith(t, c, &queueboxv1.ClaimRequest{Queue: queue, MaxMessages: n, LeaseMs: lease.Milliseconds()}).GetMessages()
}

func claimWith(t *testing.T, c *Client, req *queueboxv1.ClaimRequest) *queueboxv1.ClaimResponse {
	t.Helper()
	out, err := c.Claim(callContext(t), req)
	require.NoError(t, err)
	return out
}

// claimOne claims one message without waiting and fails the test if none is ready.
func claimOne(t *testing.T, c *Client, queue string, lease time.Duration) *queueboxv1.ClaimedMessage {
	t.Helper()
	got := claim(t, c, queue, 1, lease)
	require.Len(t, got, 1)
	return got[0]
}

// claimSoon claims one message, waiting up to 15 s for it.
func claimSoon(t *testing.T, c *Client, queue string, lease time.Duration) *queueboxv1.ClaimedMessage {
	t.Helper()
	got := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: queue, LeaseMs: lease.Milliseconds(), WaitMs: 15_000}).GetMessages()
	require.Len(t, got, 1)
	return got[0]
}

func complete(t *testing.T, c *Client, queue string, m *queueboxv1.ClaimedMessage) (*queueboxv1.CompleteResponse, error) {
	t.Helper()
	return c.Complete(callContext(t), completion(queue, m))
}

func completion(queue string, m *queueboxv1.ClaimedMessage) *queueboxv1.CompleteRequest {
	return &queueboxv1.CompleteRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
}

// message fetches a message and its payload with GetMessage.
func message(t *testing.T, c *Client, queue, id string) *queueboxv1.Message {
	t.Helper()
	out, err := c.Admin.GetMessage(callContext(t), &queueboxv1.GetMessageRequest{Queue: queue, MessageId: id, IncludePayload: true})
	require.NoError(t, err)
	return out.GetMessage()
}

// requireCompleted checks that the completed messages of queue are exactly those in ids.
func requireCompleted(t *testing.T, c *Client, queue string, ids []string) {
	t.Helper()
	req := &queueboxv1.ListMessagesRequest{Queue: queue, PageSize: 500, Filter: states(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED)}
	var got []string
	for more := true; more; more = req.GetPageToken() != "" {
		out, err := c.Admin.ListMessages(callContext(t), req)
		require.NoError(t, err)
		for _, m := range out.GetMessages() {
			got = append(got, m.GetMessageId())
		}
		req.PageToken = out.GetNextPageToken()
	}
	slices.Sort(got)
	require.Equal(t, slices.Sorted(slices.Values(ids)), got, "completed messages")
}

// waitForExpiry sleeps until m's lease has expired. It assumes that the database shares this host's
// clock.
func waitForExpiry(t *testing.T, m *queueboxv1.ClaimedMessage) {
	t.Helper()
	select {
	case <-time.After(time.Until(m.GetLeaseExpireTime().AsTime()) + 20*time.Millisecond):
	case <-t.Context().Done():
	}
}

// expireLease shortens the lease of m and waits until it has expired. Unlike a short initial lease,
// it puts no time limit on the preceding steps. The server needs the shortLeases flag.
func expireLease(t *testing.T, c *Client, queue string, m *queueboxv1.ClaimedMessage) {
	t.Helper()
	out, err := c.Renew(callContext(t), &queueboxv1.RenewRequest{Queue: queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), LeaseMs: 50})
	require.NoError(t, err)
	// The replica starts its timer after the commit, so wait for the whole lease from now.
	time.Sleep(leaseLength(out) + 20*time.Millisecond)
}

// eventually polls condition and fails the test if it is still false after hangTimeout.
func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	eventuallyWithin(t, hangTimeout, what, condition)
}

// eventuallyWithin is like eventually, with the given timeout.
func eventuallyWithin(t *testing.T, timeout time.Duration, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(timeout); !condition(); time.Sleep(5 * time.Millisecond) {
		require.True(t, time.Now().Before(end), "timed out waiting for: %s", what)
	}
}

// waiting returns the number of Claim requests that are waiting for a message from queue on c's
// replica.
func waiting(t *testing.T, c *Client, queue string) int {
	t.Helper()
	out, err := c.Admin.GetQueueStats(callContext(t), &queueboxv1.GetQueueStatsRequest{Queue: queue})
	require.NoError(t, err)
	return int(out.GetWaitingClaims())
}

// freshStats waits for statistics of queue "q" that were computed after this call began.
func freshStats(t *testing.T, c *Client) *queueboxv1.GetQueueStatsResponse {
	t.Helper()
	first, err := c.Admin.GetQueueStats(callContext(t), &queueboxv1.GetQueueStatsRequest{Queue: "q"})
	require.NoError(t, err)
	// The server caches statistics for longer if counting was slow, as on a busy machine.
	for end := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		out, err := c.Admin.GetQueueStats(callContext(t), &queueboxv1.GetQueueStatsRequest{Queue: "q"})
		require.NoError(t, err)
		if out.GetAsOfTime().AsTime().After(first.GetServerTime().AsTime()) {
			return out
		}
		require.True(t, time.Now().Before(end), "statistics were not refreshed")
	}
}

func newClaimID() string { return uuid.NewString() }

// lease is a response that contains a lease expiry and the database time.
type lease interface {
	GetLeaseExpireTime() *timestamppb.Timestamp
	GetServerTime() *timestamppb.Timestamp
}

// leaseOf adapts a claimed message and its response to the lease interface.
type leaseOf struct {
	*queueboxv1.ClaimedMessage
	response *queueboxv1.ClaimResponse
}

func (l leaseOf) GetServerTime() *timestamppb.Timestamp { return l.response.GetServerTime() }

func leaseLength(l lease) time.Duration {
	return l.GetLeaseExpireTime().AsTime().Sub(l.GetServerTime().AsTime())
}

// requireLease checks that the lease in a response expires want after the response's server time.
// The request was sent after began.
func requireLease(t *testing.T, began time.Time, want time.Duration, l lease) {
	t.Helper()
	requireInterval(t, began, want, leaseLength(l))
}

// requireInterval checks the difference between two timestamps from a request that was sent after
// began. They come from separate clock readings, so the tolerance includes the elapsed time.
func requireInterval(t *testing.T, began time.Time, want, got time.Duration) {
	t.Helper()
	require.InDelta(t, want.Seconds(), got.Seconds(), 0.5+time.Since(began).Seconds())
}
