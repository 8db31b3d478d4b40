package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/pythontest"
)

const goTutorial = "docs/tutorials/go.md"

func TestReadmeWorker(t *testing.T) {
	address, admin := serve(t)
	_, log := runSnippet(t, strings.ReplaceAll(snippets(t, "README.md", "go"), defaultAddress, address))
	awaitCompleted(t, admin, log)
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "received hello") }, time.Minute, 10*time.Millisecond)
}

func TestGoTutorialBuildsInItsOwnModule(t *testing.T) {
	need.Slow(t, "resolves a new module's dependencies")
	t.Setenv("TMPDIR", t.TempDir())
	script := snippets(t, goTutorial, "module") + `printf %s "$1" >main.go; go mod tidy; go build`
	command(t, root, "bash", "-ec", script, "bash", snippets(t, goTutorial, "go"))
}

func TestGoTutorial(t *testing.T) {
	source := snippets(t, goTutorial, "go")
	address, admin := serve(t)
	program, log := runSnippet(t, strings.ReplaceAll(source, defaultAddress, address))
	awaitCompleted(t, admin, log)
	require.NoError(t, program.Process.Signal(os.Interrupt))
	require.NoError(t, program.Wait(), "%s", log)
	require.Contains(t, log.String(), "attempt 1 of hello")
	require.NotContains(t, log.String(), "WARN")

	// If the handler ignores its context, a second Ctrl-C still exits immediately.
	const end, key = "return ctx.Err()", `"mail-1"`
	require.Equal(t, 1, strings.Count(source, end))
	require.Equal(t, 1, strings.Count(source, key))
	source = strings.ReplaceAll(strings.ReplaceAll(source, end, "select {}"), key, `"mail-2"`)
	program, log = runSnippet(t, strings.ReplaceAll(source, defaultAddress, address))
	awaitLog := func(text string) {
		require.Eventually(t, func() bool { return strings.Contains(log.String(), text) }, time.Minute, 10*time.Millisecond, "%s", log)
	}
	awaitLog("attempt 1 of hello")
	require.NoError(t, program.Process.Signal(os.Interrupt))
	awaitLog("stopping")
	require.NoError(t, program.Process.Signal(os.Interrupt))
	require.Error(t, program.Wait())
	status, ok := program.ProcessState.Sys().(syscall.WaitStatus)
	require.True(t, ok)
	require.True(t, status.Signaled() && status.Signal() == os.Interrupt, "the second Ctrl-C must kill the program\n%s", log)
}

func TestPythonTutorial(t *testing.T) {
	source := snippets(t, "docs/tutorials/python.md", "python")
	python := pythontest.Find(t)
	address, admin := serve(t)
	out := command(t, root, python, "-B", "-c", strings.ReplaceAll(source, defaultAddress, address))
	require.Equal(t, "completed b'hello' None\n", out)
	list, err := admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "letters"})
	require.NoError(t, err)
	require.Len(t, list.GetMessages(), 1)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, list.GetMessages()[0].GetState())
}

func awaitCompleted(t *testing.T, admin queueboxv1.AdminServiceClient, log *syncBuffer) {
	t.Helper()
	require.Eventually(t, func() bool {
		list, err := admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "mail"})
		return err == nil && len(list.GetMessages()) == 1 &&
			list.GetMessages()[0].GetState() == queueboxv1.MessageState_MESSAGE_STATE_COMPLETED
	}, time.Minute, 10*time.Millisecond, "%s", log)
}

// runSnippet builds and starts a Go program.
func runSnippet(t *testing.T, source string) (*exec.Cmd, *syncBuffer) {
	t.Helper()
	dir := t.TempDir()
	file, binary := filepath.Join(dir, "main.go"), filepath.Join(dir, "snippet")
	require.NoError(t, os.WriteFile(file, []byte(source), 0o600))
	command(t, root, "go", "build", "-o", binary, file)
	program, log := exec.CommandContext(t.Context(), binary), &syncBuffer{}
	program.Stdout, program.Stderr = log, log
	require.NoError(t, program.Start())
	t.Cleanup(func() {
		if program.ProcessState == nil {
			_ = program.Process.Kill()
			_ = program.Wait()
		}
	})
	return program, log
}
