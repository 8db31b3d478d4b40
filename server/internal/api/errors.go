// Package api holds what all parts of the server share: errors, validation, and the types that
// several kinds of request use. It knows no transport and does not use the database.
package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/redact"
	"github.com/queuebox/queuebox/storage"
)

// Errors of the packages that batch writes and dispatch claims. [AsError] classifies them.
var (
	// ErrWaiterLimit reports that the caller's share of the waiting claims is in use.
	ErrWaiterLimit = errors.New("too many waiting claims")
	// ErrClaimIDReused reports that the claim id belongs to another worker.
	ErrClaimIDReused = errors.New("claim id belongs to another worker")
	// ErrLaneFull reports that a call was rejected, without effect, because too many calls of its
	// kind are already waiting to be batched.
	ErrLaneFull = errors.New("too many requests are waiting for the database")
)

// Reason is the stable, machine-readable classification of an [Error].
type Reason string

// The reasons are described in docs/reference/errors.md.
const (
	ReasonClaimLost            Reason = "CLAIM_LOST"
	ReasonClaimSettled         Reason = "CLAIM_SETTLED"
	ReasonClaimIDReused        Reason = "CLAIM_ID_REUSED"
	ReasonMessageState         Reason = "MESSAGE_STATE"
	ReasonMessageNotFound      Reason = "MESSAGE_NOT_FOUND"
	ReasonQueueNotFound        Reason = "QUEUE_NOT_FOUND"
	ReasonIdempotencyKeyReused Reason = "IDEMPOTENCY_KEY_REUSED"
	ReasonQueueExists          Reason = "QUEUE_EXISTS"
	ReasonQueueNotEmpty        Reason = "QUEUE_NOT_EMPTY"
	ReasonInvalidArgument      Reason = "INVALID_ARGUMENT"
	ReasonPayloadTooLarge      Reason = "PAYLOAD_TOO_LARGE"
	ReasonLeaseOutOfRange      Reason = "LEASE_OUT_OF_RANGE"
	ReasonOverloaded           Reason = "OVERLOADED"
	ReasonQueueFull            Reason = "QUEUE_FULL"
	ReasonQueueLimit           Reason = "QUEUE_LIMIT"
	ReasonPrincipalLimit       Reason = "PRINCIPAL_LIMIT"
	ReasonStorageUnavailable   Reason = "STORAGE_UNAVAILABLE"
	ReasonDraining             Reason = "DRAINING"
	ReasonUnauthenticated      Reason = "UNAUTHENTICATED"
	ReasonIssuerUnavailable    Reason = "ISSUER_UNAVAILABLE"
	ReasonPermissionDenied     Reason = "PERMISSION_DENIED"
	ReasonUnimplemented        Reason = "UNIMPLEMENTED"
	ReasonETagMismatch         Reason = "ETAG_MISMATCH"
	ReasonScheduleNotFound     Reason = "SCHEDULE_NOT_FOUND"
	ReasonScheduleReadOnly     Reason = "SCHEDULE_READ_ONLY"
	ReasonScheduleLimit        Reason = "SCHEDULE_LIMIT"
	ReasonBatchNotFound        Reason = "BATCH_NOT_FOUND"
	ReasonBatchClosed          Reason = "BATCH_CLOSED"
	ReasonInternal             Reason = "INTERNAL"
)

// RetryDelay returns how long to wait before retrying the same request, or zero if a retry would
// not help.
func (r Reason) RetryDelay() time.Duration {
	switch r {
	case ReasonDraining:
		return 100 * time.Millisecond
	case ReasonStorageUnavailable:
		return 500 * time.Millisecond
	case ReasonIssuerUnavailable, ReasonOverloaded, ReasonPrincipalLimit:
		return time.Second
	case ReasonQueueFull:
		return 5 * time.Second
	case ReasonQueueLimit, ReasonScheduleLimit:
		return time.Minute
	default:
		return 0
	}
}

// Error describes a failed request or batch item. Its exported fields are safe to send to a remote
// caller. The text that the Error method returns is not safe to send, because it includes the
// wrapped cause.
type Error struct {
	Reason Reason
	// Message explains the failure to a person. Its wording may change.
	Message string
	// Field is the API path of the offending field, such as "requests[2].delay_ms", if there is one.
	Field string
	// Metadata holds details that depend on Reason, such as the "cause" of a lost claim.
	Metadata map[string]string
	// Violations lists up to 20 invalid fields. The first determines Reason, Message and Field.
	Violations []Violation

	cause      error
	RetryAfter time.Duration // if set, overrides the delay of Reason
}

// RetryDelay returns how long to wait before retrying the request. If e has no delay of its own, it
// returns e.Reason.RetryDelay().
func (e *Error) RetryDelay() time.Duration { return cmp.Or(e.RetryAfter, e.Reason.RetryDelay()) }

// Violation describes one invalid field.
type Violation struct {
	Field       string
	Description string
	Reason      Reason
}

func (e *Error) Error() string {
	if e.cause != nil {
		return fmt.Sprintf("%s: %s: %v", e.Reason, e.Message, e.cause)
	}
	return string(e.Reason) + ": " + e.Message
}

// Unwrap returns the underlying error, if any.
func (e *Error) Unwrap() error { return e.cause }

// Errorf returns an Error whose message has any credentials removed.
func Errorf(reason Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Message: redact.Text(fmt.Sprintf(format, args...))}
}

// With adds an entry to e.Metadata and returns e.
func (e *Error) With(key, value string) *Error {
	if e.Metadata == nil {
		e.Metadata = map[string]string{}
	}
	e.Metadata[key] = value
	return e
}

// At returns a copy of e that is attributed to the given field.
func (e *Error) At(field string) *Error {
	if len(e.Violations) > 0 {
		return InvalidField(e.Reason, field, "%s", e.Violations[0].Description)
	}
	out := *e
	out.Field = field
	out.Message = field + ": " + e.Message
	return &out
}

// InvalidField returns an Error with one violation. Transports use it to reject a request field
// that they cannot convert to the broker's types.
func InvalidField(reason Reason, field, format string, args ...any) *Error {
	return violationError([]Violation{{field, fmt.Sprintf(format, args...), reason}})
}

// maxViolationBytes limits the text of one error's violations. gRPC sends them in a header, in
// base64, and some clients accept only 8 KiB of headers.
const maxViolationBytes = 3 << 10

// violationError lists the first violation, and as many others as fit.
func violationError(vs []Violation) *Error {
	size := 0
	for i := range vs {
		vs[i].Field = redact.Text(vs[i].Field)
		vs[i].Description = redact.Text(vs[i].Description)
		size += len(vs[i].Field) + len(vs[i].Description)
		if i > 0 && size > maxViolationBytes {
			vs = vs[:i]
			break
		}
	}
	return &Error{Reason: vs[0].Reason, Message: vs[0].Field + ": " + vs[0].Description, Field: vs[0].Field, Violations: vs}
}

// AsError returns the Error in err's chain, or else classifies err. Unrecognized errors get
// [ReasonInternal]. err must not be nil.
func AsError(err error) *Error {
	e, ok := errors.AsType[*Error](err)
	explained, hasCause := errors.AsType[*storage.CauseError](err)
	switch {
	case ok:
		return e
	case errors.Is(err, storage.ErrOutcomeUnknown):
		e = Errorf(ReasonStorageUnavailable, "commit outcome unknown: the database did not confirm it; "+
			"retry with the same idempotency_key, claim_id or claim_token").With("outcome", "unknown")
		if hasCause {
			e.Message += "; " + explained.Cause
		}
	case hasCause:
		e = Errorf(ReasonStorageUnavailable, "%s", explained.Cause)
	case errors.Is(err, storage.ErrLocked):
		e = Errorf(ReasonStorageUnavailable, "timed out waiting for a lock held by another transaction; nothing changed; retry, or end that transaction")
	case errors.Is(err, storage.ErrLostRace):
		e = Errorf(ReasonStorageUnavailable, "the request conflicted with concurrent changes; nothing changed; retry the request")
	case errors.Is(err, storage.ErrUnavailable):
		e = Errorf(ReasonStorageUnavailable, "the database is unreachable or rejected the transaction; nothing changed; retry the request")
	case errors.Is(err, storage.ErrSchema):
		e = Errorf(ReasonStorageUnavailable, "the database schema is missing or incomplete; if a restore is in progress, wait for it; otherwise run queuebox-server doctor")
	case errors.Is(err, ErrWaiterLimit):
		e = Errorf(ReasonOverloaded, "too many claims are waiting on this server; claim more messages per request, raise --max-waiters or add a replica")
	case errors.Is(err, ErrLaneFull):
		e = Errorf(ReasonOverloaded, "too many requests are waiting for the database; nothing changed; retry later, use batch requests or add a replica")
	case errors.Is(err, ErrClaimIDReused):
		e = Errorf(ReasonClaimIDReused, "claim_id was already used by another worker_id; generate a new claim_id for each claim and reuse it only for retries")
	case errors.Is(err, storage.ErrMessageNotFound):
		e = MessageNotFound()
	case errors.Is(err, storage.ErrBatchNotFound):
		e = Errorf(ReasonBatchNotFound, "batch not found; it never had a member, has another home queue, or ended more than a week ago")
	case errors.Is(err, storage.ErrQueueNotFound):
		e = Errorf(ReasonQueueNotFound, "queue not found; check the name or create the queue")
	case errors.Is(err, storage.ErrQueueExists):
		e = Errorf(ReasonQueueExists, "a queue with this name already exists")
	case errors.Is(err, storage.ErrQueueNotEmpty):
		e = Errorf(ReasonQueueNotEmpty, "the queue has unfinished or dead messages; process or purge them first, or force the deletion")
	case errors.Is(err, storage.ErrQueueLimit):
		e = Errorf(ReasonQueueLimit, "queue limit reached; raise --max-queues")
	case errors.Is(err, storage.ErrVersionMismatch):
		e = Errorf(ReasonETagMismatch, "the queue has changed since its etag was read; read the queue again and retry")
	default:
		e = Errorf(ReasonInternal, "internal error")
	}

	e.cause = err
	return e
}

// WrapError is deferred by the broker's request methods to convert a non-nil *err to an *Error. If
// ctx has ended and *err does not already contain an *Error, *err becomes ctx.Err() instead.
func WrapError(ctx context.Context, err *error) {
	if *err == nil {
		return
	}
	if _, ok := errors.AsType[*Error](*err); !ok && ctx.Err() != nil {
		*err = ctx.Err() // the cancellation probably caused the failure
		return
	}
	*err = AsError(*err)
}

// PanicError is the cause of an internal Error that resulted from a recovered panic.
type PanicError struct {
	Value any
	Stack []byte
}

func (p *PanicError) Error() string { return fmt.Sprintf("panic: %v", p.Value) }

// FromPanic converts a recovered value to an internal Error that holds the current stack.
func FromPanic(value any) error { return AsError(&PanicError{value, debug.Stack()}) }

// QueueNotFound returns the error for a queue that does not exist.
func QueueNotFound(name string) *Error {
	return Errorf(ReasonQueueNotFound, "queue %q not found; check the name or create the queue", name)
}

// QueueLimit returns the error for a queue that would exceed the limit on the number of queues.
func QueueLimit(name string, limit int) *Error {
	return Errorf(ReasonQueueLimit, "cannot create queue %q: limit of %d queues reached; raise --max-queues", name, limit)
}

// MessageNotFound returns the error for a message that is not in the request's queue.
func MessageNotFound() *Error {
	return Errorf(ReasonMessageNotFound, "message not found in this queue; it may belong to another queue or have been deleted after its retention period")
}

// KeyReused returns the error for an idempotency key that has other content.
func KeyReused() *Error {
	return Errorf(ReasonIdempotencyKeyReused, "idempotency_key was already used for different content; nothing was enqueued; use a new key for new content")
}

// BatchUnknown returns the error for a callback whose batch has no member.
func BatchUnknown(queue string) *Error {
	return Errorf(ReasonBatchNotFound, "no batch with this name has queue %q as its home; nothing was enqueued; "+
		"enqueue the members first or in the same request, and set their batch_queue if they go to another queue", queue)
}

// BatchClosed returns the error for a member or a callback that its batch no longer accepts.
func BatchClosed() *Error {
	return Errorf(ReasonBatchClosed, "the batch has released a callback or was cancelled; nothing was enqueued; use a new batch_key")
}

// ItemError converts the storage status of a renewal or settlement to an error. It returns nil if
// the item succeeded.
func ItemError(status storage.ItemStatus, cause storage.LostCause, outcome storage.Outcome) error {
	switch status {
	case storage.ItemApplied, storage.ItemAlreadySettled:
		return nil
	case storage.ItemSettled:
		name := strings.ToUpper(OutcomeLabel(outcome))
		return Errorf(ReasonClaimSettled, "claim already settled as %s; nothing changed; a claim can be settled only once", name).With("outcome", name)
	case storage.ItemLost:
		return claimLost(cause)
	case storage.ItemNotFound:
		return MessageNotFound()
	case storage.ItemQueueNotFound:
		return Errorf(ReasonStorageUnavailable, "the queue of a follow-up was deleted during the request; nothing changed; retry the request")
	case storage.ItemUnknown, storage.ItemLocked:
		return Errorf(ReasonStorageUnavailable, "the message is locked by another transaction, or storage is unavailable or overloaded; nothing changed; retry the request")
	default:
		return AsError(fmt.Errorf("unexpected item status %d", status))
	}
}

func claimLost(cause storage.LostCause) error {
	name, why := "NOT_CLAIMED", "the message is not claimed, and this token never held it"
	switch cause {
	case storage.LostLeaseExpired:
		name, why = "LEASE_EXPIRED", "the lease expired"
	case storage.LostTimedOut:
		name, why = "ATTEMPT_TIMED_OUT", "the attempt reached the queue's max_attempt_duration_ms"
	case storage.LostSuperseded:
		name, why = "SUPERSEDED", "another claim holds or has settled the message, or it now waits behind a redriven message with the same ordering key"
	case storage.LostRevoked:
		name, why = "REVOKED", "an operator revoked it"
	case storage.LostCancelled:
		name, why = "CANCELLED", "the message was cancelled after the claim ended"
	case storage.LostNotClaimed:
	}
	return Errorf(ReasonClaimLost, "claim lost: %s; nothing changed; stop processing, roll back and do not retry", why).With("cause", name)
}
