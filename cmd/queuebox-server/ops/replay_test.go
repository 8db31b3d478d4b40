package ops

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestReplay(t *testing.T) {
	b := serve(t)
	completeNext := func() string {
		m := b.claim()
		_, err := b.Complete(t.Context(), &queueboxv1.CompleteRequest{Queue: "jobs", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
		require.NoError(t, err)
		return string(m.GetMessage().GetPayload())
	}
	for _, payload := range []string{"a", "b", "c"} {
		b.enqueue(payload)
		completeNext()
	}
	requireUsage(t, b.run("replay", "jobs").err, "--all for every completed message")
	requireUsage(t, b.run("replay", "jobs", "--all-completed").err, "--yes")
	require.Contains(t, b.ok("replay", "jobs", "--all-completed", "--dry-run"), "3 messages in queue jobs would be replayed")

	notes := b.run("replay", "jobs", "--all-completed", "--yes", "--max=1").stderr
	require.Equal(t, "a", completeNext())
	require.Equal(t, "3", b.object(continuation(t, notes)...)["messageCount"])
	require.Equal(t, "bc", completeNext()+completeNext())
}
