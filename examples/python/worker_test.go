//go:build unix

// Package python tests the Python examples against a real server.
package python

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/pythontest"
)

func TestMain(m *testing.M) { os.Exit(e2e.Main(m)) }

// The committed stubs must match the output of the pinned protoc version.
func TestStubsAreCurrent(t *testing.T) {
	for _, tool := range []string{"protoc", "grpc_python_plugin"} {
		if _, err := exec.LookPath(tool); err != nil {
			need.Missing(t, "python", "no "+tool+" here: apt-get install protobuf-compiler libprotobuf-dev protobuf-compiler-grpc")
		}
	}
	out, err := exec.CommandContext(t.Context(), "../../scripts/generate-python", "--check").CombinedOutput()
	if err != nil && strings.Contains(string(out), "needs protoc 3.21") {
		need.Missing(t, "python", string(out))
	}
	require.NoError(t, err, "%s", out)
}

// Renewals keep the claim valid while a handler runs for longer than the lease (K1).
func TestSlowHandlerKeepsItsClaim(t *testing.T) {
	need.Slow(t, "runs a handler for longer than its lease")
	f := newFixture(t)
	require.Equal(t, []string{"claimed, attempt 1", "completed attempt 1"}, f.run("slow"))
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, 1, "")
}

// The test drops the first response from each RPC method. The worker must retry with the same
// claim_id (C14) or claim token (S5), and complete the message without a redelivery.
func TestLostResponsesAreRetried(t *testing.T) {
	need.Slow(t, "runs a handler for longer than its lease")
	f := newFixture(t)
	lines := f.run("lossy")
	require.Subset(t, lines, []string{"response lost Claim", "response lost BatchRenew", "response lost BatchSettle"})
	require.Contains(t, lines, "claimed, attempt 1")
	require.Equal(t, "completed attempt 1", lines[len(lines)-1])
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, 1, "")
}

// The worker asks for a lease of an hour, but must stop its handler at the queue's limit.
func TestR8_HungHandlerLosesItsClaim(t *testing.T) {
	f := newFixture(t)
	_, err := queueboxv1.NewAdminServiceClient(f.conn).UpdateQueue(t.Context(), &queueboxv1.UpdateQueueRequest{
		Queue:      &queueboxv1.Queue{Queue: "python", MinLeaseMs: 1, MaxAttemptDurationMs: 200},
		UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"min_lease_ms", "max_attempt_duration_ms"}},
	})
	require.NoError(t, err)
	require.Equal(t, []string{"claimed, attempt 1", "lost attempt 1 claim of " + f.id}, f.run("hung"))
}

func TestRejectDeadLetters(t *testing.T) {
	f := newFixture(t)
	require.Equal(t, []string{"claimed, attempt 1", "dead-letter attempt 1 invalid: unusable payload"}, f.run("reject"))
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_DEAD, 1, "invalid")
}

func TestExceptionRetries(t *testing.T) {
	f := newFixture(t)
	require.Equal(t, []string{
		"claimed, attempt 1", "retry attempt 1 not today", "claimed, attempt 2", "completed attempt 2",
	}, f.run("retry"))
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, 2, "")
}

// One worker is suspended until its lease expires, and a second worker completes the message. When
// the first worker resumes, it must report a lost claim (K2, K3, S2).
func TestStoppedWorkerLosesItsClaim(t *testing.T) {
	f := newFixture(t)
	p := f.start("stopped")
	require.Equal(t, "claimed, attempt 1", p.line(t))
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGSTOP))

	worker := queueboxv1.NewWorkerServiceClient(f.conn)
	claim, err := worker.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "python", WorkerId: "other", LeaseMs: 60_000, WaitMs: 20_000})
	require.NoError(t, err)
	require.Len(t, claim.GetMessages(), 1)
	_, err = worker.Complete(t.Context(), &queueboxv1.CompleteRequest{
		Queue: "python", MessageId: f.id, ClaimToken: claim.GetMessages()[0].GetClaimToken(),
	})
	require.NoError(t, err)

	_, err = io.WriteString(p.stdin, "the work is done\n")
	require.NoError(t, err)
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGCONT))
	require.True(t, strings.HasPrefix(p.line(t), "lost attempt 1"))
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, 2, "")
}

// fixture is a server with one message in the queue "python".
type fixture struct {
	t      *testing.T
	python string
	server *e2e.Server
	conn   *grpc.ClientConn
	id     string
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, python: pythontest.Find(t)}
	f.server = e2e.Start(t, e2e.Options{Storage: "sqlite://" + filepath.Join(t.TempDir(), "queuebox.db"), Args: []string{"--queue-retry-min", "100ms"}})
	conn, err := grpc.NewClient(f.server.Addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	f.conn = conn
	enqueued, err := queueboxv1.NewProducerServiceClient(conn).Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "python", Payload: []byte("hello")})
	require.NoError(t, err)
	f.id = enqueued.GetMessageId()
	return f
}

func (f *fixture) requireMessage(state queueboxv1.MessageState, attempt int32, code string) {
	f.t.Helper()
	resp, err := queueboxv1.NewAdminServiceClient(f.conn).GetMessage(f.t.Context(), &queueboxv1.GetMessageRequest{Queue: "python", MessageId: f.id})
	require.NoError(f.t, err)
	require.Equal(f.t, state, resp.GetMessage().GetState())
	require.Equal(f.t, attempt, resp.GetMessage().GetAttempt())
	require.Equal(f.t, code, resp.GetMessage().GetReasonCode())
}

// script is a running testdata/scenario.py process.
type script struct {
	cmd   *exec.Cmd
	stdin io.WriteCloser
	lines chan string
}

func (f *fixture) start(scenario string) *script {
	f.t.Helper()
	cmd := exec.CommandContext(f.t.Context(), f.python, "-B", "testdata/scenario.py", f.server.Addr, scenario)
	stdin, err := cmd.StdinPipe()
	require.NoError(f.t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	cmd.Stderr = os.Stderr
	require.NoError(f.t, cmd.Start())
	p := &script{cmd: cmd, stdin: stdin, lines: make(chan string, 100)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer close(p.lines)
		for scanner := bufio.NewScanner(stdout); scanner.Scan(); {
			p.lines <- strings.TrimSpace(scanner.Text())
		}
	}()
	f.t.Cleanup(func() {
		_ = stdin.Close()
		<-done // the test's context is already cancelled, which kills a hung script
		_ = cmd.Wait()
	})
	return p
}

// line waits for the next line.
func (p *script) line(t *testing.T) string {
	t.Helper()
	select {
	case line, ok := <-p.lines:
		require.True(t, ok, "the script ended")
		return line
	case <-time.After(60 * time.Second):
		require.FailNow(t, "timed out waiting for output")
		return ""
	}
}

// run executes a scenario and returns its output lines.
func (f *fixture) run(scenario string) []string {
	f.t.Helper()
	p := f.start(scenario)
	timeout := time.After(60 * time.Second)
	var lines []string
	for {
		select {
		case line, ok := <-p.lines:
			if !ok {
				return lines
			}
			lines = append(lines, line)
		case <-timeout:
			require.FailNow(f.t, "timed out waiting for the script to exit", "%q", lines)
		}
	}
}
