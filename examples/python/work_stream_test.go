//go:build unix

package python

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The worker must complete its message and close the stream cleanly.
func TestT3WorkStreamInPython(t *testing.T) {
	f := newFixture(t)
	out, err := exec.CommandContext(t.Context(), f.python, "work_stream.py", f.server.Addr, "python", "1").CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, "processing hello attempt 1\nunacknowledged settlements: 0\n", string(out))
	f.requireMessage(queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, 1, "")
}

// On Ctrl-C the worker closes only its sending side of the stream, so it still receives the
// responses to settlements that it has sent.
func TestT3WorkStreamInPythonStopsAtCtrlC(t *testing.T) {
	f := newFixture(t)
	cmd := exec.CommandContext(t.Context(), f.python, "work_stream.py", f.server.Addr, "python")
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	require.NoError(t, cmd.Start())
	require.Eventually(t, func() bool {
		resp, err := queueboxv1.NewAdminServiceClient(f.conn).GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "python", MessageId: f.id})
		return err == nil && resp.GetMessage().GetState() == queueboxv1.MessageState_MESSAGE_STATE_COMPLETED
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	require.NoError(t, cmd.Wait(), "%s", &out)
	require.Equal(t, "processing hello attempt 1\nunacknowledged settlements: 0\n", out.String())
}
