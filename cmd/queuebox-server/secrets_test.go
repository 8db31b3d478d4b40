package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
)

// Rules: A12
func TestSecrets_MistypedCommandsPrintNoSecret(t *testing.T) {
	t.Chdir(t.TempDir())
	check := func(environ []string, args ...string) {
		code, output := runCommand(environ, args...)
		assert.NotZero(t, code, "%q: %s", args, output)
		assert.NotContains(t, strings.ToLower(output), "c0ffee", "%q %q", environ, args)
	}
	for _, secret := range []string{
		"postgres://u:C0ffee@127.0.0.1:1/q", "postgres://127.0.0.1:1?user=C0ffee@db/q", "mysql://u:a/C0ffee@127.0.0.1:1/q",
		"sqlserver://127.0.0.1:1?database=q&password=C0ffee", "amqp://u:C0ffee@broker/", "nats://C0ffee@broker",
		"host=db password=C0ffee", "Server=db;Pwd=C0ffee", "u:C0ffee@tcp(db)/q", "qbx_" + strings.Repeat("c0ffee00", 8),
	} {
		file := writeConfig(t, filepath.Join(t.TempDir(), "file"), secret)
		yaml := writeConfig(t, filepath.Join(t.TempDir(), "yaml"), "max-wait: '"+secret+"'")
		for _, args := range [][]string{
			{secret},
			{"migrate", secret},
			{"migrate", "--storage", secret},
			{"migrate", "--storage-file", secret},
			{"migrate", "--storage-file", file},
			{"migrate", "--stroage=" + secret},
			{"doctor", "--storage=" + secret},
			{"--config", secret},
			{"--config", yaml},
			{"queues", "list", "--server", secret},
			{"queues", "list", "--token-file", secret},
		} {
			check(nil, args...)
		}
		check([]string{"QUEUEBOX_STORAGE_FILE=" + secret}, "migrate")
	}
	for _, option := range slices.Concat(config.Table(), config.ClientTable()) {
		// The second flag keeps the server from starting if the first accepts any text.
		check(nil, "--"+option.Flag+"=postgres://u:C0ffee@db/q", "--drain-timeout=0s")
	}
	for _, args := range [][]string{{"c0ffee"}, {"--payload=c0ffee\xff"}, {"--payload", "-c0ffee-payload"}, {`--payload-file={"a":"c0ffee"}`}} {
		check(nil, append([]string{"enqueue", "q", "--server=127.0.0.1:1"}, args...)...)
	}
	check([]string{"QUEUEBOX_TOKEN=opaque-c0ffee"}, "opaque-c0ffee")
}

// Rules: A12
func TestSecrets_DataIsNotMasked(t *testing.T) {
	dir := t.TempDir()
	code, output := runCommand(nil, "token", "create", "a", "--grant=admin:*", "--auth-file", filepath.Join(dir, "auth.yaml"))
	require.Zero(t, code, output)
	require.Regexp(t, `qbx_[0-9a-f]{64}\n`, output)

	const payload = `{"url":"postgres://u:hunter2@db/q?a=b"}`
	file := writeConfig(t, filepath.Join(dir, "relay.yaml"), "routers: {a: {routes: [{to: [b]}]}}")
	code, output = runCommand(nil, "relay", "test", "--config", file, "--queue=a", "--payload", payload)
	require.Zero(t, code, output)
	require.Contains(t, output, payload)
}
