package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/worktest"
)

// streamRun drives Work streams that disconnect and reconnect at random.
type streamRun struct {
	clients []*Client
	seed    uint64
	// mu guards the two fields below. The completed map holds the acknowledged completion time of
	// each message id.
	mu        sync.Mutex
	completed map[string]time.Time
	problems  []string

	streams, cut, delivered atomic.Int64
}

func (r *streamRun) problem(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.problems) < 20 {
		r.problems = append(r.problems, fmt.Sprintf(format, args...))
	}
}

// done records a completion. A retried completion must report the same time (S5).
func (r *streamRun) done(id string, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if before, twice := r.completed[id]; twice && !before.Equal(at) {
		r.problems = append(r.problems, fmt.Sprintf("S7: %s was completed at %v and at %v", id, before, at))
	}
	r.completed[id] = at
}

func (r *streamRun) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.completed)
}

// worker opens a new stream whenever the previous one ends, until ctx is done.
func (r *streamRun) worker(ctx context.Context, n int) {
	rnd := rand.New(rand.NewPCG(r.seed, uint64(n)))
	for ctx.Err() == nil {
		r.streams.Add(1)
		r.stream(ctx, rnd)
		select {
		case <-time.After(time.Duration(rnd.IntN(30)) * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// stream opens a Work stream to a random replica and handles its responses one at a time.
func (r *streamRun) stream(ctx context.Context, rnd *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	stream, err := r.clients[rnd.IntN(len(r.clients))].Work(ctx)
	if err != nil {
		return
	}
	given, got := 1+rnd.IntN(20), 0
	start := &queueboxv1.WorkStart{Queue: "q", WorkerId: "w", LeaseMs: 1_500, ReleaseOnClose: rnd.IntN(2) == 0}
	if rnd.IntN(3) == 0 {
		start.MaxOutstandingBytes = int64(1 + rnd.IntN(200))
	}
	err = stream.Send(&queueboxv1.WorkRequest{Start: start, Credit: int32(given)})
	sequence := int64(0)
	pending := map[int64][]*queueboxv1.SettleItem{}
	halfClosed := false
	for err == nil {
		var out *queueboxv1.WorkResponse
		if out, err = stream.Recv(); err != nil {
			break
		}
		if got += len(out.GetDeliveries()); got > given {
			r.problem("T3: %d deliveries for a credit of %d", got, given)
		}
		r.delivered.Add(int64(len(out.GetDeliveries())))
		if out.GetSequence() > 0 {
			items, known := pending[out.GetSequence()]
			if !known {
				r.problem("T1: unexpected response with sequence %d", out.GetSequence())
			}
			delete(pending, out.GetSequence())
			r.checkResults(items, out.GetSettleResults())
		}
		if out.GetDraining() {
			break
		}
		if len(out.GetDeliveries()) == 0 || halfClosed {
			continue
		}
		sequence++
		req := &queueboxv1.WorkRequest{Sequence: sequence}
		for _, m := range out.GetDeliveries() {
			switch rnd.IntN(20) {
			case 0: // abandon the claim
			case 1:
				req.Settlements = append(req.Settlements, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Retry{Retry: &queueboxv1.RetryRequest{
					MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), DelayMs: proto.Int64(0),
				}}})
			case 2:
				req.Settlements = append(req.Settlements, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: &queueboxv1.ReleaseRequest{
					MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
				}}})
			case 3:
				req.Renewals = append(req.Renewals, renewals(m)...)
				fallthrough
			default:
				req.Settlements = append(req.Settlements, worktest.Completions(0, m).GetSettlements()...)
			}
		}
		req.Credit = int32(rnd.IntN(2 * len(out.GetDeliveries())))
		given += int(req.GetCredit())
		pending[sequence] = req.GetSettlements()
		switch roll := rnd.IntN(20); {
		case roll == 0, r.cut.Load() == 0: // every run cancels at least one stream
			r.cut.Add(1)
			return // cancels the stream with requests possibly in flight
		case roll == 1:
			halfClosed = true
			if err = stream.Send(req); err == nil {
				err = stream.CloseSend()
			}
		default:
			err = stream.Send(req)
		}
		if given == got && !halfClosed {
			given++
			err = stream.Send(&queueboxv1.WorkRequest{Credit: 1})
		}
	}
	if halfClosed && endedWithOK(err) && len(pending) > 0 {
		r.problem("T1: the stream ended with OK, but %d frames got no response", len(pending))
	}
}

func (r *streamRun) checkResults(items []*queueboxv1.SettleItem, results []*queueboxv1.SettleResult) {
	if len(items) != len(results) {
		r.problem("S11: %d results for %d settlements", len(results), len(items))
		return
	}
	for i, res := range results {
		if e := res.GetError(); e != nil {
			if code := codes.Code(e.GetCode()); code != codes.Unavailable && code != codes.FailedPrecondition {
				r.problem("unexpected settlement error: %v", e)
			}
			continue
		}
		if c := items[i].GetComplete(); c != nil {
			if c.GetMessageId() != res.GetMessageId() {
				r.problem("S11: got the result for %s, want %s", res.GetMessageId(), c.GetMessageId())
			}
			r.done(c.GetMessageId(), res.GetCompleteTime().AsTime())
		}
	}
}

// Despite disconnects and server crashes, no stream may receive more messages than it requested,
// and every message must be completed exactly once.
func TestT3RandomWorkStreams_Torture(t *testing.T) {
	need.Slow(t, "random load with server crashes")
	EachParallel(t, func(t *testing.T, db *Database) {
		const workers = 6
		n := need.Size(600, 2_000)
		var servers []*Server
		r := &streamRun{seed: envUint(t, "QUEUEBOX_TEST_SEED", uint64(time.Now().UnixNano())), completed: map[string]time.Time{}}
		for range db.Servers {
			s := db.Start(t, shortLeases, "--queue-max-attempts=1000")
			servers, r.clients = append(servers, s), append(r.clients, s.Client(t))
		}
		t.Logf("seed %d", r.seed)
		ids := enqueueMany(t, r.clients[0], "q", n)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for i := range workers {
			wg.Go(func() { r.worker(ctx, i) })
		}
		kills, finished := 0, 0
		for progressed := time.Now(); finished < n && time.Since(progressed) < time.Minute; {
			if now := r.finished(t); now > finished {
				finished, progressed = now, time.Now()
			}
			// Kill a server each time another quarter of the messages has been completed.
			if r.count() > (kills+1)*n/4 && kills < 3 {
				s := servers[kills%len(servers)]
				s.Kill()
				kills++
				s.Restart()
			}
			time.Sleep(20 * time.Millisecond)
		}
		cancel()
		wg.Wait()
		t.Logf("%d streams, %d cancelled, %d deliveries, %d acknowledged completions, %d kills", r.streams.Load(), r.cut.Load(), r.delivered.Load(), r.count(), kills)
		require.Empty(t, r.problems)
		require.Positive(t, kills)
		require.Positive(t, r.cut.Load())
		requireCompleted(t, r.clients[0], "q", ids)
	})
}

// finished counts completed messages, including those whose response was lost.
func (r *streamRun) finished(t *testing.T) int {
	t.Helper()
	out, err := r.clients[0].Admin.GetQueueStats(callContext(t), &queueboxv1.GetQueueStatsRequest{Queue: "q"})
	if err != nil {
		return 0 // the server is restarting
	}
	return int(out.GetCompletedCount())
}
