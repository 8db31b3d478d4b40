package queuebox

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// DefaultMaxResponseBytes is the default response size limit. It fits the largest payload that a
// server can be configured to accept, plus overhead.
const DefaultMaxResponseBytes = 36 << 20

const defaultRequestTimeout = 10 * time.Second

const userAgent = "queuebox-go/0.1.0"

// TokenSource returns a bearer token. It is called for every RPC, so it should cache tokens. It
// must be safe for concurrent use.
type TokenSource func(ctx context.Context) (string, error)

// Option configures a Client created by [Dial].
type Option func(*settings)

type settings struct {
	tls              tlsSettings
	insecure         bool
	token            TokenSource
	dial             []grpc.DialOption
	logger           *slog.Logger
	tracer           Tracer
	workerID         string
	maxResponseBytes int
	keysDisabled     bool
	requestTimeout   time.Duration
}

// WithRequestTimeout limits the total time of an enqueue or cancellation, including connecting and
// retrying. Zero means 10 seconds. An earlier deadline on the call's context also applies.
func WithRequestTimeout(d time.Duration) Option {
	return func(s *settings) { s.requestTimeout = d }
}

// WithoutGeneratedKeys stores messages that have no idempotency key without one, which saves an
// index entry each. An enqueue that may have taken effect is then not retried.
func WithoutGeneratedKeys() Option {
	return func(s *settings) { s.keysDisabled = true }
}

// WithTLS enables TLS. A nil config uses the system's root certificates and the target's host name.
// [WithCAFile] and [WithClientCertificate] override the corresponding fields of config.
func WithTLS(config *tls.Config) Option {
	return func(s *settings) { s.tls.base = cmp.Or(config.Clone(), &tls.Config{MinVersion: tls.VersionTLS12}) }
}

// WithInsecure allows a plaintext connection to a non-loopback target. Anyone on the network path
// can then read payloads and steal claim tokens and bearer tokens.
func WithInsecure() Option {
	return func(s *settings) { s.insecure = true }
}

// WithToken sends "authorization: Bearer <token>" with every call. See [StaticToken] and
// [TokenFile]. A token is sent without TLS only to a loopback target, or with [WithInsecure]. If
// WithToken is not given, the client uses QUEUEBOX_TOKEN_FILE or QUEUEBOX_TOKEN, if set.
func WithToken(source TokenSource) Option {
	return func(s *settings) { s.token = source }
}

// WithDialOptions adds gRPC dial options, such as interceptors or custom credentials. They
// override the client's defaults.
func WithDialOptions(options ...grpc.DialOption) Option {
	return func(s *settings) { s.dial = append(s.dial, options...) }
}

// WithLogger sets the logger for background events: connection failures, retries, lost claims, and
// handler errors and panics. The default is slog.Default, and nil disables logging. The client logs
// the text of handler errors, but never payloads or tokens.
func WithLogger(logger *slog.Logger) Option {
	return func(s *settings) {
		if logger == nil {
			logger = slog.New(slog.DiscardHandler)
		}
		s.logger = logger
	}
}

// WithWorkerID sets the worker ID for claims that do not specify one. The server treats equal IDs
// as the same worker, so the ID should be unique. The default combines the host name, the PID and a
// random suffix.
func WithWorkerID(id string) Option {
	return func(s *settings) { s.workerID = id }
}

// WithMaxResponseBytes sets the response size limit, which must exceed the server's payload limit
// by at least 1 MiB. With a smaller limit, the client rejects large Claim responses, and the
// messages in them cannot be claimed again until their leases expire.
func WithMaxResponseBytes(n int) Option {
	return func(s *settings) { s.maxResponseBytes = n }
}

// dialOptions validates the credentials and returns the gRPC dial options.
func (s *settings) dialOptions(target string) ([]grpc.DialOption, error) {
	if v := s.readEnvironment(); v != nil {
		return nil, v.err("dial")
	}

	local := loopback(target)
	var transport credentials.TransportCredentials
	switch {
	case s.tls != tlsSettings{}:
		initial, err := s.tls.load()
		if err != nil {
			return nil, fmt.Errorf("queuebox: dial %q: %w", target, err)
		}
		transport = newReloadingTLS(initial, s.tls)
	case local || s.insecure:
		transport = insecure.NewCredentials()
	default:
		transport = impliedTLS{credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12})}
	}

	options := []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
		grpc.WithUserAgent(userAgent),
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithConnectParams(connectParams()),
		grpc.WithKeepaliveParams(keepaliveParams()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(s.maxResponseBytes)),
		grpc.WithStaticStreamWindowSize(streamWindow),
		grpc.WithStaticConnWindowSize(connWindow),
	}
	if s.token != nil {
		// Send tokens in plaintext only over loopback or if the caller passed WithInsecure.
		options = append(options, grpc.WithPerRPCCredentials(bearer{source: s.token, allowPlaintext: local || s.insecure}))
	}

	// gRPC takes the first resolver for a scheme, so the application's must precede this one.
	options = append(options, s.dial...)
	return append(options, grpc.WithResolvers(dnsResolver())), nil
}

// HTTP/2 flow-control window sizes. Static windows avoid the PING frames that gRPC sends to
// estimate bandwidth. WithDialOptions can override these sizes.
const (
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// bearer implements credentials.PerRPCCredentials for a TokenSource.
type bearer struct {
	source         TokenSource
	allowPlaintext bool
}

func (b bearer) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	token, err := b.source(ctx)
	if err != nil {
		return nil, fmt.Errorf("token: %w", err)
	}
	if v := checkToken(token); v != nil {
		return nil, fmt.Errorf("%s %s", v.field, v.description)
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

func (b bearer) RequireTransportSecurity() bool { return !b.allowPlaintext }
