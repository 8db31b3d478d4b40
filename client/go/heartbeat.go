package queuebox

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// heartbeat sends renewals on a Heartbeat stream, and passes the stream's signals to the renewers.
// The first renewal opens the stream, and the next one after its end opens another.
type heartbeat struct {
	client        *Client
	expireOnClose bool
	// renewers returns the renewers that use this heartbeat.
	renewers func() []*renewer
	warning  sync.Once

	mu     sync.Mutex
	stream *heartbeatStream
	closed bool
}

// heartbeatStream is one Heartbeat call. It carries one request at a time, because the server
// processes a stream's requests in order.
type heartbeatStream struct {
	// exchanges accepts a request only while the stream is known to work and is idle.
	exchanges chan exchange
	done      <-chan struct{}
	cancel    context.CancelFunc
}

// exchange is a request and the buffered channel for its results.
type exchange struct {
	req     *queueboxv1.BatchRenewRequest
	results chan []*queueboxv1.RenewResult
}

func (s *heartbeatStream) ended() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// renew sends req on the stream. It uses BatchRenew if the stream breaks, or does not take the
// request within patience: a proxy may block streams, or another renewal may be slow. It also returns
// the stream that took the request, if one did.
func (b *heartbeat) renew(ctx context.Context, req *queueboxv1.BatchRenewRequest, patience time.Duration) (_ []*queueboxv1.RenewResult, used *heartbeatStream, _ error) {
	s := b.current() //nolint:contextcheck // the stream outlives this renewal
	x := exchange{req: req, results: make(chan []*queueboxv1.RenewResult, 1)}
	select {
	case s.exchanges <- x:
		used = s
		select {
		case results := <-x.results:
			return results, used, nil
		case <-ctx.Done():
			if !b.expireOnClose { // with ExpireOnClose, closing the stream would end the leases
				s.cancel()
			}
			return nil, used, ctx.Err()
		case <-s.done:
		}
	case <-s.done:
	case <-time.After(patience):
	}

	resp, err := b.client.worker.BatchRenew(ctx, req)
	if err == nil && b.expireOnClose {
		b.warning.Do(func() {
			const text = "the Heartbeat stream is unavailable, so ExpireOnClose has no effect; leases are still renewed, " +
				"but after a crash their messages wait until they expire"
			b.client.logger.WarnContext(ctx, text, "queue", req.GetQueue())
		})
	}
	return resp.GetResults(), used, err
}

// current returns the stream, and starts to open one if necessary.
func (b *heartbeat) current() *heartbeatStream {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stream == nil || b.stream.ended() {
		ctx, cancel := context.WithCancel(b.client.lifetime)
		s := &heartbeatStream{exchanges: make(chan exchange), done: ctx.Done(), cancel: cancel}
		if b.closed || !b.client.start(func() { b.serve(ctx, s) }) {
			cancel()
		}
		b.stream = s
	}
	return b.stream
}

// close ends the stream for good.
func (b *heartbeat) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if b.stream != nil {
		b.stream.cancel()
	}
}

// serve runs s until it ends. It reports no error, because BatchRenew takes over and reports its own.
func (b *heartbeat) serve(ctx context.Context, s *heartbeatStream) {
	defer s.cancel()
	opening := time.AfterFunc(leaseCallTimeout, s.cancel)
	defer opening.Stop()
	wire, err := b.client.worker.Heartbeat(ctx, grpc.WaitForReady(true))
	if err != nil {
		return
	}

	answers := make(chan []*queueboxv1.RenewResult)
	b.client.start(func() { b.receive(s, wire, answers) })

	// The first request is a ping, so that no renewal waits in a proxy that buffers streams.
	x := exchange{results: make(chan []*queueboxv1.RenewResult, 1)}
	for sequence := int64(1); ; sequence++ {
		err := wire.Send(&queueboxv1.HeartbeatRequest{
			Sequence:      sequence,
			Queue:         x.req.GetQueue(),
			Renewals:      x.req.GetItems(),
			ExpireOnClose: b.expireOnClose,
		})
		if err != nil {
			return
		}

		select {
		case results := <-answers:
			opening.Stop()
			x.results <- results
		case <-s.done:
			return
		}

		select {
		case x = <-s.exchanges:
		case <-s.done:
			return
		}
	}
}

// receive reads responses and signals until the stream ends or the server is about to end it (T5).
func (b *heartbeat) receive(s *heartbeatStream, wire queueboxv1.WorkerService_HeartbeatClient, answers chan<- []*queueboxv1.RenewResult) {
	for {
		resp, err := wire.Recv()
		if err != nil || resp.GetDraining() {
			break
		}

		if revocations := resp.GetRevocations(); len(revocations) > 0 {
			for _, r := range b.renewers() {
				r.revoke(revocations)
			}
		}
		if resp.GetSequence() != 0 {
			select {
			case answers <- resp.GetResults():
			case <-s.done:
			}
		}
	}

	s.cancel()
	for _, r := range b.renewers() {
		r.streamEnded(s)
	}
}
