package server

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// A panic must appear as INTERNAL in the metrics and in the log, together with the request id.
func TestInterceptorOrder(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	h.faults.Inject(faults.Settle, faults.Fault{OnCall: func() { panic("a secret cause") }, Times: 1})
	var header metadata.MD
	ctx := metadata.AppendToOutgoingContext(h.ctx(), "x-request-id", "req-77")
	_, err := h.Complete(ctx, &queueboxv1.CompleteRequest{
		Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
	}, grpc.Header(&header))
	d := requireReason(t, err, codes.Internal, "INTERNAL")
	require.NotContains(t, err.Error(), "secret", "the cause is only in the log")
	require.NotEmpty(t, d.metadata["error_id"])
	require.ErrorContains(t, err, d.metadata["error_id"], "the SDKs log only the text")
	require.Equal(t, []string{"req-77"}, header.Get("x-request-id"))

	scrape := h.scrape()
	require.Contains(t, scrape, `grpc_server_started_total{grpc_method="Complete",grpc_service="queuebox.v1.WorkerService",grpc_type="unary"} 1`)
	require.Contains(t, scrape, `grpc_server_handled_total{grpc_code="Internal",grpc_method="Complete",grpc_service="queuebox.v1.WorkerService",grpc_type="unary"} 1`,
		"metrics wrap recovery")
	require.Contains(t, scrape, "queuebox_panics_total 1")

	log := h.log.String()
	require.Contains(t, log, "a secret cause")
	require.Contains(t, log, "error_id="+d.metadata["error_id"])
	require.Regexp(t, `level=ERROR msg="finished call" request_id=req-77 .*grpc.method=Complete .*grpc.code=Internal`, log, "logging wraps recovery")

	// The claim is still held.
	_, err = h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
	require.NoError(t, err)
}

func TestInterceptors_PanicInAStreamIsCaught(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	h.faults.Inject(faults.Renew, faults.Fault{OnCall: func() { panic("a secret cause") }, Times: 1})
	stream, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
	// The panic fails the renewal but not the stream.
	resp, err := stream.Recv()
	require.NoError(t, err)
	failed := resp.GetResults()[0].GetError()
	require.Equal(t, queueboxv1.ErrorReason_ERROR_REASON_INTERNAL, failed.GetReason())
	require.NotContains(t, failed.GetMessage(), "secret")
	require.Contains(t, h.log.String(), "a secret cause")
	require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 2, Queue: "q", Renewals: []*queueboxv1.RenewItem{renewItem(m)}}))
	resp, err = stream.Recv()
	require.NoError(t, err)
	require.NotNil(t, resp.GetResults()[0].GetRenewed())
	h.enqueue("q", "the server is still running")
}

func TestInterceptors_NoSecretsInTheLog(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "payload-that-is-secret")
	m := h.claim()
	item := renewItem(m)
	_, err := h.Renew(h.ctx(), &queueboxv1.RenewRequest{Queue: "q", MessageId: item.GetMessageId(), ClaimToken: item.GetClaimToken()})
	require.NoError(t, err)
	for range 2 {
		_, _ = h.Retry(h.ctx(), &queueboxv1.RetryRequest{Queue: "q", MessageId: item.GetMessageId(), ClaimToken: item.GetClaimToken(), Error: "error-that-is-secret"})
	}
	_, err = h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: item.GetMessageId(), ClaimToken: item.GetClaimToken()})
	requireReason(t, err, codes.FailedPrecondition, "CLAIM_SETTLED")
	_, err = h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: item.GetMessageId(), ClaimToken: item.GetClaimToken() + "x"})
	require.Error(t, err)
	require.NotContains(t, err.Error(), item.GetClaimToken())
	h.faults.Inject(faults.Settle, faults.Fault{Err: context.DeadlineExceeded, Times: 1})
	_, err = h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: item.GetMessageId(), ClaimToken: wireid.Token(storage.Token{1})})
	require.Error(t, err)
	log := h.log.String()
	require.NotContains(t, log, item.GetClaimToken())
	require.NotContains(t, log, "that-is-secret")
	require.Contains(t, log, "grpc.method=Complete")
}

func TestInterceptors_RequestIDIsGeneratedIfMissingOrUnsafe(t *testing.T) {
	h := serve(t)
	for _, sent := range []string{"", "with space", "\x7f"} {
		ctx := h.ctx()
		if sent == "with space" {
			ctx = metadata.AppendToOutgoingContext(ctx, "x-request-id", sent)
		}
		var header metadata.MD
		_, err := h.GetServerInfo(ctx, &queueboxv1.GetServerInfoRequest{}, grpc.Header(&header))
		require.NoError(t, err)
		require.Len(t, header.Get("x-request-id"), 1)
		require.Len(t, header.Get("x-request-id")[0], 32)
	}
}

func renewItem(m *queueboxv1.ClaimedMessage) *queueboxv1.RenewItem {
	return &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}
}

// Clients can send any method name, so counting unknown methods would let them create unlimited
// metric series.
func TestInterceptors_UnknownMethodsAreNotCounted(t *testing.T) {
	h := serve(t)
	for _, name := range []string{"/queuebox.v1.WorkerService/Nothing", "/nobody.Knows/It", "/queuebox.v1.AdminService/Nothing"} {
		err := h.conn.Invoke(h.ctx(), name, &queueboxv1.GetServerInfoRequest{}, &queueboxv1.GetServerInfoResponse{})
		require.Equal(t, codes.Unimplemented, status.Code(err))
	}
	scrape := h.scrape()
	require.NotContains(t, scrape, "nobody.Knows")
	require.NotContains(t, scrape, `grpc_method="Nothing"`)
	require.Contains(t, scrape, `grpc_server_started_total{grpc_method="Heartbeat",grpc_service="queuebox.v1.WorkerService",grpc_type="bidi_stream"} 0`)
	require.Contains(t, scrape, `grpc_server_started_total{grpc_method="Heartbeat",grpc_service="queuebox.v1.WorkerService",grpc_type="bidi_stream"} 0`)
}
