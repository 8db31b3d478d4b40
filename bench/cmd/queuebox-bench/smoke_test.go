package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// TestProgram_Torture builds queuebox-bench and the server once, for the tests that run them.
func TestProgram_Torture(t *testing.T) {
	need.Slow(t, "runs the comparison benchmark")
	if _, err := host.BinDir(); err != nil {
		need.Missing(t, "postgres", err.Error())
	}
	dir := t.TempDir()
	bench := filepath.Join(dir, "queuebox-bench")
	out, err := exec.Command("go", "build", "-o", bench, ".").CombinedOutput()
	require.NoError(t, err, string(out))
	server, err := buildServer(t.Context(), filepath.Join("..", "..", ".."), dir)
	require.NoError(t, err)
	t.Run("quick run", func(t *testing.T) {
		need.FullSize(t, "runs every contender of the comparison benchmark")
		testQuickRun(t, bench, server)
	})
	t.Run("steady state", func(t *testing.T) {
		need.FullSize(t, "runs the steady-state benchmark")
		testSteady(t, bench, server)
	})
	t.Run("interrupt leaves nothing", func(t *testing.T) { testInterrupt(t, bench, server) })
}

// testQuickRun runs the benchmark with --quick on the queue systems that are installed. It checks
// the report and that the benchmark cleans up after itself.
func testQuickRun(t *testing.T, bench, server string) {
	t.Helper()
	dir, temp := t.TempDir(), t.TempDir()
	// PostgreSQL may run as another user, which needs access to the parent directories.
	for path := temp; path != filepath.Dir(path) && path != os.TempDir(); path = filepath.Dir(path) {
		require.NoError(t, os.Chmod(path, 0o755))
	}
	cmd := exec.Command(bench, "--quick", "--server-binary="+server, "--json=r.json")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "TMPDIR="+temp)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())

	r, err := report.Load(filepath.Join(dir, "r.json"))
	require.NoError(t, err)
	m := r.Measure("throughput")
	require.NotNil(t, m)
	for i := range m.Contenders {
		c := &m.Contenders[i]
		if c.Skipped != "" {
			t.Logf("SKIPPED %s: %s", c.Title, c.Skipped)
			require.Contains(t, stderr.String(), "SKIPPED "+c.Title, "a skip must be reported")
			continue
		}
		require.Len(t, c.Windows, 1, c.Name)
		w := &c.Windows[0]
		require.Positive(t, w.Messages, c.Name)
		require.Positive(t, w.ClientCPU, c.Name)
		require.NotEmpty(t, c.Version, c.Name)
		require.Contains(t, string(out), c.Title)
	}
	for _, name := range []string{"queuebox-batch-100", "pgmq-delete-100"} {
		require.NotNil(t, m.Contender(name), "%s needs nothing but PostgreSQL", name)
		n, ok := m.Contender(name).Median(report.Statements)
		require.True(t, ok)
		require.Positive(t, n, name)
	}
	// A production window may be too short for any completion, but the totals cover the whole run.
	require.NotNil(t, r.Measure("production").Contender("river"))
	require.NotNil(t, r.Measure("production").Contender("queuebox-tls"))
	for _, name := range []string{"production", "production-latency"} {
		m := r.Measure(name)
		require.NotNil(t, m.Contender("queuebox"), name)
		if runtime.GOOS == "linux" {
			require.Positive(t, m.Contender("queuebox").Windows[0].ServerPeak, name)
		}
		require.NotContains(t, strings.Join(m.Settings, " "), "checkpoint", name)
		for _, c := range m.Contenders {
			for _, w := range c.Windows {
				require.Positive(t, w.Verified.Retried, c.Name)
				require.LessOrEqual(t, w.Messages, w.Verified.Messages, c.Name)
				require.GreaterOrEqual(t, w.RoundTrip, productionDelay.Seconds(), "the proxy adds its delay")
			}
		}
	}
	left, err := os.ReadDir(temp)
	require.NoError(t, err)
	require.Empty(t, left, "a run leaves nothing in the temporary directory")
}

// testSteady runs the steady-state benchmark for four samples, once per contender.
func testSteady(t *testing.T, bench, server string) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the steady-state benchmark reads /proc")
	}
	dir := t.TempDir()
	for _, name := range []string{"river", "queuebox"} {
		out, err := exec.Command(bench, "steady", "--contenders="+name, "--server-binary="+server, "--json="+filepath.Join(dir, "s.json"),
			"--peak-window=1s", "--rate=100", "--delayed=20500", "--duration=4s", "--interval=1s", "--snapshot-at=1s", "--snapshot-for=2s").CombinedOutput()
		require.NoError(t, err, string(out))
		require.Contains(t, string(out), "recovery")
	}
	require.FileExists(t, filepath.Join(dir, "s.svg"))
	r, err := report.LoadSteady(filepath.Join(dir, "s.json"))
	require.NoError(t, err)
	require.Len(t, r.Runs, 2, "the second run keeps the first")
	for _, run := range r.Runs {
		require.Len(t, run.Samples, 4, run.Name)
		var handled float64
		for _, s := range run.Samples {
			handled += s.Rate
			require.Zero(t, s.Failed, run.Name)
			require.Greater(t, s.Tables, 2.0, "%s stores the delayed messages", run.Name)
			require.Positive(t, s.Indexes, run.Name)
			require.Positive(t, s.Client, run.Name)
			require.Equal(t, run.Name == "queuebox", s.Server > 0, run.Name)
			require.Equal(t, s.At == 2 || s.At == 3, s.Snapshot, "%s at %v s", run.Name, s.At)
		}
		require.Positive(t, handled, run.Name)
	}
}

// An interrupted benchmark run must leave no temporary files or child processes behind.
func testInterrupt(t *testing.T, bench, server string) {
	t.Helper()
	dir, temp := t.TempDir(), t.TempDir()
	for path := temp; path != filepath.Dir(path) && path != os.TempDir(); path = filepath.Dir(path) {
		require.NoError(t, os.Chmod(path, 0o755))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, bench, "--quick", "--window=1m", "--contenders=queuebox-batch-100", "--server-binary="+server)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "TMPDIR="+temp)
	stderr := &lines{seen: make(chan string, 100)}
	cmd.Stderr = stderr
	require.NoError(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for !strings.Contains(stderr.next(t, ended), "filling") {
	}
	require.NoError(t, cmd.Process.Signal(syscall.SIGINT))
	var exit *exec.ExitError
	require.ErrorAs(t, <-ended, &exit, "an interrupted run must fail")
	left, err := os.ReadDir(temp)
	require.NoError(t, err)
	require.Empty(t, left)
	paths, err := filepath.Glob("/proc/[0-9]*/cmdline")
	require.NoError(t, err)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) || err != nil {
			continue
		}
		require.NotContains(t, string(text), temp, "a child process is still running")
		require.NotContains(t, string(text), server, "a server is still running")
	}
}

// Every queue configuration must run once per round, and the order must reverse between rounds.
func TestTurns(t *testing.T) {
	var forth, back []int
	for i := range 3 {
		forth, back = append(forth, turn(i, 0, 3)), append(back, turn(i, 1, 3))
	}
	require.Equal(t, []int{0, 1, 2}, forth)
	require.Equal(t, []int{2, 1, 0}, back)
}

// lines forwards process output to a channel.
type lines struct{ seen chan string }

func (l *lines) Write(p []byte) (int, error) {
	select {
	case l.seen <- string(p):
	default:
	}
	return len(p), nil
}

// next returns the next chunk of output. It fails the test if the process exits first.
func (l *lines) next(t *testing.T, ended <-chan error) string {
	t.Helper()
	select {
	case line := <-l.seen:
		return line
	case err := <-ended:
		t.Fatalf("the run ended early: %v", err)
		return ""
	}
}
