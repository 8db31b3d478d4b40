package broker_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
)

// Rules: T4
func TestHeartbeat_SlowReaderIsDisconnected(t *testing.T) {
	h := replicatest.New(t)
	h.SetSendTimeout(300 * time.Millisecond)
	h.Add(1)
	p := h.OpenHeartbeat(access.Caller{}, h.Take())
	before := h.Snapshot()
	require.LessOrEqual(t, flood(t, p), broker.HeartbeatQueue+2)
	require.Equal(t, 1, replicatest.Count(h.Metrics.SlowStreams))
	require.Equal(t, before, h.Snapshot(), "a stream that the server closes ends no lease")
}

// Stream memory runs out while the sessions are already blocked in Recv. Backpressure cannot stop
// their next requests, so large ones must be rejected.
//
// Rules: T4
func TestHeartbeat_LargeRequestsAreRejectedAtMemoryLimit(t *testing.T) {
	const limit = 16 << 20
	h := replicatest.New(t, func(c *options.Options) { c.MaxStreamBytes = limit })
	h.Add(2)
	m := h.Take()
	renewal := []broker.Renewal{{Claim: api.RefOf(m)}}
	large := &broker.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: slices.Repeat(renewal, 1000)}
	small, heartbeat := h.OpenPipe(access.Caller{}), h.OpenPipe(access.Caller{})
	h.Eventually("the session is reading", func() bool { return heartbeat.Recvs.Load() == 1 })
	release := h.HoldStreamMemory(limit)
	before := h.Snapshot()

	heartbeat.Requests <- large
	_ = replicatest.RequireReason(t, <-heartbeat.Result, api.ReasonOverloaded)
	require.Equal(t, limit, replicatest.Count(h.Metrics.StreamBytes))
	require.Equal(t, before, h.Snapshot())
	require.NoError(t, small.RoundTrip(&broker.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: renewal}).Renewed.Items[0].Err)

	release()
	require.NoError(t, h.OpenPipe(access.Caller{}).RoundTrip(large).Renewed.Items[0].Err)
	h.Eventually("all memory is released", func() bool {
		used, keys := h.StreamMemory()
		return used == 0 && keys == 0
	})
}

// flood sends requests without reading responses until the session ends.
func flood(t *testing.T, p *replicatest.Pipe) (accepted int) {
	t.Helper()
	for ; ; accepted++ {
		select {
		case p.Requests <- &broker.HeartbeatRequest{Sequence: 1}:
		case err := <-p.Result:
			_ = replicatest.RequireReason(t, err, api.ReasonOverloaded)
			return accepted
		}
	}
}
