package server

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

type heartbeat = queueboxv1.WorkerService_HeartbeatClient

// expireOnClose opens a stream with expire_on_close, and renews the claims on it.
func (h *harness) expireOnClose(ctx context.Context, ms ...*queueboxv1.ClaimedMessage) heartbeat {
	h.t.Helper()
	stream, err := h.Heartbeat(ctx)
	require.NoError(h.t, err)
	for i, m := range ms {
		req := &queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}, ExpireOnClose: i == 0}
		require.NoError(h.t, stream.Send(req))
		out, err := stream.Recv()
		require.NoError(h.t, err)
		require.NotNil(h.t, out.GetResults()[0].GetRenewed())
	}
	return stream
}

// halfClose returns once the server has ended the stream.
func (h *harness) halfClose(stream heartbeat) {
	h.t.Helper()
	require.NoError(h.t, stream.CloseSend())
	_, err := stream.Recv()
	require.ErrorIs(h.t, err, io.EOF)
}

// Rules: T5
func TestExpireOnClose_WorkerThatWasAskedToReconnectKeepsItsLeases(t *testing.T) {
	for name, cause := range map[string]func(*harness){"shutdown": func(h *harness) { h.stop() }, "connection age": func(*harness) {}} {
		t.Run(name, func(t *testing.T) {
			withFakeClock(t, func(t *testing.T, h *harness) {
				h.enqueueMany(1)
				m := h.claim()
				stream := h.expireOnClose(h.ctx(), m)
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() { cause(h) })
				out, err := stream.Recv()
				require.NoError(t, err)
				require.True(t, out.GetDraining())
				h.halfClose(stream)
				require.Zero(t, h.value("queuebox_stream_leases_ended_total"))
				_, err = h.Complete(h.ctx(), completeItem(m).GetComplete())
				require.NoError(t, err)
			}, func(c *Config) {
				c.DrainTimeout = 20 * time.Second
				c.MaxConnectionAge = 5 * time.Second
			})
		})
	}
}

// Closing the stream ends its leases. The deliveries still count toward max_attempts.
//
// Rules: T3
func TestExpireOnClose(t *testing.T) {
	for _, name := range []string{"half-close", "cancelled"} {
		t.Run(name, func(t *testing.T) {
			h := serve(t)
			h.enqueueMany(5)
			ctx, cancel := context.WithCancel(h.ctx())
			defer cancel()
			ms := []*queueboxv1.ClaimedMessage{h.claim(), h.claim(), h.claim(), h.claim(), h.claim()}
			// The stream never sees message 0. Unary calls then renew message 2 and complete message 3.
			stream := h.expireOnClose(ctx, ms[1:]...)
			_, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{Queue: "q", MessageId: ms[2].GetMessage().GetMessageId(), ClaimToken: ms[2].GetClaimToken(), LeaseMs: 90_000})
			require.NoError(t, err)
			_, err = h.Complete(h.ctx(), completeItem(ms[3]).GetComplete())
			require.NoError(t, err)

			got := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000, MaxMessages: 10})
			if name == "half-close" {
				h.halfClose(stream)
			}
			cancel()
			c := <-got
			require.NoError(t, c.err)
			again := c.out.GetMessages()
			for len(again) < 2 {
				out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 5_000, MaxMessages: 10})
				require.NoError(t, err)
				require.NotEmpty(t, out.GetMessages())
				again = append(again, out.GetMessages()...)
			}
			require.ElementsMatch(t, []string{ms[1].GetMessage().GetMessageId(), ms[4].GetMessage().GetMessageId()},
				[]string{again[0].GetMessage().GetMessageId(), again[1].GetMessage().GetMessageId()})
			for _, m := range again {
				require.EqualValues(t, 2, m.GetMessage().GetAttempt(), "the attempt is not refunded")
			}
			_, err = h.Complete(h.ctx(), completeItem(ms[4]).GetComplete())
			requireReason(t, err, codes.FailedPrecondition, "CLAIM_LOST")
			_, err = h.Complete(h.ctx(), completeItem(ms[2]).GetComplete())
			require.NoError(t, err)
			h.eventually("two leases have ended", func() bool { return h.metric("queuebox_stream_leases_ended_total 2") })
		})
	}
}

// Rules: C18
func TestExpireOnClose_DeadLettersLastAttempt(t *testing.T) {
	h := serve(t)
	out, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", MaxAttempts: 1})
	require.NoError(t, err)
	h.halfClose(h.expireOnClose(h.ctx(), h.claim()))
	h.eventually("the message is dead", func() bool {
		m, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: out.GetMessageId()})
		require.NoError(t, err)
		return m.GetMessage().GetState() == queueboxv1.MessageState_MESSAGE_STATE_DEAD
	})
}

// Rules: T3
func TestExpireOnClose_IsBatchedAcrossStreams(t *testing.T) {
	const n = 20
	h := serve(t)
	ctx, cancel := context.WithCancel(h.ctx())
	defer cancel()
	for range n {
		h.enqueueMany(1)
		h.expireOnClose(ctx, h.claim())
	}
	renewals := 0
	var first sync.Once
	waiting := func() int { return h.value(`queuebox_batch_waiting{lane="renew"}`) }
	h.faults.Inject(faults.Renew, faults.Fault{OnCall: func() {
		renewals++ // no lock needed: the renew lane runs one statement at a time
		first.Do(func() { h.eventually("the other renewals are queued", func() bool { return waiting() == n-1 }) })
	}})
	cancel()
	h.eventually("all leases have ended", func() bool { return h.metric("queuebox_stream_leases_ended_total 20") })
	h.faults.Clear()
	require.LessOrEqual(t, renewals, 3)
	out, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", MaxMessages: n, WaitMs: 5000})
	require.NoError(t, err)
	require.NotEmpty(t, out.GetMessages())
}
