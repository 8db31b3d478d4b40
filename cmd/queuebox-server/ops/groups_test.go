package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGroupFlagsAndCommand(t *testing.T) {
	b := serve(t)
	out := b.ok("queues", "create", "jobs", "--max-in-flight-per-group=1", "--group-override=a=b=2,0.5", "--group-override=vip=5")
	require.Regexp(t, `per group +max in flight 1, max claims unlimited\noverrides +a=b=2,0.5 vip=5\n`, out)
	require.NotContains(t, b.ok("queues", "update", "jobs", "--group-override=none"), "overrides")
	requireUsage(t, b.run("queues", "update", "jobs", "--group-override=vip").err, "GROUP=N")
	require.ErrorContains(t, b.run("enqueue", "jobs", "--hold-on-dead").err, "--hold-on-dead (hold_on_dead)")

	for _, flag := range []string{"--group-key=g", "--group-key=g", "--after-group=g", "--priority=0"} {
		b.ok("enqueue", "jobs", flag)
	}
	require.Regexp(t, `\ng +1 +1 +1 +1 +unlimited\n\(default\) +1 +0 +0 `, b.ok("groups", "jobs"))
	require.Equal(t, "g", b.object("groups", "jobs", "--limit=1")["groupKey"])
	require.Regexp(t, `after group g .*\n.* waiting in group g `, b.ok("messages", "list", "jobs"))
	require.Len(t, b.objects("messages", "list", "jobs", "--group-key=g"), 2)

	debounce := []string{"enqueue", "jobs", "--ordering-key=k", "--replace-pending", "--delay=1h", "--max-delay=2h"}
	old, latest := strings.TrimSpace(b.ok(debounce...)), b.ok(debounce...)
	require.Regexp(t, `replaced by +`+latest, b.ok("messages", "get", "jobs", old))
	require.Regexp(t, `replaced by +`+latest, b.run("messages", "wait", "jobs", old).stdout)
}
