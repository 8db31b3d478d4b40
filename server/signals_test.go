package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// heartbeatClient is the client side of a Heartbeat stream.
type heartbeatClient struct {
	t      *testing.T
	stream queueboxv1.WorkerService_HeartbeatClient
	seq    int64
}

func (h *harness) openHeartbeat() *heartbeatClient {
	h.t.Helper()
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(h.t, err)
	return &heartbeatClient{t: h.t, stream: stream}
}

func (p *heartbeatClient) send(queue string, items ...*queueboxv1.RenewItem) {
	p.t.Helper()
	p.seq++
	require.NoError(p.t, p.stream.Send(&queueboxv1.HeartbeatRequest{Sequence: p.seq, Queue: queue, Renewals: items}))
}

func (p *heartbeatClient) recv() *queueboxv1.HeartbeatResponse {
	p.t.Helper()
	out, err := p.stream.Recv()
	require.NoError(p.t, err)
	return out
}

// beat sends renewals and returns the response. The test fails if the server sends anything else
// first, such as a revocation.
func (p *heartbeatClient) beat(items ...*queueboxv1.RenewItem) *queueboxv1.HeartbeatResponse {
	p.t.Helper()
	p.send("q", items...)
	out := p.recv()
	require.Equal(p.t, p.seq, out.GetSequence(), "unexpected signal: %v", out)
	return out
}

// signal asserts that the next responses contain revocations for exactly these claims.
func (p *heartbeatClient) signal(lost bool, claims ...*queueboxv1.ClaimedMessage) {
	p.t.Helper()
	left := map[string]string{}
	for _, m := range claims {
		left[m.GetMessage().GetMessageId()] = m.GetClaimToken()
	}
	for len(left) > 0 {
		out := p.recv()
		require.Zero(p.t, out.GetSequence())
		require.Empty(p.t, out.GetResults())
		require.False(p.t, out.GetDraining())
		require.NotNil(p.t, out.GetServerTime())
		require.NotEmpty(p.t, out.GetRevocations())
		for _, r := range out.GetRevocations() {
			require.Equal(p.t, lost, r.GetClaimLost())
			require.Equal(p.t, left[r.GetMessageId()], r.GetClaimToken(), "each expected claim is signalled once")
			delete(left, r.GetMessageId())
		}
	}
}

func (h *harness) watchedClaims() int { return h.value("queuebox_watched_claims") }

// Rules: T6
func TestSignals_RevocationReachesOnlyWatchingStreams(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "a")
	h.enqueue("q", "b")
	a, b := h.claim(), h.claim()
	holder, second, unrelated, idle := h.openHeartbeat(), h.openHeartbeat(), h.openHeartbeat(), h.openHeartbeat()
	holder.beat(renewItem(a), renewItem(b))
	second.beat(renewItem(a))
	unrelated.beat(renewItem(b))
	wrong := &queueboxv1.RenewItem{MessageId: a.GetMessage().GetMessageId(), ClaimToken: wireid.Token(storage.Token{1})}
	require.NotNil(t, unrelated.beat(wrong).GetResults()[0].GetError(), "a forged token is rejected")
	idle.beat()
	require.Equal(t, 4, h.watchedClaims(), "the forged token is not watched")

	_, err := h.revoke(a, true)
	require.NoError(t, err)
	holder.signal(true, a)
	second.signal(true, a)
	unrelated.beat(renewItem(b))
	idle.beat()

	out := holder.beat(renewItem(a), renewItem(b))
	require.Equal(t, "REVOKED", out.GetResults()[0].GetError().GetMetadata()["cause"])
	require.NotNil(t, out.GetResults()[1].GetRenewed())
	require.Equal(t, 2, h.watchedClaims())
	body := h.scrape()
	require.True(t, containsLine(body, `queuebox_signals_total{signal="lost"} 2`))
	require.True(t, containsLine(body, `queuebox_watched_claims 2`))
}

// Rules: T6
func TestSignals_CancellationIsSignalledOnce(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	p := h.openHeartbeat()
	p.beat(renewItem(m))
	cancel := func() {
		out, err := h.Cancel(h.ctx(), &queueboxv1.CancelRequest{Queue: "q", Target: &queueboxv1.CancelRequest_MessageId{MessageId: m.GetMessage().GetMessageId()}})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, out.GetState())
	}
	cancel()
	p.signal(false, m)
	require.True(t, p.beat(renewItem(m)).GetResults()[0].GetRenewed().GetCancelRequested(), "R6: the renewal succeeds and reports the cancellation")
	cancel()
	h.awaitClaimChecks(2)
	p.beat(renewItem(m))
	_, err := h.Complete(h.ctx(), completeItem(m).GetComplete())
	require.NoError(t, err, "S14: Complete still completes")
	require.Zero(t, h.watchedClaims())
	h.awaitClaimChecks(2)
	p.beat()
}

// awaitClaimChecks waits until the server has polled the watched claims the given number of times.
func (h *harness) awaitClaimChecks(times int) {
	h.t.Helper()
	for range times {
		before := h.faults.Calls(faults.CheckClaims)
		require.Eventually(h.t, func() bool {
			return h.watchedClaims() == 0 || h.faults.Calls(faults.CheckClaims) > before
		}, 10*time.Second, time.Millisecond)
	}
}

// Rules: T6
func TestSignals_EndedClaimsAreUnwatched(t *testing.T) {
	h := serve(t, func(c *Config) { c.QueueDefaults.MinLease = time.Millisecond })
	for range 4 {
		h.enqueue("q", "x")
	}
	a, b, c, d := h.claim(), h.claim(), h.claim(), h.claim()
	kept, closing := h.openHeartbeat(), h.openHeartbeat()
	kept.beat(renewItem(a), renewItem(b))
	closing.beat(renewItem(c))
	short := renewItem(d)
	short.LeaseMs = 1
	kept.beat(short)
	gone := func(n int, why string) {
		require.Eventually(t, func() bool { return h.watchedClaims() == n }, 10*time.Second, time.Millisecond, why)
	}
	gone(3, "lease expired")
	_, err := h.Release(h.ctx(), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: a.GetMessage().GetMessageId(), ClaimToken: a.GetClaimToken()})
	require.NoError(t, err)
	gone(2, "settled")
	require.NoError(t, closing.stream.CloseSend())
	gone(1, "stream closed")
	kept.beat(renewItem(b))
}

// Rules: T6
func TestSignals_FailedClaimCheckIsRetried(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	p := h.openHeartbeat()
	p.beat(renewItem(m))
	h.faults.Inject(faults.CheckClaims, faults.Fault{Refuse: true, Times: 4})
	_, err := h.revoke(m, true)
	require.NoError(t, err)
	p.signal(true, m)
}

// Rules: T6
func TestSignals_ManyRevocations(t *testing.T) {
	h := serve(t)
	const n = 300
	var batch []*queueboxv1.EnqueueRequest
	for range n {
		batch = append(batch, &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x")})
	}
	_, err := h.BatchEnqueue(h.ctx(), &queueboxv1.BatchEnqueueRequest{Requests: batch})
	require.NoError(t, err)
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: n})
	require.NoError(t, err)
	require.Len(t, out.GetMessages(), n)
	p := h.openHeartbeat()
	var items []*queueboxv1.RenewItem
	for _, m := range out.GetMessages() {
		items = append(items, renewItem(m))
	}
	p.beat(items...)
	for _, m := range out.GetMessages() {
		_, err := h.revoke(m, true)
		require.NoError(t, err)
	}
	p.signal(true, out.GetMessages()...)
	require.Zero(t, h.watchedClaims())
	_, err = h.revoke(out.GetMessages()[0], true)
	requireReason(t, err, codes.FailedPrecondition, "MESSAGE_STATE")
}
