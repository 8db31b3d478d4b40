// Package stream generates benchmark load by receiving and completing messages over the streaming
// Work RPC.
package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Load configures the streams that Run opens.
type Load struct {
	Queue string
	// Window is the maximum number of delivered but uncompleted messages on each stream.
	Window int
	// Frames is the maximum number of settlement requests that may await a response on each stream.
	Frames int
}

// Run opens one stream per connection and completes n messages. It returns the mean batch size in
// each direction: deliveries per response and completions per request. Responses without deliveries
// and requests without completions are not counted.
func (l Load) Run(ctx context.Context, conns []*grpc.ClientConn, n int) (deliveries, settlements float64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	all := &tally{want: int64(n), done: make(chan struct{})}
	var wg sync.WaitGroup
	for _, conn := range conns {
		s := &stream{load: l, all: all, wake: make(chan struct{}, 1)}
		if s.wire, err = queueboxv1.NewWorkerServiceClient(conn).Work(ctx); err != nil {
			return 0, 0, err
		}
		first := &queueboxv1.WorkRequest{Start: &queueboxv1.WorkStart{Queue: l.Queue, WorkerId: "bench"}, Credit: int32(l.Window)}
		if err = s.wire.Send(first); err != nil {
			return 0, 0, err
		}
		for _, run := range []func(context.Context) error{s.receive, s.settle} {
			wg.Go(func() {
				if err := run(ctx); err != nil && !all.over() {
					cancel(err)
				}
			})
		}
	}
	select {
	case <-all.done:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	cancel(nil)
	wg.Wait()
	return per(all.delivered.Load(), all.frames.Load()), per(all.completed.Load(), all.settles.Load()), err
}

func per(n, of int64) float64 { return float64(n) / float64(max(1, of)) }

// tally holds the counters shared by all streams.
type tally struct {
	want                                  int64
	delivered, frames, completed, settles atomic.Int64
	done                                  chan struct{}
}

func (t *tally) complete(n int) {
	if after := t.completed.Add(int64(n)); after >= t.want && after-int64(n) < t.want {
		close(t.done)
	}
}

func (t *tally) over() bool { return t.completed.Load() >= t.want }

type stream struct {
	load Load
	all  *tally
	wire grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	wake chan struct{}

	mu      sync.Mutex
	pending []*queueboxv1.SettleItem
	flights int
}

// receive queues a completion for each delivery and counts settlement results.
func (s *stream) receive(context.Context) error {
	for {
		out, err := s.wire.Recv()
		if err != nil {
			return err
		}
		if out.GetDraining() || len(out.GetRevocations()) > 0 {
			return errors.New("unexpected draining or revocation signal")
		}
		for _, r := range out.GetSettleResults() {
			if r.GetError() != nil {
				return fmt.Errorf("item: %v", r.GetError())
			}
		}
		s.mu.Lock()
		for _, m := range out.GetDeliveries() {
			s.pending = append(s.pending, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: &queueboxv1.CompleteRequest{
				MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
			}}})
		}
		if out.GetSequence() > 0 {
			s.flights--
		}
		s.mu.Unlock()
		if n := len(out.GetDeliveries()); n > 0 {
			s.all.frames.Add(1)
			s.all.delivered.Add(int64(n))
		}
		select {
		case s.wake <- struct{}{}:
		default:
		}
		s.all.complete(len(out.GetSettleResults()))
	}
}

// settle sends pending completions in batches and asks for one new message per completion. While
// Load.Frames batches are unacknowledged, settle waits and lets completions accumulate.
func (s *stream) settle(ctx context.Context) error {
	sequence := int64(0)
	for {
		s.mu.Lock()
		n := min(len(s.pending), 1000)
		if s.flights >= s.load.Frames {
			n = 0
		}
		items := s.pending[:n:n]
		if n > 0 {
			s.pending = s.pending[n:]
			s.flights++
		}
		s.mu.Unlock()
		if n == 0 {
			select {
			case <-s.wake:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		sequence++
		s.all.settles.Add(1)
		if err := s.wire.Send(&queueboxv1.WorkRequest{Sequence: sequence, Settlements: items, Credit: int32(n)}); err != nil {
			return nil //nolint:nilerr // receive returns the stream's error
		}
	}
}
