package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestMove_AQueueGuide(t *testing.T) {
	t.Parallel()
	d := newDrill(t, "", filepath.Dir(need.Program(t, "jq")))
	d.page = "docs/guides/move-a-queue.md"
	url := dbserver.StartPostgres(t, dbserver.Options{}).CreateDatabase("app")
	out, code := e2e.Run(t, nil, "migrate", "--storage", url)
	require.Zero(t, code, out)
	source := e2e.Start(t, e2e.Options{Storage: "sqlite://" + filepath.Join(d.dir, "queuebox.db")})
	target := e2e.Start(t, e2e.Options{Storage: url})
	d.source = source.Addr
	d.target = target.Addr
	cli := func(s *e2e.Server, args ...string) string {
		out, code := e2e.Run(t, nil, append(args, "--server", s.Addr)...)
		require.Zero(t, code, out)
		return out
	}

	cli(source, "queues", "create", "orders", "--ordering=block-on-dead")
	cli(source, "schedules", "put", "orders", "report", "--cron=0 0 29 2 *", "--payload=leap day")
	old := source.Client(t)
	_, err := old.BatchEnqueue(t.Context(), &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
		{Queue: "orders", OrderingKey: "a", Payload: []byte("a1")},
		{Queue: "orders", OrderingKey: "b", Payload: []byte("b1")},
		{Queue: "orders", OrderingKey: "a", Payload: []byte("a2")},
		{Queue: "orders", OrderingKey: "b", Payload: []byte("b2")},
		{Queue: "orders", OrderingKey: "b", Payload: []byte("b3")},
		{Queue: "orders", DelayMs: 3_600_000, Payload: []byte("later")},
	}})
	require.NoError(t, err)
	claimed, err := old.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "orders"})
	require.NoError(t, err)
	first := claimed.GetMessages()[0]
	_, err = old.DeadLetter(t.Context(), &queueboxv1.DeadLetterRequest{
		Queue: "orders", MessageId: first.GetMessage().GetMessageId(), ClaimToken: first.GetClaimToken(),
	})
	require.NoError(t, err)
	d.client = old
	_, err = d.process(t.Context(), "orders")
	require.NoError(t, err)

	page := readFile(t, d.page)
	require.Less(t, strings.Index(page, "doctest: batches"), strings.Index(page, "stop the workers"))
	cli(source, "enqueue", "rows", "--payload=x", "--batch-key=running", "--batch-queue=imports")
	cli(source, "enqueue", "rows", "--payload=x", "--batch-key=held", "--batch-queue=imports")
	cli(source, "enqueue", "imports", "--payload=x", "--after-batch=held", "--require-success")
	cli(source, "cancel", "rows", "--batch-key=held", "--yes")
	batches := func() []string { return regexp.MustCompile(`(?m)^\w+ \w+$`).FindAllString(d.run("batches"), -1) }
	require.Equal(t, []string{"imports held", "imports running"}, batches())
	cli(source, "batch", "cancel", "imports", "held", "--yes")
	cli(source, "batch", "cancel", "imports", "running", "--yes")
	require.Empty(t, batches())

	for _, step := range []string{"stop", "refused", "settings", "export", "import", "verify", "switch"} {
		out := d.run(step)
		require.NotContains(t, out, "warning")
		switch step {
		case "export", "import":
			result := regexp.MustCompile(`(?m)^6 messages.*$`).FindString(out)
			require.Contains(t, page, "```text\n"+result+"\n```")
		case "verify":
			require.Regexp(t, `(?s)\npending 4 4\n.*\ncompleted 1 1\n.*\ndead 1 1\n`, out)
		}
	}
	require.Contains(t, cli(target, "schedules", "get", "orders", "report", "--payload"), "leap day")

	d.client = target.Client(t)
	require.Equal(t, []string{"b2", "b3"}, d.drain("orders"), "the dead message still blocks its key")
	cli(target, "redrive", "orders", "--all")
	require.Equal(t, []string{"a1", "a2"}, d.drain("orders"))
}

// drain completes the claimable messages one at a time, and returns their payloads.
func (d *drill) drain(queue string) (payloads []string) {
	for {
		id, err := d.process(d.t.Context(), queue)
		require.NoError(d.t, err)
		if id == "" {
			return payloads
		}
		got, err := d.client.Admin.GetMessage(d.t.Context(), &queueboxv1.GetMessageRequest{Queue: queue, MessageId: id, IncludePayload: true})
		require.NoError(d.t, err)
		payloads = append(payloads, string(got.GetMessage().GetPayload()))
	}
}
