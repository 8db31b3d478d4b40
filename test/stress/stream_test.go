package stress

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// stream is an open Work stream shared by concurrent handlers.
type stream struct {
	history *History
	replica *replica
	wire    grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	// credits holds the time at which each unused credit was granted. The server cannot claim a
	// message before it has the credit.
	credits chan time.Duration
	// pending maps a sequence number to the channel that awaits its response.
	pending sync.Map

	mu       sync.Mutex // guards sequence and wire.Send
	sequence int64
}

// workOnStream handles deliveries on one stream and cancels it after 1 to 3 seconds.
func (r *run) workOnStream(ctx context.Context, a *actor) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	streamCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(time.Duration(1+a.IntN(3))*time.Second, cancel).Stop()
	opened := r.history.Now()
	rep := a.replica()
	wire, err := rep.Work(streamCtx)
	if err != nil {
		return
	}
	claim := Event{Queue: a.mainQueue(), Lease: a.lease(), ReleaseOnClose: a.oneIn(4)}
	s := &stream{history: r.history, replica: rep, wire: wire, credits: make(chan time.Duration, 1+a.IntN(6))}
	s.request(&queueboxv1.WorkRequest{Credit: int32(cap(s.credits)), Start: &queueboxv1.WorkStart{
		Queue: claim.Queue, WorkerId: "stream", LeaseMs: claim.Lease.Milliseconds(), ReleaseOnClose: claim.ReleaseOnClose,
		MaxOutstandingBytes: pick(a.Rand, 0, 0, 1+a.Int64N(60)),
	}}, nil)
	for {
		out, err := wire.Recv()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				r.statusOf(Deliver, opened, err)
			}
			return
		}
		if waiter, ok := s.pending.LoadAndDelete(out.GetSequence()); ok && len(out.GetSettleResults()) == 1 {
			waiter.(chan *queueboxv1.SettleResult) <- out.GetSettleResults()[0]
		} else if out.GetSequence() != 0 {
			r.history.Fail(BadResponse, "unexpected response on a Work stream (T1): %v", out)
		}
		for _, m := range out.GetDeliveries() {
			select {
			case claim.Start = <-s.credits:
			default:
				r.history.Fail(BadResponse, "a Work stream delivered more messages than its credit (T3)")
				return
			}
			d, h := r.recordDelivery(claim, m), a.fork()
			r.count(streamClaims, 1)
			handlers.Go(func() {
				h.handle(ctx, d, s.send)
				sleep(ctx, r.pace)
				s.request(&queueboxv1.WorkRequest{Credit: 1}, nil)
			})
		}
	}
}

// request sends req. If result is not nil, it will receive the result of req's settlement.
func (s *stream) request(req *queueboxv1.WorkRequest, result chan *queueboxv1.SettleResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for range req.GetCredit() {
		s.credits <- s.history.Now()
	}
	if result != nil {
		s.sequence++
		req.Sequence = s.sequence
		s.pending.Store(s.sequence, result)
	}
	_ = s.wire.Send(req) // Recv reports a broken stream.
}

// send is the sender for this stream.
func (s *stream) send(_ context.Context, item *queueboxv1.SettleItem) (*queueboxv1.SettleResult, error) {
	result := make(chan *queueboxv1.SettleResult, 1)
	s.request(&queueboxv1.WorkRequest{Settlements: []*queueboxv1.SettleItem{item}}, result)
	select {
	case res := <-result:
		if res.GetError() == nil && item.GetComplete() != nil && !res.GetAlreadySettled() {
			s.replica.completed.Add(1)
		}
		return res, nil
	case <-s.wire.Context().Done():
		return nil, errUnknown
	}
}
