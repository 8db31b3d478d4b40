package server

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

func TestLog_LostClaimIsLogged(t *testing.T) {
	h := serve(t)
	h.enqueue("q", "x")
	m := h.claim()
	id, token := m.GetMessage().GetMessageId(), wireid.Token(storage.Token{1, 2, 3})
	_, err := h.Complete(h.ctx(), &queueboxv1.CompleteRequest{Queue: "q", MessageId: id, ClaimToken: token})
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
	log := h.log.String()
	require.Regexp(t, `msg="finished call" .*queue=q`, log)
	require.Contains(t, log, "message_id="+id)
	require.Contains(t, log, "reason=CLAIM_LOST")
	require.Contains(t, log, "cause=SUPERSEDED")
	require.NotContains(t, log, token)
}
