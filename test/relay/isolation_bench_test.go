package relay

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

// BenchmarkOneFailingAddress measures the delivery rate of 99 addresses while the 100th works,
// answers 504 or hangs until the timeout. Run it with -benchtime=1x.
func BenchmarkOneFailingAddress(b *testing.B) {
	rates := map[string]float64{}
	for b.Loop() {
		for range 3 { // alternate, so that a drift of the machine affects every mode
			for _, mode := range []string{"healthy", "504", "hang"} {
				rates[mode] += rateOfOthers(b, mode)
			}
		}
	}
	b.ReportMetric(rates["healthy"]/float64(3*b.N), "healthy-msgs/s")
	b.ReportMetric(rates["504"]/rates["healthy"], "504-ratio")
	b.ReportMetric(rates["hang"]/rates["healthy"], "hang-ratio")
}

// rateOfOthers drains a backlog on a new database, and returns the healthy addresses' messages per second.
func rateOfOthers(b *testing.B, mode string) float64 {
	b.Helper()
	const addresses, each = 100, 400
	const want = (addresses - 1) * each
	var received atomic.Int64
	done := make(chan struct{})
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		switch {
		case r.URL.Path != "/t/0":
			if received.Add(1) == want {
				close(done)
			}
		case mode == "504":
			w.WriteHeader(http.StatusGatewayTimeout)
		case mode == "hang":
			select {
			case <-r.Context().Done():
			case <-done:
			}
		}
	}))
	defer peer.Close()
	config := filepath.Join(b.TempDir(), "queuebox.yaml")
	require.NoError(b, os.WriteFile(config, fmt.Appendf(nil,
		`destinations: {out: {http: {url: "%s/t/{{ attributes.tenant }}", allow-networks: [127.0.0.0/8]}}}`, peer.URL), 0o600))
	server := e2e.Postgres(b).Start(b, "--config", config)
	defer server.Kill()
	client := server.Client(b)
	_, err := client.Admin.PauseQueue(b.Context(), &queueboxv1.PauseQueueRequest{Queue: "out"})
	require.NoError(b, err)
	var batch queueboxv1.BatchEnqueueRequest
	for i := range addresses {
		batch.Requests = append(batch.Requests, &queueboxv1.EnqueueRequest{Queue: "out", Attributes: map[string]string{"tenant": strconv.Itoa(i)}})
	}
	for range each {
		_, err = client.BatchEnqueue(b.Context(), &batch)
		require.NoError(b, err)
	}
	_, err = client.Admin.ResumeQueue(b.Context(), &queueboxv1.ResumeQueueRequest{Queue: "out"})
	require.NoError(b, err)
	began := time.Now()
	select {
	case <-done:
	case <-time.After(5 * patience):
		b.Fatalf("%s: received %d of %d messages", mode, received.Load(), want)
	}
	rate := want / time.Since(began).Seconds()
	b.Logf("%s: %.0f messages/s", mode, rate)
	return rate
}
