package cost

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

const (
	waiting = 10_000
	streams = 1000
	maxRSS  = 250_000_000
)

// The server's resident memory must stay below 250 MB while it serves 1,000 Heartbeat streams
// and 10,000 waiting Claim requests.
func TestWaiters_MemoryOfWaitersAndStreams_NoRace(t *testing.T) {
	need.NoRace(t, "measures memory use")
	need.Slow(t, "opens 11,000 concurrent calls")
	if runtime.GOOS != "linux" {
		need.Missing(t, "linux", "resident memory is read from /proc")
	}
	p := start(t, roleServer, 0)
	conns := dial(t, p.GRPC)
	idle := p.usage(t, true)
	held := hold(t, conns[0], streams)
	for i := range streams {
		stream, err := queueboxv1.NewWorkerServiceClient(conns[i%len(conns)]).Heartbeat(t.Context())
		require.NoError(t, err)
		require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: queueName, Renewals: held[i : i+1]}))
		resp, err := stream.Recv()
		require.NoError(t, err)
		require.Nil(t, resp.GetResults()[0].GetError())
	}
	open := p.usage(t, true)

	var wg sync.WaitGroup
	ctx, leave := context.WithCancel(t.Context())
	defer wg.Wait()
	defer leave()
	for i := range waiting {
		wg.Go(func() {
			_, err := queueboxv1.NewWorkerServiceClient(conns[i%len(conns)]).Claim(ctx, &queueboxv1.ClaimRequest{
				Queue: "empty", WorkerId: "w", WaitMs: 20_000,
			})
			if err != nil && status.Code(err) != codes.Canceled && ctx.Err() == nil {
				t.Error(err)
			}
		})
	}
	require.Eventually(t, func() bool { return p.waiters(t) == waiting }, 15*time.Second, 50*time.Millisecond)
	full := p.usage(t, false)
	p.heap(t, t.Name())
	t.Logf("RSS: idle %d MiB; with %d Heartbeat streams %d MiB; with %d waiting claims %d MiB (heap %d MiB, stacks %d MiB)",
		idle.RSS>>20, streams, open.RSS>>20, waiting, full.RSS>>20, full.Heap>>20, full.Stacks>>20)
	require.Positive(t, full.RSS, "resident memory could not be read")
	require.Less(t, full.RSS, int64(maxRSS))
}
