package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
)

func writeConfig(t *testing.T, path, text string) string {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// runCommand runs a command in this process.
func runCommand(environ []string, args ...string) (code int, output string) {
	var out strings.Builder
	return run(args, environ, &out, &out), out.String()
}

func TestRelay_Test(t *testing.T) {
	dir := t.TempDir()
	payload := writeConfig(t, filepath.Join(dir, "payload"), "\xff")
	environ := []string{"QUEUEBOX_CONFIG=" + writeConfig(t, filepath.Join(dir, "relay.yaml"), `
max-wait: 5s
sources:
  shop: {queue: events, http: {verify: {scheme: none}}, filter: body.live, topic: "headers['x-kind']"}
routers:
  events: {routes: [{topic: paid, to: [billing, audit]}, {topic: noise, to: []}]}
destinations:
  billing: {http: {url: "https://billing.example/{{ key }}"}, send-attributes: [a], transform: body.total, on-error: original}`)}
	for _, tt := range []struct {
		args string
		code int
		want string
	}{
		{``, 0, "is valid"},
		{`--source=shop --header=X-Kind=paid --ordering-key=a/b --payload={"live":true,"total":5}`, 0, `(?s)source shop -> queue events.*` +
			`  destination billing -> http https://billing.example/a%2Fb\n.*X-Source: shop\n.*json\): 5\n.*queue audit: waits.*"total":5`},
		{`--source=shop --payload={"live":false}`, 1, "filtered by sources.shop.filter"},
		{`--source=shop --payload=text`, 1, "rejected with expression_failed: sources.shop.filter"},
		{`--queue=billing --ordering-key=k --content-type=application/x-www-form-urlencoded --payload=total=5`, 0, `json\): "5"`},
		{`--source=shop --header=X-Kind=noise --header=Content-Type=application/x-www-form-urlencoded --payload=payload={"live":true}`, 0, "discarded"},
		{`--queue=events --topic=noise --payload=`, 0, "discarded"},
		{`--queue=events --topic=other --payload=`, 1, "dead-lettered with no_route"},
		{`--queue=billing --ordering-key=k --attribute=a=b --payload-file=` + payload, 0, `(?s)transform .* failed.*a: b\n.*"\\xff"`},
		{`--queue=billing --ordering-key=.. --payload=`, 1, "no valid address"},
		{"--queue=billing --attribute=a=\x7f --payload=", 1, "dead-lettered with invalid_header"},
		{`--queue=audit --payload=`, 2, `consumes queue "audit"`},
		{`--source=shpo --payload=`, 2, `no source "shpo"`},
		{`--payload=x`, 2, "pass --source or --queue"},
		{`--queue=events --header=a=b`, 2, "--header needs --source"},
		{`--config=` + writeConfig(t, filepath.Join(dir, "invalid.yaml"), "routers: {a: {}}"), 2, "routers.a.routes: is required"},
	} {
		code, output := runCommand(environ, strings.Fields("relay test "+tt.args)...)
		require.Equal(t, tt.code, code, "%s: %s", tt.args, output)
		require.Regexp(t, tt.want, output, tt.args)
	}
}

// These commands must work where the relay's secrets are not available.
func TestRelay_OtherCommandsIgnoreTheRelaySections(t *testing.T) {
	dir := t.TempDir()
	path := writeConfig(t, filepath.Join(dir, "relay.yaml"), "storage: sqlite://"+filepath.Join(dir, "q.db")+`
destinations: {out: {http: {url: "https://example.com", sign: [{file: missing}]}}}`)
	for _, command := range []string{"migrate", "doctor"} {
		code, output := runCommand(nil, command, "--config", path)
		require.Zero(t, code, output)
	}
	require.FileExists(t, filepath.Join(dir, "q.db"))
}

func TestRelay_StartupErrors(t *testing.T) {
	for _, tt := range []struct {
		config, want string
		code         int
	}{
		{`destinations: {out: {http: {ulr: x}}}`, "destinations.out.http.ulr: unknown key", exitUsage},
		{
			`sources: {in: {http: {verify: {scheme: none}}, queue-settings: {completed-retention: 1h}}}`,
			`sources.in.dedup-window: is 7d, but queue "in" has a completed-retention of 1h`, exitFailure,
		},
	} {
		dir := t.TempDir()
		path := writeConfig(t, filepath.Join(dir, "relay.yaml"), tt.config)
		p := start(t, dir, e2e.Binary(t), []string{"--config", path, "--inbox-listen=127.0.0.1:0"}, anyPort)
		require.Equal(t, tt.code, p.wait(t), p.stderr.String())
		require.Contains(t, p.stderr.String(), tt.want)
	}
}

func TestRelay_HangupReloadsTheRelay(t *testing.T) {
	dir := t.TempDir()
	path := writeConfig(t, filepath.Join(dir, "relay.yaml"), `routers: {in: {routes: [{to: [old]}]}}`)
	p := start(t, dir, e2e.Binary(t), nil, append([]string{"QUEUEBOX_CONFIG=" + path}, anyPort...))
	_, address, _ := p.readBanner(t)
	command := func(args ...string) string {
		code, output := runCommand([]string{"QUEUEBOX_SERVER=" + address}, args...)
		require.Zero(t, code, output)
		return output
	}
	command("queues", "get", "old") // the server accepts requests only after the relay has started
	for _, step := range []struct{ config, logged, target string }{
		{`routers: {in: {routes: [{to: [in]}]}}`, "form a cycle", "old"},
		{`routers: {in: {routes: [{to: [new]}]}}`, "reloaded the relay", "new"},
	} {
		writeConfig(t, path, step.config)
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGHUP))
		require.Eventually(t, func() bool { return strings.Contains(p.stderr.String(), step.logged) }, hangTimeout, 10*time.Millisecond)
		_, explanation := runCommand([]string{"QUEUEBOX_SERVER=" + address}, "explain", "in")
		require.Equal(t, step.target == "old", strings.Contains(explanation, "form a cycle"), explanation)
		id := strings.TrimSpace(command("enqueue", "in", "--payload=x"))
		command("messages", "wait", "in", id)
		require.Contains(t, command("messages", "list", step.target), " ready ")
	}
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t))
}

func TestRelay_HangupDuringStartupDoesNotEndTheServer(t *testing.T) {
	for config, logged := range map[string]string{"": "ignoring SIGHUP", "routers: {in: {routes: [{to: [out]}]}}": "reloaded the relay"} {
		dir := t.TempDir()
		pipe := filepath.Join(dir, "url")
		require.NoError(t, exec.Command("mkfifo", pipe).Run())
		args := []string{"--storage-file", pipe}
		if config != "" {
			args = append(args, "--config", writeConfig(t, filepath.Join(dir, "relay.yaml"), config))
		}
		p := start(t, dir, e2e.Binary(t), args, anyPort)
		// Opening the pipe waits for the server, which then waits for the URL.
		url, err := os.OpenFile(pipe, os.O_WRONLY, 0)
		require.NoError(t, err)
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGHUP))
		_, err = url.WriteString("sqlite://q.db")
		require.NoError(t, err)
		require.NoError(t, url.Close())

		p.readBanner(t)
		require.Eventually(t, func() bool { return strings.Contains(p.stderr.String(), logged) }, hangTimeout, 10*time.Millisecond)
		require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
		require.Zero(t, p.wait(t))
	}
}
