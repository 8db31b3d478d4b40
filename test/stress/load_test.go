package stress

import (
	"context"
	"database/sql"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/wireid"
	"github.com/queuebox/queuebox/test/e2e"
)

// run holds the state of the stress test on one engine.
type run struct {
	t       *testing.T
	engine  *e2e.Engine
	seed    uint64
	servers []*e2e.Server
	clients []*e2e.Client
	db      *sql.DB
	history *History

	queueIDs map[string]int64

	// These fields tell goroutines when to stop. The produce field stops the producers, disturb
	// stops the goroutines that kill servers and cancel messages, and work stops the rest.
	produce, disturb, work phase
	workers                sync.WaitGroup
	draining               atomic.Bool
	ended                  time.Time
	drained                time.Duration

	kills, samples, abandoned, replays atomic.Int64
	enqueued, finished                 atomic.Int64
	followUpsMade, streams             atomic.Int64

	recentMu sync.Mutex
	recent   []storage.Ref
}

// phase is a part of the run that ends at a deadline or when stopped.
type phase struct {
	end     atomic.Int64
	stopped atomic.Bool
}

func (p *phase) until(t time.Time) { p.end.Store(t.UnixNano()) }
func (p *phase) stop()             { p.stopped.Store(true) }
func (p *phase) over() bool        { return p.stopped.Load() || time.Now().UnixNano() > p.end.Load() }

func refOf(t *testing.T, id string) storage.Ref {
	t.Helper()
	ref, err := wireid.ParseMessage(id)
	if err != nil {
		t.Errorf("message id %q: %v", id, err)
	}
	return ref
}

func (r *run) random(kind, n int) *rand.Rand {
	return rand.New(rand.NewPCG(r.seed, uint64(kind*1000+n)))
}

func (r *run) client(rnd *rand.Rand) *e2e.Client { return r.clients[rnd.IntN(len(r.clients))] }

// retryable reports whether err is transient or leaves the outcome unknown.
func retryable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return true
	default:
		return false
	}
}

func reasonOf(err error) (reason string, metadata map[string]string) {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			return info.GetReason(), info.GetMetadata()
		}
	}
	return "", nil
}

func callContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), 3*time.Second)
}

func pause(rnd *rand.Rand, limit time.Duration) {
	time.Sleep(time.Duration(rnd.Int64N(int64(limit) + 1)))
}

// producer enqueues small batches, mostly with ordering keys. It retries a failed batch only if the
// batch has idempotency keys.
func (r *run) producer(n int) {
	rnd := r.random(1, n)
	for i := 0; !r.produce.over(); i++ {
		if r.enqueued.Load()-r.finished.Load() > maxPending {
			time.Sleep(5 * time.Millisecond)
			continue
		}
		req := &queueboxv1.BatchEnqueueRequest{}
		safe := rnd.IntN(3) > 0
		for k := range 1 + rnd.IntN(8) {
			m := &queueboxv1.EnqueueRequest{Queue: skipQueue, Priority: int32(rnd.IntN(3)), Payload: fmt.Appendf(nil, "%d-%d-%d", n, i, k)}
			if rnd.IntN(4) == 0 {
				m.Queue = blockQueue
			}
			if m.GetQueue() == blockQueue || rnd.IntN(5) > 0 {
				m.OrderingKey = fmt.Sprint("key-", rnd.IntN(keyCount))
			}
			if rnd.IntN(10) == 0 {
				m.DelayMs = int64(rnd.IntN(60))
			}
			if safe {
				m.IdempotencyKey = fmt.Sprintf("%d-%d-%d", n, i, k)
			}
			req.Requests = append(req.Requests, m)
		}
		r.enqueue(rnd, req, safe)
		pause(rnd, 20*time.Millisecond)
	}
}

func (r *run) enqueue(rnd *rand.Rand, req *queueboxv1.BatchEnqueueRequest, safe bool) {
	for {
		ctx, cancel := callContext()
		sent := time.Now()
		out, err := r.client(rnd).BatchEnqueue(ctx, req)
		got := time.Now()
		cancel()
		if err != nil {
			if !retryable(err) {
				r.history.Fail("enqueue", "%s", describe(err))
				return
			}
			if !safe {
				return
			}
			pause(rnd, 20*time.Millisecond)
			continue
		}
		for i, a := range out.GetResponses() {
			id := refOf(r.t, a.GetMessageId())
			r.history.Enqueued(id, req.GetRequests()[i].GetOrderingKey(), sent, got)
			r.enqueued.Add(1)
			r.remember(id)
		}
		return
	}
}

func (r *run) remember(id storage.Ref) {
	r.recentMu.Lock()
	defer r.recentMu.Unlock()
	if r.recent = append(r.recent, id); len(r.recent) > 1000 {
		r.recent = append([]storage.Ref(nil), r.recent[500:]...)
	}
}

func (r *run) queueOf(id storage.Ref) string {
	if id.QueueID == r.queueIDs[blockQueue] {
		return blockQueue
	}
	return skipQueue
}

// canceller cancels and revokes messages at random.
func (r *run) canceller() {
	rnd := r.random(2, 0)
	for !r.disturb.over() {
		pause(rnd, 60*time.Millisecond)
		r.recentMu.Lock()
		var id storage.Ref
		if len(r.recent) > 0 {
			id = r.recent[rnd.IntN(len(r.recent))]
		}
		r.recentMu.Unlock()
		if id == (storage.Ref{}) {
			continue
		}
		ctx, cancel := callContext()
		sent := time.Now()
		if rnd.IntN(3) == 0 {
			_, err := r.client(rnd).Admin.RevokeClaim(ctx, &queueboxv1.RevokeClaimRequest{Queue: r.queueOf(id), MessageId: wireid.Message(id), RefundAttempt: rnd.IntN(2) == 0})
			r.history.Called(id, "revoke", sent, time.Now())
			if err != nil && !retryable(err) && status.Code(err) != codes.FailedPrecondition {
				r.history.Fail("revoke", "%s", describe(err))
			}
		} else {
			out, err := r.client(rnd).Cancel(ctx, &queueboxv1.CancelRequest{Queue: r.queueOf(id), Target: &queueboxv1.CancelRequest_MessageId{MessageId: wireid.Message(id)}})
			r.history.Called(id, "cancel", sent, time.Now())
			if err != nil && !retryable(err) {
				r.history.Fail("cancel", "%s", describe(err))
			}
			if out.GetState() == queueboxv1.MessageState_MESSAGE_STATE_CANCELLED {
				r.finished.Add(1)
			}
		}
		cancel()
	}
}

// redriver redrives one dead letter per request, so that it knows exactly which messages were
// redriven. After the load ends, it redrives only messages that block an ordering key.
func (r *run) redriver() {
	rnd := r.random(3, 0)
	for !r.work.over() {
		pause(rnd, 100*time.Millisecond)
		dead := r.sampleDead()
		for _, id := range dead {
			if r.queueOf(id) == skipQueue && (r.draining.Load() || rnd.IntN(4) > 0) {
				continue
			}
			ctx, cancel := callContext()
			sent := time.Now()
			out, err := r.client(rnd).Admin.RedriveMessages(ctx, &queueboxv1.RedriveMessagesRequest{
				Queue: r.queueOf(id), Filter: &queueboxv1.MessageFilter{MessageIds: []string{wireid.Message(id)}}, MaxMessages: 1, MaxAttempts: 4,
			})
			got := time.Now()
			cancel()
			if err != nil && !retryable(err) {
				r.history.Fail("redrive", "%s", describe(err))
			}
			if out.GetMessageCount() == 1 {
				r.history.Redriven(id, sent, got)
				r.finished.Add(-1)
			}
		}
	}
}

// sampleDead returns a random sample of dead messages and records their finish times.
func (r *run) sampleDead() []storage.Ref {
	rows, err := r.db.QueryContext(r.t.Context(), r.sql().dead)
	if err != nil {
		r.history.Fail("query", "%v", err)
		return nil
	}
	defer func() { _ = rows.Close() }()
	var dead []storage.Ref
	for rows.Next() {
		var id storage.Ref
		var finish float64
		if err := rows.Scan(&id.QueueID, &id.Created, &id.Position, &finish); err != nil {
			r.history.Fail("query", "%v", err)
		}
		r.history.SeenDead(id, time.UnixMicro(int64(finish*1e6)))
		dead = append(dead, id)
	}
	if err := rows.Err(); err != nil {
		r.history.Fail("query", "%v", err)
	}
	return dead
}

// killer kills and restarts a random server every 4 to 12 seconds.
func (r *run) killer() {
	rnd := r.random(4, 0)
	for {
		next := time.Now().Add(4*time.Second + time.Duration(rnd.Int64N(int64(8*time.Second))))
		for time.Now().Before(next) {
			if r.disturb.over() {
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
		s := r.servers[rnd.IntN(len(r.servers))]
		s.Kill()
		r.kills.Add(1)
		pause(rnd, time.Second)
		s.Restart()
	}
}

// claimer claims and handles messages with unary calls.
func (r *run) claimer(n int) {
	rnd := r.random(5, n)
	worker := fmt.Sprint("worker-", n)
	for !r.work.over() {
		req := &queueboxv1.ClaimRequest{
			Queue: skipQueue, LeaseMs: lease.Milliseconds(), MaxMessages: int32(1 + rnd.IntN(15)), WaitMs: 200, WorkerId: worker,
		}
		if rnd.IntN(3) == 0 {
			req.Queue = blockQueue
		}
		if rnd.IntN(3) == 0 {
			req.ClaimId = uuid.NewString()
		}
		ds := r.claim(rnd, req)
		if len(ds) == 0 {
			continue
		}
		pause(rnd, 3*time.Millisecond)
		rnd.Shuffle(len(ds), func(a, b int) { ds[a], ds[b] = ds[b], ds[a] })
		for _, d := range ds {
			r.handle(rnd, req.GetQueue(), d, nil)
		}
	}
}

// claim sends req to a random replica and records the deliveries. A request with a claim id is
// retried after an error. It is sometimes also repeated after success, to check that the server
// returns the same claims (C14).
func (r *run) claim(rnd *rand.Rand, req *queueboxv1.ClaimRequest) []Delivery {
	sent := time.Now()
	var first []Delivery
	for {
		ctx, cancel := callContext()
		out, err := r.client(rnd).Claim(ctx, req)
		cancel()
		got := time.Now()
		if err != nil {
			if !retryable(err) {
				r.history.Fail("claim", "%s", describe(err))
				return nil
			}
			if req.GetClaimId() == "" || got.Sub(sent) > lease/2 {
				return nil
			}
			pause(rnd, 10*time.Millisecond)
			continue
		}
		for _, m := range out.GetMessages() {
			first = append(first, Delivery{
				Ref: refOf(r.t, m.GetMessage().GetMessageId()), Key: m.GetMessage().GetOrderingKey(), Token: m.GetClaimToken(),
				Attempt: m.GetMessage().GetAttempt(), Sent: sent, Received: got, Lease: lease,
			})
		}
		break
	}
	r.history.Delivered(first)
	if req.GetClaimId() != "" && len(first) > 0 && rnd.IntN(2) == 0 {
		r.replayClaim(rnd, req, first)
	}
	return first
}

func (r *run) replayClaim(rnd *rand.Rand, req *queueboxv1.ClaimRequest, first []Delivery) {
	ctx, cancel := callContext()
	defer cancel()
	out, err := r.client(rnd).Claim(ctx, req)
	if err != nil {
		if !retryable(err) {
			r.history.Fail("C14", "%s", describe(err))
		}
		return
	}
	r.replays.Add(1)
	tokens := map[storage.Ref]string{}
	for _, d := range first {
		tokens[d.Ref] = d.Token
	}
	if !out.GetReplayed() {
		r.history.Fail("C14", "a replay was treated as a new claim")
	}
	for _, m := range out.GetMessages() {
		if id := refOf(r.t, m.GetMessage().GetMessageId()); tokens[id] != m.GetClaimToken() {
			r.history.Fail("C14", "%v: a replay returned a different message or token", id)
		}
	}
}

// handle settles or abandons a delivery at random. It settles over the given Work stream, or with a
// unary RPC if the stream is nil or closed.
func (r *run) handle(rnd *rand.Rand, queue string, d Delivery, via *stream) {
	action := "complete"
	if !r.draining.Load() {
		switch x := rnd.IntN(100); {
		case x < 3:
			r.abandoned.Add(1) // simulate a worker crash
			return
		case x < 10:
			action = "retry"
		case x < 13:
			action = "dead_letter"
		case x < 16:
			action = "release"
		}
	}
	if rnd.IntN(12) == 0 {
		// Race two settlements, possibly with different actions (S7).
		other := []string{"complete", "retry", "dead_letter", action}[rnd.IntN(4)]
		var both sync.WaitGroup
		seed := rnd.Uint64()
		both.Go(func() { r.settle(rand.New(rand.NewPCG(seed, 1)), queue, d, other, via) })
		r.settle(rnd, queue, d, action, via)
		both.Wait()
	} else {
		r.settle(rnd, queue, d, action, via)
	}
	if rnd.IntN(12) == 0 {
		r.settle(rnd, queue, d, action, via) // duplicate settlement (S5)
	}
}

// followUps returns the messages to enqueue together with d's completion, usually none (S10). The
// claim token seeds the random choice, so that a retried request sends the same messages (S5).
func (r *run) followUps(d Delivery) []*queueboxv1.EnqueueRequest {
	h := fnv.New64a()
	_, _ = h.Write([]byte(d.Token))
	rnd := rand.New(rand.NewPCG(h.Sum64(), 1))
	if r.produce.over() || rnd.IntN(8) > 0 {
		return nil
	}
	next := make([]*queueboxv1.EnqueueRequest, 1+rnd.IntN(2))
	for i := range next {
		next[i] = &queueboxv1.EnqueueRequest{Queue: skipQueue, OrderingKey: fmt.Sprint("key-", rnd.IntN(keyCount)), Payload: []byte("follow-up")}
		switch rnd.IntN(4) {
		case 0:
			next[i].OrderingKey = d.Key // reuse the completed message's ordering key
		case 1:
			next[i].Queue = blockQueue
		case 2:
			next[i].DelayMs = int64(rnd.IntN(40))
		}
	}
	return next
}

// recordFollowUps adds the messages that a successful completion enqueued to the history.
func (r *run) recordFollowUps(next []*queueboxv1.EnqueueRequest, ids []string, sent time.Time) {
	if len(next) == 0 || len(ids) != len(next) {
		return
	}
	got := time.Now()
	for i, id := range ids {
		ref := refOf(r.t, id)
		r.history.Enqueued(ref, next[i].GetOrderingKey(), sent, got)
		r.remember(ref)
	}
	r.followUpsMade.Add(int64(len(ids)))
}

// settle retries a settlement until its outcome is known.
func (r *run) settle(rnd *rand.Rand, queue string, d Delivery, action string, via *stream) {
	var next []*queueboxv1.EnqueueRequest
	if action == "complete" {
		next = r.followUps(d)
	}
	first := time.Now()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); pause(rnd, 20*time.Millisecond) {
		ctx, cancel := callContext()
		s := Settle{Ref: d.Ref, Token: d.Token, Action: action, Sent: time.Now()}
		send := r.send
		if via != nil {
			send = via.send
		}
		ids, err := send(ctx, r.client(rnd), queue, &s, next)
		if err != nil {
			via = nil
		}
		s.Received = time.Now()
		cancel()
		if err != nil {
			reason, metadata := reasonOf(err)
			switch {
			case retryable(err):
				s.Status = Unknown
			case reason == "CLAIM_LOST":
				s.Status = Lost
			case reason == "CLAIM_SETTLED":
				s.Status, s.Outcome = Settled, strings.ToLower(metadata["outcome"])
			default:
				r.history.Fail("settle", "%s: %s", action, describe(err))
				return
			}
		}
		r.history.Settled(s)
		r.recordFollowUps(next, ids, first)
		if s.Status == Applied {
			r.enqueued.Add(int64(len(ids)))
		}
		if s.Status == Applied && (s.Outcome == "completed" || s.Outcome == "dead" || s.Outcome == "cancelled") {
			r.finished.Add(1)
		}
		if s.Status != Unknown {
			return
		}
	}
	r.history.Fail("settle", "%v: no response for 20 s", d.Ref)
}

// send sends one unary settlement and stores the result in s. It returns the follow-up ids.
func (r *run) send(ctx context.Context, c *e2e.Client, queue string, s *Settle, next []*queueboxv1.EnqueueRequest) (followUps []string, err error) {
	id := wireid.Message(s.Ref)
	result := func(already bool) string {
		if already {
			return Already
		}
		return Applied
	}
	outcome := func(o queueboxv1.SettleOutcome) string {
		return strings.ToLower(strings.TrimPrefix(o.String(), "SETTLE_OUTCOME_"))
	}
	switch s.Action {
	case "complete":
		out, err := c.Complete(ctx, &queueboxv1.CompleteRequest{Queue: queue, MessageId: id, ClaimToken: s.Token, FollowUps: next})
		if err != nil {
			return nil, err
		}
		s.Status, s.Outcome = result(out.GetAlreadySettled()), "completed"
		s.ResponseFields = fmt.Sprint(out.GetCompleteTime().AsTime(), out.GetFollowUpMessageIds())
		return out.GetFollowUpMessageIds(), nil
	case "retry":
		req := &queueboxv1.RetryRequest{Queue: queue, MessageId: id, ClaimToken: s.Token, Error: "stress"}
		out, err := c.Retry(ctx, req)
		if err != nil {
			return nil, err
		}
		s.Status, s.Outcome = result(out.GetAlreadySettled()), outcome(out.GetOutcome())
		s.ResponseFields = s.Outcome + out.GetAvailableTime().AsTime().String()
	case "dead_letter":
		out, err := c.DeadLetter(ctx, &queueboxv1.DeadLetterRequest{Queue: queue, MessageId: id, ClaimToken: s.Token, ReasonCode: "stress"})
		if err != nil {
			return nil, err
		}
		s.Status, s.Outcome = result(out.GetAlreadySettled()), "dead"
	case "release":
		out, err := c.Release(ctx, &queueboxv1.ReleaseRequest{Queue: queue, MessageId: id, ClaimToken: s.Token})
		if err != nil {
			return nil, err
		}
		s.Status, s.Outcome = result(out.GetAlreadySettled()), outcome(out.GetOutcome())
		s.ResponseFields = s.Outcome + out.GetAvailableTime().AsTime().String()
	default:
		require.Fail(r.t, "unknown action "+s.Action)
	}
	return nil, nil
}
