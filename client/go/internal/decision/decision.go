// Package decision interprets a handler's return value, for every kind of worker.
package decision

import (
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// Action is a way to settle a claim.
type Action int

// The actions.
const (
	Complete Action = iota
	Retry
	DeadLetter
	Release
)

// NoDelay makes a retried message claimable at once. A zero delay selects the queue's retry policy.
const NoDelay time.Duration = -1

// minSnooze is the shortest delay of a snooze. Without a delay, the message would keep its place and
// run again before the others (S20).
const minSnooze = time.Millisecond

// Package queuebox exports these, so that middleware can recognize the types below.
var (
	ErrSnoozed    = errors.New("queuebox: snoozed")
	ErrRejected   = errors.New("queuebox: rejected")
	ErrRetryAfter = errors.New("queuebox: retry after a delay")
)

// RetryAfterError is the result of queuebox.RetryAfter.
type RetryAfterError struct {
	Err   error
	Delay time.Duration
}

func (e *RetryAfterError) Error() string { return e.Err.Error() }
func (e *RetryAfterError) Unwrap() error { return e.Err }

// Is matches ErrRetryAfter.
func (e *RetryAfterError) Is(target error) bool { return target == ErrRetryAfter }

// RejectError is the result of queuebox.Reject.
type RejectError struct {
	Err  error
	Code string
}

func (e *RejectError) Error() string { return e.Err.Error() }
func (e *RejectError) Unwrap() error { return e.Err }

// Is matches ErrRejected.
func (e *RejectError) Is(target error) bool { return target == ErrRejected }

// CodeDecodeError is the reason code of a DecodeError.
const CodeDecodeError = "decode_error"

// DecodeError says that a payload cannot be decoded.
type DecodeError struct{ Err error }

func (e *DecodeError) Error() string { return e.Err.Error() }
func (e *DecodeError) Unwrap() error { return e.Err }

// SnoozeError is the result of queuebox.Snooze.
type SnoozeError struct{ Delay time.Duration }

func (e *SnoozeError) Error() string { return "snoozed for " + e.Delay.String() }

// Is matches ErrSnoozed.
func (e *SnoozeError) Is(target error) bool { return target == ErrSnoozed }

// UnhandledError says that there is no handler for a task.
type UnhandledError struct{ Task string }

func (e *UnhandledError) Error() string {
	if e.Task == "" {
		return "no handler for messages without a task"
	}
	return fmt.Sprintf("no handler for task %q", e.Task)
}

// Decision is the settlement that a handler asked for. It holds a copy of the error's text so that
// the worker need not call the error's methods again: they are application code and can panic.
type Decision struct {
	Action     Action
	Text, Code string
	Delay      time.Duration
	// PlainError reports that the handler's error has none of this package's types.
	PlainError bool
	// Unhandled reports that the worker has no handler for the message.
	Unhandled bool
	// Err is the error to record in the handler's span.
	Err error
}

// For interprets a handler's return value. It calls methods of err, so the caller must recover from
// panics.
func For(err error) Decision {
	if err == nil {
		return Decision{Action: Complete}
	}
	d := Decision{Action: Retry, Text: errtext.Describe(err), Err: err}
	if _, ok := errors.AsType[*DecodeError](err); ok {
		d.Code = CodeDecodeError
	}
	if reject, ok := errors.AsType[*RejectError](err); ok {
		d.Action = DeadLetter
		d.Code = reject.Code
	} else if retry, ok := errors.AsType[*RetryAfterError](err); ok {
		d.Delay = retry.Delay
	} else if snooze, ok := errors.AsType[*SnoozeError](err); ok {
		d = Decision{Action: Release, Delay: max(snooze.Delay, minSnooze)}
	} else if unhandled, ok := errors.AsType[*UnhandledError](err); ok {
		d = Decision{Action: Release, Text: unhandled.Error(), Unhandled: true}
	} else {
		d.PlainError = true
	}
	return d
}

// ForRetry interprets the cause of an explicit retry, which can set only its delay and reason code.
func ForRetry(cause error) Decision {
	d := Decision{Action: Retry, Text: errtext.Describe(cause)}
	if _, ok := errors.AsType[*DecodeError](cause); ok {
		d.Code = CodeDecodeError
	}
	if retry, ok := errors.AsType[*RetryAfterError](cause); ok {
		d.Delay = retry.Delay
	}
	return d
}
