package queuebox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// maxRenewals is the maximum number of items per request.
	maxRenewals = 1000
	// leaseCallTimeout limits one renewal or settlement request. It does not depend on the lease,
	// because abandoning a request to a slow database would discard its success. Keepalive pings detect
	// a dead connection.
	leaseCallTimeout = 10 * time.Second
	// subscribeDelay is how soon a claim is renewed if no stream carries its signals (T6). A shorter
	// job costs no renewal.
	subscribeDelay = time.Second
)

// renewer renews the leases of messages claimed from one queue (K1). Its goroutine runs only while
// there are leases to renew. Each RPC runs in a separate goroutine, so a slow response cannot delay
// other renewals or the detection of an expired lease.
type renewer struct {
	client    *Client
	queue     string
	wake      chan struct{}
	heartbeat *heartbeat
	// polled is set by the first claim that waits forever. unknownQueue guards the warning that the
	// queue does not exist.
	polled       atomic.Bool
	unknownQueue sync.Once

	mu      sync.Mutex
	handles map[*Handle]struct{} // handles whose leases are being renewed
	running bool
	// nextWake is when the renewal goroutine will next check the handles, unless it is woken
	// earlier.
	nextWake time.Time
}

func newRenewer(b *heartbeat, queue string) *renewer {
	return &renewer{client: b.client, heartbeat: b, queue: queue, handles: make(map[*Handle]struct{}), wake: make(chan struct{}, 1)}
}

// add starts renewing handles. It returns false if the client is closed.
func (r *renewer) add(handles ...*Handle) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range handles {
		// Check the state, because Handle.resume unlocks r.mu before it calls add. Another goroutine
		// may have begun to settle h in between.
		if h.state == held {
			r.handles[h] = struct{}{}
		}
	}

	if !r.running {
		if !r.client.start(r.run) {
			for _, h := range handles {
				h.end(ErrClosed)
			}
			return false
		}
		r.running = true
		return true
	}

	for _, h := range handles {
		if h.renewAt.Before(r.nextWake) || h.deadline.Before(r.nextWake) {
			r.signal()
			break
		}
	}
	return true
}

// streamEnded schedules an early renewal of the leases that were renewed on s, which moves them to
// the next stream.
func (r *renewer) streamEnded(s *heartbeatStream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := now()
	if !r.heartbeat.expireOnClose {
		at = at.Add(subscribeDelay)
	}
	for h := range r.handles {
		if h.stream == s {
			h.renewAt = earlier(h.renewAt, at)
		}
	}
	r.signal()
}

// revoke applies the server's signals (T6). It skips a handle that is being settled, whose response
// gives the outcome.
func (r *renewer) revoke(revocations []*queueboxv1.Revocation) {
	byToken := make(map[string]*queueboxv1.Revocation, len(revocations))
	for _, v := range revocations {
		byToken[v.GetClaimToken()] = v
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for h := range r.handles {
		switch v := byToken[*h.token]; {
		case v == nil:
		case v.GetClaimLost():
			r.lose(h, lossOf("renew", CauseSignal, "the server reported the loss on the Heartbeat stream"))
		default:
			h.requestCancel()
		}
	}
	r.stopIfIdle()
}

// signal wakes the renewal goroutine.
func (r *renewer) signal() { notify(r.wake) }

// stopIfIdle wakes the renewal goroutine if no handles remain, so that the goroutine exits. The
// caller must hold r.mu.
func (r *renewer) stopIfIdle() {
	if len(r.handles) == 0 {
		r.signal()
	}
}

// run schedules renewals until no handles remain or the client is closed.
func (r *renewer) run() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		r.mu.Lock()
		if r.client.lifetime.Err() != nil {
			for h := range r.handles {
				h.end(ErrClosed)
			}
		}
		due := r.step(now())
		if len(r.handles) == 0 {
			r.running = false
			r.mu.Unlock()
			return
		}
		pause := r.nextWake.Sub(now())
		r.mu.Unlock()

		for batch := range slices.Chunk(due, maxRenewals) {
			r.client.start(func() { r.renew(batch) })
		}

		timer.Reset(pause)
		select {
		case <-timer.C:
		case <-r.wake:
		case <-r.client.lifetime.Done():
		}
	}
}

// step returns the handles to renew now. If any handle is due for renewal, the result also includes
// those that will be due within a sixth of their lease duration, so that they all share one
// request. In addition, step marks claims with expired leases as lost and updates nextWake.
func (r *renewer) step(at time.Time) []*Handle {
	r.nextWake = at.Add(time.Hour)
	anyDue := false
	for h := range r.handles {
		if !h.expiry().After(at) {
			r.lose(h, h.deadlineError("renew"))
			continue
		}
		dueNow := !h.renewalInFlight && !h.renewAt.After(at)
		anyDue = anyDue || dueNow
	}

	var due []*Handle
	for h := range r.handles {
		dueSoon := !h.renewalInFlight && !h.renewAt.After(at.Add(h.lease/6))
		if anyDue && dueSoon {
			h.renewalInFlight = true
			due = append(due, h)
		}
		r.nextWake = earlier(r.nextWake, h.expiry())
		if !h.renewalInFlight {
			r.nextWake = earlier(r.nextWake, h.renewAt)
		}
	}
	return due
}

// renew sends one request and applies the results. It measures the new leases from the time
// the request was sent, so that they never expire later on the client than on the server (K2).
func (r *renewer) renew(batch []*Handle) {
	req := &queueboxv1.BatchRenewRequest{Queue: r.queue, Items: make([]*queueboxv1.RenewItem, len(batch))}
	patience := time.Second
	r.mu.Lock()
	for i, h := range batch {
		// Omit lease_ms so that the renewal cannot fail with LEASE_OUT_OF_RANGE. The server then
		// reuses the previous duration, capped at the queue's current maximum (C8).
		req.Items[i] = &queueboxv1.RenewItem{MessageId: h.message.ID, ClaimToken: *h.token}
		patience = min(patience, h.lease/10)
	}
	r.mu.Unlock()

	sent := now()
	ctx, cancel := context.WithTimeout(r.client.lifetime, leaseCallTimeout)
	results, stream, err := r.heartbeat.renew(ctx, req, patience)
	cancel()
	if err == nil && len(results) != len(batch) {
		err = fmt.Errorf("server returned %d results for %d renewals", len(results), len(batch))
	}
	if err != nil && r.client.lifetime.Err() == nil {
		r.client.warnRetrying(r.client.lifetime, "renewal failed; retrying", r.queue, fromRPC("renew", err))
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for i, h := range batch {
		h.renewalInFlight = false
		if h.state != held {
			continue // ignore a result that arrives after settlement began (S12)
		}
		if err != nil {
			h.renewAt = now().Add(h.retries.next(0))
			continue
		}
		r.applyResult(h, results[i], sent)
		h.sentOn(stream)
	}
	r.signal()
}

// sentOn records which stream, if any, took the latest renewal. Unless that stream is still open, the
// next renewal comes early, with a backoff. The caller must hold renewer.mu.
func (h *Handle) sentOn(stream *heartbeatStream) {
	h.stream = stream
	if stream != nil && !stream.ended() {
		h.resubscribe = 0
		return
	}

	h.resubscribe = min(max(2*h.resubscribe, subscribeDelay), h.lease)
	h.renewAt = earlier(h.renewAt, now().Add(h.resubscribe))
}

// applyResult updates h from its renewal result. The caller must hold r.mu.
func (r *renewer) applyResult(h *Handle, result *queueboxv1.RenewResult, sent time.Time) {
	if renewed := result.GetRenewed(); renewed != nil {
		remaining := time.Duration(renewed.GetLeaseRemainingMs()) * time.Millisecond
		h.deadline = sent.Add(remaining)
		h.capped = renewed.GetLeaseCapped()
		// h.lease determines how often the lease is renewed. Set it to the duration that the server
		// granted, because an operator may have lowered the queue's max_lease_ms. The exception is
		// a lease that the server cut short at the queue's max_attempt_duration_ms (h.capped). Such
		// a lease ends at a fixed time, so each grant is shorter than the last, and updating
		// h.lease would make renewals more and more frequent.
		if !h.capped {
			h.lease = remaining
		}

		h.renewAt = sent.Add(renewInterval(h.lease))
		h.retries = leaseBackoff(h.lease)
		if renewed.GetCancelRequested() {
			h.requestCancel()
		}
		h.mustRenew = false
		notify(h.renewed)
		return
	}

	e := fromItem("renew", result.GetError())
	switch e.Reason {
	case ReasonClaimLost, ReasonClaimSettled, ReasonMessageNotFound:
		r.lose(h, e)
	default:
		r.client.warnRetrying(r.client.lifetime, "renewal failed; retrying", r.queue, e)
		h.renewAt = now().Add(h.retries.next(0))
	}
}

// lose handles a lost claim: it stops renewing h and cancels h's context. The cancellation cause
// matches both e and ErrClaimLost, even if e has another reason such as MESSAGE_NOT_FOUND. The
// caller must hold r.mu.
func (r *renewer) lose(h *Handle, e *Error) {
	var cause error = e
	if !errors.Is(e, ErrClaimLost) {
		cause = fmt.Errorf("%w: %w", ErrClaimLost, e)
	}
	h.end(cause)
	r.client.logger.Warn("claim lost", h.logArgs("queue", r.queue, "error", e)...)
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// notify sends on c without blocking.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
