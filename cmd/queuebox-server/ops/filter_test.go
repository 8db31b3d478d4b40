package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestFilter_EmptyConditionsAreRefused(t *testing.T) {
	b := serve(t)
	_, err := b.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "q", GroupKey: "g"})
	require.NoError(t, err)
	refused := func(command, flag string, args ...string) {
		t.Helper()
		got := b.run(append(strings.Fields(command), args...)...)
		require.ErrorAs(t, got.err, new(UsageError), "%s %q", command, args)
		require.Regexp(t, flag+": .*empty", got.err.Error(), command)
	}
	for _, command := range []string{
		"purge q --state=pending --yes", "redrive q --all-dead", "reschedule q --all-pending",
		"replay q --all-completed --yes", "messages list q", "messages count q", "messages errors q", "cancel q --state=pending --yes",
	} {
		for _, flag := range []string{
			"--group-key", "--ordering-key", "--id", "--error-contains", "--worker", "--reason-code",
			"--dead-reason", "--attribute", "--since", "--before", "--state", "--status", "--task", "--error-group",
			"--finished-since", "--finished-before", "--payload-contains", "--search", "--batch-key", "--batch-queue", "--after-batch",
		} {
			refused(command, flag, flag+"=")
			refused(command, flag, flag, "")
		}
		for _, list := range []string{",", "a,", ",a", "a,,b"} {
			refused(command, "--reason-code", "--reason-code="+list)
		}
		refused(command, "--reason-code", "--reason-code=a", "--reason-code=")
	}
	refused("purge q --group-key=g --yes", "--state", "--state=")
	refused("queues update q --max-attempts=1", "--etag", "--etag=")
	refused("replay q --all-completed --yes", "--resume", "--resume=")
	refused("purge q --state=pending --yes", "--search", "--search= ")
	refused("cancel q --all --yes", "--idempotency-key", "--idempotency-key=")
	refused("enqueue q", "--after-batch", "--after-batch=")
	refused("enqueue q", "--batch-key", "--batch-key=")
	refused("explain q", "--idempotency-key", "--idempotency-key=")

	for _, condition := range []string{"--before=0001-01-01T00:00:00Z", "--attribute=name=", `--reason-code=a\,`} {
		require.Contains(t, b.ok("purge", "q", "--yes", condition), "0 messages", condition)
	}
	require.Contains(t, b.ok("purge", "q", "--yes", "--group-key=g"), "1 message")
}

func TestFilter_ChangingEverythingNeedsAll(t *testing.T) {
	b := serve(t)
	b.enqueue("x")
	for _, command := range []string{
		"redrive jobs", "redrive jobs --state=dead", "redrive jobs --status=dead", "replay jobs --status=completed",
		"reschedule jobs --state=pending", "reschedule jobs --status=ready,scheduled,retrying,blocked",
		"cancel jobs", "cancel jobs --state=pending,processing", "purge jobs", "purge jobs --state=pending,completed,dead,cancelled",
	} {
		args := strings.Fields(command + " --dry-run")
		requireUsage(t, b.run(args...).err, "or --all for every")
		b.ok(append(args, "--all")...)
		b.ok(append([]string{"messages"}, append(args, "--all")...)...)
	}
	for _, command := range []string{"reschedule jobs --status=retrying", "cancel jobs --state=pending", "purge jobs --status=dead"} {
		b.ok(strings.Fields(command + " --dry-run")...)
	}
	requireUsage(t, b.run("purge", "jobs", "--all", "--task=a").err, "--all: cannot be combined")
	requireUsage(t, b.run("redrive", "jobs", "--all-dead", "--since=1h").err, "--all-dead: cannot be combined")
}

func TestFilter_RefusedConditionsNameTheirFlags(t *testing.T) {
	b := serve(t)
	b.enqueue("x")
	for command, want := range map[string]string{
		"messages list jobs --state=ready":           `--state: "ready" is not a state; use --status=ready`,
		"messages list jobs --state=dead,delayed":    "use --status=dead,scheduled,retrying",
		"messages list jobs --status=leased":         "use --status=running",
		"messages list jobs --status=pending":        "use --status=ready,scheduled,retrying,blocked",
		"redrive jobs --status=ready":                "--status (filter.statuses[0]): is ready",
		"reschedule jobs --finished-since=1h":        "--finished-since (filter.min_finish_time): matches only",
		"messages count jobs --since=1h --before=2h": "--since (filter.min_create_time): is not before --before",
		"purge jobs --error-group=x":                 "'messages errors'",
		"redrive jobs --all --resume=x":              "--resume (resume_token): is malformed",
		"reschedule jobs --all --delay=0s":           "--delay: 0 postpones nothing",
	} {
		got := b.run(strings.Fields(command)...)
		require.ErrorContains(t, got.err, want, command)
		require.NotContains(t, got.stderr, "to continue")
	}
}

func TestSearch(t *testing.T) {
	b := serve(t)
	id := b.enqueue(`{"order": 123}`)
	b.enqueue(`{"order": 1234}`)
	for _, condition := range []string{"--search=Order 123", "--search=" + id, "--payload-contains=123}"} {
		require.Equal(t, id, b.object("messages", "list", "jobs", condition)["messageId"], condition)
		require.Equal(t, "1\n", b.ok("messages", "count", "jobs", condition), condition)
	}
}
