// Package sdk tests the built and installed SDKs. Its tests run only with -sdk or -driver; see
// docs/internals/write-a-client.md.
package sdk

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

var (
	sdkFlag    = flag.String("sdk", "", "comma-separated SDKs to build and test: go, python, typescript, java")
	driverFlag = flag.String("driver", "", "comma-separated absolute paths of driver executables to test")
	shortLease = flag.Duration("lease", 4*time.Second, "lease in scenarios that wait for it to expire; raise it on a busy machine")
)

const notSelected = "-sdk does not select the SDK; make suites lists the suites that do"

// toolchains lists the programs that each SDK needs.
var toolchains = map[string][]string{
	"go":         {"go"},
	"python":     {"python3"},
	"typescript": {"node", "npm"},
	"java":       {"javac", "mvn"},
}

func TestMain(m *testing.M) {
	// A background job ignores SIGINT. The drivers inherit that unless this process handles the signal.
	if signal.Ignored(os.Interrupt) {
		signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	}
	os.Exit(e2e.Main(m))
}

// TestPackages runs each SDK's own linters and tests.
func TestPackages(t *testing.T) {
	forEachSDK(t, func(t *testing.T, lang string) {
		t.Parallel()
		server := "QUEUEBOX_TEST_SERVER_BIN=" + serverBinary(t)
		if lang != "go" {
			mustRun(t, "env", server, "make", "-j1", "-C", filepath.Join("client", lang), "check", "test")
			return
		}

		// In its own module, the client builds with the oldest versions that it declares.
		goIn := func(module string, args ...string) {
			mustRun(t, "env", append([]string{server, "GOWORK=off", "go", "-C", module}, args...)...)
		}
		goIn("client/go", "vet", "./...")
		goIn("client/go", "test", "-count=1", "-timeout=3m", ".", "-server="+startServer(t).address)
		goIn("test/client/orm", "test", "-count=1", "-timeout=3m", ".")
	})
}

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
}

// forEachSDK runs one subtest for each SDK in -sdk.
func forEachSDK(t *testing.T, test func(t *testing.T, lang string)) {
	t.Helper()
	if *sdkFlag == "" {
		t.Skip(notSelected)
	}
	for _, lang := range splitList(*sdkFlag) {
		t.Run(lang, func(t *testing.T) {
			requireSDK(t, lang)
			test(t, lang)
		})
	}
}

// requireSDK skips the test unless -sdk selects lang and its toolchain is installed.
func requireSDK(t *testing.T, lang string) {
	t.Helper()
	require.Contains(t, toolchains, lang, "-sdk names an unknown SDK")
	if !slices.Contains(splitList(*sdkFlag), lang) {
		t.Skip(notSelected)
	}
	if program := missingProgram(lang); program != "" {
		need.Missing(t, lang, "install "+program)
	}
}

// missingProgram returns a missing part of lang's toolchain, or "" if the toolchain is complete.
func missingProgram(lang string) string {
	for _, program := range toolchains[lang] {
		if _, err := exec.LookPath(program); err != nil {
			return program
		}
	}
	if lang == "python" && exec.Command("python3", "-c", "import ensurepip, pip").Run() != nil {
		return "python3-venv and python3-pip"
	}
	return ""
}

func repoRoot(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	return root
}

// mustRun runs a program in the repository's root directory.
func mustRun(t *testing.T, program string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = repoRoot(t)
	if out, err := cmd.CombinedOutput(); err != nil {
		// The summary of scripts/test shows the first line of each log entry.
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		tail := max(0, len(lines)-7)
		t.Logf("%s: %v\n%s", cmd, err, strings.Join(lines[:tail], "\n"))
		for _, line := range lines[tail:] {
			t.Log(line)
		}
		t.FailNow()
	}
}

// serverBinary returns the executable in QUEUEBOX_TEST_SERVER_BIN, or builds the server.
func serverBinary(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("QUEUEBOX_TEST_SERVER_BIN"); path != "" {
		return path
	}
	return e2e.Binary(t)
}

// withoutAudit omits audit records from the server log that a failed test prints. Every scenario
// creates queues, so these records would hide the failure.
type withoutAudit struct{ testing.TB }

func (t withoutAudit) Logf(format string, args ...any) {
	t.Log(regexp.MustCompile(`\n.* msg=audit .*`).ReplaceAllString(fmt.Sprintf(format, args...), ""))
}

type serverProcess struct {
	*e2e.Server
	address string
}

// startServer starts a server on a new SQLite database.
func startServer(t *testing.T, args ...string) *serverProcess {
	t.Helper()
	return startServerOn(t, e2e.SQLite(t).URL, args...)
}

func startServerOn(t *testing.T, storage string, args ...string) *serverProcess {
	t.Helper()
	s := e2e.Start(withoutAudit{t}, e2e.Options{Binary: serverBinary(t), Storage: storage, Args: args, Env: []string{"QUEUEBOX_HTTP_LISTEN=off"}})
	return &serverProcess{s, s.Addr}
}
