package server

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// TestT4StreamsThatAreNotReadShareOneBound: many streams of one client send frames of a megabyte
// and read no answer. What the server keeps of them is bounded over all, half of it for a
// connection, and others are served meanwhile.
func TestT4StreamsThatAreNotReadShareOneBound(t *testing.T) {
	const limit, streams = 16 << 20, 20
	h := serve(t, func(c *Config) { c.MaxStreamBytes = limit })
	h.enqueueMany(1)
	m := h.claim()
	// Refused one by one, so that the database has nothing to do with it.
	bad := &queueboxv1.ClaimedMessage{Message: m.GetMessage(), ClaimToken: "x"}
	large := &queueboxv1.WorkRequest{}
	for range 1000 {
		item := completeItem(bad)
		item.GetComplete().Result = make([]byte, 1000)
		large.Settlements = append(large.Settlements, item)
	}
	require.Greater(t, proto.Size(large), 1_000_000)

	ctx, cancel := context.WithCancel(t.Context())
	hostile := queueboxv1.NewWorkerServiceClient(h.dial())
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	for i := range streams {
		senders.Go(func() {
			if i%2 == 0 {
				s, err := hostile.Work(ctx)
				if err != nil {
					return
				}
				_ = s.Send(&queueboxv1.WorkRequest{Start: &queueboxv1.WorkStart{Queue: "q"}})
				req := proto.CloneOf(large)
				for req.Sequence = 1; s.Send(req) == nil; req.Sequence++ {
				}
				return
			}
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
	var most int64
	h.eventually("they are not read any more", func() bool {
		used := int64(h.value("queuebox_stream_bytes"))
		most = max(most, used)
		return used >= limit/4
	})
	for range 20 {
		// Others are answered: a call, and a stream of another connection.
		h.enqueueMany(1)
		used := int64(h.value("queuebox_stream_bytes"))
		most = max(most, used)
	}
	w := h.work(h.ctx(), 0)
	w.Ask(&queueboxv1.WorkRequest{Sequence: 1, Renewals: []*queueboxv1.RenewItem{renewItem(m)}})
	require.LessOrEqual(t, most, int64(limit/2)+256<<10, "what they sent at the same time counts too")
	cancel()
	h.eventually("all of it is given back", func() bool {
		return h.metric("queuebox_stream_bytes 0")
	})
}
