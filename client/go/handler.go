package queuebox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// Handler is a [JobHandler] as [Middleware] sees it, before the payload is decoded.
//
// Returning nil completes the message. Returning an error or panicking retries it under the handler's
// [RetryPolicy] or the queue's. [RetryAfter], [Reject] and [Snooze] select other outcomes. If the
// handler settles h itself, ctx is not cancelled and the returned error is only logged. If the handler
// settles h in a database transaction that rolls back, returning nil counts as a failure.
//
// The worker cancels ctx to stop the handler. context.Cause then matches one of these errors:
//   - [ErrClaimLost]: another worker may have the message. The return value is discarded.
//   - [ErrCancelled]: a producer or operator cancelled the message. Returning nil still completes it.
//   - [ErrHandlerTimeout]: the handler ran too long, so the worker has reported a failure. The
//     return value is discarded.
//   - [ErrStopped]: the worker is shutting down. Returning an error that is not from RetryAfter,
//     Reject or Snooze puts the message back in the queue without counting the attempt.
//
// The context is also cancelled if the client is closed, or if a settlement of h fails with
// [ErrOutcomeUnknown].
//
// The worker logs a returned error at level Warn, and a panic at level Error with a stack trace.
type Handler func(ctx context.Context, h *Handle) error

// Middleware wraps a worker's handlers; see [Worker.Use]. Calling next decodes the payload and runs
// the handler. The worker settles the message after the middleware returns. To recognize the outcome
// that a handler chose, test its error for [ErrSnoozed], [ErrRejected] and [ErrRetryAfter].
type Middleware func(next Handler) Handler

// With errors.Is, these match the errors of [Snooze], [Reject] and [RetryAfter]. Returning one of them
// is an ordinary failure.
var (
	ErrSnoozed    = decision.ErrSnoozed
	ErrRejected   = decision.ErrRejected
	ErrRetryAfter = decision.ErrRetryAfter
)

// RetryAfter wraps a handler's error so that the message is retried after delay, overriding any
// backoff. A delay of zero or less retries immediately. The failed delivery counts toward
// the message's attempt limit.
func RetryAfter(err error, delay time.Duration) error {
	if err == nil {
		err = errors.New("retry requested")
	}
	if delay <= 0 {
		delay = decision.NoDelay
	}
	return &decision.RetryAfterError{Err: err, Delay: delay}
}

// Reject wraps a handler's error so that the message is dead-lettered instead of retried.
// reasonCode is a short code for filtering dead letters. It is truncated to 255 bytes.
func Reject(reasonCode string, err error) error {
	if err == nil {
		err = errors.New("rejected")
	}
	return &decision.RejectError{Err: err, Code: errtext.Clean(reasonCode, maxNameBytes)}
}

// Snooze returns an error with which a handler postpones its message by delay. The delivery does not
// count toward the attempt limit and is not logged as a failure. The delay is at least a
// millisecond, so that waiting messages go first.
func Snooze(delay time.Duration) error { return &decision.SnoozeError{Delay: delay} }

// panicError describes a handler's panic.
type panicError struct{ text string }

func (e *panicError) Error() string { return "panic: " + e.text }

// panicText formats a panic value, or returns the value's type name if formatting panics. Package
// fmt recovers from a panic in the value's Error method, but it can panic again while printing what
// it recovered.
func panicText(value any) (text string) {
	defer func() {
		if recover() != nil {
			text = fmt.Sprintf("%T", value)
		}
	}()
	return fmt.Sprint(value)
}
