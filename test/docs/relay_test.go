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

// followRelayGuide saves a guide's configuration, runs its setup block and a server if it has such a
// block, and returns the output of its send block.
func followRelayGuide(t *testing.T, page string) string {
	t.Helper()
	dir, address, inbox := t.TempDir(), e2e.FreeAddr(t), e2e.FreeAddr(t)
	addresses := strings.NewReplacer("127.0.0.1:7423", inbox)
	config := filepath.Join(dir, "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, []byte(addresses.Replace(snippets(t, page, "config"))), 0o600))
	run := func(kind string) string {
		prelude := `export no_proxy=127.0.0.1 QUEUEBOX_SERVER=$1; queuebox-server() { "$0" "$@"; }` + "\n"
		return command(t, dir, "bash", "-e", "-o", "pipefail", "-c", prelude+addresses.Replace(snippets(t, page, kind)), e2e.Binary(t), address)
	}
	if strings.Contains(readFile(t, page), "doctest: setup") {
		need.Program(t, "openssl")
		run("setup")
		_, err := start(t, e2e.Binary(t), address,
			"serve", "--config", config, "--listen", address, "--inbox-listen", inbox, "--http-listen=off", "--metrics-listen=off")
		require.NoError(t, err)
	}
	return run("send")
}

func TestInboxGuide(t *testing.T) {
	need.Program(t, "curl")
	out := followRelayGuide(t, "docs/guides/inbox.md")
	require.Regexp(t, `(?s)202\n.*200\n`, out)
	require.Equal(t, 1, strings.Count(out, "ready"), out)
}

func TestRoutingGuide(t *testing.T) {
	out := followRelayGuide(t, "docs/guides/routing.md")
	for _, want := range []string{"billing", "analytics", "review", `{"order":17,"total":250}`} {
		require.Contains(t, out, want)
	}
}
