package stress

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/wireid"
	"github.com/queuebox/queuebox/test/e2e"
)

// stream is an open Work stream shared by concurrent handlers.
type stream struct {
	run    *run
	queue  string
	wire   grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	cancel context.CancelFunc

	mu          sync.Mutex
	sequence    int64
	totalCredit int
	pending     map[int64]chan *queueboxv1.WorkResponse
	closed      bool
	// held contains the unsettled deliveries. It is keyed by token because a message can be
	// redelivered before the response to its previous settlement arrives.
	held map[string]storage.Ref
}

// streamer opens one Work stream after another until the run ends.
func (r *run) streamer(n int) {
	rnd := r.random(6, n)
	for !r.work.over() {
		r.runStream(rnd, fmt.Sprint("streamer-", n))
		pause(rnd, 20*time.Millisecond)
	}
}

// runStream handles deliveries on one stream and cancels it after 1 to 6 seconds.
func (r *run) runStream(rnd *rand.Rand, worker string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+rnd.IntN(6))*time.Second)
	defer cancel()
	s := &stream{
		run: r, queue: skipQueue, cancel: cancel, totalCredit: 1 + rnd.IntN(20),
		pending: map[int64]chan *queueboxv1.WorkResponse{}, held: map[string]storage.Ref{},
	}
	if rnd.IntN(3) == 0 {
		s.queue = blockQueue
	}
	var err error
	if s.wire, err = r.client(rnd).Work(ctx); err != nil {
		return
	}
	start := &queueboxv1.WorkStart{Queue: s.queue, WorkerId: worker, LeaseMs: lease.Milliseconds(), ReleaseOnClose: rnd.IntN(2) == 0}
	if rnd.IntN(3) == 0 {
		start.MaxOutstandingBytes = int64(1 + rnd.IntN(60))
	}
	if s.wire.Send(&queueboxv1.WorkRequest{Start: start, Credit: int32(s.totalCredit)}) != nil {
		return
	}
	r.streams.Add(1)
	var handlers sync.WaitGroup
	got := 0
	for {
		out, err := s.wire.Recv()
		if err != nil {
			if !retryable(err) && status.Code(err) != codes.Unknown { // status.Code maps io.EOF to Unknown
				r.history.Fail("work", "%s", describe(err))
			}
			break
		}
		if out.GetSequence() > 0 {
			s.routeResponse(out)
		}
		ds := s.delivered(out)
		if got += len(ds); got > s.credit(0) {
			r.history.Fail("T3", "%d deliveries for a credit of %d", got, s.credit(0))
		}
		for _, d := range ds {
			seed := rnd.Uint64()
			handlers.Go(func() {
				rnd := rand.New(rand.NewPCG(seed, 1))
				r.handle(rnd, s.queue, d, s)
				s.addCredit()
			})
		}
		if out.GetDraining() {
			_ = s.wire.CloseSend()
		}
	}
	s.close(start.GetReleaseOnClose())
	handlers.Wait()
}

// delivered records the deliveries in one stream response. It derives the time of each claim from
// its lease expiry.
func (s *stream) delivered(out *queueboxv1.WorkResponse) []Delivery {
	now := time.Now()
	ds := make([]Delivery, len(out.GetDeliveries()))
	for i, m := range out.GetDeliveries() {
		ds[i] = Delivery{
			Ref: refOf(s.run.t, m.GetMessage().GetMessageId()), Key: m.GetMessage().GetOrderingKey(), Token: m.GetClaimToken(),
			Attempt: m.GetMessage().GetAttempt(), Sent: m.GetLeaseExpireTime().AsTime().Add(-lease - clockSlack), Received: now, Lease: lease,
		}
	}
	s.mu.Lock()
	for _, d := range ds {
		s.held[d.Token] = d.Ref
	}
	s.mu.Unlock()
	s.run.history.Delivered(ds)
	return ds
}

// credit adds n to the count of messages that the stream has requested, and returns the new count.
func (s *stream) credit(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.totalCredit += n
	return s.totalCredit
}

// addCredit requests one more message.
func (s *stream) addCredit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.totalCredit++; !s.closed {
		_ = s.wire.Send(&queueboxv1.WorkRequest{Credit: 1})
	}
}

func (s *stream) routeResponse(out *queueboxv1.WorkResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ch, ok := s.pending[out.GetSequence()]
	if !ok {
		s.run.history.Fail("T1", "unexpected response with sequence %d", out.GetSequence())
		return
	}
	delete(s.pending, out.GetSequence())
	ch <- out
}

// close cancels the stream. If release is set, it records that the server will end the stream's
// leases.
func (s *stream) close(release bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	now := time.Now()
	if release {
		for _, ref := range s.held {
			// Record a wide time range, because the server may notice the end of the stream before
			// or after this client does.
			s.run.history.Called(ref, "close", now.Add(-lease), now.Add(lease))
		}
	}
	s.cancel()
	for sequence, ch := range s.pending {
		delete(s.pending, sequence)
		close(ch)
	}
}

// errStreamEnded means that the stream closed before the response arrived.
var errStreamEnded = status.Error(codes.Unavailable, "the stream has ended")

// send sends one settlement over the stream and stores the result in set. It returns the follow-up
// ids.
func (s *stream) send(ctx context.Context, _ *e2e.Client, queue string, set *Settle, next []*queueboxv1.EnqueueRequest) ([]string, error) {
	ch := make(chan *queueboxv1.WorkResponse, 1)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, errStreamEnded
	}
	s.sequence++
	s.pending[s.sequence] = ch
	err := s.wire.Send(&queueboxv1.WorkRequest{Sequence: s.sequence, Settlements: []*queueboxv1.SettleItem{settleItem(queue, set, next)}})
	s.mu.Unlock()
	if err != nil {
		return nil, errStreamEnded
	}
	select {
	case out, ok := <-ch:
		if !ok {
			return nil, errStreamEnded
		}
		if len(out.GetSettleResults()) != 1 {
			return nil, errors.New("S11: expected exactly one settlement result")
		}
		s.mu.Lock()
		delete(s.held, set.Token)
		s.mu.Unlock()
		return recordResult(set, out.GetSettleResults()[0])
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
}

func settleItem(queue string, set *Settle, next []*queueboxv1.EnqueueRequest) *queueboxv1.SettleItem {
	id := wireid.Message(set.Ref)
	switch set.Action {
	case "retry":
		return &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Retry{Retry: &queueboxv1.RetryRequest{Queue: queue, MessageId: id, ClaimToken: set.Token, Error: "stress"}}}
	case "dead_letter":
		return &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{DeadLetter: &queueboxv1.DeadLetterRequest{Queue: queue, MessageId: id, ClaimToken: set.Token, ReasonCode: "stress"}}}
	case "release":
		return &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: &queueboxv1.ReleaseRequest{Queue: queue, MessageId: id, ClaimToken: set.Token}}}
	}
	return &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: &queueboxv1.CompleteRequest{MessageId: id, ClaimToken: set.Token, FollowUps: next}}}
}

// recordResult copies a settlement result from a Work stream into set, in the form that run.send
// uses for unary RPCs.
func recordResult(set *Settle, res *queueboxv1.SettleResult) ([]string, error) {
	if e := res.GetError(); e != nil {
		switch reason := strings.TrimPrefix(e.GetReason().String(), "ERROR_REASON_"); reason {
		case "CLAIM_LOST":
			set.Status = Lost
		case "CLAIM_SETTLED":
			set.Status, set.Outcome = Settled, strings.ToLower(e.GetMetadata()["outcome"])
		default:
			return nil, status.Error(codes.Code(e.GetCode()), reason)
		}
		return nil, nil
	}
	set.Status, set.Outcome = Applied, strings.ToLower(strings.TrimPrefix(res.GetOutcome().String(), "SETTLE_OUTCOME_"))
	if res.GetAlreadySettled() {
		set.Status = Already
	}
	switch set.Action {
	case "complete":
		set.ResponseFields = fmt.Sprint(res.GetCompleteTime().AsTime(), res.GetFollowUpMessageIds())
	case "retry", "release":
		set.ResponseFields = set.Outcome + res.GetAvailableTime().AsTime().String()
	}
	return res.GetFollowUpMessageIds(), nil
}
