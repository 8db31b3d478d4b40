// Package nginx runs nginx with the configuration of the deployment guide.
package nginx

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Start starts a proxy for upstream that will listen on address until the test ends. The calling
// package must be directly under test/.
func Start(t *testing.T, address, upstream string) {
	t.Helper()
	dir := t.TempDir()
	guide, err := os.ReadFile("../../docs/guides/deploy.md")
	require.NoError(t, err)
	_, block, found := strings.Cut(string(guide), "```nginx\n")
	require.True(t, found, "the guide has no nginx configuration")
	block, _, _ = strings.Cut(block, "```")
	server := strings.NewReplacer("127.0.0.1:7420", upstream, "127.0.0.1:8420", address).Replace(block)
	config := fmt.Appendf(nil, `daemon off; master_process off; pid pid; error_log stderr; events {}
		http {
			access_log off; client_body_temp_path tmp; proxy_temp_path tmp;
			fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
			%s
		}`, server)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), config, 0o600))
	cmd := exec.CommandContext(t.Context(), need.Program(t, "nginx"), "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
}
