package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// binary caches the server executable for all tests in this process. [Main] removes it.
var binary struct {
	once sync.Once
	dir  string
	path string
	err  error

	withoutRace bool // set by MainWithoutRace
}

// Binary builds queuebox-server on first use and returns its path. The server uses the race
// detector if the tests do, unless TestMain calls [MainWithoutRace].
func Binary(tb testing.TB) string {
	tb.Helper()
	binary.once.Do(func() { binary.err = build() })
	if binary.err != nil {
		tb.Fatal(binary.err)
	}
	return binary.path
}

func build() error {
	dir, err := os.MkdirTemp("", "queuebox-e2e-")
	if err != nil {
		return fmt.Errorf("build server: %w", err)
	}
	binary.dir, binary.path = dir, filepath.Join(dir, "queuebox-server")
	return compile(binary.path)
}

// compile writes the server executable to path. flags are build flags.
func compile(path string, flags ...string) error {
	// Unlike go build, go run keeps the executable in the build cache, so all test packages share one
	// link. With -exec=cp, it copies the executable to path instead of running it.
	args := append([]string{"run", "-exec=cp"}, flags...)
	env := os.Environ()
	if need.RaceEnabled && !binary.withoutRace {
		env = append(env, "CGO_ENABLED=1")
		// Use the same flags as scripts/test, to reuse the build cache.
		args = append(args, "-race", "-gcflags=modernc.org/...=-race=false", "-gcflags=modernc.org/sqlite=-d=checkptr=0",
			"-gcflags=github.com/microsoft/go-mssqldb=-race=false")
	}
	cmd := exec.Command("go", append(args, "github.com/queuebox/queuebox/cmd/queuebox-server", path)...)
	cmd.Env = env
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build server: %w\n%s", err, out)
	}
	return nil
}

// Main runs the tests, removes the server binary and returns the exit code. A package that uses
// [Binary] must call Main or [MainWithoutRace] from TestMain.
func Main(m *testing.M) int {
	code := m.Run()
	if binary.dir != "" {
		_ = os.RemoveAll(binary.dir)
	}
	return code
}

// MainWithoutRace is like [Main], but never builds the server with the race detector. Use it for
// tests that start many short processes and do not test concurrency.
func MainWithoutRace(m *testing.M) int {
	binary.withoutRace = true
	return Main(m)
}

// environment returns the process environment without QUEUEBOX_ and OTEL_ variables, which the
// server would read as configuration.
func environment() []string {
	var env []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "QUEUEBOX_") && !strings.HasPrefix(kv, "OTEL_") {
			env = append(env, kv)
		}
	}
	return env
}
