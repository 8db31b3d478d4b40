package queuebox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/private"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// handleState is the stage that a claim has reached. A handle starts in the held state.
//
//	       beginSettle
//	held --------------> settling
//	  |  <--------------    |
//	  |       resume        |
//	  | end                 | end
//	  +-----> finished <----+
//
// While a handle is held, its lease is renewed and it can be settled. It is finished without a
// settlement if the claim is lost, the handle is abandoned or the client is closed.
//
// A settlement method or Detach moves it to settling, which stops renewal (K4). It returns to held
// if nothing was committed and another settlement can be expected, as after a rejected request or a
// rollback. Any other outcome, including an unknown one, finishes it. A finished handle cannot be
// settled, and the cause of its context says why.
//
// Two times on the local clock decide when a held claim counts as lost. For a first lease:
//
//	request sent       response received       deadline            confirmBy
//	-----+---------------------+-------------------+-------------------+------> time
//	                           |   lease is valid  |     uncertain     |  lost
//
// The deadline is the earliest time at which the lease can expire. It counts from when the claim or
// the latest successful renewal was requested, so the client gives up before the database does
// (K2). After a long poll, it can pass before the message even arrives, although the lease is new.
// The claim therefore also lasts until confirmBy, one lease after the message was received, which
// leaves time to renew it. The expiry method returns the later of the two times.
//
// No work starts on an uncertain claim: confirm waits until enough time is left before the
// deadline, and then clears confirmBy. From then on, a held claim is lost at its deadline. A
// settlement is not retried after the expiry, but a request that was already sent is awaited.
type handleState int

const (
	held handleState = iota
	settling
	finished
)

// Handle is a claim on one message. It renews its lease automatically until the caller settles it
// with exactly one of Complete, Retry, DeadLetter and Release. If the lease is lost first,
// [Handle.Context] is cancelled and those methods fail with [ErrClaimLost]. A Handle is safe for
// concurrent use.
type Handle struct {
	privateAPI

	// The message field is for this package's own use. Handle.Message returns messageCopy, so that
	// changes made by the application cannot affect renewals and settlements.
	message, messageCopy *Message
	// token is the secret claim token. It is a pointer so that printing a Handle with package fmt
	// shows an address instead of the token.
	token   *string
	renewer *renewer

	ctx    context.Context //nolint:containedctx // spans the claim's lifetime, not one call
	cancel context.CancelCauseFunc
	// workCtx is the child of ctx that Context returns. A cancellation request also ends it.
	workCtx    context.Context //nolint:containedctx // spans the claim's lifetime, not one call
	cancelWork context.CancelCauseFunc

	// cancelHandler cancels the context of a Worker's handler. It is nil for a handle returned by
	// Client.Claim. Otherwise it is set once, under renewer.mu, before the handler starts.
	cancelHandler context.CancelCauseFunc
	// handlerStart is when a Worker's handler started, or nil if none has.
	handlerStart atomic.Pointer[time.Time]

	// saveMu serializes checkpoints and progress reports, and guards sequence. The server ignores a
	// save that a later one overtook, although the later one may not replace both values.
	saveMu   sync.Mutex
	sequence int64

	// The fields below are guarded by renewer.mu.

	state handleState
	// lease is the lease duration from which renewal intervals are computed.
	lease time.Duration
	// deadline is the earliest time at which the lease can expire. confirmBy postpones the loss of a
	// claim on which work has not started, and is zero afterward. handleState explains both.
	deadline  time.Time
	confirmBy time.Time
	// mustRenew makes confirm wait for the first renewal, without which ExpireOnClose would not
	// apply to the claim (T3).
	mustRenew bool
	// stream is the Heartbeat stream that took the latest renewal, or nil if none did. The server
	// reports a cancellation or a lost claim on that stream.
	stream *heartbeatStream
	// resubscribe limits the wait for the next renewal if the latest one left the claim without an
	// open stream. It doubles with each such renewal, from subscribeDelay up to the lease duration,
	// and is zero after a renewal on an open stream.
	resubscribe time.Duration
	// renewed, if not nil, is notified of each successful renewal.
	renewed chan struct{}
	// capped reports that renewals cannot extend the lease any further, because it already ends at
	// the queue's limit on the duration of one attempt, max_attempt_duration_ms (R8).
	capped bool
	// renewAt is the time of the next renewal. It is ignored while renewalInFlight is true.
	renewAt         time.Time
	renewalInFlight bool
	retries         retryBackoff
	// result and followUps are sent to the server if the message is completed.
	result    []byte
	followUps []FollowUp
	// resultError, if not empty, is why the worker completes the message without a result.
	resultError string
	// checkpoint is the latest one that this claim saved. It is nil until then, and empty if cleared.
	checkpoint []byte
	// detached reports that Detach has succeeded, which means that the application began to settle
	// the claim in a database transaction. It remains true after a rollback.
	detached bool
	// onResume, if set, is called when the settlement in progress fails and the handle returns to
	// the held state.
	onResume func()
}

// newHandle returns a handle for a lease that was granted between the times asked and received.
func newHandle(ctx context.Context, r *renewer, m *queueboxv1.ClaimedMessage, wanted time.Duration, asked, received time.Time) *Handle {
	remaining := time.Duration(m.GetLeaseRemainingMs()) * time.Millisecond
	h := &Handle{
		message:   newMessage(r.queue, m.GetMessage()),
		token:     new(m.GetClaimToken()),
		renewer:   r,
		lease:     max(remaining, wanted),
		deadline:  asked.Add(remaining),
		mustRenew: r.heartbeat.expireOnClose,
	}
	h.confirmBy = received.Add(h.lease)

	h.messageCopy = new(*h.message)
	// Metadata carries the message's trace context. Clone the map so that the application cannot
	// modify h.message.Metadata through messageCopy.
	h.messageCopy.Metadata = maps.Clone(h.message.Metadata)

	h.ctx, h.cancel = context.WithCancelCause(ctx)
	h.workCtx, h.cancelWork = context.WithCancelCause(h.ctx)
	h.privateAPI = private.New(handleAPI{h})

	// Schedule the first renewal from the remaining time, which can be much shorter than the lease
	// duration. A retried Claim RPC may return the lease granted to the original request, without
	// extending it (C14).
	//
	// The interval counts from the request, like the deadline, so after a long poll the renewal is due
	// almost at once.
	delay := max(asked.Add(renewInterval(remaining)).Sub(received), min(remaining/3, 100*time.Millisecond))
	h.renewAt = received.Add(min(delay, subscribeDelay, h.deadline.Sub(received)/2))
	h.retries = leaseBackoff(h.lease)
	return h
}

// confirm reports whether work on the message may start: at least a fifth of the lease must
// certainly be left. If less is, confirm first waits for a renewal (K2). It returns false if the
// claim ends or ctx is done first.
func (h *Handle) confirm(ctx context.Context) bool {
	for {
		h.renewer.mu.Lock()
		left := h.deadline.Sub(now())
		// No renewal can extend a capped lease, so any remainder has to do.
		enough := left >= h.lease/5 || (h.capped && left > 0)
		ready := enough && !h.mustRenew
		isHeld := h.state == held
		if !isHeld || ready {
			h.confirmBy = time.Time{}
			h.renewed = nil
			h.renewer.mu.Unlock()
			return isHeld
		}

		renewed := make(chan struct{}, 1)
		h.renewed = renewed
		h.renewAt = now()
		h.renewer.mu.Unlock()
		h.renewer.signal()

		select {
		case <-renewed:
		case <-h.ctx.Done():
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// expiry returns when the claim counts as lost. The caller must hold renewer.mu.
func (h *Handle) expiry() time.Time {
	if h.confirmBy.After(h.deadline) {
		return h.confirmBy
	}
	return h.deadline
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

// Message returns the claimed message. Modifying it does not affect the claim.
func (h *Handle) Message() *Message { return h.messageCopy }

// String identifies the claim without its token or payload.
func (h *Handle) String() string {
	return fmt.Sprintf("message %s of queue %q, attempt %d", h.message.ID, h.message.Queue, h.message.Attempt)
}

// logArgs returns the slog key-value pairs that identify the job, followed by more.
func (h *Handle) logArgs(more ...any) []any {
	attributes := []any{"message_id", h.message.ID, "attempt", h.message.Attempt}
	if task := h.message.Task(); task != "" {
		attributes = append(attributes, "task", task)
	}
	return append(attributes, more...)
}

// Context returns a context that is cancelled when work on the message should stop. It has no
// deadline, because renewals keep extending the lease. context.Cause matches the first of these:
//   - [ErrCancelled]: a producer or operator cancelled the message. The claim remains valid and must
//     be settled, which works with this context too. Retry and Release then mark it cancelled.
//   - [ErrClaimLost]: another worker may have the message.
//   - [ErrAlreadySettled] or [ErrOutcomeUnknown]: a settlement succeeded or was not confirmed.
//   - The error of a settlement's context, if that ended during the call.
//   - [ErrClosed]: the client was closed.
func (h *Handle) Context() context.Context { return h.workCtx }

// done reports whether the handle is finished or is already being settled.
func (h *Handle) done() bool {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	return h.state != held
}

// wasDetached reports whether Detach has ever succeeded.
func (h *Handle) wasDetached() bool {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	return h.detached
}

// abandon stops renewing an unsettled handle so that its lease expires. If a settlement is in
// progress, abandon instead sets h.onResume, so that the handle is abandoned if the settlement
// fails. If h.onResume is already set, abandon leaves it unchanged.
func (h *Handle) abandon(cause error) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	if h.state == held {
		h.end(cause)
		h.renewer.stopIfIdle()
	} else if h.state == settling && h.onResume == nil {
		h.onResume = func() { h.abandon(cause) }
	}
}

// requestCancel stops the work but keeps the claim. The caller must hold renewer.mu.
func (h *Handle) requestCancel() {
	h.cancelWork(ErrCancelled)
	if h.cancelHandler != nil {
		h.cancelHandler(ErrCancelled)
	}
}

// cancelRequested reports whether requestCancel was called while the claim was held.
func (h *Handle) cancelRequested() bool { return errors.Is(context.Cause(h.workCtx), ErrCancelled) }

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
	if h.cancelHandler != nil && !errors.Is(cause, ErrAlreadySettled) {
		h.cancelHandler(cause)
	}
}

// attachHandler arranges for cancel to be called if the message is cancelled or the claim ends
// without a successful settlement.
func (h *Handle) attachHandler(cancel context.CancelCauseFunc) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	h.cancelHandler = cancel
	if cause := context.Cause(h.workCtx); cause != nil {
		cancel(cause)
	}
}

// whenHeld calls f now if the handle is in the held state. If a settlement is in progress, f is
// called later, and only if that settlement fails without ending the claim, for example when a
// transaction rolls back. If the claim has ended, f is never called.
func (h *Handle) whenHeld(f func()) {
	h.renewer.mu.Lock()
	state := h.state
	if state == settling {
		h.onResume = f
	}
	h.renewer.mu.Unlock()

	if state == held {
		f()
	}
}

// checkHeld returns an error unless the handle can be settled. The caller must hold renewer.mu.
func (h *Handle) checkHeld(op string) error {
	switch h.state {
	case settling:
		return fmt.Errorf("queuebox: %s: %w", op, ErrAlreadySettled)
	case finished:
		return fmt.Errorf("queuebox: %s: %w", op, context.Cause(h.ctx))
	default:
		return nil
	}
}

// SetResult sets the result that a completion stores for the queue's retention period. It fails if
// the claim has ended or a settlement has begun. [ResultQueue.SetResult] encodes a typed result.
func (h *Handle) SetResult(result []byte) error {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	err := h.checkHeld("set result")
	if err == nil {
		h.result = result
		h.resultError = ""
	}
	return err
}

// dropResult makes a later completion report why it has no result.
func (h *Handle) dropResult(cause error) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	h.result = nil
	h.resultError = wireText(cause.Error())
}

// droppedResult returns the text that dropResult recorded, if any.
func (h *Handle) droppedResult() string {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	return h.resultError
}

// SetFollowUps replaces the messages, at most 1000, that a completion enqueues in its transaction. It
// fails if the claim has ended or a settlement has begun. [Queue.FollowUp] adds a typed message.
//
// If a follow-up reuses an idempotency key with different content, Complete fails with
// ErrIdempotencyKeyReused and the handle remains usable.
func (h *Handle) SetFollowUps(followUps ...FollowUp) error {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	if err := h.checkHeld("set follow-ups"); err != nil {
		return err
	}

	h.followUps = slices.Clone(followUps)
	for i := range followUps {
		h.followUps[i].Queue = cmp.Or(followUps[i].Queue, h.message.Queue)
	}
	return nil
}

func (h *Handle) addFollowUp(f FollowUp) error {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	err := h.checkHeld("add follow-up")
	if err == nil {
		h.followUps = append(h.followUps, f)
	}
	return err
}

// output returns the result and the follow-ups.
func (h *Handle) output() ([]byte, []FollowUp) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	return h.result, h.followUps
}
