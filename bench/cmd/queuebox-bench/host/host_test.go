package host

import (
	"context"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Stop kills a process that ignores the signal.
func TestHost_StopKillsAfterTimeout(t *testing.T) {
	p, err := Start("stubborn", exec.Command("sh", "-c", "trap '' TERM; echo ready >&2; while :; do sleep 1; done"))
	require.NoError(t, err)
	require.NoError(t, p.WaitUntil(t.Context(), func(context.Context) bool { return p.output.String() != "" }))
	p.Stop(syscall.SIGTERM, 50*time.Millisecond)
	select {
	case <-p.Exited():
	default:
		t.Fatal("the process is still running")
	}
	require.ErrorContains(t, p.Err(), "ready", "the error must include the last output")
	p.Stop(syscall.SIGTERM, time.Second) // stopping twice is harmless
}

func TestHost_WaitUntilEndsWithTheProcess(t *testing.T) {
	p, err := Start("short", exec.Command("sh", "-c", "echo no such luck >&2; exit 3"))
	require.NoError(t, err)
	err = p.WaitUntil(t.Context(), func(context.Context) bool { return false })
	require.ErrorContains(t, err, "no such luck")
}

func TestHost_TailKeepsTheEnd(t *testing.T) {
	var w tail
	for range 3000 {
		_, err := w.Write([]byte("line\n"))
		require.NoError(t, err)
	}
	_, err := w.Write([]byte("last\n"))
	require.NoError(t, err)
	require.LessOrEqual(t, len(w.String()), tailBytes)
	require.Contains(t, w.String(), "last")
}
