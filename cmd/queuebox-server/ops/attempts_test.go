package ops

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: S15, S16
func TestAttempts_GetShowsTimesAndFailedAttempts(t *testing.T) {
	b := serve(t)
	b.enqueue("first")
	id := b.deadLetterNext("no_paper", "out of\npaper")
	text := b.ok("messages", "get", "jobs", id)
	require.Regexp(t, `\nclaimed:? +\d{4}-.*\nfinished:? +\d{4}-`, text)
	require.Regexp(t, `\nattempt 1:? +rejected after running for \S+ on worker-1, .*: out of\\npaper\n`, text)
	require.Empty(t, b.objects("messages", "list", "jobs")[0]["failedAttempts"])
}

// Rules: R8
func TestAttempts_MaxAttemptDurationFlag(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--lease=5m", "--max-attempt-duration=10m")
	require.Contains(t, b.ok("queues", "get", "jobs"), "10m per attempt")
	b.enqueue("first")
	c := b.claim()
	renew := &queueboxv1.RenewRequest{Queue: "jobs", MessageId: c.GetMessage().GetMessageId(), ClaimToken: c.GetClaimToken(), LeaseMs: 900_000}
	renewed, err := b.Renew(t.Context(), renew)
	require.NoError(t, err)
	require.True(t, renewed.GetLeaseCapped())
	require.LessOrEqual(t, renewed.GetLeaseRemainingMs(), int64(600_000))

	b.ok("queues", "update", "jobs", "--max-attempt-duration=unlimited")
	renewed, err = b.Renew(t.Context(), renew)
	require.NoError(t, err)
	require.False(t, renewed.GetLeaseCapped())
	require.Greater(t, renewed.GetLeaseRemainingMs(), int64(600_000))
}
