package ops

import (
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
)

// Rules: E15
func TestRefused_OperatorRecoversRefusedMessages(t *testing.T) {
	b := serve(t, func(c *server.Config) { c.CreateQueues = false })
	db, err := sql.Open("sqlite", "file:"+b.path+"?_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key, ordering_key)
		VALUES ('orders', x'6869', 'unwanted', 'c3'), ('orders', x'6869', 'wanted', 'c3'), ('typo', x'6869', 'lost', 'c3')`)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	awaitRefused := func(n int) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Count(b.run("refused", "list", "-o", "json").stdout, "\n") == n }, time.Minute, 10*time.Millisecond)
	}
	awaitRefused(3)
	require.Regexp(t, `^QUEUE .*\ntypo +lost +c3 +- +- +2 B +\S+ ago +the queue does not exist.*\n$`, b.ok("refused", "list", "typo"))
	require.Regexp(t, `(?s)^orders: refused messages\n.* 2 messages .*\$ queuebox-server queues create orders\ntypo: .*2 with a problem`, b.ok("explain"))

	require.Equal(t, "2 refused messages of queue orders were retried\n", b.ok("refused", "retry", "orders", "--all"))
	awaitRefused(3) // the queue still does not exist

	for _, args := range [][]string{{"--yes"}, {"--all"}, {"--all", "--idempotency-key=wanted", "--yes"}} {
		require.ErrorAs(t, b.run(append([]string{"refused", "discard", "orders"}, args...)...).err, new(UsageError), "%v", args)
	}
	b.env.Interactive, b.env.Stdin = true, strings.NewReader("n\n")
	declined := b.run("refused", "discard", "orders", "--all")
	require.ErrorContains(t, declined.err, "aborted")
	require.Equal(t, "discard all refused messages of queue orders (now 2)? [y/N] ", declined.stderr)
	b.env.Stdin = strings.NewReader("y\n")
	require.Equal(t, "1 refused message of queue orders was discarded\n", b.ok("refused", "discard", "orders", "--idempotency-key=unwanted"))
	require.Equal(t, "1", b.object("refused", "discard", "typo", "--all", "--yes")["messageCount"])

	b.ok("queues", "create", "orders")
	claimed, err := b.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "orders", WaitMs: 20_000})
	require.NoError(t, err)
	require.Len(t, claimed.GetMessages(), 1)
	require.Equal(t, "wanted", claimed.GetMessages()[0].GetMessage().GetIdempotencyKey())
	require.Empty(t, b.objects("refused", "list"))
}
