package ops

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReschedule(t *testing.T) {
	b := serve(t)
	b.fill(1000)
	id := b.enqueue("in the second batch")
	requireUsage(t, b.run("reschedule", "jobs").err, "--all for every pending message")
	require.Contains(t, b.ok("reschedule", "jobs", "--id", id), "1 message was skipped (already due then): "+id)

	require.Equal(t, "1001", b.object("reschedule", "jobs", "--all-pending", "--delay=7d")["messageCount"])
	require.Contains(t, b.run("redrive", "jobs", "--id", id).stderr, "1 pending message now, run 'reschedule'")
	b.ok("reschedule", "jobs", "--id", id, "--at=2100-01-01T00:00:00Z")
	require.Contains(t, b.ok("reschedule", "jobs", "--id", id, "--dry-run"), "1 message in queue jobs would be rescheduled")
	require.Equal(t, "2100-01-01T00:00:00Z", b.object("messages", "get", "jobs", id)["availableTime"])

	require.Contains(t, b.ok("reschedule", "jobs", "--id", id, "--delay=1h"), "skipped (due later; see --allow-earlier)")
	require.Equal(t, "1", b.object("reschedule", "jobs", "--id", id, "--at=1h", "--allow-earlier")["messageCount"])
	b.ok("reschedule", "jobs", "--id", id)
	require.Equal(t, id, b.claim().GetMessage().GetMessageId())
}
