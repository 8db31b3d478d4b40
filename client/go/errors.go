package queuebox

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Sentinel errors, for use with errors.Is. An [*Error] matches the sentinel for its reason or
// status code.
var (
	// ErrClaimLost means that the worker no longer holds its claim, for example because the lease
	// expired or an operator revoked the claim. Stop processing and roll back any uncommitted work.
	// When a claim is lost, Handle.Context is cancelled with a cause that matches ErrClaimLost.
	ErrClaimLost = errors.New("queuebox: claim lost")
	// ErrClaimSettled means that the server has already recorded a different outcome for the claim
	// than the one requested, for example a retry instead of a completion. Error.Outcome holds the
	// recorded outcome.
	ErrClaimSettled = errors.New("queuebox: claim already settled with a different outcome")
	// ErrMessageNotFound means that the message does not exist in the queue.
	ErrMessageNotFound = errors.New("queuebox: message not found")
	// ErrQueueNotFound means that the queue does not exist.
	ErrQueueNotFound = errors.New("queuebox: queue not found")
	// ErrScheduleNotFound means that the queue has no schedule with the given name.
	ErrScheduleNotFound = errors.New("queuebox: schedule not found")
	// ErrBatchNotFound means that the queue is not the home of a batch with the given key.
	ErrBatchNotFound = errors.New("queuebox: batch not found")
	// ErrBatchClosed means that the batch has released a callback or was cancelled. Use a new key.
	ErrBatchClosed = errors.New("queuebox: batch closed")
	// ErrIdempotencyKeyReused means that the idempotency key already belongs to a message with
	// different content.
	ErrIdempotencyKeyReused = errors.New("queuebox: idempotency key reused")
	// ErrPayloadTooLarge means that the payload exceeds the server's size limit.
	ErrPayloadTooLarge = errors.New("queuebox: payload too large")
	// ErrLeaseOutOfRange means that the requested lease is outside the queue's limits.
	ErrLeaseOutOfRange = errors.New("queuebox: lease out of range")
	// ErrQueueFull means that the queue has reached its max_messages limit.
	ErrQueueFull = errors.New("queuebox: queue full")
	// ErrPrincipalLimit means that the authenticated caller has reached the server's limit on its
	// call rate, concurrent long polls or open streams. The request had no effect.
	ErrPrincipalLimit = errors.New("queuebox: principal limit reached")
	// ErrInvalidArgument means that the request is invalid. Error.Violations lists the invalid
	// fields. The list is empty in the error for a single item of a batch, such as one settlement
	// in a BatchSettle RPC.
	ErrInvalidArgument = errors.New("queuebox: invalid argument")
	// ErrUnimplemented means that the server does not support the RPC or one of its fields.
	ErrUnimplemented = errors.New("queuebox: unimplemented")
	// ErrUnauthenticated means that the credential is missing, invalid, expired or revoked, or that
	// the TokenSource failed.
	ErrUnauthenticated = errors.New("queuebox: unauthenticated")
	// ErrPermissionDenied means that the caller lacks the required role on the queue.
	ErrPermissionDenied = errors.New("queuebox: permission denied")
	// ErrUnavailable means that the server or its database is unreachable. Error.MaybeApplied
	// reports whether a failed enqueue or cancellation may have taken effect.
	ErrUnavailable = errors.New("queuebox: unavailable")

	// ErrAlreadySettled is returned when a [Handle] is settled a second time. To settle a handle is
	// to complete, retry, dead-letter or release its message. ErrAlreadySettled is also the
	// cancellation cause of Handle.Context after a successful settlement.
	ErrAlreadySettled = errors.New("queuebox: handle already settled")
	// ErrOutcomeUnknown means that the client does not know whether a settlement, such as
	// Handle.Complete, was committed. This happens if the server does not confirm the settlement
	// before the lease expires or the context is done. It also happens if the commit of a client
	// transaction cannot be confirmed. If the settlement was not committed, the message is
	// redelivered.
	ErrOutcomeUnknown = errors.New("queuebox: settlement outcome unknown")
	// ErrResultDropped means that a message was completed, but its result could not be stored. Do
	// not repeat the work. [ResultQueue.Wait] returns it.
	ErrResultDropped = errors.New("queuebox: the work completed, but its result was dropped")
	// ErrClosed means that the client has been closed.
	ErrClosed = errors.New("queuebox: client closed")
	// ErrStopped means that a handler was still running when its worker's shutdown grace period
	// ended. It is the cancellation cause of that handler's context.
	ErrStopped = errors.New("queuebox: worker stopped")
	// ErrCancelled is the cancellation cause of a handler's or handle's context after a producer or
	// operator cancelled its message.
	ErrCancelled = errors.New("queuebox: message cancelled")
	// ErrHandlerTimeout is the cancellation cause of a handler's context when the handler has run
	// for longer than WorkerConfig.HandlerTimeout.
	ErrHandlerTimeout = errors.New("queuebox: handler timed out")
)

// Reason is the machine-readable reason for an error, such as "CLAIM_LOST". It is the name of a
// value of the protobuf enum ErrorReason, without the ERROR_REASON_ prefix.
type Reason string

// Common error reasons. The server may return others.
const (
	ReasonClaimLost            Reason = "CLAIM_LOST"
	ReasonClaimSettled         Reason = "CLAIM_SETTLED"
	ReasonMessageNotFound      Reason = "MESSAGE_NOT_FOUND"
	ReasonQueueNotFound        Reason = "QUEUE_NOT_FOUND"
	ReasonScheduleNotFound     Reason = "SCHEDULE_NOT_FOUND"
	ReasonBatchNotFound        Reason = "BATCH_NOT_FOUND"
	ReasonBatchClosed          Reason = "BATCH_CLOSED"
	ReasonIdempotencyKeyReused Reason = "IDEMPOTENCY_KEY_REUSED"
	ReasonPayloadTooLarge      Reason = "PAYLOAD_TOO_LARGE"
	ReasonLeaseOutOfRange      Reason = "LEASE_OUT_OF_RANGE"
	ReasonOverloaded           Reason = "OVERLOADED"
	ReasonQueueFull            Reason = "QUEUE_FULL"
	ReasonPrincipalLimit       Reason = "PRINCIPAL_LIMIT"
	ReasonStorageUnavailable   Reason = "STORAGE_UNAVAILABLE"
	ReasonDraining             Reason = "DRAINING"
	ReasonClaimIDReused        Reason = "CLAIM_ID_REUSED"
	ReasonInvalidArgument      Reason = "INVALID_ARGUMENT"
	ReasonUnauthenticated      Reason = "UNAUTHENTICATED"
	ReasonPermissionDenied     Reason = "PERMISSION_DENIED"
	ReasonInternal             Reason = "INTERNAL"
	ReasonUnimplemented        Reason = "UNIMPLEMENTED"
)

// Values of Error.Cause, which explains why a claim was lost. CauseAttemptTimedOut means that the
// attempt reached the queue's maximum attempt duration.
//
// The client itself sets two of the causes. CauseLocalDeadline means that no renewal succeeded
// before the lease expired. CauseSignal means that the server reported the loss on the worker's
// Heartbeat stream. Such a report does not say why the claim was lost.
const (
	CauseLeaseExpired    = "LEASE_EXPIRED"
	CauseAttemptTimedOut = "ATTEMPT_TIMED_OUT"
	CauseSuperseded      = "SUPERSEDED"
	CauseRevoked         = "REVOKED"
	CauseCancelled       = "CANCELLED"
	CauseNotClaimed      = "NOT_CLAIMED"
	CauseLocalDeadline   = "LOCAL_DEADLINE"
	CauseSignal          = "SIGNAL"
)

// errorDomain is the ErrorInfo domain used by QueueBox servers.
const errorDomain = "queuebox.dev"

// FieldViolation describes an invalid request field.
type FieldViolation struct {
	// Field is the field's path in the request, using protobuf names.
	Field string
	// Description is a human-readable explanation.
	Description string
}

// Error describes a failed RPC, an invalid argument or a lost claim. Use errors.Is to compare it
// with this package's sentinel errors, and status.FromError to get its gRPC status.
type Error struct {
	// Op is the operation that failed, such as "claim" or "complete".
	Op string
	// Reason classifies the error. It is empty for errors that did not come from QueueBox, such as
	// a connection failure.
	Reason Reason
	// Cause explains why the claim was lost, if Reason is ReasonClaimLost. Its value is one of the
	// Cause constants, such as CauseLeaseExpired.
	Cause string
	// Outcome is the recorded outcome if Reason is ReasonClaimSettled.
	Outcome Outcome
	// RetryDelay is the server's suggested delay before a retry, or zero.
	RetryDelay time.Duration
	// Violations lists the invalid request fields.
	Violations []FieldViolation
	// Metadata holds additional details from google.rpc.ErrorInfo.
	Metadata map[string]string
	// MaybeApplied reports that a failed enqueue or cancellation may have taken effect. If it is
	// false, repeating the enqueue cannot create a duplicate. Claims and settlements do not set it.
	MaybeApplied bool

	status *status.Status
}

// Error returns the operation, reason and server message. It never includes a claim token.
func (e *Error) Error() string {
	name := string(e.Reason)
	if name == "" {
		name = e.GRPCStatus().Code().String()
	}
	if e.Cause != "" {
		name += "/" + e.Cause
	}
	return fmt.Sprintf("queuebox: %s: %s: %s", e.Op, name, e.GRPCStatus().Message())
}

// Field returns the path of the first invalid field, such as "requests[3].delay_ms", or "".
func (e *Error) Field() string { return e.Metadata["field"] }

// GRPCStatus returns the error as a gRPC status, with the server's details.
func (e *Error) GRPCStatus() *status.Status {
	if e.status == nil && len(e.Violations) > 0 { // the client has refused an argument
		v := e.Violations[0]
		return statusOf(codes.InvalidArgument, v.Field+" "+v.Description, e.Reason, e.Metadata)
	}
	return e.status
}

// Code returns the gRPC status code.
func (e *Error) Code() codes.Code { return e.GRPCStatus().Code() }

// Is reports whether target is the sentinel for e's reason or code. A cancelled or timed-out RPC
// matches context.Canceled or context.DeadlineExceeded.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrClaimLost:
		return e.Reason == ReasonClaimLost
	case ErrClaimSettled:
		return e.Reason == ReasonClaimSettled
	case ErrMessageNotFound:
		return e.Reason == ReasonMessageNotFound
	case ErrQueueNotFound:
		return e.Reason == ReasonQueueNotFound
	case ErrScheduleNotFound:
		return e.Reason == ReasonScheduleNotFound
	case ErrBatchNotFound:
		return e.Reason == ReasonBatchNotFound
	case ErrBatchClosed:
		return e.Reason == ReasonBatchClosed
	case ErrIdempotencyKeyReused:
		return e.Reason == ReasonIdempotencyKeyReused
	case ErrPayloadTooLarge:
		return e.Reason == ReasonPayloadTooLarge
	case ErrLeaseOutOfRange:
		return e.Reason == ReasonLeaseOutOfRange
	case ErrQueueFull:
		return e.Reason == ReasonQueueFull
	case ErrPrincipalLimit:
		return e.Reason == ReasonPrincipalLimit
	case ErrInvalidArgument:
		return e.Code() == codes.InvalidArgument
	case ErrUnimplemented:
		return e.Code() == codes.Unimplemented
	case ErrUnauthenticated:
		return e.Code() == codes.Unauthenticated
	case ErrPermissionDenied:
		return e.Code() == codes.PermissionDenied
	case ErrUnavailable:
		return e.Code() == codes.Unavailable
	case context.Canceled:
		return e.Reason == "" && e.Code() == codes.Canceled
	case context.DeadlineExceeded:
		return e.Reason == "" && e.Code() == codes.DeadlineExceeded
	default:
		return false
	}
}

// fromRPC converts a gRPC error to an *Error. It ignores ErrorInfo details whose domain is not
// errorDomain, because they come from another source, such as a proxy.
func fromRPC(op string, err error) *Error {
	st := status.Convert(err)
	e := &Error{Op: op, status: st}
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			if d.GetDomain() == errorDomain {
				e.Reason = Reason(d.GetReason())
				e.setMetadata(d.GetMetadata())
			}
		case *errdetails.RetryInfo:
			e.RetryDelay = d.GetRetryDelay().AsDuration()
		case *errdetails.BadRequest:
			for _, v := range d.GetFieldViolations() {
				e.Violations = append(e.Violations, FieldViolation{Field: v.GetField(), Description: v.GetDescription()})
			}
		}
	}
	return e
}

// fromItem converts the failure of one item in a batch RPC to an *Error. The result has the code,
// reason and metadata that the equivalent unary RPC would return.
func fromItem(op string, item *queueboxv1.ItemError) *Error {
	e := &Error{
		Op:     op,
		Reason: reasonOf(item.GetReason()),
	}
	e.status = statusOf(codes.Code(item.GetCode()), item.GetMessage(), e.Reason, item.GetMetadata())
	e.setMetadata(item.GetMetadata())
	return e
}

func (e *Error) setMetadata(metadata map[string]string) {
	e.Metadata = metadata
	e.Cause = metadata["cause"]
	e.Outcome = Outcome(metadata["outcome"])
}

func reasonOf(r queueboxv1.ErrorReason) Reason {
	name, ok := strings.CutPrefix(r.String(), "ERROR_REASON_")
	if !ok || r == queueboxv1.ErrorReason_ERROR_REASON_UNSPECIFIED {
		return ""
	}
	return Reason(name)
}

// localLoss returns the error for a claim whose lease has expired by the client's clock.
func localLoss(op string) *Error {
	return lossOf(op, CauseLocalDeadline, "the lease expired before a renewal succeeded")
}

func lossOf(op, cause, text string) *Error {
	metadata := map[string]string{"cause": cause}
	e := &Error{Op: op, Reason: ReasonClaimLost, status: statusOf(codes.FailedPrecondition, text, ReasonClaimLost, metadata)}
	e.setMetadata(metadata)
	return e
}

// statusOf builds a gRPC status with ErrorInfo, in the format that the server uses.
func statusOf(code codes.Code, text string, reason Reason, metadata map[string]string) *status.Status {
	plain := status.New(code, text)
	full, err := plain.WithDetails(&errdetails.ErrorInfo{Reason: string(reason), Domain: errorDomain, Metadata: metadata})
	if err != nil {
		return plain
	}
	return full
}
