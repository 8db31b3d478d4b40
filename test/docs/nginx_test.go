package docs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/worktest"
)

// With the documented settings, a Work stream can send more than nginx's default limit of 1 MB.
func TestNginxSettings(t *testing.T) {
	need.Slow(t, "starts nginx")
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	client := e2e.Dial(t, startNginx(t, e2e.SQLite(t).Start(t).Addr))
	const messages, resultBytes = 100, 32 << 10
	for range messages {
		_, err := client.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q"}, grpc.WaitForReady(true))
		require.NoError(t, err)
	}
	stream := worktest.Open(ctx, t, client, &queueboxv1.WorkStart{Queue: "q", WorkerId: "w", LeaseMs: 300_000}, messages)
	for i, m := range stream.Take(messages) {
		request := worktest.Completions(int64(i+1), m)
		request.GetSettlements()[0].GetComplete().Result = make([]byte, resultBytes)
		require.Nil(t, stream.Ask(request).GetSettleResults()[0].GetError())
	}
	stream.Leave()
}

// startNginx runs the deployment guide's configuration in front of upstream and returns its address.
func startNginx(t *testing.T, upstream string) string {
	t.Helper()
	dir, address := t.TempDir(), e2e.FreeAddr(t)
	server := strings.NewReplacer(defaultAddress, upstream, "127.0.0.1:8420", address).Replace(snippets(t, "docs/guides/deploy.md", "nginx"))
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
	return address
}
