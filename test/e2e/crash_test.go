package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// envUint parses an environment variable, or returns fallback if it is unset.
func envUint(t *testing.T, name string, fallback uint64) uint64 {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.ParseUint(text, 10, 64)
	require.NoError(t, err, name)
	return n
}

const crashQueue = "crash"

// crashRun holds the state that producers and workers share while a test repeatedly kills the
// servers.
type crashRun struct {
	ledger *ledger
	seed   uint64
	// leaseMs is short, so that leases expire often. waitForProgress raises it on a slow machine.
	leaseMs atomic.Int64

	produce context.Context //nolint:containedctx // cancelled to stop the producers
	work    context.Context //nolint:containedctx // cancelled to stop the workers
}

// call sends an RPC to a random replica by calling do. It retries until the RPC succeeds, fails
// permanently or ctx is done.
func call[T any](ctx context.Context, r *crashRun, rnd *rand.Rand, clients []*Client, do func(ctx context.Context, c *Client) (T, error)) (T, error) {
	for {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		out, err := do(attempt, clients[rnd.IntN(len(clients))])
		cancel()
		switch status.Code(err) {
		case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
			// The outcome is unknown, so retry.
		case codes.Internal, codes.Unknown, codes.DataLoss, codes.ResourceExhausted:
			r.ledger.problem("a call failed with %v", err)
			return out, err
		default:
			return out, err
		}
		select {
		case <-ctx.Done():
			return out, ctx.Err()
		case <-time.After(time.Duration(5+rnd.IntN(20)) * time.Millisecond):
		}
	}
}

// producer enqueues messages until r.produce is canceled, retrying failed calls.
func (r *crashRun) producer(n int, clients []*Client) {
	rnd := rand.New(rand.NewPCG(r.seed, uint64(100+n)))
	for i := 0; r.produce.Err() == nil; {
		if r.ledger.backlog() > maxBacklog {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		var req queueboxv1.BatchEnqueueRequest
		for range 1 + rnd.IntN(3)*rnd.IntN(4) {
			key := fmt.Sprintf("p%d-%d", n, i)
			req.Requests = append(req.Requests, &queueboxv1.EnqueueRequest{
				Queue: crashQueue, IdempotencyKey: key, OrderingKey: crashKey(rnd), Payload: []byte("payload of " + key),
			})
			i++
		}
		// Use the workers' context, which is canceled later than the producers', so that the last
		// enqueue gets a response.
		if len(req.GetRequests()) == 1 {
			out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.EnqueueResponse, error) {
				return c.Enqueue(ctx, req.GetRequests()[0])
			})
			if err != nil {
				r.ledger.problem("enqueue: %v", err)
				return
			}
			r.ledger.enqueued(req.GetRequests()[0].GetIdempotencyKey(), out.GetMessageId())
			continue
		}
		out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.BatchEnqueueResponse, error) {
			return c.BatchEnqueue(ctx, &req)
		})
		if err != nil {
			r.ledger.problem("enqueue: %v", err)
			return
		}
		for j, one := range out.GetResponses() {
			r.ledger.enqueued(req.GetRequests()[j].GetIdempotencyKey(), one.GetMessageId())
		}
	}
}

// worker claims and settles messages until r.work is canceled. It abandons some claims and settles
// others after their leases expire.
func (r *crashRun) worker(n int, clients []*Client) {
	rnd := rand.New(rand.NewPCG(r.seed, uint64(200+n)))
	for r.work.Err() == nil {
		req := &queueboxv1.ClaimRequest{
			Queue: crashQueue, LeaseMs: r.leaseMs.Load(), MaxMessages: 1 + rnd.Int32N(8), WaitMs: int64(rnd.IntN(3) * 150),
			WorkerId: fmt.Sprintf("w%d", n), ClaimId: newClaimID(),
		}
		out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.ClaimResponse, error) { return c.Claim(ctx, req) })
		if err != nil {
			if r.work.Err() == nil {
				r.ledger.problem("claim: %v", err)
			}
			continue
		}
		for _, m := range out.GetMessages() {
			r.ledger.claimed(m)
		}
		if n%2 == 0 && len(out.GetMessages()) > 1 {
			r.completeAll(rnd, clients, out.GetMessages())
			continue
		}
		for _, m := range out.GetMessages() {
			r.handle(rnd, clients, m)
		}
	}
}

func (r *crashRun) handle(rnd *rand.Rand, clients []*Client, m *queueboxv1.ClaimedMessage) {
	id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
	// checkLost checks the error from a renewal or settlement. Only CLAIM_LOST is acceptable, and
	// only if the lease may have expired. Anything else is recorded as a contract violation.
	checkLost := func(what string, err error) {
		if r.work.Err() != nil {
			return // stopping the workers cancels their calls
		}
		if CheckStatus(err, Want{Code: codes.FailedPrecondition, Reason: "CLAIM_LOST"}) != nil {
			r.ledger.problem("%s of %s: %v", what, m.GetMessage().GetIdempotencyKey(), err)
		} else if left := time.Until(m.GetLeaseExpireTime().AsTime()); left > 100*time.Millisecond {
			r.ledger.problem("%s of %s: lost with %v of the lease left: %v", what, m.GetMessage().GetIdempotencyKey(), left, err)
		}
	}
	switch roll := rnd.IntN(100); {
	case roll < 3: // simulate a worker crash
		return
	case roll < 6: // complete after the lease has expired
		time.Sleep(time.Until(m.GetLeaseExpireTime().AsTime()) + 50*time.Millisecond)
		_, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.CompleteResponse, error) {
			return c.Complete(ctx, completion(crashQueue, m))
		})
		if r.work.Err() == nil && CheckStatus(err, Want{Code: codes.FailedPrecondition, Reason: "CLAIM_LOST"}) != nil {
			r.ledger.problem("S2: %s was settled by a lost claim: %v", m.GetMessage().GetIdempotencyKey(), err)
		}
		return
	case roll < 11:
		_, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.RetryResponse, error) {
			return c.Retry(ctx, &queueboxv1.RetryRequest{Queue: crashQueue, MessageId: id, ClaimToken: token, DelayMs: proto.Int64(0), Error: "again"})
		})
		if err != nil {
			checkLost("retry", err)
			return
		}
		r.ledger.settled(m, didRetry, time.Time{})
		return
	case roll < 16:
		_, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.ReleaseResponse, error) {
			return c.Release(ctx, &queueboxv1.ReleaseRequest{Queue: crashQueue, MessageId: id, ClaimToken: token})
		})
		if err != nil {
			checkLost("release", err)
			return
		}
		r.ledger.settled(m, didRelease, time.Time{})
		return
	case roll < 30: // renew before completing
		out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.RenewResponse, error) {
			return c.Renew(ctx, &queueboxv1.RenewRequest{Queue: crashQueue, MessageId: id, ClaimToken: token, LeaseMs: r.leaseMs.Load()})
		})
		if err != nil {
			checkLost("renew", err)
			return
		}
		m.LeaseExpireTime = out.GetLeaseExpireTime()
		time.Sleep(time.Duration(rnd.IntN(20)) * time.Millisecond)
	}
	repeats := 1
	if rnd.IntN(10) == 0 {
		repeats = 2
	}
	for i := range repeats {
		out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.CompleteResponse, error) {
			return c.Complete(ctx, completion(crashQueue, m))
		})
		if err != nil {
			checkLost("complete", err)
			return
		}
		if i > 0 && !out.GetAlreadySettled() {
			r.ledger.problem("S5: %s was completed twice", m.GetMessage().GetIdempotencyKey())
		}
		r.ledger.settled(m, didComplete, out.GetCompleteTime().AsTime())
	}
}

// completeAll completes a batch, retrying the items that return UNAVAILABLE.
func (r *crashRun) completeAll(rnd *rand.Rand, clients []*Client, ms []*queueboxv1.ClaimedMessage) {
	for len(ms) > 0 && r.work.Err() == nil {
		var req queueboxv1.BatchSettleRequest
		for _, m := range ms {
			req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: completion(crashQueue, m)}})
		}
		out, err := call(r.work, r, rnd, clients, func(ctx context.Context, c *Client) (*queueboxv1.BatchSettleResponse, error) {
			return c.BatchSettle(ctx, &req)
		})
		if err != nil {
			if r.work.Err() == nil {
				r.ledger.problem("batch: %v", err)
			}
			return
		}
		var again []*queueboxv1.ClaimedMessage
		for i, one := range out.GetResults() {
			switch {
			case one.GetError() == nil:
				r.ledger.settled(ms[i], didComplete, one.GetCompleteTime().AsTime())
			case codes.Code(one.GetError().GetCode()) == codes.Unavailable:
				again = append(again, ms[i])
			case CheckItem(one.GetError(), Want{Code: codes.FailedPrecondition, Reason: "CLAIM_LOST"}) != nil:
				r.ledger.problem("batch item: %v", one.GetError())
			case time.Until(ms[i].GetLeaseExpireTime().AsTime()) > 100*time.Millisecond:
				r.ledger.problem("batch: %s is lost before its lease ended: %v", ms[i].GetMessage().GetIdempotencyKey(), one.GetError())
			}
		}
		ms = again
	}
}

// waitForProgress waits until workers are completing messages again, so that the test next kills a
// busy server rather than one that is starting.
func (r *crashRun) waitForProgress(t *testing.T) {
	t.Helper()
	before, start := r.ledger.progress(), time.Now()
	require.Eventually(t, func() bool {
		if time.Since(start) > 15*time.Second {
			r.leaseMs.Store(5_000) // the leases may be expiring before the workers can settle them
		}
		return r.ledger.failed() || r.ledger.progress() >= before+5
	}, time.Minute, time.Millisecond, "no progress after a kill")
}

// maxBacklog limits the backlog to what the workers can hold at once, so that a message is
// reclaimed promptly after its lease expires.
const maxBacklog = 40

// TestCrash_Torture repeatedly kills servers under load, sometimes just after a proxy drops the
// response to a COMMIT. No message may be lost, duplicated or stuck. Attempt counts must be exact,
// and each ordering key must be delivered one message at a time, in order.
//
// QUEUEBOX_TEST_KILLS sets the number of kills and QUEUEBOX_TEST_SEED the random seed.
//
// Rules: D4, O1, O5, O9
func TestCrash_Torture(t *testing.T) { // not parallel: its load would starve tests that use short leases
	need.Slow(t, "kills the server repeatedly")
	kills := int(envUint(t, "QUEUEBOX_TEST_KILLS", need.Size[uint64](9, 50)))
	seed := envUint(t, "QUEUEBOX_TEST_SEED", uint64(time.Now().UnixNano()))
	EachConcurrently(t, func(t *testing.T, db *Database) {
		t.Logf("QUEUEBOX_TEST_SEED=%d QUEUEBOX_TEST_KILLS=%d", seed, kills)
		var (
			servers []*Server
			proxies []*proxy.Proxy
		)
		for range db.Servers {
			through := db
			if db.Proxied {
				var p *proxy.Proxy
				p, through = proxied(t, db)
				proxies = append(proxies, p)
			}
			servers = append(servers, through.Start(t))
		}
		_, err := servers[0].Client(t).Admin.CreateQueue(callContext(t), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: crashQueue, MaxAttempts: new(int32(100_000))}})
		require.NoError(t, err)
		readAudit := inspect(t, db).startAudit()

		produce, stopProducers := context.WithCancel(t.Context())
		work, stopWorkers := context.WithCancel(t.Context())
		defer stopWorkers()
		defer stopProducers()
		r := &crashRun{ledger: newLedger(), seed: seed, produce: produce, work: work}
		r.leaseMs.Store(1_000)
		connect := func() []*Client {
			var all []*Client
			for _, s := range servers {
				all = append(all, s.Client(t))
			}
			return all
		}
		var producers, workers sync.WaitGroup
		for n := range 3 {
			clients := connect()
			producers.Go(func() { r.producer(n, clients) })
		}
		for n := range 6 {
			clients := connect()
			workers.Go(func() { r.worker(n, clients) })
		}

		rnd := rand.New(rand.NewPCG(seed, 1))
		inCommit := 0
		for i := 0; i < kills && !r.ledger.failed(); i++ {
			r.waitForProgress(t)
			if len(servers) == 1 && i > 0 {
				r.ledger.upAgain(time.Now())
			}
			time.Sleep(time.Duration(rnd.IntN(250)) * time.Millisecond)
			victim := i % len(servers)
			if db.Proxied && i%3 != 0 {
				cut := proxies[victim].CutAt(proxy.BeforeResponse, proxy.Statement.Commits)
				select {
				case <-cut.Done():
					inCommit++
				case <-time.After(2 * time.Second):
					proxies[victim].Disarm()
				}
				if i%3 == 2 {
					// Give the server time to handle the unknown commit outcome before it is
					// killed.
					time.Sleep(time.Duration(rnd.IntN(50)) * time.Millisecond)
				}
			}
			if len(servers) == 1 {
				r.ledger.downSince(time.Now())
			}
			servers[victim].Kill()
			servers[victim].Restart()
		}
		stopProducers()
		producers.Wait()
		require.False(t, slices.ContainsFunc(servers, func(s *Server) bool { return s.WaitServing(hangTimeout) != nil }))
		start := time.Now()
		r.ledger.upAgain(start)
		for r.ledger.backlog() > 0 && !r.ledger.failed() && time.Since(start) < 2*hangTimeout {
			time.Sleep(10 * time.Millisecond)
		}
		open := r.ledger.backlog()
		t.Logf("%d kills, %d after a dropped commit response; backlog drained in %v", kills, inCommit, time.Since(start))
		// Some workers deliberately sleep until their leases expire. Give them time to wake up and
		// call Complete.
		time.Sleep(time.Duration(r.leaseMs.Load()+200) * time.Millisecond)
		stopWorkers()
		workers.Wait()
		require.Zero(t, open, "messages are stuck")
		var log map[string][]change
		if readAudit != nil {
			log = readAudit()
			checkOrder(t, inspect(t, db).completedWithKeys(), log)
		}
		r.ledger.check(t, db, log, 10*time.Second)
		if db.Proxied {
			require.NotZero(t, inCommit)
		}
	})
}
