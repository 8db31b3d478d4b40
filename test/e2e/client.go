package e2e

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Client bundles the service stubs for one connection.
type Client struct {
	queueboxv1.ProducerServiceClient
	queueboxv1.WorkerServiceClient

	Admin  queueboxv1.AdminServiceClient
	Health healthpb.HealthClient
	Conn   *grpc.ClientConn
}

// Dial connects to a server. The connection keeps gRPC's default size limits, so that tests detect
// oversized responses. It reconnects quickly after the server restarts.
func Dial(tb testing.TB, addr string, opts ...grpc.DialOption) *Client {
	tb.Helper()
	opts = append([]grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 10 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: 100 * time.Millisecond},
			// Give the handshake ample time on a busy machine. If it times out, the RPCs that are
			// waiting for the connection fail.
			MinConnectTimeout: 20 * time.Second,
		}),
	}, opts...)
	conn, err := grpc.NewClient(addr, opts...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	return &Client{
		ProducerServiceClient: queueboxv1.NewProducerServiceClient(conn),
		WorkerServiceClient:   queueboxv1.NewWorkerServiceClient(conn),
		Admin:                 queueboxv1.NewAdminServiceClient(conn),
		Health:                healthpb.NewHealthClient(conn),
		Conn:                  conn,
	}
}

// Client connects to the server.
func (s *Server) Client(tb testing.TB) *Client {
	tb.Helper()
	return Dial(tb, s.Addr)
}

// Domain is the expected domain of every google.rpc.ErrorInfo.
const Domain = "queuebox.dev"

// Want describes an expected error.
type Want struct {
	Code   codes.Code
	Reason string
	// Field must appear in the BadRequest detail. If empty, any field is accepted.
	Field string
	// Metadata lists entries that the ErrorInfo must contain.
	Metadata map[string]string
}

// CheckStatus compares the code and details of err with want. It returns the first difference, or
// nil if they match.
func CheckStatus(err error, want Want) error {
	if err == nil {
		return fmt.Errorf("got OK, want %v %s", want.Code, want.Reason)
	}
	st, ok := status.FromError(err)
	if !ok {
		return fmt.Errorf("not a status: %w", err)
	}
	var (
		info   *errdetails.ErrorInfo
		bad    *errdetails.BadRequest
		retry  *errdetails.RetryInfo
		fields []string
	)
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			info = d
		case *errdetails.BadRequest:
			bad = d
			for _, v := range d.GetFieldViolations() {
				fields = append(fields, v.GetField())
			}
		case *errdetails.RetryInfo:
			retry = d
		}
	}
	switch {
	case st.Code() != want.Code:
		return fmt.Errorf("code %v, want %v: %w", st.Code(), want.Code, err)
	case info == nil:
		return fmt.Errorf("no ErrorInfo: %w", err)
	case info.GetReason() != want.Reason || info.GetDomain() != Domain:
		return fmt.Errorf("reason %s in domain %s, want %s: %w", info.GetReason(), info.GetDomain(), want.Reason, err)
	case st.Code() == codes.InvalidArgument && (bad == nil || len(fields) == 0):
		return fmt.Errorf("no BadRequest: %w", err)
	case want.Field != "" && !slices.Contains(fields, want.Field):
		return fmt.Errorf("fields %q, want %q: %w", fields, want.Field, err)
	case (st.Code() == codes.Unavailable || st.Code() == codes.ResourceExhausted) && retry.GetRetryDelay().AsDuration() <= 0:
		return fmt.Errorf("no RetryInfo: %w", err)
	case st.Message() == "":
		return fmt.Errorf("empty error message: %w", err)
	}
	for k, v := range want.Metadata {
		if info.GetMetadata()[k] != v {
			return fmt.Errorf("metadata %v, want %s = %s: %w", maps.Collect(maps.All(info.GetMetadata())), k, v, err)
		}
	}
	return nil
}

// CheckItem is like [CheckStatus] for one item of a batch response, but ignores want.Field.
func CheckItem(e *queueboxv1.ItemError, want Want) error {
	reason := strings.TrimPrefix(e.GetReason().String(), "ERROR_REASON_")
	switch {
	case e == nil:
		return fmt.Errorf("no error, want %v %s", want.Code, want.Reason)
	case codes.Code(e.GetCode()) != want.Code || reason != want.Reason:
		return fmt.Errorf("item %v, want %v %s", e, want.Code, want.Reason)
	}
	for k, v := range want.Metadata {
		if e.GetMetadata()[k] != v {
			return fmt.Errorf("item %v, want %s = %s", e, k, v)
		}
	}
	return nil
}

// RequireStatus fails the test unless err matches want.
func RequireStatus(tb testing.TB, err error, want Want) {
	tb.Helper()
	if problem := CheckStatus(err, want); problem != nil {
		tb.Fatal(problem)
	}
}

// RequireItem fails the test unless the item error e matches want.
func RequireItem(tb testing.TB, e *queueboxv1.ItemError, want Want) {
	tb.Helper()
	if problem := CheckItem(e, want); problem != nil {
		tb.Fatal(problem)
	}
}
