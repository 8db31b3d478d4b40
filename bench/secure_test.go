package bench

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// BenchmarkSecure compares a server that requires TLS and a token with a plaintext server. Each has
// its own database. An iteration loads both for half a second each, in alternating order, so that
// machine noise affects both alike. secure/plain is the median ratio of the iterations' throughput.
func BenchmarkSecure(b *testing.B) {
	ca, authFile := testcert.NewCA(b), filepath.Join(b.TempDir(), "auth.yaml")
	cert := ca.Issue(b, "127.0.0.1")
	token, err := authn.CreateToken(authFile, "bench",
		[]auth.Grant{{Role: auth.Producer, Pattern: queueName + "*"}, {Role: auth.Worker, Pattern: queueName + "*"}}, time.Now().Add(24*time.Hour))
	require.NoError(b, err)
	for _, engine := range []string{e2e.EnginePostgres, e2e.EngineSQLite} {
		for _, s := range []struct{ batch, callers int }{{1, 1}, {1, 64}, {100, 8}} {
			b.Run(fmt.Sprintf("engine=%s/batch=%d/callers=%d", engine, s.batch, s.callers), func(b *testing.B) {
				const plain, secure = 0, 1
				targets := []cycler{
					plain: dialCycler(b, open(b, engine).Start(b)),
					secure: dialCycler(b, open(b, engine).Start(b, "--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--auth-file", authFile),
						queuebox.WithCAFile(ca.CertFile), queuebox.WithToken(queuebox.StaticToken(token))),
				}
				for _, target := range targets {
					cycleRate(b, target, s.batch, s.callers) // warm up
				}
				var ratios []float64
				var rate, sum [2]float64
				order := []int{plain, secure}
				for b.Loop() {
					for _, i := range order {
						rate[i] = cycleRate(b, targets[i], s.batch, s.callers)
						sum[i] += rate[i]
					}
					ratios = append(ratios, rate[secure]/rate[plain])
					slices.Reverse(order)
				}
				slices.Sort(ratios)
				b.ReportMetric((ratios[(b.N-1)/2]+ratios[b.N/2])/2, "secure/plain")
				b.ReportMetric(sum[plain]/float64(b.N), "plain-msg/s")
				b.ReportMetric(sum[secure]/float64(b.N), "secure-msg/s")
			})
		}
	}
}

func dialCycler(b *testing.B, s *e2e.Server, options ...queuebox.Option) cycler {
	b.Helper()
	c, err := queuebox.Dial(s.Addr, options...)
	require.NoError(b, err)
	b.Cleanup(func() { _ = c.Close() })
	return grpcCycler{&e2e.Client{
		ProducerServiceClient: queueboxv1.NewProducerServiceClient(c.Conn()),
		WorkerServiceClient:   queueboxv1.NewWorkerServiceClient(c.Conn()),
	}}
}

// cycleRate enqueues, claims and completes batches for half a second. It returns messages per second.
func cycleRate(b *testing.B, c cycler, size, callers int) float64 {
	b.Helper()
	var completed atomic.Int64
	group, ctx := errgroup.WithContext(b.Context())
	began := time.Now()
	for range callers {
		group.Go(func() error {
			for time.Since(began) < 500*time.Millisecond {
				if err := cycleBatch(ctx, c, size); err != nil {
					return err
				}
				completed.Add(int64(size))
			}
			return nil
		})
	}
	require.NoError(b, group.Wait())
	return float64(completed.Load()) / time.Since(began).Seconds()
}

func cycleBatch(ctx context.Context, c cycler, size int) error {
	err := c.enqueue(ctx, size)
	for left := size; left > 0 && err == nil; {
		var got batch
		if got, err = c.claim(ctx, left); err == nil && got.size() > 0 {
			left -= got.size()
			err = got.complete(ctx)
		}
	}
	return err
}
