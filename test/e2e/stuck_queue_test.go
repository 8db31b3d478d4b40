package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The CLI connects to one replica and must explain queues whose workers use another.
func TestStuckQueue_CLIExplainsStuckQueues(t *testing.T) {
	need.Slow(t, "waits for the report of a killed replica to expire")
	EachParallel(t, func(t *testing.T, db *Database) {
		a, b := db.Start(t), db.Start(t)
		c := b.Client(t)
		cli := func(command string) string {
			out, code := Run(t, []string{"QUEUEBOX_SERVER=" + a.Addr}, strings.Fields(command)...)
			require.Zero(t, code, "%s: %s", command, out)
			return out
		}
		await := func(command, pattern string) (out string) {
			eventually(t, command+" prints "+pattern, func() bool {
				time.Sleep(500 * time.Millisecond) // each attempt starts a process
				out = cli(command)
				return regexp.MustCompile(pattern).MatchString(out)
			})
			return out
		}
		twoWithKey := func(queue string) {
			for range 2 {
				_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: queue, OrderingKey: "order-17"})
				require.NoError(t, err)
			}
		}

		enqueue(t, c, "paused", "x")
		cli("queues pause paused")
		unserved := enqueue(t, c, "unserved", "x")
		cli("queues create hung --lease=20ms --min-lease=20ms")
		twoWithKey("hung")
		hung := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "hung", WorkerId: "w-hung", LeaseMs: 3_600_000, WaitMs: 20_000}).
			GetMessages()[0].GetMessage().GetMessageId()
		twoWithKey("delayed")
		failed := claimSoon(t, c, "delayed", time.Hour)
		_, err := c.Retry(callContext(t), &queueboxv1.RetryRequest{
			Queue: "delayed", MessageId: failed.GetMessage().GetMessageId(), ClaimToken: failed.GetClaimToken(), DelayMs: new(int64(3_600_000)),
		})
		require.NoError(t, err)
		cli("queues create dead --ordering=block-on-dead")
		twoWithKey("dead")
		dead := claimSoon(t, c, "dead", time.Hour)
		_, err = c.DeadLetter(callContext(t), &queueboxv1.DeadLetterRequest{
			Queue: "dead", MessageId: dead.GetMessage().GetMessageId(), ClaimToken: dead.GetClaimToken(),
		})
		require.NoError(t, err)
		cli("queues create idle")
		keepClaiming(t, c, &queueboxv1.ClaimRequest{Queue: "idle", WorkerId: "w-idle", MaxMessages: 3})

		await("workers list", fmt.Sprintf(`hung +w-hung +0 +1 .*\nidle +w-idle +3 +0 +connected +\S*/%d +- +127.0.0.1:\d+ +grpc-go/`, b.Pid()))
		b.Kill()

		await("explain", "unserved: no workers") // a short wait is no problem
		problems := await("explain", `hung: long running\n  Message `+hung+` has been running for \S+ on worker "w-hung"`)
		for _, want := range []string{
			"paused: paused", "unserved: no workers", "hung: key blocked by running", "dead: key blocked by dead",
			"delayed: key blocked by delayed", "6 queues checked, 5 with a problem",
		} {
			require.Contains(t, problems, want)
		}
		require.Contains(t, cli("explain idle"), "idle: empty")
		require.Regexp(t, `workers +none found`, cli("explain unserved "+unserved))
		require.Regexp(t, `blocked by key .*\n`+hung+` .* running for `, cli("messages list hung"))
		await("queues stats hung paused", `hung +no +0 +0 +0 +1 +1 +0 +0 +0 +- +[1-9]\S+ +0\npaused +yes `)

		// The suggested commands must work as printed.
		commands := regexp.MustCompile(`\$ queuebox-server .*`).FindAllString(problems, -1)
		for _, command := range slices.Compact(commands) {
			cli(strings.TrimPrefix(command, "$ queuebox-server"))
		}
		await("workers list", `USER AGENT\n$`)
		problems = await("explain", `(?s)(: no workers\n.*){5}`)
		require.Equal(t, 5, strings.Count(problems, ": no workers\n"))
	})
}
