package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestMain(m *testing.M) { os.Exit(e2e.MainWithoutRace(m)) }

// matches returns the first group of every match of a multi-line pattern. There must be a match.
func matches(t *testing.T, pattern, text string) (groups []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(text, -1) {
		groups = append(groups, m[1])
	}
	require.NotEmpty(t, groups, pattern)
	return groups
}

// imageEnv returns the variables that the Dockerfile sets.
func imageEnv(t *testing.T) []string {
	t.Helper()
	return matches(t, `^ENV (.*)`, read(t, "Dockerfile"))
}

// parseServe parses and validates a serve command as the server does.
func parseServe(t *testing.T, env, args []string) config.Options {
	t.Helper()
	var cli struct {
		Serve config.Options `cmd:""`
	}
	loader := config.NewLoader(env)
	parser, err := kong.New(&cli, kong.Resolvers(loader))
	require.NoError(t, err)
	_, err = parser.Parse(args)
	require.NoError(t, err)
	require.NoError(t, loader.Check(&cli.Serve))
	return cli.Serve
}

// This test runs the binary as the image would. The workflow's "image" job runs the real image.
func TestContainer_DocumentedDockerRun(t *testing.T) {
	need.Slow(t, "builds the server")
	dockerfile, guide := read(t, "Dockerfile"), read(t, "docs/guides/deploy.md")
	line := matches(t, `^(docker run .*)`, guide)[0]
	require.Contains(t, read(t, ".github/workflows/ci.yml"), line)
	require.Equal(t, matches(t, `^WORKDIR (.*)`, dockerfile)[1:], matches(t, ` -v \w+:(\S+)`, line))
	args := strings.Fields(matches(t, ` queuebox-server (.*)`, line)[0])
	require.Equal(t, "0.0.0.0:"+matches(t, ` -p \S+:(\d+)`, line)[0], parseServe(t, imageEnv(t), args).Listen)

	out, code := e2e.Run(t, imageEnv(t))
	require.Equal(t, 2, code, "the image must not start without security settings")
	for _, flag := range []string{"--tls-cert", "--auth-file", "--insecure"} {
		require.Contains(t, out, flag)
	}

	// Replace the addresses, so that the test does not expose a port of this machine.
	addr := e2e.FreeAddr(t)
	server := exec.CommandContext(t.Context(), e2e.Binary(t), args...)
	server.Env = append(imageEnv(t), "QUEUEBOX_LISTEN="+addr, "QUEUEBOX_HTTP_LISTEN=off", "QUEUEBOX_METRICS_LISTEN="+e2e.FreeAddr(t))
	server.Dir, server.Stderr = t.TempDir(), t.Output()
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() })
	require.Eventually(t, func() bool {
		_, code := e2e.Run(t, server.Env, "healthcheck")
		return code == 0
	}, time.Minute, 50*time.Millisecond)
	out, code = e2e.Run(t, append(imageEnv(t), "QUEUEBOX_SERVER="+addr), strings.Fields(matches(t, `^docker exec \w+ queuebox-server (.*)`, guide)[0])...)
	require.Zero(t, code, out)
	require.FileExists(t, filepath.Join(server.Dir, "queuebox.db"), "the database must be on the volume")
}

func TestContainer_DockerfileCopiesOnlyTheServersSources(t *testing.T) {
	need.Slow(t, "lists the server's dependencies")
	dockerfile := read(t, "Dockerfile")
	require.NotContains(t, dockerfile, "COPY . ")

	// Resolving every import and embedded file in the copy shows that the build would find them.
	root, dir := "..", t.TempDir()
	for _, source := range matches(t, `^COPY (\S+) \S+$`, dockerfile) {
		require.NoError(t, os.CopyFS(filepath.Join(dir, source), os.DirFS(filepath.Join(root, source))))
	}
	for name := range strings.FieldsSeq(matches(t, `^COPY (.*) \./$`, dockerfile)[0]) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(read(t, name)), 0o600))
	}
	shell(t, dir, "go list -deps ./cmd/queuebox-server")
}

func TestContainer_ComposePublishesDatabasePortsOnRequest(t *testing.T) {
	const override = "deploy/compose-database-ports.yml"
	var base, ports compose
	decode(t, &base, "docker-compose.yml")
	decode(t, &ports, override)
	for _, database := range []string{"postgres", "mariadb", "mysql", "sqlserver", "mongodb"} {
		require.Empty(t, base.Services[database].Ports, database)
		require.Len(t, ports.Services[database].Ports, 1, database)
	}
	script := read(t, "scripts/with-sqlserver")
	require.Contains(t, script, "-f "+override)
	require.Contains(t, script, "@"+strings.TrimSuffix(ports.Services["sqlserver"].Ports[0], ":1433")+"?")
}

func TestSystemdUnit(t *testing.T) {
	need.Slow(t, "runs systemd-analyze")
	need.Program(t, "systemd-analyze")
	unit := read(t, "deploy/systemd/queuebox.service")
	command := strings.Fields(matches(t, `^ExecStart=(.*)`, unit)[0])
	stop, err := time.ParseDuration(matches(t, `^TimeoutStopSec=(.*)`, unit)[0])
	require.NoError(t, err)
	require.Greater(t, stop, parseServe(t, nil, command[1:]).DrainTimeout)

	// The verify command requires the program to exist. It only warns about invalid settings.
	dir := t.TempDir()
	out := shell(t, dir, `echo "$1" >queuebox.service; systemd-analyze verify ./queuebox.service`, strings.Replace(unit, command[0], "/bin/true", 1))
	require.NotContains(t, out, "queuebox.service")
	// systemd rates a unit's exposure from 0 (fully confined) to 100.
	shell(t, dir, "systemd-analyze security --offline=true --threshold=20 ./queuebox.service")
}
