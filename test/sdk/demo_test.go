//go:build linux

package sdk

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

const demoScript = "examples/polyglot/run"

func TestPolyglotDemo(t *testing.T) {
	out, code := runDemo(t, "")
	require.Zero(t, code, out)
	for _, text := range []string{"Ada paid $2.40", "on attempt 2", "Zoë paid $13.50", "invalid_quantity"} {
		require.Contains(t, out, text)
	}
}

func TestDemo_PolyglotDemoStopsOnInterrupt(t *testing.T) {
	out, code := runDemo(t, "== order-1")
	require.NotZero(t, code, out)
	require.Contains(t, out, "== order-1")
}

func TestDemo_PolyglotDemoNamesMissingToolchains(t *testing.T) {
	bin := t.TempDir()
	for _, name := range []string{"bash", "dirname"} {
		require.NoError(t, os.Symlink(need.Program(t, name), filepath.Join(bin, name)))
	}
	cmd := groupCommand(t, demoScript)
	cmd.Env = []string{"PATH=" + bin}
	out, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Regexp(t, `(?s)Install Go.*Install Node.*Install Python.*Install JDK.*make demo\n$`, string(out))
}

// runDemo returns the demo's output and exit code, and checks that it leaves no process or database
// behind. If interruptAt is set, it sends Ctrl-C when a line starts with that text.
func runDemo(t *testing.T, interruptAt string) (string, int) {
	t.Helper()
	for lang := range toolchains {
		requireSDK(t, lang)
	}
	cmd, tmp := groupCommand(t, demoScript, serverBinary(t)), t.TempDir()
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp, shortLivedJVM())
	reader, writer := io.Pipe()
	cmd.Stdout, cmd.Stderr = writer, writer
	require.NoError(t, cmd.Start())
	group := -cmd.Process.Pid
	defer func() { _ = syscall.Kill(group, syscall.SIGKILL) }()
	go func() { _ = writer.CloseWithError(cmd.Wait()) }()
	var out strings.Builder
	for lines := bufio.NewScanner(reader); lines.Scan(); {
		out.WriteString(lines.Text() + "\n")
		if interruptAt != "" && strings.HasPrefix(lines.Text(), interruptAt) {
			require.NoError(t, syscall.Kill(group, syscall.SIGINT))
		}
	}
	require.Eventually(t, func() bool { return !anyProcessHas("TMPDIR=" + tmp) }, time.Minute, 10*time.Millisecond,
		"a process outlived the demo")
	databases, err := filepath.Glob(tmp + "/*/queuebox.db")
	require.NoError(t, err)
	require.Empty(t, databases)
	return out.String(), cmd.ProcessState.ExitCode()
}

// anyProcessHas reports whether a running process has the given entry in its environment.
func anyProcessHas(entry string) bool {
	paths, _ := filepath.Glob("/proc/[0-9]*/environ")
	return slices.ContainsFunc(paths, func(path string) bool {
		environment, _ := os.ReadFile(path) // The process may have exited.
		return strings.Contains(string(environment), entry)
	})
}
