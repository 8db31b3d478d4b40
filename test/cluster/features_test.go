package cluster_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// A webhook passes through a source and a router to a destination and to a Go worker. The router's
// transaction spans both shards. The console then shows the result.
func TestFeatures_RelayWorkerAndConsole(t *testing.T) {
	t.Parallel()
	const event = "order 17 was paid"
	var posted, handled atomic.Value // the body that the endpoint received; the id that the worker received
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			posted.Store(string(body))
		}
	}))
	t.Cleanup(endpoint.Close)
	config := filepath.Join(t.TempDir(), "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, `
sources: {shop: {queue: events, http: {verify: {scheme: none}}}}
routers: {events: {routes: [{to: [jobs, out]}]}}
destinations: {out: {http: {url: %q, allow-networks: [127.0.0.0/8]}}}
`, endpoint.URL), 0o600))

	c, inbox, web := startCluster(t, dbserver.Options{}, 1, 1), e2e.FreeAddr(t), e2e.FreeAddr(t)
	replica := c.startReplica(t, "--config="+config, "--inbox-listen="+inbox, "--http-listen="+web)
	client, err := queuebox.Dial(replica.Addr)
	require.NoError(t, err)
	var worker sync.WaitGroup
	t.Cleanup(func() { worker.Wait(); _ = client.Close() })
	worker.Go(func() {
		assert.NoError(t, rawworker.Run(t.Context(), queuebox.NewWorker(client, queuebox.WorkerConfig{}), "jobs", func(_ context.Context, h *queuebox.Handle) error {
			handled.Store(h.Message().ID)
			return nil
		}))
	})
	for i, queue := range []string{"jobs", "out"} {
		eventually(t, "queue "+queue+" exists", func() bool {
			code, _ := request(t, http.MethodGet, "http://"+web+"/queue?queue="+queue, "")
			return code == http.StatusOK
		})
		c.move(t, queue, c.Shards[i])
	}

	eventually(t, "the source accepts the event", func() bool {
		code, _ := request(t, http.MethodPost, "http://"+inbox+"/inbox/shop", event)
		return code/100 == 2
	})
	eventually(t, "both copies arrive", func() bool { return posted.Load() == event && handled.Load() != nil })
	for page, want := range map[string]string{
		"": "jobs", "system": "mongodb", "relay": "shop", "workers": "jobs", "dead-letters?queue=jobs": "jobs",
		"messages?queue=jobs&status=completed":                         fmt.Sprint(handled.Load()),
		fmt.Sprint("message?queue=jobs&payload=1&id=", handled.Load()): event,
	} {
		eventually(t, "console page /"+page+" shows "+want, func() bool {
			code, body := request(t, http.MethodGet, "http://"+web+"/"+page, "")
			return code == http.StatusOK && strings.Contains(body, want)
		})
	}
}

func request(t *testing.T, method, url, body string) (code int, response string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	require.NoError(t, err)
	req.Header.Set("Idempotency-Key", "event")
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(text)
}
