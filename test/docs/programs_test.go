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
	"github.com/queuebox/queuebox/test/e2e"
)

func TestReadmeWorker(t *testing.T) {
	address, admin := serve(t)
	command(t, root, e2e.Binary(t), "enqueue", "mail", `--payload="hello"`, "--server", address)
	program, log := runSnippet(t, strings.ReplaceAll(snippets(t, "README.md", "go"), defaultAddress, address))
	awaitCompleted(t, admin, log)
	require.NoError(t, program.Process.Signal(syscall.SIGTERM))
	require.NoError(t, program.Wait(), "SIGTERM must stop the worker gracefully\n%s", log)
	require.Contains(t, log.String(), "received hello")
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
