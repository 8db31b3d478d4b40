package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestExplainMessage(t *testing.T) {
	h := serve(t)
	first, second := h.enqueue("q", "a"), h.enqueue("q", "b")
	explain := func(id string) *queueboxv1.ExplainMessageResponse {
		out, err := h.ExplainMessage(h.ctx(), &queueboxv1.ExplainMessageRequest{Queue: "q", MessageId: id})
		require.NoError(t, err)
		return out
	}
	out := explain(second)
	require.True(t, out.GetClaimable())
	require.EqualValues(t, 1, out.GetMessagesAhead())
	m := h.claim()
	require.Equal(t, first, m.GetMessage().GetMessageId())
	out = explain(first)
	require.False(t, out.GetClaimable())
	require.Equal(t, m.GetLeaseExpireTime().AsTime(), out.GetEarliestClaimTime().AsTime())
	require.Zero(t, explain(second).GetMessagesAhead())
}
