package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/queuebox/queuebox/server/internal/api"
)

// statusClientClosedRequest is the status that the Connect protocol uses for a canceled call.
const statusClientClosedRequest = 499

// statusOf returns the HTTP status of an error. It follows the Connect protocol, except that an
// oversized payload is 413 and an unsupported field is 400.
func statusOf(code codes.Code, reason api.Reason, field string) int {
	switch {
	case reason == api.ReasonPayloadTooLarge:
		return http.StatusRequestEntityTooLarge
	case reason == api.ReasonUnimplemented && field != "":
		return http.StatusBadRequest
	}

	switch code {
	case codes.InvalidArgument, codes.FailedPrecondition, codes.OutOfRange:
		return http.StatusBadRequest
	case codes.Unauthenticated:
		return http.StatusUnauthorized
	case codes.PermissionDenied:
		return http.StatusForbidden
	case codes.NotFound:
		return http.StatusNotFound
	case codes.AlreadyExists, codes.Aborted:
		return http.StatusConflict
	case codes.ResourceExhausted:
		return http.StatusTooManyRequests
	case codes.Canceled:
		return statusClientClosedRequest
	case codes.Unimplemented:
		return http.StatusNotImplemented
	case codes.Unavailable:
		return http.StatusServiceUnavailable
	case codes.DeadlineExceeded:
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

// statusError is an error whose HTTP status is more specific than the result of statusOf.
type statusError struct {
	status int
	err    *api.Error
}

func (e *statusError) Error() string { return e.err.Error() }
func (e *statusError) Unwrap() error { return e.err }

func refusal(httpStatus int, reason api.Reason, format string, args ...any) error {
	return &statusError{httpStatus, &api.Error{Reason: reason, Message: fmt.Sprintf(format, args...)}}
}

// toConnect converts a gRPC status to a Connect error with the same details.
func toConnect(err error) error {
	st := status.Convert(err)
	out := connect.NewError(connect.Code(st.Code()), errors.New(st.Message()))
	for _, d := range st.Proto().GetDetails() {
		if detail, err := connect.NewErrorDetail(d); err == nil {
			out.AddDetail(detail)
		}
	}
	for _, d := range st.Details() {
		if retry, ok := d.(*errdetails.RetryInfo); ok {
			out.Meta().Set("Retry-After", strconv.Itoa(int(math.Ceil(retry.GetRetryDelay().AsDuration().Seconds()))))
		}
	}
	return out
}

// response is the http.ResponseWriter of an API request. connect-go passes the whole body to a
// single Write call. Write can therefore count the body toward MaxBufferBytes and, if the body is
// an error, add JSON fields to it.
type response struct {
	http.ResponseWriter
	conn   *conn
	limits *limiter
	// encoded, if set, is called before the body is sent.
	encoded func()
	failed  bool
	// status, if set, overrides the status of an error.
	status int
}

func (s *Server) newResponse(w http.ResponseWriter, r *http.Request) *response {
	w.Header().Set("Cache-Control", "no-store")
	return &response{ResponseWriter: w, conn: connOf(r.Context()), limits: s.limits}
}

// refuse writes the error for a request that did not reach an RPC.
func (s *Server) refuse(rw http.ResponseWriter, r *http.Request, err error) {
	w := s.newResponse(rw, r)
	w.refused(err)
	w.writeError(toConnect(s.gateway.Status(r.Context(), err)))
}

// refused prepares the response for a request whose body may be unread. It marks the connection for
// closing, which keeps net/http from waiting for the body. Closing also makes the client reconnect,
// which lets it replace a rejected TLS certificate.
func (w *response) refused(err error) {
	w.Header().Set("Connection", "close")
	if e, ok := errors.AsType[*statusError](err); ok {
		w.status = e.status
	}
}

// writeError writes a Connect error as JSON, whatever the content type of the request.
func (w *response) writeError(err error) {
	_ = connect.NewErrorWriter().Write(w, &http.Request{}, err)
}

// WriteHeader only records whether the call failed. Write sends the status later, because the HTTP
// status of an error depends on the reason in its body.
func (w *response) WriteHeader(httpStatus int) { w.failed = httpStatus != http.StatusOK }

func (w *response) Write(data []byte) (int, error) {
	body, httpStatus := data, http.StatusOK
	if w.failed {
		var err error
		if body, httpStatus, err = extendError(data); err != nil {
			w.ResponseWriter.WriteHeader(http.StatusInternalServerError)
			return 0, err
		}
	}
	if w.encoded != nil {
		w.encoded()
	}
	if httpStatus == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	defer w.limits.sending(w.conn, int64(len(body)))()
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(w.limits.now().Add(transferTimeout))
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.ResponseWriter.WriteHeader(cmp.Or(w.status, httpStatus))
	_, err := w.ResponseWriter.Write(body) //nolint:gosec // JSON or protobuf, sent with nosniff
	return len(data), err
}

// errorBody is a Connect error with three more fields, which repeat its ErrorInfo detail for
// clients that cannot decode protobuf. Connect clients ignore them.
type errorBody struct {
	Code     connect.Code      `json:"code"`
	Reason   api.Reason        `json:"reason,omitempty"`
	Field    string            `json:"field,omitempty"`
	Message  string            `json:"message"`
	Metadata map[string]string `json:"metadata,omitempty"`
	Details  []struct {
		Type  string `json:"type"`
		Value string `json:"value"`
	} `json:"details,omitempty"`
}

// extendError takes the JSON of a Connect error and returns it with the additional fields of
// errorBody. It also returns the HTTP status for the error.
func extendError(data []byte) (body []byte, httpStatus int, err error) {
	var e errorBody
	if err := json.Unmarshal(data, &e); err != nil {
		return nil, 0, err
	}
	if e.Code == connect.CodeInvalidArgument {
		e.Reason = api.ReasonInvalidArgument // the default for connect-go's own errors, which have no ErrorInfo
	}
	for _, d := range e.Details {
		var info errdetails.ErrorInfo
		if d.Type != string(info.ProtoReflect().Descriptor().FullName()) {
			continue
		}
		value, err := connect.DecodeBinaryHeader(d.Value)
		if err := cmp.Or(err, proto.Unmarshal(value, &info)); err != nil {
			return nil, 0, err
		}
		e.Reason = api.Reason(info.GetReason())
		e.Field = info.GetMetadata()["field"]
		e.Metadata = info.GetMetadata()
	}
	body, err = json.Marshal(e)
	return append(body, '\n'), statusOf(codes.Code(e.Code), e.Reason, e.Field), err
}
