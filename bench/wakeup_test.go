package bench

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

// BenchmarkWakeUp measures how soon an idle worker receives a message after Enqueue is called (W1),
// and a revocation signal after RevokeClaim is called (T6). If there are two replicas, the worker
// connects to one and the requests go to the other.
func BenchmarkWakeUp(b *testing.B) {
	for _, engine := range e2e.Engines() {
		for replicas := 1; replicas <= engine.Servers; replicas++ {
			b.Run(fmt.Sprintf("engine=%s/replicas=%d", engine, replicas), func(b *testing.B) {
				db := engine.NewDatabase(b)
				worker := db.Start(b).Client(b)
				caller := worker
				if replicas > 1 {
					caller = db.Start(b).Client(b)
				}
				wakeUp(b, worker, caller)
			})
		}
	}
}

func wakeUp(b *testing.B, worker, caller *e2e.Client) {
	b.Helper()
	stream, err := worker.Heartbeat(b.Context())
	require.NoError(b, err)
	latencies := map[string][]time.Duration{}
	for b.Loop() {
		response := make(chan *queueboxv1.ClaimResponse, 1)
		go func() {
			out, _ := worker.Claim(b.Context(), &queueboxv1.ClaimRequest{Queue: queueName, WorkerId: "w", WaitMs: 20_000})
			response <- out
		}()
		time.Sleep(5 * time.Millisecond) // let the server find the queue empty
		start := time.Now()
		// MaxAttempts is 1, so revoking the claim dead-letters the message and leaves the queue
		// empty.
		out, err := caller.Enqueue(b.Context(), &queueboxv1.EnqueueRequest{Queue: queueName, Payload: payload, MaxAttempts: 1})
		require.NoError(b, err)
		delivered := (<-response).GetMessages()
		latencies["delivery"] = append(latencies["delivery"], time.Since(start))
		require.Len(b, delivered, 1)
		claimed := delivered[0].GetMessage().GetClaimTime()
		renewals := []*queueboxv1.RenewItem{{MessageId: out.GetMessageId(), ClaimToken: delivered[0].GetClaimToken()}}
		require.NoError(b, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: queueName, Renewals: renewals}))
		_, err = stream.Recv()
		require.NoError(b, err)

		start = time.Now()
		_, err = caller.Admin.RevokeClaim(b.Context(), &queueboxv1.RevokeClaimRequest{Queue: queueName, MessageId: out.GetMessageId(), ClaimTime: claimed})
		require.NoError(b, err)
		signal, err := stream.Recv()
		require.NoError(b, err)
		latencies["signal"] = append(latencies["signal"], time.Since(start))
		require.Len(b, signal.GetRevocations(), 1)
	}
	b.ReportMetric(0, "ns/op")
	for name, all := range latencies {
		b.ReportMetric(e2e.Percentile(all, 0.5).Seconds()*1000, name+"-p50-ms")
		b.ReportMetric(e2e.Percentile(all, 0.99).Seconds()*1000, name+"-p99-ms")
	}
}
