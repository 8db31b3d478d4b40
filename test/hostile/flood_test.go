//go:build !race

package hostile

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

const floodCallers = 20

// BenchmarkFlood measures the renewals of tenant "b" while tenant "a" repeats one expensive call from
// 20 connections. -benchtime sets the length of each flood:
//
//	scripts/with-postgres go test ./test/hostile -run '^$' -bench Flood -benchtime 5s
func BenchmarkFlood(b *testing.B) {
	if runtime.GOOS != "linux" {
		need.Missing(b, "linux", "resident memory is read from /proc")
	}
	ca, authFile := testcert.NewCA(b), filepath.Join(b.TempDir(), "auth.yaml")
	cert, tokens := ca.Issue(b, "127.0.0.1"), map[string]string{}
	for _, name := range []string{"a", "b"} {
		var err error
		tokens[name], err = authn.CreateToken(authFile, name, []auth.Grant{{Role: auth.Admin, Pattern: name + ".*"}}, time.Time{})
		require.NoError(b, err)
	}
	server := e2e.Postgres(b).Start(b, "--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--auth-file", authFile)
	connect := func(name string) *e2e.Client {
		return e2e.Dial(b, server.Addr, grpc.WithTransportCredentials(credentials.NewTLS(ca.ClientConfig())),
			grpc.WithPerRPCCredentials(bearer(tokens[name])))
	}
	victim, callers := connect("b"), make([]*e2e.Client, floodCallers)
	for i := range callers {
		callers[i] = connect("a")
	}
	for _, seed := range []struct {
		batches int
		request *queueboxv1.BatchEnqueueRequest
	}{
		{40, repeat(50, &queueboxv1.EnqueueRequest{Queue: "a.attributes", Attributes: map[string]string{"k": strings.Repeat("x", 60_000)}})},
		{20, repeat(3, &queueboxv1.EnqueueRequest{Queue: "a.payloads", Payload: make([]byte, 1<<20)})},
		{50, repeat(1000, &queueboxv1.EnqueueRequest{Queue: "a.many"})},
	} {
		for range seed.batches {
			_, err := callers[0].BatchEnqueue(b.Context(), seed.request)
			require.NoError(b, err)
		}
	}

	var quiet time.Duration
	for _, f := range floods() {
		b.Run(f.name, func(b *testing.B) {
			ctx, stop := context.WithCancel(b.Context())
			var running sync.WaitGroup
			var served, refused, unready atomic.Int64
			defer running.Wait()
			defer stop()
			for _, c := range callers {
				running.Go(func() {
					for f.call != nil && ctx.Err() == nil {
						switch err := f.call(ctx, c); status.Code(err) {
						case codes.OK:
							served.Add(1)
						case codes.ResourceExhausted, codes.Unavailable:
							refused.Add(1)
						case codes.Canceled:
						default:
							b.Error(err)
							return
						}
					}
				})
			}
			running.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
					if code, _ := server.Get(b, "/readyz"); code != http.StatusOK {
						unready.Add(1)
					}
				}
			})
			p99, lost := renewals(b, victim)
			if f.call == nil {
				quiet = p99
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(p99.Seconds()*1000, "p99-ms")
			if quiet > 0 {
				b.ReportMetric(float64(p99)/float64(quiet), "x-quiet")
			}
			b.ReportMetric(float64(lost), "lost-claims")
			b.ReportMetric(float64(unready.Load()), "not-ready")
			b.ReportMetric(float64(peakRSS(b, server)/1e6), "peak-MB")
			b.ReportMetric(float64(served.Load()), "served")
			b.ReportMetric(float64(refused.Load()), "refused")
		})
	}
}

// renewals renews a five-second lease every 5 ms, and replaces the claim if it is lost.
func renewals(b *testing.B, c *e2e.Client) (p99 time.Duration, lost int) {
	b.Helper()
	claim := func() *queueboxv1.RenewRequest {
		_, err := c.Enqueue(b.Context(), &queueboxv1.EnqueueRequest{Queue: "b.jobs"})
		require.NoError(b, err)
		out, err := c.Claim(b.Context(), &queueboxv1.ClaimRequest{Queue: "b.jobs", LeaseMs: 5000, WaitMs: 20_000})
		require.NoError(b, err)
		require.Len(b, out.GetMessages(), 1)
		m := out.GetMessages()[0]
		return &queueboxv1.RenewRequest{Queue: "b.jobs", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), LeaseMs: 5000}
	}
	var took []time.Duration
	for renewal := claim(); b.Loop(); time.Sleep(5 * time.Millisecond) {
		began := time.Now()
		_, err := c.Renew(b.Context(), renewal)
		if took = append(took, time.Since(began)); err != nil {
			b.Log(err)
			renewal, lost = claim(), lost+1
		}
	}
	slices.Sort(took)
	return took[len(took)*99/100], lost
}

func repeat(n int, r *queueboxv1.EnqueueRequest) *queueboxv1.BatchEnqueueRequest {
	return &queueboxv1.BatchEnqueueRequest{Requests: slices.Repeat([]*queueboxv1.EnqueueRequest{r}, n)}
}

func errorOf[T any](_ T, err error) error { return err }

type flood struct {
	name string
	call func(context.Context, *e2e.Client) error
}

func floods() []flood {
	noMatch := &queueboxv1.MessageFilter{Attributes: map[string]string{"k": "none"}}
	small := repeat(1000, &queueboxv1.EnqueueRequest{Queue: "a.many"})
	large := repeat(3, &queueboxv1.EnqueueRequest{Queue: "a.large", Payload: make([]byte, 1<<20)})
	return []flood{
		{"quiet", nil},
		{"ListByAttribute", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: "a.attributes", Filter: noMatch}))
		}},
		{"ListLargeAttributes", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: "a.attributes", PageSize: 1000}))
		}},
		{"ListPayloads", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: "a.payloads", IncludePayload: true}))
		}},
		{"Stats", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.GetQueueStats(ctx, &queueboxv1.GetQueueStatsRequest{Queue: "a.many"}))
		}},
		{"Explain", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.ExplainQueue(ctx, &queueboxv1.ExplainQueueRequest{Queue: "a.many"}))
		}},
		{"DryRunPurge", func(ctx context.Context, c *e2e.Client) error {
			return errorOf(c.Admin.PurgeMessages(ctx, &queueboxv1.PurgeMessagesRequest{Queue: "a.attributes", Filter: noMatch, DryRun: true}))
		}},
		{"BatchEnqueue", func(ctx context.Context, c *e2e.Client) error { return errorOf(c.BatchEnqueue(ctx, small)) }},
		{"BatchEnqueuePayloads", func(ctx context.Context, c *e2e.Client) error { return errorOf(c.BatchEnqueue(ctx, large)) }},
		{"BatchSettle", withClaims(func(ctx context.Context, c *e2e.Client, claims []*queueboxv1.RenewItem) error {
			var r queueboxv1.BatchSettleRequest
			for _, m := range claims {
				r.Items = append(r.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{
					Complete: &queueboxv1.CompleteRequest{Queue: "a.many", MessageId: m.GetMessageId(), ClaimToken: m.GetClaimToken()},
				}})
			}
			return errors.Join(errorOf(c.BatchSettle(ctx, &r)), errorOf(c.BatchEnqueue(ctx, small)))
		})},
		{"BatchRenew", withClaims(func(ctx context.Context, c *e2e.Client, claims []*queueboxv1.RenewItem) (err error) {
			for err == nil {
				_, err = c.BatchRenew(ctx, &queueboxv1.BatchRenewRequest{Queue: "a.many", Items: claims})
			}
			return err
		})},
	}
}

// withClaims returns a call that claims up to 1000 messages and passes them to use.
func withClaims(use func(context.Context, *e2e.Client, []*queueboxv1.RenewItem) error) func(context.Context, *e2e.Client) error {
	return func(ctx context.Context, c *e2e.Client) error {
		out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "a.many", MaxMessages: 1000})
		if err != nil {
			return err
		}
		var claims []*queueboxv1.RenewItem
		for _, m := range out.GetMessages() {
			claims = append(claims, &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
		}
		return use(ctx, c, claims)
	}
}
