package queuebox

import (
	"context"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type handleState int

const (
	// In the held state, the lease is being renewed and the handle can be settled.
	held handleState = iota
	// In the settling state, a settlement is in progress and renewal has stopped (K4).
	settling
	// In the finished state, the claim has been settled or lost, or the client has been closed.
	finished
)

// Handle is a claim on one message. It renews its lease automatically (K1) until the caller settles
// it with exactly one of Complete, Retry, DeadLetter and Release (K5). It is safe for concurrent
// use.
type Handle struct {
	message *Message
	token   string
	renewer *renewer

	ctx    context.Context //nolint:containedctx // spans the claim's lifetime, not one call
	cancel context.CancelCauseFunc

	// The fields below are guarded by renewer.mu.

	// cancelRequested is allocated by the first CancelRequested call.
	cancelRequested chan struct{}
	state           handleState
	cancelPending   bool
	// lease is the most recently granted lease duration.
	lease time.Duration
	// deadline is when the lease expires by the local clock. It is conservative: the lease in the
	// database lasts at least as long (K2).
	deadline time.Time
	// capped reports that the queue's maximum attempt duration prevents extending the lease (R8).
	capped bool
	// renewAt is the time of the next renewal. It is ignored while renewalInFlight is true.
	renewAt         time.Time
	renewalInFlight bool
	retries         retryBackoff
}

// newHandle returns a handle whose lease deadline is measured from the time the message was
// received. The deadline is shortened by a margin, because part of the lease elapsed while the
// response was in transit (K2).
func newHandle(ctx context.Context, r *renewer, m *queueboxv1.ClaimedMessage, wanted time.Duration, received time.Time) *Handle {
	remaining := time.Duration(m.GetLeaseRemainingMs()) * time.Millisecond
	h := &Handle{
		message:  newMessage(r.queue, m.GetMessage()),
		token:    m.GetClaimToken(),
		renewer:  r,
		lease:    max(remaining, wanted),
		deadline: received.Add(remaining - latencyMargin(remaining)),
	}
	h.ctx, h.cancel = context.WithCancelCause(ctx)
	// If the server repeated an earlier response to a retried Claim (C14), the lease may be about
	// to expire. Schedule the first renewal from the remaining time rather than the full lease
	// duration.
	h.renewAt = received.Add(renewInterval(min(h.lease, remaining)))
	h.retries = leaseBackoff(h.lease)
	return h
}

// latencyMargin returns how much to subtract from a new claim's remaining lease to allow for
// network latency.
func latencyMargin(remaining time.Duration) time.Duration {
	return min(remaining/10, time.Second)
}

// renewInterval returns how long to wait before renewing a lease: about a third of its duration,
// which leaves time to retry a failed renewal. Jitter keeps processes from renewing in lockstep
// (K1).
func renewInterval(lease time.Duration) time.Duration {
	return jittered(lease/3, 0.1)
}

// leaseBackoff returns the backoff for renewals and settlements, scaled so that many retries fit
// within one lease.
func leaseBackoff(lease time.Duration) retryBackoff {
	return retryBackoff{
		base:  min(max(lease/100, 5*time.Millisecond), 200*time.Millisecond),
		limit: min(max(lease/10, 20*time.Millisecond), 3*time.Second),
	}
}

// attemptTimeout returns the timeout for one renewal or settlement RPC. The timeout is short enough
// for the client to try about three times before the lease expires.
func attemptTimeout(lease time.Duration) time.Duration {
	return min(max(lease/4, 100*time.Millisecond), 10*time.Second)
}

// Message returns the claimed message.
func (h *Handle) Message() *Message { return h.message }

// Context returns a context that is cancelled when the claim ends. Use it while processing the
// message. context.Cause matches ErrClaimLost if the claim was lost, ErrAlreadySettled after a
// settlement, and ErrClosed after Client.Close. The context has no deadline, because renewals keep
// extending the lease.
func (h *Handle) Context() context.Context { return h.ctx }

// CancelRequested returns a channel that is closed when a producer or operator cancels the message.
// The claim remains valid: Complete and DeadLetter work as usual, while Retry and Release mark the
// message cancelled (S14).
//
// A Worker that uses a stream is notified directly. Otherwise the request arrives with the next
// renewal, within a third of the lease.
func (h *Handle) CancelRequested() <-chan struct{} {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	if h.cancelRequested == nil {
		h.cancelRequested = make(chan struct{})
		if h.cancelPending {
			close(h.cancelRequested)
		}
	}
	return h.cancelRequested
}

// done reports whether the handle is finished or is already being settled.
func (h *Handle) done() bool {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	return h.state != held
}

// abandon stops renewing an unsettled handle so that its lease expires.
func (h *Handle) abandon(cause error) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	if h.state == held {
		h.end(cause)
		h.renewer.stopIfIdle()
	}
}

// requestCancel records a cancellation request and closes the CancelRequested channel, if it
// exists. The caller must hold renewer.mu.
func (h *Handle) requestCancel() {
	if !h.cancelPending && h.cancelRequested != nil {
		close(h.cancelRequested)
	}
	h.cancelPending = true
}

// deadlineError returns the error for a claim that has passed its local deadline. The caller must
// hold renewer.mu.
func (h *Handle) deadlineError(op string) *Error {
	if h.capped {
		return lossOf(op, CauseAttemptTimedOut, "the attempt reached the queue's max_attempt_duration_ms")
	}
	return localLoss(op)
}

// end stops renewing the handle and cancels its context. The caller must hold renewer.mu.
func (h *Handle) end(cause error) {
	h.state = finished
	delete(h.renewer.handles, h)
	h.cancel(cause)
}
