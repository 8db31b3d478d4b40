package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// completions returns the candidates for the last word of line.
func completions(t *testing.T, line string, environ ...string) []string {
	t.Helper()
	t.Setenv("COMP_LINE", "queuebox-server "+line)
	var stdout, stderr bytes.Buffer
	require.Zero(t, run([]string{ops.CompleteCommand}, environ, &stdout, &stderr))
	require.Empty(t, stderr.String())
	return strings.Fields(stdout.String())
}

func TestCompletion(t *testing.T) {
	server := e2e.Start(t, e2e.Options{Storage: "sqlite://" + filepath.Join(t.TempDir(), "queuebox.db")})
	env := "QUEUEBOX_SERVER=" + server.Addr
	for _, queue := range []string{"jobs", "mail", "j$(date)"} { // the last name is unsafe in a shell and must never be suggested
		var out bytes.Buffer
		require.Zero(t, run([]string{"queues", "create", queue}, []string{env}, &out, &out), out.String())
	}
	for line, want := range map[string]string{
		"q":                               "queues",
		"queues ":                         "create get list pause resume delete stats update",
		"queues get ":                     "jobs mail",
		"queues get jobs ":                "",
		"queues stats jobs m":             "mail",
		"messages list --state d":         "dead",
		"messages list --state=d":         "dead",
		"messages list -o j":              "json",
		"messages list --all jobs --sin":  "--since",
		"messages list --limit 5 j":       "jobs",
		"enqueue jobs --payload-file ban": "banner.go",
		"--max-wa":                        "--max-wait --max-waiters",
		"queues list --max-wa":            "",
	} {
		require.ElementsMatch(t, strings.Fields(want), completions(t, line, env), line)
	}
	for _, flag := range []string{"--server ", "--server="} {
		require.Equal(t, []string{"jobs"}, completions(t, "queues get "+flag+server.Addr+" j", "QUEUEBOX_SERVER=127.0.0.1:1"))
	}
}

func TestCompletion_SuppressesErrors(t *testing.T) {
	for _, env := range []string{"QUEUEBOX_SERVER=127.0.0.1:1", "QUEUEBOX_NONSENSE=1", "QUEUEBOX_SERVER=nonsense"} {
		require.Empty(t, completions(t, "queues get ", env))
		require.Equal(t, []string{"queues"}, completions(t, "q", env))
	}
}

// Each supported shell must be able to load its completion script and complete a command line using
// the real binary.
func TestCompletionScripts(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Symlink(e2e.Binary(t), filepath.Join(dir, "queuebox-server")))
	for shell, script := range map[string]string{
		// bash 3.2 prints a registered command without its quotes, so note it while it is registered.
		"bash": `complete() { builtin complete "$@" && registered=$4; }
			eval "$(queuebox-server completion bash)"
			COMP_LINE='queuebox-server messages ' $registered`,
		"zsh": `compdef() { registered=$1 }
			compadd() { print -l -- $matches; matches=() }
			source <(queuebox-server completion zsh)
			words=(queuebox-server messages '') CURRENT=3
			eval $registered`,
		"fish": `queuebox-server completion fish | source
			complete -C 'queuebox-server messages '`,
	} {
		t.Run(shell, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), need.Program(t, shell), "-c", script)
			cmd.Env = append(os.Environ(), "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"), "HOME="+dir)
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			want := []string{"list", "count", "errors", "get", "wait", "cancel", "revoke", "redrive", "reschedule", "replay", "purge"}
			require.ElementsMatch(t, want, strings.Fields(string(out)))
		})
	}
}
