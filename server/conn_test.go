package server

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// Closing a slow stream must not close its connection, which behind a proxy also carries the
// streams of other clients.
//
// Rules: T4
func TestConn_SlowStreamLeavesItsConnectionOpen(t *testing.T) {
	need.Slow(t, "waits for the 10 s send timeout")
	h := serve(t)
	neighbor := h.openHeartbeat()
	neighbor.beat()
	slow, err := h.Heartbeat(h.ctx())
	require.NoError(t, err)
	// Each response echoes the 1 MiB claim token, so unread responses soon fill the HTTP/2
	// flow-control window.
	req := &queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{{ClaimToken: strings.Repeat("x", 1<<20)}}}
	go func() {
		for slow.Send(req) == nil {
			req.Sequence++
		}
	}()
	require.Eventually(t, func() bool { return h.metric("queuebox_slow_streams_closed_total 1") }, 25*time.Second, 50*time.Millisecond)
	for err == nil {
		_, err = slow.Recv()
	}
	neighbor.beat()
	requireReason(t, err, codes.ResourceExhausted, "OVERLOADED")
}
