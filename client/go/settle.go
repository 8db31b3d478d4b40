package queuebox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Outcome is the result of a settlement: the name of a SettleOutcome enum value without its prefix.
type Outcome string

// Settlement outcomes.
const (
	OutcomeCompleted Outcome = "COMPLETED"
	OutcomeRetried   Outcome = "RETRIED"
	OutcomeDead      Outcome = "DEAD"
	OutcomeReleased  Outcome = "RELEASED"
	OutcomeCancelled Outcome = "CANCELLED"
)

// Settled describes a successful settlement.
type Settled struct {
	// Outcome is the outcome that the server recorded, which can differ from the requested one.
	// After Handle.Retry, it is OutcomeDead if the message has no delivery attempts left. After
	// Handle.Retry or Handle.Release, it is OutcomeCancelled if a producer or operator had asked to
	// cancel the message.
	Outcome Outcome
	// AlreadySettled reports that an earlier request committed this settlement but its response was
	// lost. It is not an error.
	AlreadySettled bool
	// AvailableTime is the database time at which a retried or released message becomes claimable.
	// It is in the past if the message kept its place, and zero for other outcomes.
	AvailableTime time.Time
	// CompleteTime is the database time of completion. It is zero for other outcomes.
	CompleteTime time.Time
	// FollowUpIDs lists the IDs of the follow-ups, in the order that they were added. If a
	// follow-up's idempotency key already existed, its entry is the existing message's ID.
	FollowUpIDs []string
}

// FollowUp is a message that is enqueued atomically with a completion.
type FollowUp struct {
	NewMessage

	// Queue is the destination. It defaults to the completed message's queue.
	Queue string
}

// Complete marks the message as successfully processed. The server also stores its result and
// enqueues its follow-ups; see [Handle.SetResult] and [Handle.SetFollowUps].
//
// Like all settlement methods, Complete first stops lease renewal. It sends its request even if ctx
// has already ended, as after a job's timeout or a shutdown signal, and retries transient failures
// until the lease expires. If ctx ends during the call, Complete gives up and renewal does not resume.
// After [ErrHandlerTimeout], a handler's settlement is refused, because its worker retries the message.
//
// If Complete gives up after sending a request that may have been committed, it returns
// ErrOutcomeUnknown. It returns ErrClaimLost if the claim is lost, and ErrAlreadySettled if the
// handle was settled before. Test for these errors with errors.Is.
//
// If the server rejects the request itself, for example because a field is too long or a follow-up's
// queue is full, renewal resumes and the handle can be settled again.
func (h *Handle) Complete(ctx context.Context) (Settled, error) {
	result, followUps := h.output()
	req := &queueboxv1.CompleteRequest{
		Queue:       h.message.Queue,
		MessageId:   h.message.ID,
		ClaimToken:  *h.token,
		Result:      result,
		ResultError: h.droppedResult(),
	}
	for i := range followUps {
		req.FollowUps = append(req.FollowUps, followUps[i].request(followUps[i].Queue))
	}

	if v := cmp.Or(checkSize("result", req.GetResult()), checkEnqueues("follow_ups", req.GetFollowUps())); v != nil {
		return Settled{}, v.err("complete")
	}
	return h.settle(ctx, "complete", &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{Complete: req}})
}

// Retry schedules the message for redelivery, or dead-letters it if it has no delivery attempts
// left. The text of cause, which may be nil, is stored like a handler's error. The queue's retry
// policy sets the delay, unless cause comes from [RetryAfter]. See [Handle.Complete] for errors.
func (h *Handle) Retry(ctx context.Context, cause error) (Settled, error) {
	d := decision.ForRetry(cause)
	return h.retry(ctx, d.Code, d.Text, d.Delay)
}

func (h *Handle) retry(ctx context.Context, reasonCode, text string, delay time.Duration) (Settled, error) {
	req := &queueboxv1.RetryRequest{
		Queue: h.message.Queue, MessageId: h.message.ID, ClaimToken: *h.token, ReasonCode: reasonCode, Error: errtext.OfFailure(text),
	}
	if delay != 0 {
		req.DelayMs = new(max(milliseconds(delay), 0))
	}
	return h.settle(ctx, "retry", &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Retry{Retry: req}})
}

// DeadLetter marks the message as permanently failed. reasonCode is a short code for filtering, at
// most 255 bytes. See [Handle.Retry] for cause, and [Handle.Complete] for errors.
func (h *Handle) DeadLetter(ctx context.Context, reasonCode string, cause error) (Settled, error) {
	return h.deadLetter(ctx, reasonCode, errtext.Describe(cause))
}

func (h *Handle) deadLetter(ctx context.Context, reasonCode, errText string) (Settled, error) {
	req := &queueboxv1.DeadLetterRequest{
		Queue: h.message.Queue, MessageId: h.message.ID, ClaimToken: *h.token,
		ReasonCode: wireText(reasonCode), Error: errtext.OfFailure(errText),
	}
	return h.settle(ctx, "dead-letter", &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_DeadLetter{DeadLetter: req}})
}

// Release makes the message claimable again after delay, without counting this delivery as an
// attempt. Without a delay, the message keeps its place, so the next claim is likely to return it.
// Pass a delay to let other messages go first. See [Handle.Complete] for errors.
func (h *Handle) Release(ctx context.Context, delay time.Duration) (Settled, error) {
	req := &queueboxv1.ReleaseRequest{
		Queue: h.message.Queue, MessageId: h.message.ID, ClaimToken: *h.token, DelayMs: max(milliseconds(delay), 0),
	}
	return h.settle(ctx, "release", &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: req}})
}

// releaseUnhandled returns a message for which the caller has no handler. The server shows the
// reason, chooses the delay and decides whether the attempt counts.
func (h *Handle) releaseUnhandled(ctx context.Context, reason string) (Settled, error) {
	req := &queueboxv1.ReleaseRequest{
		Queue: h.message.Queue, MessageId: h.message.ID, ClaimToken: *h.token, UnhandledError: wireText(reason),
	}
	return h.settle(ctx, "release", &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Release{Release: req}})
}

// settle sends a settlement and retries it until the lease expires. Each request may be batched
// with the settlements of other handles.
func (h *Handle) settle(ctx context.Context, op string, item *queueboxv1.SettleItem) (_ Settled, err error) {
	if h.interruptedBy(ctx, ErrHandlerTimeout) {
		return Settled{}, fmt.Errorf("queuebox: %s: %w", op, contextError(ctx)) // the worker sends Retry (K10)
	}
	if hasEnded(ctx) {
		ctx = context.WithoutCancel(ctx) // what ended the work must not suppress its outcome (K4, S14)
	}

	lease, deadline, err := h.beginSettle(op)
	if err != nil {
		return Settled{}, err
	}

	client := h.renewer.client
	if client.tracer != nil {
		var end func(error)
		ctx, end = client.tracer.StartSettle(ctx, op, h.message)
		defer func() { end(err) }()
		client.injectTrace(ctx, item.GetComplete().GetFollowUps())
	}

	st := &settlement{
		op:        op,
		item:      item,
		queue:     h.message.Queue,
		token:     *h.token,
		bytes:     proto.Size(item),
		followUps: len(item.GetComplete().GetFollowUps()),
		deadline:  deadline,
	}

	pause := leaseBackoff(lease)
	maybeWritten := false
	var rejected rejections
	for {
		// Wait for the response even if the lease expires meanwhile, so that the caller learns the
		// outcome.
		result := client.settler.try(ctx, st)
		if result.err == nil {
			h.finish(ErrAlreadySettled)
			return result.settled, nil
		}
		if !result.sent && !maybeWritten {
			return Settled{}, h.abortSettle(ctx, result.err)
		}

		cause := result.err
		var d time.Duration
		if e, ok := errors.AsType[*Error](result.err); ok && result.sent {
			// In three cases, nothing was written and a retry may succeed:
			//   - The server is overloaded.
			//   - The server rejected the credential, which may be renewed within credentialGrace.
			//   - A proxy with no route to the server sent HTTP 404, which gRPC reports as
			//     Unimplemented.
			temporary := e.busy() || (e.Code() == codes.Unauthenticated && rejected.retry()) ||
				(e.Code() == codes.Unimplemented && e.Reason == "")
			refusedOutright := e.rejected() && !temporary && !maybeWritten
			switch {
			case e.endsClaim():
				h.finish(e)
				return Settled{}, e
			case refusedOutright, e.rejectedContent():
				h.resume()
				return Settled{}, e
			}

			maybeWritten = maybeWritten || !temporary
			client.warnRetrying(ctx, "settlement failed; retrying", h.message.Queue, e)
			d = pause.next(e.RetryDelay)
		}

		if result.sent && now().Add(d).Before(deadline) {
			if cause = client.sleep(ctx, d); cause == nil {
				continue
			}
		}

		if !maybeWritten {
			return Settled{}, h.abortSettle(ctx, cause)
		}
		unknown := fmt.Errorf("queuebox: %s: %w: %w", op, ErrOutcomeUnknown, cause)
		h.finish(unknown)
		return Settled{}, unknown
	}
}

// interruptedBy reports whether h belongs to a worker, and ctx has ended with the given cause.
func (h *Handle) interruptedBy(ctx context.Context, cause error) bool {
	return h.cancelHandler != nil && errors.Is(context.Cause(ctx), cause)
}

// hasEnded reports whether ctx is done or past its deadline. A network call can time out at that
// deadline a moment before ctx is done.
func hasEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || (ok && !now().Before(deadline))
}

// abortSettle cleans up after a settlement that is known not to have been committed, and returns
// err. It resumes lease renewal only if the claim can still be expected to be settled.
func (h *Handle) abortSettle(ctx context.Context, err error) error {
	lost, ok := errors.AsType[*Error](err)
	switch {
	case errors.Is(err, ErrClosed):
		h.finish(ErrClosed)
	case ok && errors.Is(lost, ErrClaimLost):
		h.renewer.mu.Lock()
		h.renewer.lose(h, lost)
		h.renewer.mu.Unlock()
	case h.interruptedBy(ctx, ErrHandlerTimeout), h.interruptedBy(ctx, ErrStopped):
		h.resume() // so that the worker can retry or release the message (K7, K10)
	case ctx.Err() != nil:
		h.finish(err) // the caller is unlikely to settle again, so let the lease expire
	default:
		h.resume()
	}
	return err
}

// beginSettle moves the handle to the settling state and stops renewing it.
func (h *Handle) beginSettle(op string) (lease time.Duration, deadline time.Time, err error) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	if err := h.checkHeld(op); err != nil {
		return 0, time.Time{}, err
	}
	if !now().Before(h.expiry()) {
		// The renewer may not have noticed the expiry yet, for example after the process was
		// suspended.
		lost := h.deadlineError(op)
		h.renewer.lose(h, lost)
		return 0, time.Time{}, lost
	}

	h.state = settling
	delete(h.renewer.handles, h)
	h.renewer.stopIfIdle()
	return h.lease, h.expiry(), nil
}

// finish stops renewing the handle and cancels its context. Unlike h.end, it locks renewer.mu
// itself.
func (h *Handle) finish(cause error) {
	h.renewer.mu.Lock()
	defer h.renewer.mu.Unlock()
	h.end(cause)
}

// resume undoes beginSettle: it restarts lease renewal and allows the handle to be settled again.
func (h *Handle) resume() {
	h.renewer.mu.Lock()
	h.state = held
	onResume := h.onResume
	h.onResume = nil
	h.renewer.mu.Unlock()

	if onResume != nil {
		// The callback may give up the claim. It runs before add, so that such a claim is not renewed.
		onResume()
	}
	h.renewer.add(h)
}

// endsClaim reports whether e means that the claim no longer exists.
func (e *Error) endsClaim() bool {
	switch e.Reason {
	case ReasonClaimLost, ReasonClaimSettled, ReasonMessageNotFound:
		return true
	default:
		return false
	}
}

// rejected reports whether the server rejected the request without changing anything.
func (e *Error) rejected() bool {
	switch e.Code() {
	case codes.InvalidArgument, codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated,
		codes.ResourceExhausted, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.OutOfRange:
		return true
	default:
		return false
	}
}

// rejectedContent reports whether the server rejected the request for its content. If so, any
// earlier try whose response was lost must have been rejected too, because it had the same content.
func (e *Error) rejectedContent() bool {
	return e.Reason == ReasonInvalidArgument || e.Reason == ReasonPayloadTooLarge || e.Reason == ReasonIdempotencyKeyReused
}

// busy reports whether the server rejected the request because of load and asked for a retry. The
// error of a batch item has no RetryDelay.
func (e *Error) busy() bool {
	return e.Code() == codes.ResourceExhausted && !e.noRoom() &&
		(e.RetryDelay > 0 || e.Reason == ReasonOverloaded || e.Reason == ReasonPrincipalLimit)
}

// noRoom reports whether a limit on messages or queues refused the request. That can last longer
// than a lease.
func (e *Error) noRoom() bool { return e.Reason == ReasonQueueFull || e.Reason == "QUEUE_LIMIT" }

// transient reports whether the server was unavailable, or the RPC timed out or was cancelled. The
// expiry or cancellation of the caller's own context produces the same status codes, so the caller
// must also check its context before it retries.
func (e *Error) transient() bool {
	switch e.Code() {
	case codes.Unavailable:
		return true
	case codes.DeadlineExceeded, codes.Canceled:
		return e.Reason == ""
	default:
		return false
	}
}

// wireText converts an error text or reason code to what the server stores (S9).
func wireText(s string) string { return errtext.Clean(s, errtext.MaxBytes) }

func outcomeOf(o queueboxv1.SettleOutcome) Outcome {
	switch o { //nolint:exhaustive // fast path that avoids the enum name lookup
	case queueboxv1.SettleOutcome_SETTLE_OUTCOME_UNSPECIFIED:
		return ""
	case queueboxv1.SettleOutcome_SETTLE_OUTCOME_COMPLETED:
		return OutcomeCompleted
	}
	return Outcome(strings.TrimPrefix(o.String(), "SETTLE_OUTCOME_"))
}
