package docs

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

const stubsGuide = "docs/guides/generate-stubs.md"

// generateStubs runs the guide's commands for lang in a new directory, which it returns.
func generateStubs(t *testing.T, lang string) string {
	t.Helper()
	need.Slow(t, "runs protoc")
	need.Program(t, "protoc")
	need.Program(t, "grpc_"+lang+"_plugin")
	script := strings.Replace(snippets(t, stubsGuide, "generate"), "lang=ruby", "lang="+lang, 1)
	if lang == "csharp" {
		script = snippets(t, stubsGuide, "csharp")
	}
	clone, err := filepath.Abs(root)
	require.NoError(t, err)
	dir := t.TempDir()
	command(t, dir, "env", "QUEUEBOX="+clone, "bash", "-ec", script)
	return dir
}

func TestStubs_AreGenerated(t *testing.T) {
	for _, c := range []struct{ lang, file, pattern string }{
		{"csharp", "Generated/WorkerServiceGrpc.cs", `(?s)namespace QueueBox\.V1.*class WorkerServiceClient`},
		{"php", "generated/Queuebox/V1/WorkerServiceClient.php", "class WorkerServiceClient"},
		{"cpp", "generated/queuebox/v1/worker_service.grpc.pb.h", "class WorkerService"},
	} {
		t.Run(c.lang, func(t *testing.T) {
			code, err := os.ReadFile(filepath.Join(generateStubs(t, c.lang), c.file))
			require.NoError(t, err)
			require.Regexp(t, c.pattern, string(code))
		})
	}
}

// rubyStubs returns a directory with the generated stubs, and the path of the interpreter.
func rubyStubs(t *testing.T) (dir, ruby string) {
	t.Helper()
	dir, ruby = generateStubs(t, "ruby"), need.Program(t, "ruby")
	if command(t, dir, ruby, "-e", `begin; require "grpc"; rescue LoadError; print "missing"; end`) != "" {
		need.Missing(t, "ruby-grpc", "install the grpc gem")
	}
	return dir, ruby
}

func TestStubs_ProcessAMessage(t *testing.T) {
	dir, ruby := rubyStubs(t)
	server := e2e.SQLite(t).Start(t)
	program := strings.ReplaceAll(snippets(t, stubsGuide, "ruby"), defaultAddress, server.Addr)
	require.Equal(t, "hello\n", command(t, dir, ruby, "-I", "generated", "-e", program))
	list, err := server.Client(t).Admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "mail"})
	require.NoError(t, err)
	require.Len(t, list.GetMessages(), 1)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, list.GetMessages()[0].GetState())
}

func TestHeartbeatWorker(t *testing.T) {
	t.Parallel()
	dir, ruby := rubyStubs(t)
	server := e2e.SQLite(t).Start(t)
	c := server.Client(t)
	program := strings.ReplaceAll(snippets(t, stubsGuide, "heartbeat"), defaultAddress, server.Addr)
	log := background(t, dir, ruby, "-I", "generated", "-e", program)
	await := func(what, key string, reached func(*queueboxv1.Message) bool) (m *queueboxv1.Message) {
		require.Eventually(t, func() bool {
			got, err := c.Admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "reports", IdempotencyKey: key})
			m = got.GetMessage()
			return err == nil && reached(m)
		}, hangTimeout, 50*time.Millisecond, "%s\n%s", what, log)
		return m
	}
	renewed := func(m *queueboxv1.Message) bool {
		return m.GetState() == queueboxv1.MessageState_MESSAGE_STATE_PROCESSING &&
			m.GetLeaseExpireTime().AsTime().Sub(m.GetClaimTime().AsTime()) > 10*time.Second
	}
	cli := func(script string) { shell(t, server.Addr, script) }

	cli(snippets(t, stubsGuide, "long-job"))
	await("the first attempt completes", "report-1", func(m *queueboxv1.Message) bool { return m.GetAttempt() == 1 })

	server.Signal(syscall.SIGTERM)
	<-server.Exited()
	server.Restart()
	cli("queuebox-server enqueue reports --payload=3600 --idempotency-key=endless")
	id := await("a new stream renews", "endless", renewed).GetMessageId()

	cli("queuebox-server messages revoke reports " + id)
	awaitOutput(t, log, "lost the claim on "+id)
	await("the next attempt is renewed", "endless", renewed)

	cli("queuebox-server messages cancel reports " + id)
	await("the worker stops", "endless", func(m *queueboxv1.Message) bool {
		return m.GetState() == queueboxv1.MessageState_MESSAGE_STATE_CANCELLED && m.GetLastError() == "asked to stop"
	})
}
