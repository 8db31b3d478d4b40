//go:build unix

package docs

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
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The test runs the guide in a temporary directory, with prebuilt programs and a loopback port.
func TestSecureGuide(t *testing.T) {
	need.Slow(t, "builds the example and rotates a token")
	if version := command(t, root, need.Program(t, "openssl"), "version"); version < "OpenSSL 3" {
		need.Missing(t, "openssl", "install OpenSSL 3 or later")
	}
	const guide = "docs/guides/secure.md"
	dir, address := t.TempDir(), e2e.FreeAddr(t)
	command(t, root, "go", "build", "-o", filepath.Join(dir, "worker"), "./examples/secure")
	script := snippets(t, guide, "start")
	require.LessOrEqual(t, strings.Count(script, "\n"), 5)
	script = strings.NewReplacer("make build", "mkdir bin; ln -s '"+e2e.Binary(t)+"' bin/queuebox-server",
		"go run ./examples/secure", "./worker", "0.0.0.0:7420", address+" --http-listen off --metrics-listen off", defaultAddress, address).Replace(script)

	var log syncBuffer
	cmd := exec.Command("bash", "-ec", script)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = dir, &log, &log, &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	await := func(text string, n int) {
		require.Eventually(t, func() bool { return strings.Count(log.String(), text) >= n }, time.Minute, 10*time.Millisecond, "%s\n%s", text, &log)
	}
	run := func(block string) {
		command(t, dir, "env", "QUEUEBOX_SERVER="+address, "bash", "-ec", snippets(t, guide, block))
	}
	await("received hello", 1)
	run("client")
	await("received again", 1)
	run("operator")
	await("reloaded credentials", 1)
	run("admin")
	run("rotate")
	await("credential rejected; retrying", 1)
	run("client")
	await("received again", 2)

	in := func(name string) string { return filepath.Join(dir, name) }
	require.Contains(t, command(t, dir, "openssl", "x509", "-in", "tls.crt", "-noout", "-ext", "basicConstraints"), "CA:FALSE",
		"clients that trust a CA would let its key impersonate any server")
	old, err := os.ReadFile(in("old.token"))
	require.NoError(t, err)
	out, _ := e2e.Run(t, []string{"QUEUEBOX_TOKEN=" + string(old)}, "queues", "list", "--server", address, "--ca-cert", in("tls.crt"))
	require.Contains(t, out, "unknown or was revoked")

	run("certificates")
	require.NoError(t, os.WriteFile(in("edited.yaml"), []byte(strings.ReplaceAll(snippets(t, guide, "file"), "login.example.com", "127.0.0.1:1")), 0o600))
	address = e2e.SQLite(t).Start(t, "--tls-cert", in("tls.crt"), "--tls-key", in("tls.key"), "--auth-file", in("edited.yaml"), "--tls-client-ca", in("ca.crt")).Addr
	run("mtls")
	require.Equal(t, "SERVING\n", command(t, dir, e2e.Binary(t), "healthcheck", "--listen", address, "--timeout=1m"))
}
