package queuebox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

var (
	errGoexit     = errors.New("handler called runtime.Goexit")
	errRolledBack = errors.New("handler returned no error after its transaction rolled back; " +
		"return the transaction's error, or call Handle.Complete to complete the message without a transaction")
)

// attempt runs the handler for one delivery and then settles the message, that is, reports the
// outcome to the server. In between, it calls returned.
//
//nolint:contextcheck // a settlement must outlive the handler's context
func (r *run) attempt(ctx context.Context, h *Handle, returned func()) {
	d := decision.Decision{Action: decision.Retry, Text: errGoexit.Error(), Err: errGoexit}
	settleCtx := r.settleCtx
	if tracer := r.client.tracer; tracer != nil {
		var end func(error)
		ctx, end = tracer.StartProcess(ctx, h.Message())
		defer func() { end(d.Err) }()

		// Derive settleCtx from ctx, so that the settlement's span is a child of the handler's
		// span. Propagate cancellation from r.settleCtx only, not from the handler's context.
		var cancel context.CancelCauseFunc
		settleCtx, cancel = context.WithCancelCause(context.WithoutCancel(ctx))
		defer cancel(nil)
		stop := context.AfterFunc(r.settleCtx, func() { cancel(context.Cause(r.settleCtx)) })
		defer stop()
	}

	route := r.routeFor(ctx, h)
	r.showLimit(ctx, h, route)

	timedOut := make(chan struct{})
	timer := time.AfterFunc(route.timeout, func() {
		defer close(timedOut)
		r.timeOut(settleCtx, h, route)
	})

	// Settle in a deferred call, so that the message is settled even if the handler panics or calls
	// runtime.Goexit (as t.Fatal does).
	defer func() {
		returned()
		if v := recover(); v != nil {
			text := panicText(v)
			d = decision.For(&panicError{text})
			d.PlainError = false // a panic counts even during shutdown
			d.Text = wireText(d.Text + errtext.PanicFrames())
			r.logger.ErrorContext(ctx, "handler panicked", h.logArgs("panic", text, "stack", string(debug.Stack()))...)
		}

		if timer.Stop() {
			r.settle(settleCtx, h, route.retry, &d)
		} else {
			<-timedOut
			d.Err = ErrHandlerTimeout
		}
	}()

	d = decision.For(route.handler(ctx, h))
}

// route is the handler of a task, or that of a queue's messages without a task.
type route struct {
	handler Handler
	timeout time.Duration
	retry   RetryPolicy
	// warnedOfLimit reports that a message's attempt limit was found to be below the policy's.
	warnedOfLimit atomic.Bool
}

// routeFor returns the route of the message. If there is none, it returns one that leaves the
// message to another worker.
func (r *run) routeFor(ctx context.Context, h *Handle) *route {
	task := h.message.Task()
	if found, ok := r.routes[task]; ok {
		return found
	}
	if found, ok := r.routes[AnyTask]; ok && task != "" {
		return found
	}

	err := &decision.UnhandledError{Task: task}
	r.client.warnUnhandled(ctx, r.logger, r.config.Queue, err)
	return &route{handler: func(context.Context, *Handle) error { return err }, timeout: NoTimeout}
}

// timeOut cancels the context of a handler that has exceeded its timeout. It then reports the
// failure to the server, without waiting for the handler to return (K10).
func (r *run) timeOut(ctx context.Context, h *Handle, route *route) {
	cause := fmt.Errorf("%w after %v", ErrHandlerTimeout, route.timeout)
	r.logger.WarnContext(ctx, "handler timed out; it occupies a concurrency slot until it returns",
		h.logArgs("timeout", route.timeout)...)
	h.cancelHandler(cause)

	var retry func()
	retry = func() {
		_, err := r.settleFailure(ctx, h, route.retry, &decision.Decision{Text: cause.Error()})
		if errors.Is(err, ErrAlreadySettled) {
			h.whenHeld(retry) // the handler has just begun its own settlement, which may fail
		} else if err != nil {
			r.logSettleError(h, err)
			h.abandon(errAbandoned)
		}
	}
	h.whenHeld(retry)
}

// settle completes, retries, dead-letters or releases h, according to the handler's decision.
func (r *run) settle(ctx context.Context, h *Handle, policy RetryPolicy, d *decision.Decision) {
	if h.done() {
		// The handler settled the claim, the claim was lost, or shutdown released and logged it.
		if d.Err != nil && !r.interrupted(d) {
			r.logger.WarnContext(ctx, "handler failed after its claim ended", logAttributes(h, d)...)
		}
		return
	}

	if d.Action == decision.Complete && h.wasDetached() {
		// The handler tried to settle the message in its own database transaction. The message is
		// still unsettled, which means that the transaction rolled back. Retry the message, because
		// completing it would report success for writes that were never committed.
		*d = decision.For(errRolledBack)
	}

	var (
		settled Settled
		err     error
	)
	switch {
	case d.Action == decision.Complete:
		settled, err = r.complete(ctx, h)
	case d.Action == decision.DeadLetter:
		settled, err = h.deadLetter(ctx, d.Code, d.Text)
	case d.Unhandled:
		settled, err = h.releaseUnhandled(ctx, d.Text)
	case d.Action == decision.Release:
		settled, err = h.Release(ctx, d.Delay)
	case r.interrupted(d):
		// Release the message so that this delivery does not count toward its attempt limit.
		settled, err = h.Release(ctx, 0)
		if err == nil {
			r.recordRelease(h)
			return
		}
		if errors.Is(err, ErrAlreadySettled) { // run.stop is releasing it
			return
		}
	default:
		settled, err = r.settleFailure(ctx, h, policy, d)
	}

	if d.Err != nil {
		attributes := logAttributes(h, d)
		if err == nil {
			attributes = append(attributes, "outcome", settled.Outcome)
		}
		if !settled.AvailableTime.IsZero() {
			attributes = append(attributes, "available_time", settled.AvailableTime)
		}
		r.logger.WarnContext(ctx, "handler failed", attributes...)
	}

	if err == nil {
		return
	}
	r.logSettleError(h, err)
	if h.done() || ctx.Err() != nil {
		return
	}

	// The settlement was rejected. Settle differently, so that the message need not wait for its
	// lease to expire. If a follow-up can never be stored, a retry would only repeat side effects.
	_, followUps := h.output()
	carriedFollowUps := d.Action == decision.Complete && len(followUps) > 0
	if carriedFollowUps && unstorable(err) {
		_, err = h.deadLetter(ctx, ReasonCodeInvalidFollowUp, err.Error())
	} else {
		_, err = h.retry(ctx, "", err.Error(), 0)
	}
	if err != nil {
		r.logSettleError(h, err)
	}
}

// interrupted reports whether a handler's failure is put down to shutdown (K10).
func (r *run) interrupted(d *decision.Decision) bool {
	return d.PlainError && r.handlerCtx.Err() != nil
}

// A worker repeats a completion whose follow-ups have no room up to roomRetries times.
const roomRetries, roomPause = 30, time.Second

// complete completes h. The work has succeeded, so it does without a result that cannot be stored.
func (r *run) complete(ctx context.Context, h *Handle) (Settled, error) {
	settled, err := r.completeWhenRoom(ctx, h)
	if err != nil && blamesResult(h, err) {
		h.dropResult(err)
		settled, err = r.completeWhenRoom(ctx, h)
	}

	if reason := h.droppedResult(); err == nil && reason != "" {
		r.logger.WarnContext(ctx, "message completed without its result", "message_id", h.message.ID, "error", reason)
	}
	return settled, err
}

// blamesResult reports whether a completion that failed with err may succeed without its result.
func blamesResult(h *Handle, err error) bool {
	result, _ := h.output()
	e, ok := errors.AsType[*Error](err)
	if !ok || len(result) == 0 || strings.HasPrefix(e.Field(), "follow_ups[") {
		return false
	}
	return e.Reason == ReasonPayloadTooLarge || e.Code() == codes.InvalidArgument
}

// completeWhenRoom completes h. While it waits for room for the follow-ups, the lease is renewed.
func (r *run) completeWhenRoom(ctx context.Context, h *Handle) (Settled, error) {
	for retries := 0; ; retries++ {
		settled, err := h.Complete(ctx)
		var e *Error
		noRoom := errors.As(err, &e) && e.noRoom()
		if !noRoom || retries == roomRetries || h.done() {
			return settled, err
		}

		if retries == 0 {
			r.logger.WarnContext(ctx, "waiting for room for follow-ups", "message_id", h.message.ID, "error", err)
		}
		select {
		case <-time.After(roomPause):
		case <-r.handlerCtx.Done():
			return settled, err
		}
	}
}

// unstorable reports whether a completion was refused for a reason that a retry cannot change.
func unstorable(err error) bool {
	var e *Error
	return errors.As(err, &e) && (e.rejectedContent() || e.Code() == codes.InvalidArgument ||
		e.Reason == ReasonPermissionDenied || e.Reason == ReasonQueueNotFound ||
		e.Reason == ReasonBatchNotFound || e.Reason == ReasonBatchClosed)
}

// logAttributes returns the slog key-value pairs to log for a failed attempt.
func logAttributes(h *Handle, d *decision.Decision) []any {
	attributes := h.logArgs()
	if d.Code != ReasonCodeDecodeError { // a decoder's error may quote the payload
		attributes = append(attributes, "error", d.Text)
	}
	if d.Code != "" {
		attributes = append(attributes, "reason_code", d.Code)
	}
	return attributes
}
