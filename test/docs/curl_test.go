package docs

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestCurl_Tutorial(t *testing.T) {
	need.Program(t, "curl")
	need.Program(t, "jq")
	address, httpAddress := e2e.FreeAddr(t), e2e.FreeAddr(t)
	_, err := start(t, e2e.Binary(t), address, "serve", "--listen", address, "--http-listen", httpAddress, "--metrics-listen=off")
	require.NoError(t, err)
	script := strings.ReplaceAll(snippets(t, "docs/tutorials/curl.md", "paste"), "127.0.0.1:7422", httpAddress)
	out := command(t, t.TempDir(), "bash", "-e", "-o", "pipefail", "-c", "export no_proxy=127.0.0.1\n"+script)
	require.Regexp(t, `(?s)"duplicate": ?false.*
attempt 1: \{"name": "Ada"\}
.*"leaseRemainingMs".*
attempt 2: \{"name": "Ada"\}
CLAIM_LOST
SUPERSEDED
.*"alreadySettled": ?false.*
MESSAGE_STATE_COMPLETED
Hello, Ada
$`, out)
}
