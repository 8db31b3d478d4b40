package grpcapi

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
)

const (
	errorDomain = "queuebox.dev"
	// reasonTrailer repeats ErrorInfo.reason as text, for clients that cannot decode status details.
	reasonTrailer = "queuebox-reason"
)

// codeOf maps a reason to its gRPC code. A test compares it with docs/reference/errors.md.
func codeOf(r api.Reason) codes.Code {
	switch r {
	case api.ReasonClaimLost, api.ReasonClaimSettled, api.ReasonClaimIDReused, api.ReasonMessageState, api.ReasonQueueNotEmpty,
		api.ReasonScheduleReadOnly, api.ReasonBatchClosed:
		return codes.FailedPrecondition
	case api.ReasonMessageNotFound, api.ReasonQueueNotFound, api.ReasonScheduleNotFound, api.ReasonBatchNotFound:
		return codes.NotFound
	case api.ReasonIdempotencyKeyReused, api.ReasonQueueExists:
		return codes.AlreadyExists
	case api.ReasonInvalidArgument, api.ReasonPayloadTooLarge, api.ReasonLeaseOutOfRange:
		return codes.InvalidArgument
	case api.ReasonOverloaded, api.ReasonQueueFull, api.ReasonQueueLimit, api.ReasonScheduleLimit, api.ReasonPrincipalLimit:
		return codes.ResourceExhausted
	case api.ReasonStorageUnavailable, api.ReasonDraining, api.ReasonIssuerUnavailable:
		return codes.Unavailable
	case api.ReasonUnauthenticated:
		return codes.Unauthenticated
	case api.ReasonPermissionDenied:
		return codes.PermissionDenied
	case api.ReasonUnimplemented:
		return codes.Unimplemented
	case api.ReasonETagMismatch:
		return codes.Aborted
	case api.ReasonInternal:
	}
	return codes.Internal
}

// errorMapper converts errors to gRPC statuses, or to the errors of individual items in a batch.
type errorMapper struct {
	log   *slog.Logger
	newID func() string
}

// report converts err to an api.Error for the client. For an internal or storage error, it logs
// the underlying cause, which the client must not see. An internal error also gets an id that links
// the response to the log entry.
func (m *errorMapper) report(ctx context.Context, err error) *api.Error {
	e := api.AsError(err)
	if e.Reason == api.ReasonStorageUnavailable {
		m.log.WarnContext(ctx, "storage unavailable", "request_id", requestID(ctx), "cause", cmp.Or(e.Unwrap(), err))
	}
	if e.Reason != api.ReasonInternal {
		return e
	}

	id := m.newID()
	attrs := []any{"error_id", id, "request_id", requestID(ctx), "cause", e.Unwrap()}
	if p, ok := errors.AsType[*api.PanicError](err); ok {
		attrs = append(attrs, "stack", string(p.Stack))
	}
	m.log.ErrorContext(ctx, "internal error", attrs...)

	return &api.Error{
		Reason: e.Reason, Message: "internal error; report error_id " + id + " to the server's operator",
		Metadata: map[string]string{"error_id": id},
	}
}

// status converts an RPC handler's error to a gRPC status error, and sets reasonTrailer on the
// response. It returns nil if err is nil.
func (m *errorMapper) status(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}

	err = m.convert(ctx, err)
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetDomain() == errorDomain {
			// Ignore the error. SetTrailer fails if the call has already ended, or if it came through
			// the Gateway and so has no gRPC stream.
			_ = grpc.SetTrailer(ctx, metadata.Pairs(reasonTrailer, info.GetReason()))
		}
	}
	return err
}

func (m *errorMapper) convert(ctx context.Context, err error) error {
	if interrupted(ctx, err) {
		return status.FromContextError(ctx.Err()).Err()
	}
	if _, ok := errors.AsType[*api.Error](err); !ok {
		if st, ok := status.FromError(err); ok {
			return withErrorInfo(st)
		}
	}
	return toStatus(m.report(ctx, err))
}

// interrupted reports whether the end of ctx is the likely cause of err.
func interrupted(ctx context.Context, err error) bool {
	_, classified := errors.AsType[*api.Error](err)
	return !classified && ctx.Err() != nil
}

// withErrorInfo adds an ErrorInfo detail to an INVALID_ARGUMENT or UNIMPLEMENTED status that has no
// details, such as one from gRPC or an interceptor. Other statuses are returned unchanged.
func withErrorInfo(st *status.Status) error {
	for _, r := range []api.Reason{api.ReasonInvalidArgument, api.ReasonUnimplemented} {
		if st.Code() == codeOf(r) && len(st.Details()) == 0 {
			return toStatus(&api.Error{Reason: r, Message: st.Message()})
		}
	}
	return st.Err()
}

func toStatus(e *api.Error) error {
	details := []protoadapt.MessageV1{&errdetails.ErrorInfo{Reason: string(e.Reason), Domain: errorDomain, Metadata: errorMetadata(e)}}
	if d := e.RetryDelay(); d > 0 {
		details = append(details, &errdetails.RetryInfo{RetryDelay: durationpb.New(d)})
	}
	if len(e.Violations) > 0 {
		details = append(details, &errdetails.BadRequest{
			FieldViolations: convertAll(e.Violations, func(v api.Violation) *errdetails.BadRequest_FieldViolation {
				return &errdetails.BadRequest_FieldViolation{Field: v.Field, Description: v.Description, Reason: string(v.Reason)}
			}),
		})
	}

	st := status.New(codeOf(e.Reason), e.Message)
	if detailed, err := st.WithDetails(details...); err == nil {
		st = detailed
	}
	return st.Err()
}

// errorMetadata returns e.Metadata plus the path of the offending field. The path goes in the
// metadata because the error of a batch item, unlike a gRPC status, has no BadRequest detail to
// carry it.
func errorMetadata(e *api.Error) map[string]string {
	if e.Field == "" {
		return e.Metadata
	}
	out := map[string]string{"field": e.Field}
	maps.Copy(out, e.Metadata)
	return out
}

// itemErrors converts the errors of the individual items in one batch response. An error shared by
// consecutive items is converted and logged once.
type itemErrors struct {
	mapper    *errorMapper
	last      error
	converted *queueboxv1.ItemError
}

func (c *itemErrors) convert(ctx context.Context, err error) *queueboxv1.ItemError {
	if !errors.Is(err, c.last) {
		e := c.mapper.report(ctx, err)
		c.last = err
		c.converted = &queueboxv1.ItemError{
			Code: int32(codeOf(e.Reason)), Message: e.Message, Metadata: errorMetadata(e),
			Reason: queueboxv1.ErrorReason(queueboxv1.ErrorReason_value["ERROR_REASON_"+string(e.Reason)]),
		}
	}
	return c.converted
}
