package server

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestS18DroppedResultIsReported(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	req := completeItem(h.claim()).GetComplete()
	req.ResultError = "too large"
	req.Result = []byte("r")
	req.FollowUps = []*queueboxv1.EnqueueRequest{{Queue: "next"}}
	_, err := h.Complete(h.ctx(), req)
	require.Equal(t, "result_error", requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT").metadata["field"])

	req.Result = nil
	for _, repeated := range []bool{false, true} {
		out, err := h.Complete(h.ctx(), req)
		require.NoError(t, err)
		require.Equal(t, repeated, out.GetAlreadySettled())
		require.Len(t, out.GetFollowUpMessageIds(), 1)
	}
	got, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: req.GetMessageId()})
	require.NoError(t, err)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, got.GetMessage().GetState())
	require.Equal(t, "too large", got.GetMessage().GetLastError())
	require.Equal(t, "result_dropped", got.GetMessage().GetReasonCode())
}

func TestS19UnhandledMessageShowsItsError(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	req := &queueboxv1.ReleaseRequest{
		Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), UnhandledError: "no handler", DelayMs: 1,
	}
	_, err := h.Release(h.ctx(), req)
	require.Equal(t, "unhandled_error", requireReason(t, err, codes.InvalidArgument, "INVALID_ARGUMENT").metadata["field"])

	req.DelayMs = 0
	out, err := h.Release(h.ctx(), req)
	require.NoError(t, err)
	require.Equal(t, queueboxv1.SettleOutcome_SETTLE_OUTCOME_RELEASED, out.GetOutcome())
	got, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: req.GetMessageId()})
	require.NoError(t, err)
	require.Contains(t, got.GetMessage().GetLastError(), "no handler (unhandled since ")
	require.Equal(t, "unhandled", got.GetMessage().GetReasonCode())
}
