//go:build unix

package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

const (
	complete    = "The record is complete"
	notComplete = "The record is NOT complete"
	commit      = "git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m test"
)

// newRepository changes to a new, clean repository. Git ignores its directory .tools.
func newRepository(t *testing.T) {
	t.Helper()
	need.Program(t, "git")
	t.Chdir(t.TempDir())
	for _, name := range []string{"TESTFLAGS", "SDKS", "JOBS", "GOFLAGS"} {
		t.Setenv(name, "")
	}
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	shell(t, "mkdir .tools; echo .tools >.gitignore; git init -q; git add .; "+commit)
}

func shell(t *testing.T, script string) {
	t.Helper()
	out, err := exec.Command(need.Program(t, "bash"), "-ec", script).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// fake returns a suite of make test-all that notes its name in .tools/ran and then runs command.
func fake(name, command string) suite {
	return suite{name: name, group: groupAll, command: "echo " + name + " >>.tools/ran\n" + command}
}

// ran returns the fake suites that have started since the last call.
func ran(t *testing.T) []string {
	t.Helper()
	shell(t, "touch .tools/ran; mv .tools/ran .tools/old")
	return strings.Fields(read(t, ".tools/old"))
}

func succeed(t *testing.T, table []suite, args ...string) string {
	t.Helper()
	var out strings.Builder
	require.NoError(t, execute(t.Context(), &out, table, args), &out)
	return out.String()
}

func TestRun_ResumeRunsOnlyWhatHasNotPassedAndKeepsFailures(t *testing.T) {
	newRepository(t)
	table := []suite{
		fake("early", ""),
		fake("flaky", "[ -e .tools/fixed ] || { echo the cause; exit 1; }"),
		fake("good", ""),
	}
	succeed(t, table, "run", "early")
	var out strings.Builder
	require.ErrorContains(t, execute(t.Context(), &out, table, []string{"resume", "all"}), "suite flaky failed")
	require.ElementsMatch(t, []string{"early", "flaky", "good"}, ran(t))
	require.Contains(t, out.String(), "==> FAILED: make test SUITE="+"flaky\nthe cause\n")
	require.Contains(t, out.String(), notComplete+": 2 of 3")

	shell(t, "touch .tools/fixed")
	second := succeed(t, table, "resume", "all")
	require.Equal(t, []string{"flaky"}, ran(t))
	require.Contains(t, second, complete)
	rec, err := currentTree().load()
	require.NoError(t, err)
	var failureLogs []string
	for _, r := range rec {
		if r.Failed {
			failureLogs = append(failureLogs, r.Log)
		}
	}
	require.Len(t, failureLogs, 1)
	require.Contains(t, second, failureLogs[0])
	require.Contains(t, read(t, failureLogs[0]), "the cause")

	require.Contains(t, succeed(t, table, "resume", "all"), complete)
	require.Empty(t, ran(t))

	shell(t, commit)
	require.Contains(t, succeed(t, table, "report", "all"), notComplete+": 0 of 3")
}

func TestRun_LaterFailureRevokesAPass(t *testing.T) {
	newRepository(t)
	succeed(t, []suite{fake("a", "")}, "run", "a")
	table := []suite{fake("a", "false")}
	require.Error(t, execute(t.Context(), io.Discard, table, []string{"run", "a"}))
	require.Contains(t, succeed(t, table, "report", "all"), notComplete)
}

func TestRun_PartialRunIsNotAPass(t *testing.T) {
	for name, tc := range map[string]struct {
		variable, value string
		before, command string
		wants           []string
		want            string
	}{
		"test flags":        {variable: "TESTFLAGS", value: "-run X", want: "not counted: TESTFLAGS=-run X"},
		"go flags":          {variable: "GOFLAGS", value: "-trimpath -short", want: "not counted: GOFLAGS"},
		"some SDKs":         {variable: "SDKS", value: "go", command: "echo $SDKS", want: "not counted: SDKS=go"},
		"untracked file":    {before: "touch new.go", command: "rm new.go", want: "uncommitted change: ?? new.go"},
		"edit during run":   {command: "echo >>.gitignore", want: "uncommitted change: M .gitignore"},
		"commit during run": {command: commit, want: "the commit changed"},
		"missing component": {command: "echo kafka >>$" + need.EnvMissing, want: "(missing kafka)"},
		"missing variable":  {wants: []string{"NEVER_SET"}, want: "(missing NEVER_SET)"},
	} {
		t.Run(name, func(t *testing.T) {
			newRepository(t)
			original := currentTree().commit
			if tc.variable != "" {
				t.Setenv(tc.variable, tc.value)
			}
			shell(t, tc.before)
			table := []suite{fake("a", tc.command)}
			table[0].wants = tc.wants
			out := succeed(t, table, "resume", "all")
			require.Contains(t, out, tc.want)
			require.NotContains(t, out, complete)

			shell(t, "git reset -q --hard "+original)
			require.Contains(t, succeed(t, table, "report", "all"), notComplete)
		})
	}
}

func TestRun_PassDoesNotCoverAChangedTree(t *testing.T) {
	newRepository(t)
	table := []suite{fake("a", "")}
	succeed(t, table, "resume", "all")
	shell(t, "touch new.go")
	require.Contains(t, succeed(t, table, "resume", "all"), "does NOT cover this tree")
	require.Equal(t, []string{"a", "a"}, ran(t))
}

func TestRuns_OutsideARepository(t *testing.T) {
	newRepository(t)
	t.Setenv("GIT_DIR", t.TempDir())
	require.Contains(t, succeed(t, []suite{fake("a", "")}, "run", "a"), "not counted: git found no commit")
}

func TestRun_UnknownSuiteRunsNothing(t *testing.T) {
	newRepository(t)
	err := execute(t.Context(), io.Discard, []suite{fake("a", "")}, []string{"run", "a", "typo"})
	require.EqualError(t, err, `no suite is named "typo"; make suites lists them`)
	require.Empty(t, ran(t))
}

func TestRun_SuitesShareTheMachineUnlessAlone(t *testing.T) {
	newRepository(t)
	// Each end of a named pipe waits for the other, so a and b can only run together.
	shell(t, "mkfifo .tools/pipe")
	table := []suite{
		fake("a", "echo >.tools/pipe"),
		fake("b", "read <.tools/pipe"),
		fake("c", "[ $(cat .tools/results/*/record.jsonl | wc -l) -eq 2 ]"),
		fake("d", "[ $(cat .tools/results/*/record.jsonl | wc -l) -eq 3 ]"),
	}
	table[2].alone = true
	succeed(t, table, "run", "all")
}

func TestRun_FlagsReachTheCommand(t *testing.T) {
	newRepository(t)
	t.Setenv("TESTFLAGS", "-run 'A|B'")
	s := fake("a", `printf '<%s>' $FLAGS`)
	s.parallel = 7
	require.Regexp(t, `<-p=\d+><-parallel=7><-run><A\|B>`, succeed(t, []suite{s}, "run", "a"))
}

func TestRun_InterruptStopsEveryProcessAndRecordsNothing(t *testing.T) {
	newRepository(t)
	shell(t, "mkfifo .tools/started .tools/server")
	// The script cleans up and then claims success. Like any background job, its server ignores SIGINT.
	table := []suite{
		fake("a", `trap 'touch .tools/cleaned; exit 0' INT
			sleep 600 >.tools/server 2>&1 &
			echo >.tools/started
			wait`),
		fake("b", ""),
	}
	table[0].alone = true
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error)
	go func() { done <- execute(ctx, io.Discard, table, []string{"resume", "all"}) }()
	server, err := os.Open(".tools/server")
	require.NoError(t, err)
	defer func() { _ = server.Close() }()
	read(t, ".tools/started")
	cancel()

	require.ErrorIs(t, <-done, errInterrupted)
	_, err = io.ReadAll(server) // returns when the server has exited
	require.NoError(t, err)
	require.FileExists(t, ".tools/cleaned")
	require.Equal(t, []string{"a"}, ran(t))
	require.NoFileExists(t, currentTree().recordFile())
}
