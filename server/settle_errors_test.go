package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: S18
func TestSettleErrors_DroppedResultIsReported(t *testing.T) {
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

// Rules: S19
func TestSettleErrors_UnhandledMessageShowsItsError(t *testing.T) {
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

func TestSettleErrors_BatchCarriesSettlementErrors(t *testing.T) {
	h := serve(t)
	h.enqueueMany(2)
	ms := []*queueboxv1.ClaimedMessage{h.claim(), h.claim()}
	dropped := completeItem(ms[0])
	dropped.GetComplete().ResultError = "too large"
	release := &queueboxv1.ReleaseRequest{Queue: "q", MessageId: ms[1].GetMessage().GetMessageId(), ClaimToken: ms[1].GetClaimToken(), UnhandledError: "no handler"}
	unhandled := &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: release}}
	h.settle(dropped, unhandled)
	for i, text := range []string{"too large", "no handler (unhandled since "} {
		got, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: ms[i].GetMessage().GetMessageId()})
		require.NoError(t, err)
		require.Contains(t, got.GetMessage().GetLastError(), text)
	}
}

func TestSettleErrors_SettlementErrorsOnEachTransport(t *testing.T) {
	eachTransport(t, func(t *testing.T, c jsonClient) {
		for _, step := range []struct{ method, field, code string }{
			{"Complete", "result_error", "result_dropped"},
			{"Release", "unhandled_error", "unhandled"},
		} {
			id := c.call("producer", "Enqueue", `{$q}`).text("messageId")
			_, claim := c.take()
			c.call("worker", step.method, `{%s, %q: "why"}`, claim, step.field)
			got := c.call("admin", "GetMessage", `{$q, "message_id": %q}`, id)
			require.Equal(t, step.code, got.text("message.reasonCode"))
			require.Contains(t, got.text("message.lastError"), "why")
		}
	})
}

func TestSettleErrors_ImportKeepsSettlementErrors(t *testing.T) {
	h := serve(t)
	dropped := exported("dropped", queueboxv1.MessageState_MESSAGE_STATE_COMPLETED)
	dropped.ReasonCode = "result_dropped"
	unhandled := exported("unhandled", queueboxv1.MessageState_MESSAGE_STATE_PENDING)
	unhandled.ReasonCode = "unhandled"
	unhandled.LastError = "no handler (unhandled since " + time.Now().Add(-2*time.Hour).UTC().Format(time.RFC3339) + ")"
	_, err := h.ImportMessages(h.ctx(), &queueboxv1.ImportMessagesRequest{Queue: "q", Messages: []*queueboxv1.Message{dropped, unhandled}})
	require.NoError(t, err)

	got, err := h.WaitMessage(h.ctx(), &queueboxv1.WaitMessageRequest{Queue: "q", IdempotencyKey: "dropped"})
	require.NoError(t, err)
	require.Equal(t, "result_dropped", got.GetReasonCode())
	m := h.claim()
	req := &queueboxv1.ReleaseRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), UnhandledError: "no handler"}
	out, err := h.Release(h.ctx(), req)
	require.NoError(t, err)
	require.Equal(t, queueboxv1.SettleOutcome_SETTLE_OUTCOME_RETRIED, out.GetOutcome(), "the hour has passed")
}
