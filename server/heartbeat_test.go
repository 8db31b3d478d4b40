package server

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// Rules: T1
func TestHeartbeat_RespondsOncePerRequest(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)

	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
	out, err := stream.Recv()
	require.NoError(t, err)
	require.EqualValues(t, 1, out.GetSequence())
	require.Empty(t, out.GetResults())
	require.NotNil(t, out.GetServerTime())

	lost := &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: wireid.Token(storage.Token{1})}
	malformed := &queueboxv1.RenewItem{MessageId: "?", ClaimToken: m.GetClaimToken()}
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{
		Sequence: 2, Queue: "q", Renewals: []*queueboxv1.RenewItem{malformed, renewItem(m), lost},
	}))
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 3, Queue: "none", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
	out, err = stream.Recv()
	require.NoError(t, err)
	require.EqualValues(t, 2, out.GetSequence())
	require.Len(t, out.GetResults(), 3)
	require.Equal(t, queueboxv1.ErrorReason_ERROR_REASON_INVALID_ARGUMENT, out.GetResults()[0].GetError().GetReason())
	require.Equal(t, "message_id", out.GetResults()[0].GetError().GetMetadata()["field"])
	require.Positive(t, out.GetResults()[1].GetRenewed().GetLeaseRemainingMs())
	require.Equal(t, m.GetClaimToken(), out.GetResults()[1].GetClaimToken())
	require.Equal(t, queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST, out.GetResults()[2].GetError().GetReason())
	out, err = stream.Recv()
	require.NoError(t, err)
	require.EqualValues(t, 3, out.GetSequence())
	require.Equal(t, queueboxv1.ErrorReason_ERROR_REASON_MESSAGE_NOT_FOUND, out.GetResults()[0].GetError().GetReason())

	require.NoError(t, stream.CloseSend())
	_, err = stream.Recv()
	require.ErrorIs(t, err, io.EOF, "a half-close ends the stream with OK")
}

// Rules: T1
func TestHeartbeat_OpensBeforeItsFirstRequest(t *testing.T) {
	h := serve(t)
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	header, err := stream.Header()
	require.NoError(t, err)
	require.NotNil(t, header, "the stream ended without headers")
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
	_, err = stream.Recv()
	require.NoError(t, err)
}

func TestHeartbeat_BadRequestEndsTheStream(t *testing.T) {
	h := serve(t)
	for name, tc := range map[string]struct {
		req   *queueboxv1.HeartbeatRequest
		field string
	}{
		"queue missing":  {&queueboxv1.HeartbeatRequest{Sequence: 1, Renewals: []*queueboxv1.RenewItem{{}}}, "queue"},
		"sequence 0":     {&queueboxv1.HeartbeatRequest{Queue: "q"}, "sequence"},
		"sequence -1":    {&queueboxv1.HeartbeatRequest{Sequence: -1}, "sequence"},
		"1001 renewals":  {&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: make1001(&queueboxv1.RenewItem{})}, "renewals"},
		"NUL in a queue": {&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "\x00"}, "queue"},
	} {
		t.Run(name, func(t *testing.T) {
			stream, err := h.Heartbeat(h.ctx())
			require.NoError(t, err)
			require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
			require.NoError(t, stream.Send(tc.req))
			_, err = stream.Recv()
			require.NoError(t, err, "earlier requests still get their responses")
			_, err = stream.Recv()
			require.Equal(t, []string{tc.field}, requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT").fields)
		})
	}
}

// A storage failure is reported on the item and leaves the stream open.
func TestHeartbeat_SurvivesStorageFailure(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	h.faults.Inject(faults.Renew, faults.Fault{Refuse: true, Times: 1})
	for i, want := range []queueboxv1.ErrorReason{queueboxv1.ErrorReason_ERROR_REASON_STORAGE_UNAVAILABLE, 0} {
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: int64(i + 1), Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
		out, err := stream.Recv()
		require.NoError(t, err)
		require.Equal(t, want, out.GetResults()[0].GetError().GetReason())
	}
}

// Rules: T2
func TestHeartbeat_BreakingTheStreamChangesNoLease(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := queueboxv1.NewWorkerServiceClient(h.dial()).Heartbeat(ctx)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
	_, err = stream.Recv()
	require.NoError(t, err)
	before := h.dump()
	cancel()
	_, err = stream.Recv()
	require.Error(t, err)
	require.Eventually(t, func() bool {
		_, body := h.get("/metrics")
		return containsLine(body, "queuebox_heartbeat_streams 0")
	}, 10*time.Second, time.Millisecond)
	require.Equal(t, before, h.dump())
	_, err = h.Complete(h.ctx(), completeItem(m).GetComplete())
	require.NoError(t, err)
}

// Rules: T5
func TestHeartbeat_DrainSignalsHeartbeatStreams(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		h.enqueue("q", "x")
		m := h.claim()
		stream, err := h.Heartbeat(h.ctx())
		require.NoError(t, err)
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
		_, err = stream.Recv()
		require.NoError(t, err)
		wait := h.startClaim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			h.stop()
		}()
		defer func() { <-stopped }()
		c := <-wait
		require.NoError(t, c.err)
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_DRAINING, c.out.GetEmptyReason())
		out, err := stream.Recv()
		require.NoError(t, err)
		require.Zero(t, out.GetSequence())
		require.True(t, out.GetDraining())

		// Renewals and settlements still work during the drain, but claims return nothing.
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 2, Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
		out, err = stream.Recv()
		require.NoError(t, err)
		require.Positive(t, out.GetResults()[0].GetRenewed().GetLeaseRemainingMs())
		empty, err := h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_DRAINING, empty.GetEmptyReason())
		code, body := h.get("/readyz")
		require.Equal(t, 503, code)
		require.Contains(t, body, "draining")
		require.NotContains(t, h.log.String(), "error=draining", "a clean shutdown is not a warning")
		_, err = h.Complete(h.ctx(), completeItem(m).GetComplete())
		require.NoError(t, err)

		_, err = stream.Recv()
		require.ErrorIs(t, err, io.EOF, "the stream ends OK")
	}, func(c *Config) { c.DrainTimeout = 20 * time.Second })
}

// Rules: T5
func TestHeartbeat_EndsBeforeMaxConnectionAge(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		stream, err := h.Heartbeat(h.ctx())
		require.NoError(t, err)
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
		out, err := stream.Recv()
		require.NoError(t, err)
		require.EqualValues(t, 1, out.GetSequence())
		out, err = stream.Recv()
		require.NoError(t, err)
		require.True(t, out.GetDraining())
		// The next stream uses a new connection, so it is not asked to reconnect yet.
		next, err := h.Heartbeat(h.ctx())
		require.NoError(t, err)
		require.NoError(t, next.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
		out, err = next.Recv()
		require.NoError(t, err)
		require.EqualValues(t, 1, out.GetSequence())
		_, err = stream.Recv()
		require.ErrorIs(t, err, io.EOF)
	}, func(c *Config) { c.MaxConnectionAge = 2 * time.Second })
}

func TestHeartbeat_PingDoesNotWaitForTheDatabase(t *testing.T) {
	withFakeClock(t, func(t *testing.T, h *harness) {
		synctest.Wait() // the server accepts no connection until its first check of the database has ended
		stalled := make(chan struct{})
		defer close(stalled)
		h.faults.Inject(faults.Any, faults.Fault{OnCall: func() { <-stalled }})
		time.Sleep(2 * time.Second) // the server's reading of the database clock expires
		began := time.Now()
		stream, err := h.Heartbeat(h.ctx())
		require.NoError(t, err)
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
		_, err = stream.Recv()
		require.NoError(t, err)
		require.Less(t, time.Since(began), 500*time.Millisecond)
	})
}
