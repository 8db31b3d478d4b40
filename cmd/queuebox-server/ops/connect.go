package ops

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/internal/retry"
)

// maxResponseBytes is the gRPC response size limit. It fits the largest payload that a server can
// be configured to accept, plus overhead.
const maxResponseBytes = 36 << 20

// connection holds the flags shared by all commands that contact a server.
type connection struct {
	config.ClientOptions
	Timeout time.Duration `default:"30s" placeholder:"DURATION" group:"Connection" help:"Timeout for each RPC. Default ${default}."`
	Output  string        `short:"o" default:"table" enum:"table,json" placeholder:"FORMAT" help:"Output format: table, or json for one object per line."`
}

// session is a running command's connection and output settings.
type session struct {
	*Env
	admin    queueboxv1.AdminServiceClient
	producer queueboxv1.ProducerServiceClient
	conn     *grpc.ClientConn
	server   string
	timeout  time.Duration
	json     bool
	tls      bool
	// reached is set once an RPC has succeeded.
	reached bool
}

// open validates the flags and creates a session. It does not connect until the first RPC.
func (c *connection) open(e *Env) (*session, error) {
	if err := c.Check(); err != nil {
		return nil, UsageError{err}
	}
	if c.Timeout <= 0 {
		return nil, UsageError{fmt.Errorf("--timeout: want more than 0, got %s", c.Timeout)}
	}

	transport, err := c.transport()
	if err != nil {
		return nil, UsageError{err}
	}
	token := bearer{c.Token, c.TokenFile}
	if _, err := token.GetRequestMetadata(context.Background()); err != nil {
		return nil, UsageError{err}
	}

	conn, err := grpc.NewClient("dns:///"+c.Server,
		grpc.WithTransportCredentials(transport),
		grpc.WithContextDialer(e.Dial),
		grpc.WithDisableServiceConfig(), // or gRPC waits for a TXT record before it connects
		grpc.WithPerRPCCredentials(token),
		grpc.WithUserAgent("queuebox-server-cli"),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)))
	if err != nil {
		return nil, UsageError{fmt.Errorf("--server %s: %w", c.Server, err)}
	}

	return &session{
		Env: e, conn: conn, server: c.Server, timeout: c.Timeout, json: c.Output == "json", tls: c.TLS(),
		admin: queueboxv1.NewAdminServiceClient(conn), producer: queueboxv1.NewProducerServiceClient(conn),
	}, nil
}

func (c *connection) transport() (credentials.TransportCredentials, error) {
	if !c.TLS() {
		return insecure.NewCredentials(), nil
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.CACert != "" {
		pem, err := os.ReadFile(c.CACert)
		if err != nil {
			return nil, fmt.Errorf("--ca-cert: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("--ca-cert: %s contains no PEM certificate", c.CACert)
		}
	}
	if c.ClientCert != "" {
		pair, err := tls.LoadX509KeyPair(c.ClientCert, c.ClientKey)
		if err != nil {
			return nil, fmt.Errorf("--client-cert and --client-key: %w", err)
		}
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	return credentials.NewTLS(cfg), nil
}

// bearer implements credentials.PerRPCCredentials for --token and --token-file.
type bearer struct{ token, file string }

// GetRequestMetadata returns the authorization header. It rereads the token file for each RPC, so
// that a long-running command picks up a renewed token.
func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token := strings.TrimSpace(b.token)
	if b.file != "" {
		data, err := os.ReadFile(b.file)
		if err != nil {
			return nil, fmt.Errorf("--token-file: %w", err)
		}
		if token = strings.TrimSpace(string(data)); token == "" {
			return nil, fmt.Errorf("--token-file: %s is empty", b.file)
		}
	}
	if token == "" {
		return nil, nil
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return nil, errors.New("the token contains white space or a character that is not printable ASCII; pass only the token")
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity returns false. ClientOptions.Check already rejects a plaintext
// connection unless the server is on loopback or the user passed --server-plaintext.
func (bearer) RequireTransportSecurity() bool { return false }

// withSession opens a session and calls run with a context that is cancelled on interrupt.
func (c *connection) withSession(e *Env, run func(ctx context.Context, s *session) error) error {
	s, err := c.open(e)
	if err != nil {
		return err
	}
	defer func() { _ = s.conn.Close() }()
	ctx, stop := e.NewContext()
	defer stop()
	return run(ctx, s)
}

// call makes an RPC with the --timeout deadline and converts any error for display. If the server
// rejects the RPC because the caller exceeded a usage limit (PRINCIPAL_LIMIT), call retries after
// the delay that the server suggests, as long as the deadline allows. Retrying is safe because a
// rejected RPC changes nothing.
func call[Req, Resp any](ctx context.Context, s *session,
	rpc func(context.Context, *Req, ...grpc.CallOption) (*Resp, error), req *Req,
) (*Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	for {
		resp, err := rpc(ctx, req)
		if err == nil {
			s.reached = true
			return resp, nil
		}
		err = s.explain(err)
		e, ok := errors.AsType[*rpcError](err)
		if !ok || e.reason != "PRINCIPAL_LIMIT" || e.retryDelay <= 0 || e.retryDelay >= s.timeout || retry.Sleep(ctx, e.retryDelay) != nil {
			return nil, err
		}
	}
}
