//go:build unix

package sdk

import (
	"context"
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

// TestTutorials follows each tutorial as a new user would: in an empty directory, with a clone that
// has no build output. The Java tutorial installs the SDK in the local Maven repository. The
// guide to everyday tasks then continues in the same project.
func TestTutorials(t *testing.T) {
	forEachSDK(t, func(t *testing.T, lang string) {
		t.Parallel()
		clone, server := copyTrackedFiles(t), startServer(t)
		page, err := os.ReadFile(filepath.Join(clone, "docs/tutorials", lang+".md"))
		require.NoError(t, err)
		script, expected := parseTutorial(string(page))
		guide, err := os.ReadFile(filepath.Join(clone, everydayGuide))
		require.NoError(t, err)
		// The examples run twice, so that the unique job and the schedule meet their earlier versions.
		examples := parseEveryday(t, string(guide), lang)
		script += strings.Repeat(examples.script(examples.all), 2)

		cmd := groupCommand(t, "bash", "-eo", "pipefail", "-c", script)
		cmd.Dir = t.TempDir()
		cmd.Env = append(os.Environ(), "QUEUEBOX="+clone, "QUEUEBOX_SERVER="+server.address, "PIP_REQUIRE_VIRTUALENV=1",
			"PATH="+filepath.Dir(serverBinary(t))+":"+os.Getenv("PATH"), shortLivedJVM())
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		for _, text := range append(expected, "Hello, Ada") {
			require.Contains(t, string(out), text)
		}
		list, err := server.Client(t).Admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: "greetings"})
		require.NoError(t, err)
		require.NotEmpty(t, list.GetMessages())
		for _, message := range list.GetMessages() {
			require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, message.GetState())
		}
		requireEverydayEffects(t, server.Client(t).Admin, string(out))

		for _, engine := range []string{e2e.EngineSQLite, e2e.EnginePostgres} {
			t.Run(engine, func(t *testing.T) { runEverydayWithRoles(t, examples, cmd.Dir, engine) })
		}
	})
}

// shortLivedJVM returns a variable that turns off the JVM's optimizing compiler and its concurrent
// garbage collector. They would take half of the CPU time of a guide's builds and programs.
func shortLivedJVM() string {
	return "JAVA_TOOL_OPTIONS=" + os.Getenv("JAVA_TOOL_OPTIONS") + " -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
}

// parseTutorial converts a page's code blocks to a shell script and its expected output. The script
// saves each block that has a title under that path, and runs the sh blocks.
func parseTutorial(page string) (string, []string) {
	var script strings.Builder
	var expected []string
	for _, b := range codeBlocks(page) {
		switch {
		case b.title == "server": // The test starts its own server.
		case b.title != "":
			script.WriteString(b.saveCommand())
		case b.lang == "sh":
			script.WriteString(b.body)
		case b.lang == "text":
			expected = append(expected, strings.TrimSpace(b.body))
		}
	}
	return script.String(), expected
}

// copyTrackedFiles copies the files that Git tracks, with uncommitted edits, to a new directory.
func copyTrackedFiles(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	mustRun(t, "bash", "-o", "pipefail", "-c", `git ls-files -z | tar -cf - --null -T - | tar -xf - -C "$0"`, dir)
	return dir
}

// groupCommand returns a command that runs in the repository's root, in its own process group. The
// timeout allows for downloads, and terminates the whole group.
func groupCommand(t *testing.T, program string, args ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = repoRoot(t), newProcessGroup(), time.Minute
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd
}
