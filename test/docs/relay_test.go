package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestInboxGuide(t *testing.T) {
	need.Program(t, "curl")
	need.Program(t, "openssl")
	const page = "docs/guides/inbox.md"
	dir, address, inbox := t.TempDir(), e2e.FreeAddr(t), e2e.FreeAddr(t)
	addresses := strings.NewReplacer("127.0.0.1:7423", inbox)
	config := filepath.Join(dir, "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, []byte(addresses.Replace(snippets(t, page, "config"))), 0o600))
	run := func(kind string) string {
		prelude := `export no_proxy=127.0.0.1 QUEUEBOX_SERVER=$1; queuebox-server() { "$0" "$@"; }` + "\n"
		return command(t, dir, "bash", "-e", "-o", "pipefail", "-c", prelude+addresses.Replace(snippets(t, page, kind)), e2e.Binary(t), address)
	}
	run("setup")
	_, err := start(t, e2e.Binary(t), address,
		"serve", "--config", config, "--listen", address, "--inbox-listen", inbox, "--http-listen=off", "--metrics-listen=off")
	require.NoError(t, err)
	out := run("send")
	require.Regexp(t, `(?s)202\n.*200\n`, out)
	require.Equal(t, 1, strings.Count(out, "ready"), out)
}

func TestOutboxGuide_RoutesTheSampleMessage(t *testing.T) {
	const (
		page    = "docs/guides/outbox.md"
		prelude = `queuebox-server() { "$0" "$@"; }` + "\n"
	)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "queuebox.yaml"), []byte(snippets(t, page, "router")), 0o600))
	out := command(t, dir, "bash", "-e", "-c", prelude+snippets(t, page, "route"), e2e.Binary(t))
	for _, want := range []string{"billing", "analytics", "review", `{"order":17,"total":250}`} {
		require.Contains(t, out, want)
	}
}
