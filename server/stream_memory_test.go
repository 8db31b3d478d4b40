package server

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// One client sends full requests on many streams and reads no responses. It can use at most half of
// the memory limit, and other clients are still served.
//
// Rules: T4
func TestStreamMemory_UnreadStreamsShareMemoryLimit(t *testing.T) {
	const limit, streams = 16 << 20, 20
	h := serve(t, func(c *Config) { c.MaxStreamBytes = limit })
	h.enqueueMany(1)
	m := h.claim()
	// The items fail validation, so the database is not involved.
	bad := &queueboxv1.ClaimedMessage{Message: m.GetMessage(), ClaimToken: "x"}

	ctx, cancel := context.WithCancel(t.Context())
	hostile := queueboxv1.NewWorkerServiceClient(h.dial())
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	for range streams {
		senders.Go(func() {
			s, err := hostile.Heartbeat(ctx)
			if err != nil {
				return
			}
			req := &queueboxv1.HeartbeatRequest{Queue: "q"}
			for range 1000 {
				req.Renewals = append(req.Renewals, renewItem(bad))
			}
			for req.Sequence = 1; s.Send(req) == nil; req.Sequence++ {
			}
		})
	}
	var peak int64
	h.eventually("backpressure starts", func() bool {
		used := int64(h.value("queuebox_stream_bytes"))
		peak = max(peak, used)
		return used >= limit/4
	})
	for range 20 {
		// Unary requests on another connection still succeed.
		h.enqueueMany(1)
		used := int64(h.value("queuebox_stream_bytes"))
		peak = max(peak, used)
	}
	// A stream on that connection is served too. The first lease may have expired by now.
	h.expireOnClose(h.ctx(), h.claim())
	require.LessOrEqual(t, peak, int64(limit/2)+256<<10, "concurrent requests stay within the connection's share")
	cancel()
	h.eventually("all memory is released", func() bool {
		return h.metric("queuebox_stream_bytes 0")
	})
}
