package ops

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// fake is an AdminService whose responses come from test callbacks.
type fake struct {
	queueboxv1.UnimplementedAdminServiceServer

	getQueue func(context.Context) (*queueboxv1.GetQueueResponse, error)
	stats    func() (*queueboxv1.GetQueueStatsResponse, error)
	redrive  func(*queueboxv1.RedriveMessagesRequest) (*queueboxv1.RedriveMessagesResponse, error)
	purge    func(*queueboxv1.PurgeMessagesRequest) (*queueboxv1.PurgeMessagesResponse, error)
	explain  func() (*queueboxv1.ExplainMessageResponse, error)
	refused  *queueboxv1.ListRefusedMessagesResponse
	// errorGroups and pages hold the responses by the request's token.
	errorGroups map[string]*queueboxv1.ListErrorGroupsResponse
	pages       map[string]*queueboxv1.ListMessagesResponse
}

func (*fake) GetServerInfo(context.Context, *queueboxv1.GetServerInfoRequest) (*queueboxv1.GetServerInfoResponse, error) {
	return &queueboxv1.GetServerInfoResponse{ServerTime: timestamppb.New(time.Date(2026, 11, 30, 7, 0, 0, 5e8, time.UTC))}, nil
}

func (f *fake) ListErrorGroups(_ context.Context, r *queueboxv1.ListErrorGroupsRequest) (*queueboxv1.ListErrorGroupsResponse, error) {
	return f.errorGroups[r.GetResumeToken()], nil
}

func (f *fake) ListMessages(_ context.Context, r *queueboxv1.ListMessagesRequest) (*queueboxv1.ListMessagesResponse, error) {
	return f.pages[r.GetPageToken()], nil
}

func (f *fake) ListRefusedMessages(context.Context, *queueboxv1.ListRefusedMessagesRequest) (*queueboxv1.ListRefusedMessagesResponse, error) {
	return f.refused, nil
}

func (*fake) ExportMessages(context.Context, *queueboxv1.ExportMessagesRequest) (*queueboxv1.ExportMessagesResponse, error) {
	return &queueboxv1.ExportMessagesResponse{}, nil
}

func (f *fake) GetQueue(ctx context.Context, _ *queueboxv1.GetQueueRequest) (*queueboxv1.GetQueueResponse, error) {
	return f.getQueue(ctx)
}

func (f *fake) GetQueueStats(context.Context, *queueboxv1.GetQueueStatsRequest) (*queueboxv1.GetQueueStatsResponse, error) {
	return f.stats()
}

func (f *fake) RedriveMessages(_ context.Context, r *queueboxv1.RedriveMessagesRequest) (*queueboxv1.RedriveMessagesResponse, error) {
	return f.redrive(r)
}

func (f *fake) PurgeMessages(_ context.Context, r *queueboxv1.PurgeMessagesRequest) (*queueboxv1.PurgeMessagesResponse, error) {
	return f.purge(r)
}

func (f *fake) ExplainMessage(context.Context, *queueboxv1.ExplainMessageRequest) (*queueboxv1.ExplainMessageResponse, error) {
	return f.explain()
}

func serveFake(t *testing.T, f *fake, options ...grpc.ServerOption) *fixture {
	t.Helper()
	srv := grpc.NewServer(options...)
	queueboxv1.RegisterAdminServiceServer(srv, f)
	lis := listen(t)
	served := make(chan error, 1)
	go func() { served <- srv.Serve(lis) }()
	t.Cleanup(func() {
		srv.Stop()
		require.NoError(t, <-served)
	})
	return newFixture(t, lis.Addr().String())
}

func TestConnectionRefused(t *testing.T) {
	b := newFixture(t, "127.0.0.1:1")
	for _, args := range [][]string{
		{"queues", "list"},
		{"queues", "stats", "jobs"},
		{"messages", "list", "jobs"},
		{"enqueue", "jobs", "--payload=x"},
		{"watch"},
		{"explain", "jobs", "m"},
		{"redrive", "jobs", "--all-dead"},
		{"purge", "jobs", "--state=dead", "--yes"},
	} {
		err := b.run(args...).err
		requireFailure(t, err, "cannot connect to "+b.addr)
		require.ErrorContains(t, err, "connection refused")
		require.ErrorContains(t, err, "--server HOST:PORT or QUEUEBOX_SERVER")
		require.NotContains(t, err.Error(), "rpc error")
	}
}

func TestErrors_NonQueueBoxErrors(t *testing.T) {
	empty := serveFake(t, &fake{})
	requireFailure(t, empty.run("queues", "list").err, "does not support this RPC; check that it is an up-to-date QueueBox server")

	slow := serveFake(t, &fake{getQueue: func(ctx context.Context) (*queueboxv1.GetQueueResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}})
	requireFailure(t, slow.run("queues", "get", "jobs", "--timeout=50ms").err, "did not respond within 50ms")
	requireUsage(t, slow.run("queues", "get", "jobs", "--timeout=0").err, "--timeout: want more than 0")

	odd := serveFake(t, &fake{getQueue: func(context.Context) (*queueboxv1.GetQueueResponse, error) {
		return nil, status.Error(codes.Internal, "a\x1bb")
	}})
	requireFailure(t, odd.run("queues", "get", "jobs").err, `returned Internal: a\x1bb; is it a QueueBox server?`)
}

func TestError_IncludesReasonAndMetadata(t *testing.T) {
	s := &session{server: "here:1"}
	st, err := status.New(codes.Unimplemented, "ExplainMessage is not supported").
		WithDetails(errorInfo("UNIMPLEMENTED"))
	require.NoError(t, err)
	require.EqualError(t, s.explain(st.Err()), "ExplainMessage is not supported (UNIMPLEMENTED)")
	st, err = status.New(codes.Internal, "internal error; see the server log").
		WithDetails(errorInfo("INTERNAL", "error_id", "e-1"))
	require.NoError(t, err)
	require.EqualError(t, s.explain(st.Err()), "internal error; see the server log (INTERNAL, error_id=e-1)")
}

func TestHTTPPortHint(t *testing.T) {
	lis := listen(t)
	defer func() { _ = lis.Close() }()
	// An HTTP server closes the connection after it responds, so the client may see only a reset.
	// This server keeps the connection open.
	go func() {
		for {
			conn, err := lis.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "HTTP/1.1 404 Not Found\r\n\r\n")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	}()
	requireFailure(t, newFixture(t, lis.Addr().String()).run("queues", "list").err, "not its --http-listen or --metrics-listen address")
}

func TestErrors_AuthenticationHintOnlyWithoutCredential(t *testing.T) {
	for cause, hint := range map[string]string{"MISSING": "; set QUEUEBOX_TOKEN or --token-file", "INVALID": "", "UNMAPPED": ""} {
		st, err := status.New(codes.Unauthenticated, "rejected").WithDetails(errorInfo("UNAUTHENTICATED", "cause", cause))
		require.NoError(t, err)
		require.EqualError(t, new(session).explain(st.Err()), "rejected (UNAUTHENTICATED, cause="+cause+")"+hint)
	}
}

func TestErrors_InvalidConnectionFlags(t *testing.T) {
	b := newFixture(t, "127.0.0.1:1")
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"--server=queue.example.com:443"}, "is not a loopback address; pass --server-tls or --ca-cert, or --server-plaintext"},
		{[]string{"--server=7420"}, "want HOST:PORT"},
		{[]string{"--server=127.0.0.1:99999"}, "want a port from 0 to 65535"},
		{[]string{"--server-tls", "--server-plaintext"}, "use only one"},
		{[]string{"--token-file=/nowhere"}, "--token-file: open /nowhere"},
		{[]string{"--token=Bearer x"}, "pass only the token"},
		{[]string{"--client-cert=c"}, "must be set together"},
		{[]string{"--ca-cert=/nowhere"}, "--ca-cert: open /nowhere"},
	} {
		requireUsage(t, b.run(append([]string{"queues", "list"}, tt.args...)...).err, tt.want)
	}
	noPEM := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(noPEM, []byte("x"), 0o600))
	requireUsage(t, b.run("queues", "list", "--ca-cert", noPEM).err, "contains no PEM certificate")
}

func TestTLS(t *testing.T) {
	ca := testcert.NewCA(t)
	b := serveFake(t, &fake{getQueue: func(context.Context) (*queueboxv1.GetQueueResponse, error) {
		return &queueboxv1.GetQueueResponse{Queue: &queueboxv1.Queue{Queue: "jobs"}}, nil
	}}, grpc.Creds(credentials.NewServerTLSFromCert(&ca.Issue(t, "127.0.0.1").Certificate)))
	require.Equal(t, "jobs", b.object("queues", "get", "jobs", "--ca-cert", ca.CertFile)["queue"])
	requireFailure(t, b.run("queues", "get", "jobs", "--server-tls").err, "pass the server's CA with --ca-cert")
	requireFailure(t, b.run("queues", "get", "jobs").err, "if the server uses TLS, pass --server-tls")
	requireFailure(t, serveFake(t, &fake{}).run("queues", "list", "--server-tls").err, "if the server does not use TLS")
}

// No admin command flag may have the same name as a server option. Otherwise the environment
// variable meant for the server would also set the flag.
func TestErrors_FlagsDoNotCollideWithServerOptions(t *testing.T) {
	p := parser(t, &Env{}, nil)
	options := map[string]bool{}
	for _, o := range serverOptions() {
		options[o] = true
	}
	for _, leaf := range p.Model.Leaves(false) {
		for _, group := range leaf.AllFlags(false) {
			for _, f := range group {
				require.False(t, options[f.Name], "%s of %s", f.Name, leaf.Name)
			}
		}
	}
}
