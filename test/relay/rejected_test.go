package relay

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
)

// run runs an administrative command against the replica, and returns its output and exit code.
func (r *replica) run(t *testing.T, args ...string) (string, int) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), e2e.Binary(t), append(args, "--server", r.Addr)...)
	out, _ := cmd.CombinedOutput()
	return string(out), cmd.ProcessState.ExitCode()
}

func TestRejected_OneCommandReplaysRejectedEvents(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		f, storage := p.newFeed(t), e2e.Postgres(t).URL
		corrected := sourceConfig(p, f)
		old := startReplica(t, storage, strings.Replace(corrected, "ordering-key:", "transform: body.wrong, ordering-key:", 1))
		var want []string
		for i := range 3 {
			e := numbered{"a", i}.event()
			require.NoError(t, f.publish(t.Context(), old.inbox, e))
			want = append([]string{string(e.body)}, want...) // lists start with the newest message
		}
		old.await(t, 3, inboxMetric, `status="rejected"`)
		out, code := old.run(t, "relay", "replay", "events")
		require.Equal(t, 1, code, out)
		require.Contains(t, out, "0 stored, 0 duplicate, 0 filtered, 3 rejected again")

		r := startReplica(t, storage, corrected)
		out, _ = r.run(t, "explain", "events")
		require.Regexp(t, `(?s)3 rejected events.*transform.*queuebox-server relay replay events`, out)
		out, code = r.run(t, "relay", "replay", "events")
		require.Zero(t, code, out)
		require.Contains(t, out, "3 stored, 0 duplicate, 0 filtered, 0 rejected again")
		out, code = old.run(t, "relay", "replay", "events")
		require.Zero(t, code, out)
		out, _ = old.run(t, "explain", "events")
		require.NotContains(t, out, "rejected")
		var got []string
		for _, m := range r.messages(t, "events") {
			got = append(got, string(m.GetPayload()))
		}
		require.Equal(t, want, got)
	})
}

func TestRejected_InboxGuideStoresEveryGitHubExample(t *testing.T) {
	t.Parallel()
	const secret = "the guide's secret"
	var examples []struct{ Type, Body, Signature string }
	runNode(t, &examples, "--input-type=module", "-e", `
import { sign } from "@octokit/webhooks-methods";
import { createRequire } from "node:module";
const all = [];
for (const { name, examples } of createRequire(process.cwd() + "/")("@octokit/webhooks-examples")) {
  for (const body of examples.map((e) => JSON.stringify(e))) all.push({ type: name, body, signature: await sign(process.argv[1], body) });
}
console.log(JSON.stringify(all));`, secret)
	require.Len(t, examples, 329)

	guide, err := os.ReadFile("../../docs/guides/inbox.md")
	require.NoError(t, err)
	config := regexp.MustCompile("(?s)<!-- doctest: config -->\n```yaml\n(.*?)```").FindSubmatch(guide)
	require.NotNil(t, config)
	key := filepath.Join(t.TempDir(), "github.key")
	require.NoError(t, os.WriteFile(key, []byte(secret), 0o600))
	r := startReplica(t, e2e.Postgres(t).URL, strings.ReplaceAll(string(config[1]), "github.key", key))

	want, got := map[string]string{}, map[string]string{}
	for i, e := range examples {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, r.inbox+"/inbox/github", bytes.NewBufferString(e.Body))
		require.NoError(t, err)
		req.Header = http.Header{
			"Content-Type": {"application/json"}, "X-Github-Event": {e.Type}, "X-Github-Delivery": {strconv.Itoa(i)}, "X-Hub-Signature-256": {e.Signature},
		}
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusAccepted, resp.StatusCode)
		want[fmt.Sprint("github:", i)] = e.Type
	}
	ordered := 0
	for _, m := range r.messages(t, "events") {
		if got[m.GetIdempotencyKey()] = m.GetAttributes()["topic"]; m.GetOrderingKey() != "" {
			ordered++
		}
	}
	require.Equal(t, want, got)
	require.Equal(t, 280, ordered, "the events that have a repository")
}
