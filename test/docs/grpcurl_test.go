package docs

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

const grpcurlTutorial = "docs/tutorials/grpcurl.md"

func TestGrpcurlTutorial(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	address, admin := serve(t)
	calls := paste(t, snippets(t, grpcurlTutorial, "paste"), address)

	names := make([]string, len(calls))
	for i, c := range calls {
		names[i] = c.Method
	}
	require.Equal(t, []string{
		"Enqueue", "Enqueue", "Claim", "Renew", "Complete", "Claim", "Retry", "Claim", "DeadLetter", "ListQueues", "GetQueueStats",
	}, names)

	first, second := calls[0].field(t, "messageId"), calls[1].field(t, "messageId")
	require.NotEqual(t, first, second)
	require.NotContains(t, calls[0].Response, "duplicate")
	require.Contains(t, calls[2].Response, first)
	require.Contains(t, calls[2].Response, "aGVsbG8=")
	require.Contains(t, calls[2].Response, "claimToken")
	require.Regexp(t, `"leaseRemainingMs": "(5\d|60)\d{3}"`, calls[3].Response)
	require.NotEmpty(t, calls[4].field(t, "completeTime"))
	require.Contains(t, calls[5].Response, second)
	require.Equal(t, "SETTLE_OUTCOME_RETRIED", calls[6].field(t, "outcome"))
	require.Contains(t, calls[7].Response, second)
	require.Contains(t, calls[7].Response, `"attempt": 2`)
	require.Contains(t, calls[9].Response, `"queue": "hello"`)
	require.Equal(t, "1", calls[10].field(t, "completedCount"))
	require.Equal(t, "1", calls[10].field(t, "deadCount"))

	m := getMessage(t, admin, first)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, m.GetState())
	require.Equal(t, int32(1), m.GetAttempt())
	m = getMessage(t, admin, second)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_DEAD, m.GetState())
	require.Equal(t, queueboxv1.DeadReason_DEAD_REASON_REJECTED, m.GetDeadReason())
	require.Equal(t, "no_paper", m.GetReasonCode())
	require.Equal(t, int32(2), m.GetAttempt())

	line, _, _ := strings.Cut(snippets(t, grpcurlTutorial, "paste"), "\n")
	again := paste(t, line+"\n", address)
	require.Contains(t, again[0].Response, `"duplicate": true`)
	require.Equal(t, first, again[0].field(t, "messageId"))
}

func TestReadmeCalls(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	need.Program(t, "jq")
	address, admin := serve(t)
	const stale = `rpc WorkerService/Complete "$a"`
	script := snippets(t, "README.md", "paste")
	require.Contains(t, script, stale)
	script = strings.Replace(script, stale, stale+" 2>refusal && exit 1\ngrep CLAIM_LOST refusal", 1)
	var names []string
	for _, c := range paste(t, script, address) {
		names = append(names, c.Method)
	}
	require.Equal(t, []string{
		"Enqueue", "Claim", "Claim", "Renew", "Complete", "Complete", "Enqueue", "Claim", "Retry", "Claim", "DeadLetter",
	}, names)

	list, err := admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "jobs", IncludePayload: true})
	require.NoError(t, err)
	states := map[string]queueboxv1.MessageState{}
	for _, m := range list.GetMessages() {
		states[string(m.GetPayload())] = m.GetState()
		require.Equal(t, int32(2), m.GetAttempt())
	}
	require.Equal(t, map[string]queueboxv1.MessageState{
		"hello": queueboxv1.MessageState_MESSAGE_STATE_COMPLETED,
		"world": queueboxv1.MessageState_MESSAGE_STATE_DEAD,
	}, states)
}

func TestOrderingGuide(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	var calls []call
	// The server reports NONE_READY if its query for blocked messages takes more than 100 ms.
	for range 3 {
		address, _ := serve(t)
		calls = paste(t, snippets(t, "docs/guides/ordering.md", "paste"), address)
		if calls[2].field(t, "emptyReason") != "EMPTY_REASON_NONE_READY" {
			break
		}
	}
	var names []string
	for _, c := range calls {
		names = append(names, c.Method)
	}
	require.Equal(t, []string{"BatchEnqueue", "Claim", "Claim", "Complete", "Claim", "Complete", "Claim"}, names)

	first := calls[1].Response
	require.Equal(t, 2, strings.Count(first, `"claimToken"`), "O3: one of each key")
	require.Less(t, strings.Index(first, "customer-7"), strings.Index(first, "customer-8"))
	require.Equal(t, "EMPTY_REASON_NONE_READY", calls[2].field(t, "emptyReason"))
	require.Contains(t, calls[4].Response, `"payload": "cGF5"`, "O5: the second of customer-7")
	ids := calls[5].field(t, "followUpMessageIds")
	require.Len(t, strings.Fields(ids), 2)
	mail := calls[6].Response
	require.Contains(t, mail, `"payload": "dGhhbmtz"`)
	require.Contains(t, strings.Fields(strings.Trim(ids, "[]"))[1], messageID(t, mail), "S10")
}

// installGrpcurl runs the tutorial's install command, unless that version is already under .tools,
// and returns the directory of the binary.
func installGrpcurl(t *testing.T) string {
	t.Helper()
	line := snippets(t, grpcurlTutorial, "install")
	version := regexp.MustCompile(`^go install \S+/grpcurl@(v\S+)\n$`).FindStringSubmatch(line)
	require.NotNil(t, version, "want one go install with a pinned version: %q", line)
	dir, err := filepath.Abs(filepath.Join(root, ".tools", "grpcurl-"+version[1]))
	require.NoError(t, err)
	if _, err := os.Stat(filepath.Join(dir, "grpcurl")); err == nil {
		return dir
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-c", line)
	cmd.Dir = t.TempDir() // outside this module
	cmd.Env = append(os.Environ(), "GOBIN="+dir)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return dir
}

// call is one grpcurl invocation.
type call struct {
	Method   string
	Response string
}

// field returns a top-level field of the response.
func (c call) field(t *testing.T, field string) string {
	t.Helper()
	var response map[string]any
	require.NoError(t, json.Unmarshal([]byte(c.Response), &response), c.Response)
	require.Contains(t, response, field, c.Response)
	return fmt.Sprint(response[field])
}

// paste runs shell commands from the documentation and returns the grpcurl invocations that they
// made. A wrapper script on PATH records each response.
func paste(t *testing.T, lines, address string) []call {
	t.Helper()
	grpcurl := installGrpcurl(t)
	dir := t.TempDir()
	wrapper := `#!/bin/bash
set -o pipefail
n=$(ls "` + dir + `/responses" | wc -l)
last=${!#}
"` + grpcurl + `/grpcurl" "$@" | tee "$(printf '` + dir + `/responses/%03d-%s' "$n" "${last##*/}")"
`
	require.NoError(t, os.Mkdir(filepath.Join(dir, "responses"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "grpcurl"), []byte(wrapper), 0o700))
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", strings.ReplaceAll(lines, defaultAddress, address))
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)

	entries, err := os.ReadDir(filepath.Join(dir, "responses"))
	require.NoError(t, err)
	calls := make([]call, len(entries))
	for i, e := range entries {
		body, err := os.ReadFile(filepath.Join(dir, "responses", e.Name()))
		require.NoError(t, err)
		_, calls[i].Method, _ = strings.Cut(e.Name(), "-")
		calls[i].Response = string(body)
	}
	return calls
}

func getMessage(t *testing.T, admin queueboxv1.AdminServiceClient, id string) *queueboxv1.Message {
	t.Helper()
	response, err := admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "hello", MessageId: id})
	require.NoError(t, err)
	return response.GetMessage()
}

// messageID returns the first message id in a response.
func messageID(t *testing.T, response string) string {
	t.Helper()
	_, after, found := strings.Cut(response, `"messageId": "`)
	require.True(t, found, response)
	id, _, _ := strings.Cut(after, `"`)
	return id
}

func TestGrpcurl_RepairGuideWithGrpcurl(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	need.Program(t, "jq")
	const guide = "docs/guides/dead-letters.md"
	address, _ := serve(t)
	c := e2e.Dial(t, address)
	for _, text := range []string{"no ink", "dial db:5432: connection refused", "no ink", "dial db:5433: connection refused", "no ink"} {
		_, err := c.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "jobs"})
		require.NoError(t, err)
		deadLetter(t, c, claimOne(t, c, "jobs"), text)
	}
	// The second redrive resumes as if the response to the first had been lost, and the third as
	// if only its output had.
	redrive := snippets(t, guide, "redrive")
	calls := paste(t, snippets(t, guide, "paste")+"cp token preview\n"+redrive+"cp preview token\n"+redrive+redrive, address)
	require.GreaterOrEqual(t, len(calls), 5)
	for _, call := range calls[len(calls)-3:] {
		require.Regexp(t, `"report": \{\s*"messageCount": "2"`, call.Response)
	}
	left, err := c.Admin.ListErrorGroups(t.Context(), &queueboxv1.ListErrorGroupsRequest{Queue: "jobs"})
	require.NoError(t, err)
	require.Len(t, left.GetGroups(), 1)
	require.Equal(t, "no ink", left.GetGroups()[0].GetPattern())
	require.Equal(t, int64(3), left.GetGroups()[0].GetMessageCount())
}

func TestGrpcurl_RepairGuideOnASecuredServer(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	need.Program(t, "jq")
	need.Program(t, "openssl")
	const (
		guide = "docs/guides/dead-letters.md"
		flags = `-cacert tls.crt -H "authorization: Bearer $QUEUEBOX_TOKEN"`
	)
	require.Contains(t, readFile(t, guide), flags)
	dir := t.TempDir()
	command(t, dir, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost",
		"-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "tls.key", "-out", "tls.crt")
	token := command(t, dir, e2e.Binary(t), "token", "create", "ann", "--grant=operator:jobs", "--auth-file=auth.yaml")
	server := e2e.SQLite(t).Start(t,
		"--tls-cert", filepath.Join(dir, "tls.crt"), "--tls-key", filepath.Join(dir, "tls.key"), "--auth-file", filepath.Join(dir, "auth.yaml"))
	function, _, _ := strings.Cut(snippets(t, guide, "paste"), ": >token")
	script := fmt.Sprintf("cd %q\nQUEUEBOX_TOKEN=%s\n%s: >token\nrun WhoAmI '{}'", dir, token, strings.Replace(function, "-plaintext", flags, 1))
	// WhoAmI needs no queue, but lacks the resume token that the function adds.
	calls := paste(t, strings.Replace(script, "grpcurl -cacert", "grpcurl -allow-unknown-fields -cacert", 1), server.Addr)
	require.Contains(t, calls[0].Response, `"ann"`)
}

func claimOne(t *testing.T, c *e2e.Client, queue string) *queueboxv1.ClaimedMessage {
	t.Helper()
	claimed, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: queue, WaitMs: 20_000, LeaseMs: 600_000})
	require.NoError(t, err)
	require.Len(t, claimed.GetMessages(), 1)
	return claimed.GetMessages()[0]
}

func deadLetter(t *testing.T, c *e2e.Client, m *queueboxv1.ClaimedMessage, text string) {
	t.Helper()
	_, err := c.DeadLetter(t.Context(), &queueboxv1.DeadLetterRequest{
		Queue: m.GetMessage().GetQueue(), MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Error: text,
	})
	require.NoError(t, err)
}
