package ops

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestWait_ExitCodes(t *testing.T) {
	b := serve(t)
	requireExit := func(code int, output string, args ...string) {
		t.Helper()
		got := b.run(append([]string{"messages", "wait", "jobs"}, args...)...)
		var exit ExitError
		require.ErrorAs(t, got.err, &exit)
		require.Equal(t, code, exit.Code)
		require.Regexp(t, output, got.stdout)
	}
	id := b.enqueue("x")
	requireExit(5, "state +pending", id, "--for=10ms")
	b.ok("messages", "cancel", "jobs", id)
	requireExit(4, "state +cancelled", id)
	b.enqueue("x")
	requireExit(3, "(?s)rejected.*CODE.*failure", b.deadLetterNext("CODE", "failure"))

	id = b.enqueue("x")
	_, err := b.Complete(t.Context(), &queueboxv1.CompleteRequest{Queue: "jobs", MessageId: id, ClaimToken: b.claim().GetClaimToken(), Result: []byte("42")})
	require.NoError(t, err)
	require.Regexp(t, "state +completed\nresult +42\n", b.ok("messages", "wait", "jobs", id))
	requireFailure(t, b.run("messages", "wait", "jobs", "--idempotency-key=unknown", "--for=0").err, "MESSAGE_NOT_FOUND")
}
