package queuebox

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// maxSettleCalls is the number of RPCs that a settleLane (a queue of settlements to batch)
	// normally has in flight. Higher values produce smaller batches without improving throughput.
	maxSettleCalls = 1
	// maxSettlements is the maximum number of settlements in one BatchSettle RPC, and also the
	// maximum number of follow-ups in those settlements combined.
	maxSettlements = 1000
	// maxSettleBytes keeps a BatchSettle well below the server's request size limit. A settlement
	// that alone exceeds maxSettleBytes is sent in its own RPC.
	maxSettleBytes = 2 << 20
	// settleStall is how long a queued settlement waits behind a slow RPC before the client starts
	// an extra, concurrent RPC. Without extra RPCs, one locked message row would delay every queued
	// settlement. maxExtraCalls limits the extra RPCs in flight per settleLane.
	settleStall   = 200 * time.Millisecond
	maxExtraCalls = 16
)

// settlement is a pending settlement request for one handle.
type settlement struct {
	op        string
	item      *queueboxv1.SettleItem
	queue     string
	token     string
	bytes     int
	followUps int
	// deadline is when the lease expires by the local clock. The client sends the request only
	// before that time.
	deadline time.Time

	// If the settlement is queued for batching, the goroutine that requested it waits on this
	// channel for the outcome.
	result chan settleResult
	// sent is true once the settlement has been removed from the batching queue to be sent. It is
	// guarded by settleLane.mu.
	sent bool
}

// settleResult is the result of one try at sending a settlement to the server.
type settleResult struct {
	settled Settled
	err     error
	// sent is true if the request may have reached the server.
	sent bool
}

// settler batches a client's settlements without waiting for a batch to fill. It sends the first
// settlement immediately. Settlements that arrive during that RPC form the next BatchSettle.
//
// Completions that also enqueue follow-up messages are slower, so they wait in a lane of their own.
type settler struct {
	client               *Client
	plain, withFollowUps settleLane
}

func newSettler(c *Client) *settler {
	return &settler{client: c, plain: settleLane{client: c}, withFollowUps: settleLane{client: c}}
}

// try sends a settlement, in a batch if possible, and returns the result. Retrying is left to the
// caller.
func (s *settler) try(ctx context.Context, st *settlement) settleResult {
	if _, hasMetadata := metadata.FromOutgoingContext(ctx); hasMetadata {
		// Send the settlement by itself. gRPC metadata may carry credentials, which must not apply
		// to other callers' settlements.
		return s.client.settleUnary(ctx, st)
	}
	if st.followUps > 0 {
		return s.withFollowUps.try(ctx, st)
	}
	return s.plain.try(ctx, st)
}

// settleLane is a queue of settlements that can share an RPC.
type settleLane struct {
	client *Client

	mu      sync.Mutex
	waiting []*settlement
	// waitingSince is when the queue last became non-empty or a batch was last dequeued, whichever
	// is later. checkStall measures the wait from this time.
	waitingSince time.Time
	// inFlight counts the regular RPCs in progress. extraInFlight counts the additional RPCs that
	// were started because a regular RPC was slow.
	inFlight, extraInFlight int
	// stallTimer calls checkStall to detect settlements that have waited too long behind a slow
	// RPC.
	stallTimer *time.Timer
	armed      bool
}

func (l *settleLane) try(ctx context.Context, st *settlement) settleResult {
	l.mu.Lock()
	if l.inFlight < maxSettleCalls {
		l.inFlight++
		l.mu.Unlock()
		result := l.client.settleUnary(ctx, st)
		l.handOff()
		return result
	}

	st.sent = false
	if st.result == nil {
		st.result = make(chan settleResult, 1)
	}
	l.enqueue(st)
	l.mu.Unlock()

	select {
	case result := <-st.result:
		return result
	case <-ctx.Done():
		return l.withdraw(ctx, st)
	}
}

// enqueue queues st for a later batch and starts the timer that detects a long wait. The caller
// must hold l.mu.
func (l *settleLane) enqueue(st *settlement) {
	if len(l.waiting) == 0 {
		l.waitingSince = now()
	}
	l.waiting = append(l.waiting, st)

	if l.armed {
		return
	}
	l.armed = true
	if l.stallTimer == nil {
		l.stallTimer = time.AfterFunc(settleStall, l.checkStall)
	} else {
		l.stallTimer.Reset(settleStall)
	}
}

// withdraw removes st from l.waiting after ctx, the context of the settlement call, is done. If st
// was already sent, the RPC continues for the other settlements in its batch.
func (l *settleLane) withdraw(ctx context.Context, st *settlement) settleResult {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case result := <-st.result:
		return result
	default:
	}

	if st.sent {
		return settleResult{err: fromRPC(st.op, status.FromContextError(ctx.Err()).Err()), sent: true}
	}
	if i := slices.Index(l.waiting, st); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
	}
	return settleResult{err: fmt.Errorf("queuebox: %s: %w", st.op, ctx.Err())}
}

// handOff is called after settleLane.try has sent a settlement directly, without queuing it. If
// other settlements were queued during that RPC, handOff starts a goroutine to send them, so that
// try can return without waiting for them.
func (l *settleLane) handOff() {
	l.mu.Lock()
	if len(l.waiting) == 0 {
		l.inFlight--
		l.mu.Unlock()
		return
	}
	l.mu.Unlock()

	if !l.client.start(l.drain) {
		l.failClosed(&l.inFlight)
	}
}

// drain sends batches until no settlements are waiting.
func (l *settleLane) drain() {
	for {
		batch := l.nextBatch()
		if batch == nil {
			return
		}
		l.client.settleBatch(batch)
	}
}

// nextBatch dequeues the settlements for the next RPC. If none are waiting or the client is closed,
// it returns nil and decrements inFlight, because the calling goroutine will stop sending.
func (l *settleLane) nextBatch() []*settlement {
	if l.client.lifetime.Err() != nil {
		l.failClosed(&l.inFlight)
		return nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.failExpired(now())
	batch := l.dequeue()
	if batch == nil {
		l.inFlight--
	}
	return batch
}

// dequeue removes as many settlements as fit in one RPC. The caller must hold l.mu.
func (l *settleLane) dequeue() []*settlement {
	n := 0
	bytes := 0
	followUps := 0
	for _, st := range l.waiting {
		bytes += st.bytes
		followUps += st.followUps
		overLimit := n == maxSettlements || bytes > maxSettleBytes || followUps > maxSettlements
		if n > 0 && overLimit {
			break
		}
		st.sent = true
		n++
	}

	if n == 0 {
		return nil
	}
	if n == len(l.waiting) {
		batch := l.waiting
		l.waiting = nil
		return batch
	}
	batch := slices.Clone(l.waiting[:n])
	l.waiting = slices.Delete(l.waiting, 0, n)
	l.waitingSince = now()
	return batch
}

// failExpired removes the queued settlements whose leases have expired. Each receives ErrClaimLost
// as its result and is never sent (K2, K3). The caller must hold l.mu.
func (l *settleLane) failExpired(at time.Time) {
	l.waiting = slices.DeleteFunc(l.waiting, func(st *settlement) bool {
		if at.Before(st.deadline) {
			return false
		}
		st.result <- settleResult{err: localLoss(st.op)}
		return true
	})
}

// checkStall keeps a slow RPC from blocking the queued settlements. If settleStall has elapsed
// since l.waitingSince, checkStall starts an extra RPC, up to maxExtraCalls at a time.
func (l *settleLane) checkStall() {
	l.mu.Lock()
	at := now()
	l.failExpired(at)
	if len(l.waiting) == 0 {
		l.armed = false
		l.mu.Unlock()
		return
	}

	pause := settleStall
	begin := false
	if waited := at.Sub(l.waitingSince); waited < settleStall {
		pause -= waited
	} else if l.extraInFlight < maxExtraCalls {
		begin = true
		l.extraInFlight++
	}
	l.stallTimer.Reset(pause)
	l.mu.Unlock()

	if begin && !l.client.start(l.sendExtra) {
		l.failClosed(&l.extraInFlight)
	}
}

// sendExtra sends one batch of queued settlements while an earlier, slow RPC is still in progress.
func (l *settleLane) sendExtra() {
	l.mu.Lock()
	batch := l.dequeue()
	l.mu.Unlock()

	if batch != nil {
		l.client.settleBatch(batch)
	}

	l.mu.Lock()
	l.extraInFlight--
	l.mu.Unlock()
}

// failClosed fails all waiting settlements with ErrClosed and decrements counter, which points to
// l.inFlight or l.extraInFlight.
func (l *settleLane) failClosed(counter *int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*counter--
	for _, st := range l.waiting {
		st.result <- settleResult{err: ErrClosed}
	}
	l.waiting = nil
}
