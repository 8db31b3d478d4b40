package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestEmptyConditionsAreRefused(t *testing.T) {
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
		"replay q --all-completed --yes", "messages list q",
	} {
		for _, flag := range []string{
			"--group-key", "--ordering-key", "--id", "--error-contains", "--worker", "--reason-code",
			"--dead-reason", "--attribute", "--since", "--before",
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
	refused("explain q", "--idempotency-key", "--idempotency-key=")

	for _, condition := range []string{"--before=0001-01-01T00:00:00Z", "--attribute=name=", `--reason-code=a\,`} {
		require.Contains(t, b.ok("purge", "q", "--yes", condition), "0 messages", condition)
	}
	require.Contains(t, b.ok("purge", "q", "--yes", "--group-key=g"), "1 message")
}
