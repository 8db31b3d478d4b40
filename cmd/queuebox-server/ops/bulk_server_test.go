package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// countState returns the number of messages in "jobs" with the given state.
func (b *fixture) countState(state string) int {
	b.t.Helper()
	return len(b.objects("messages", "list", "jobs", "--all", "--state", state))
}

func TestBulkServer_RedriveOnARealServer(t *testing.T) {
	b := serve(t)
	b.fill(2300)
	b.deadLetterAll()
	require.Regexp(t, `^2,300 messages in queue jobs would be redriven\nID +STATUS .*\n(m\w+ +dead .* no such printer +x\n){5}$`, b.ok("redrive", "jobs", "--all-dead", "--dry-run"))
	require.Equal(t, "0 messages in queue jobs would be redriven\n", b.ok("redrive", "jobs", "--error-contains=paper", "--dry-run"))
	require.Equal(t, 2300, b.countState("dead"), "a dry run moves nothing")

	require.Equal(t, "1,200 messages in queue jobs were redriven\nmore messages match than --max allows\n",
		b.ok("redrive", "jobs", "--error-contains=no such printer", "--max=1200"))
	require.Equal(t, 1100, b.countState("dead"))
	require.Equal(t, 1200, b.countState("pending"))

	got := b.run("redrive", "jobs", "--all-dead", "--spread=1h", "--max-attempts=2", "-o", "json")
	require.NoError(t, got.err)
	require.Subset(t, objects(t, got.stdout)[0], map[string]any{"messageCount": "1100", "more": false})
	require.Zero(t, b.countState("dead"))
	require.Equal(t, 2300, b.countState("pending"))
	text := b.ok("messages", "list", "jobs", "--all")
	require.Greater(t, strings.Count(text, "ready in "), 1000, "--spread must stagger the ready times")
	require.Contains(t, text, " 1/3 ", "--max-attempts adds to the attempts already made")
}

func TestBulkServer_PurgeOnARealServer(t *testing.T) {
	b := serve(t)
	b.fill(1500)
	b.deadLetterAll()
	b.fill(20)
	held := b.claim().GetMessage().GetMessageId()
	require.Regexp(t, "^1,500 messages in queue jobs would be purged\n", b.ok("purge", "jobs", "--state=dead", "--dry-run"))
	require.Equal(t, "1,500 messages in queue jobs were purged\n", b.ok("purge", "jobs", "--state=dead", "--yes"))
	require.Zero(t, b.countState("dead"))
	require.Equal(t, "19 messages in queue jobs were purged\n", b.ok("purge", "jobs", "--state=pending", "--yes"))
	require.Equal(t, "0 messages in queue jobs were purged\n1 message was skipped (claimed by a worker): "+held+"\n", b.ok("purge", "jobs", "--all", "--yes"))
	left := b.objects("messages", "list", "jobs", "--all")
	require.Len(t, left, 1, "a claimed message must not be purged")
	require.Equal(t, held, left[0]["messageId"])
	requireFailure(t, b.run("purge", "nowhere", "--state=dead", "--yes").err, "QUEUE_NOT_FOUND")
	requireFailure(t, b.run("redrive", "nowhere", "--all-dead").err, "QUEUE_NOT_FOUND")
}

func TestBulkServer_CancelWithAFilter(t *testing.T) {
	b := serve(t)
	held := b.enqueue("x")
	token := b.claim().GetClaimToken()
	ready := b.enqueue("x")
	b.ok("enqueue", "jobs", "--payload=x", "--delay=1h")
	requireUsage(t, b.run("cancel", "jobs", "--status=scheduled").err, "pass --yes")
	for _, flag := range []string{"--dry-run", "--status=ready", "--all", "--max=1"} {
		requireUsage(t, b.run("cancel", "jobs", ready, flag).err, "cannot be combined")
	}
	require.Equal(t, "1 message in queue jobs was cancelled\n", b.ok("messages", "cancel", "jobs", "--status=scheduled", "--yes"))
	require.Equal(t, "0 messages in queue jobs were cancelled\n1 message was asked to stop (running, and may still complete): "+held+"\n",
		b.ok("cancel", "jobs", "--status=running", "--yes"))
	renewed, err := b.Renew(t.Context(), &queueboxv1.RenewRequest{Queue: "jobs", MessageId: held, ClaimToken: token})
	require.NoError(t, err)
	require.True(t, renewed.GetCancelRequested())
	require.Equal(t, ready, b.object("messages", "list", "jobs", "--status=ready")["messageId"])
}

func TestBulkServer_ExplainOnARealServer(t *testing.T) {
	t.Parallel() // the list of workers takes 2 seconds
	b := serve(t)
	b.enqueue("x")
	held := b.claim().GetMessage().GetMessageId()
	ready := b.enqueue("x")
	delayed, err := b.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "jobs", DelayMs: 3_600_000})
	require.NoError(t, err)

	require.Regexp(t, `(?s)^claimable now +yes\n.*\nworkers +1, with 0 free slots\n$`, b.ok("explain", "jobs", ready))
	text := b.ok("explain", "jobs", held)
	require.Regexp(t, `(?m)^claimable now +no$`, text)
	require.Regexp(t, `(?m)^blocked by .*worker-1`, text)
	text = b.ok("explain", "jobs", delayed.GetMessageId())
	require.Regexp(t, `(?m)^earliest .*\(in (1h|59m\d*s?)\)$`, text)
	b.ok("queues", "pause", "jobs")
	object := b.object("explain", "jobs", ready)
	require.Equal(t, false, object["claimable"])
	require.Len(t, object["blockers"], 1)
	requireFailure(t, b.run("explain", "jobs", ready+"0").err, "message_id")
}

// deadLetterAll dead-letters every ready message in "jobs".
func (b *fixture) deadLetterAll() {
	b.t.Helper()
	for {
		out, err := b.Claim(b.t.Context(), &queueboxv1.ClaimRequest{Queue: "jobs", WorkerId: "worker-1", MaxMessages: 1000})
		require.NoError(b.t, err)
		if len(out.GetMessages()) == 0 {
			return
		}
		var items []*queueboxv1.SettleItem
		for _, m := range out.GetMessages() {
			items = append(items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{DeadLetter: &queueboxv1.DeadLetterRequest{
				Queue: "jobs", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), ReasonCode: "bad", Error: "no such printer",
			}}})
		}
		settled, err := b.BatchSettle(b.t.Context(), &queueboxv1.BatchSettleRequest{Items: items})
		require.NoError(b.t, err)
		for _, r := range settled.GetResults() {
			require.Nil(b.t, r.GetError())
		}
	}
}
