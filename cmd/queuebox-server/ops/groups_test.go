package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGroup_FlagsAndCommand(t *testing.T) {
	b := serve(t)
	out := b.ok("queues", "create", "jobs", "--max-in-flight-per-group=1", "--group-override=a=b=2,0.5", "--group-override=vip=5")
	require.Regexp(t, `per group +max in flight 1, max claims unlimited\noverrides +a=b=2,0.5 vip=5\n`, out)
	require.NotContains(t, b.ok("queues", "update", "jobs", "--group-override=none"), "overrides")
	requireUsage(t, b.run("queues", "update", "jobs", "--group-override=vip").err, "GROUP=N")

	for _, flag := range []string{"--group-key=g", "--group-key=g", "--priority=0"} {
		b.ok("enqueue", "jobs", flag)
	}
	require.Regexp(t, `\ng +1 +1 +1 +unlimited +no\n\(default\) +1 +0 +1 `, b.ok("groups", "jobs"))
	require.Equal(t, "g", b.object("groups", "jobs", "--limit=1")["groupKey"])
	require.Contains(t, b.ok("messages", "list", "jobs"), " waiting in group g ")
	require.Len(t, b.objects("messages", "list", "jobs", "--group-key=g"), 2)

	debounce := []string{"enqueue", "jobs", "--ordering-key=k", "--replace-pending", "--delay=1h", "--max-delay=2h"}
	old, latest := strings.TrimSpace(b.ok(debounce...)), b.ok(debounce...)
	require.Regexp(t, `replaced by +`+latest, b.ok("messages", "get", "jobs", old))
	require.Regexp(t, `replaced by +`+latest, b.run("messages", "wait", "jobs", old).stdout)
}

func TestGroups_PausesAndLimitsOfGroupsLeaveEachOtherAlone(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs", "--group-override=a=2,0.5", "--group-override=b=3")
	require.Equal(t, "jobs group a is paused; existing claims can still be settled\n", b.ok("groups", "pause", "jobs", "a"))
	b.ok("groups", "pause", "jobs", "")
	require.Regexp(t, `overrides +a=2,0.5 b=3\npaused groups +\(default\) a\n`, b.ok("queues", "get", "jobs"))
	require.Regexp(t, `overrides +a=7 b=3\npaused groups +\(default\) a\n`, b.ok("queues", "update", "jobs", "--group-override=a=7"))
	require.Regexp(t, `overrides +a=7\npaused groups +\(default\) a\n`, b.ok("queues", "update", "jobs", "--group-override=b=0", "--group-override==0"))
	requireFailure(t, b.run("queues", "update", "jobs", "--group-override=a=8", "--etag=stale").err, "etag")

	b.ok("groups", "resume", "jobs", "a")
	q := b.object("groups", "resume", "jobs", "")
	require.Equal(t, map[string]any{"a": map[string]any{"maxInFlight": 7.0, "maxClaimsPerSecond": 0.0, "paused": false}}, q["groupOverrides"])
}

func TestGroups_ResumingAGroupThatIsNotPausedChangesNothing(t *testing.T) {
	b := serve(t)
	b.ok("queues", "create", "jobs")
	before := b.object("queues", "get", "jobs")
	require.Equal(t, "jobs group typo was not paused\n", b.ok("groups", "resume", "jobs", "typo"))
	require.Equal(t, before, b.object("queues", "get", "jobs"))
	requireFailure(t, b.run("groups", "resume", "missing", "g").err, "QUEUE_NOT_FOUND")
}
