package queuebox

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// DefaultMaxResponseBytes is the default response size limit. It fits the largest payload that a
// server can be configured to accept, plus overhead.
const DefaultMaxResponseBytes = 36 << 20

// TokenSource returns a bearer token. It is called for every RPC, so it should cache tokens. It
// must be safe for concurrent use.
type TokenSource func(ctx context.Context) (string, error)

// Option configures a Client created by [Dial].
type Option func(*settings)

type settings struct {
	transport        credentials.TransportCredentials
	tls              tlsSettings
	insecure         bool
	token            TokenSource
	perRPC           []credentials.PerRPCCredentials
	dial             []grpc.DialOption
	logger           *slog.Logger
	tracer           Tracer
	workerID         string
	maxResponseBytes int
	batchingDisabled bool
}

// WithTLS enables TLS. A nil config uses the system's root certificates and the target's host name.
// [WithCAFile] and [WithClientCertificate] override the corresponding fields of config.
func WithTLS(config *tls.Config) Option {
	return func(s *settings) { s.tls.base = cmp.Or(config.Clone(), &tls.Config{MinVersion: tls.VersionTLS12}) }
}

// WithTransportCredentials sets custom gRPC transport credentials. Most programs use [WithTLS].
func WithTransportCredentials(c credentials.TransportCredentials) Option {
	return func(s *settings) { s.transport = c }
}

// WithInsecure allows a plaintext connection to a non-loopback target. Anyone on the network path
// can then read payloads and steal claim tokens and bearer tokens.
func WithInsecure() Option {
	return func(s *settings) { s.insecure = true }
}

// WithToken sends "authorization: Bearer <token>" with every call. See [StaticToken] and
// [TokenFile]. A token is sent without TLS only to a loopback target, or with [WithInsecure].
func WithToken(source TokenSource) Option {
	return func(s *settings) { s.token = source }
}

// WithPerRPCCredentials adds custom gRPC per-RPC credentials. Most programs use [WithToken].
func WithPerRPCCredentials(c credentials.PerRPCCredentials) Option {
	return func(s *settings) { s.perRPC = append(s.perRPC, c) }
}

// WithDialOptions adds gRPC dial options, such as interceptors. They override the client's
// defaults.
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
// by at least 1 MiB. Otherwise the client rejects large Claim responses, and the messages in them
// cannot be claimed again until their leases expire.
func WithMaxResponseBytes(n int) Option {
	return func(s *settings) { s.maxResponseBytes = n }
}

// WithSeparateSettlements sends each settlement as its own RPC. Use it if a gRPC interceptor needs
// the context of each caller. By default, concurrent settlements share a BatchSettle RPC, which is
// much cheaper. Even without this option, a settlement whose context has outgoing gRPC metadata is
// never batched.
func WithSeparateSettlements() Option {
	return func(s *settings) { s.batchingDisabled = true }
}

// dialOptions validates the target and credentials and returns the gRPC dial options.
func (s *settings) dialOptions(target string) ([]grpc.DialOption, error) {
	if err := checkTarget(target); err != nil {
		return nil, err
	}
	local := loopback(target)
	transport := s.transport
	if s.tls != (tlsSettings{}) {
		if transport != nil {
			return nil, fmt.Errorf("queuebox: dial %q: WithTransportCredentials cannot be combined with other TLS options", target)
		}
		initial, err := s.tls.load()
		if err != nil {
			return nil, fmt.Errorf("queuebox: dial %q: %w", target, err)
		}
		transport = reloadingTLS{initial, s.tls}
	}
	if transport == nil {
		if !local && !s.insecure {
			return nil, fmt.Errorf("queuebox: dial %q: a non-loopback address requires transport credentials; "+
				"pass WithTLS(nil), or WithInsecure() on a trusted network", target)
		}
		transport = insecure.NewCredentials()
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(transport),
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
	for _, c := range s.perRPC {
		options = append(options, grpc.WithPerRPCCredentials(c))
	}
	return append(options, s.dial...), nil
}

// HTTP/2 flow-control window sizes. Static windows avoid the PING frames that gRPC sends to
// estimate bandwidth. WithDialOptions can override them.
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
	return map[string]string{"authorization": "Bearer " + token}, nil
}

func (b bearer) RequireTransportSecurity() bool { return !b.allowPlaintext }

// checkTarget rejects an empty target or an HTTP URL. gRPC would treat either as a host name and
// keep trying to resolve it.
func checkTarget(target string) error {
	scheme, _, found := strings.Cut(target, "://")
	switch {
	case target == "":
		return errors.New(`queuebox: dial: target is empty; use HOST:PORT, such as "127.0.0.1:7420"`)
	case found && (strings.EqualFold(scheme, "http") || strings.EqualFold(scheme, "https")):
		return fmt.Errorf(`queuebox: dial %q: unsupported URL scheme; use HOST:PORT, such as "127.0.0.1:7420", and pass WithTLS(nil) for TLS`, target)
	}
	return nil
}

// loopback reports whether target always refers to the local host. It does not resolve names,
// because DNS results can change after the check.
func loopback(target string) bool {
	address := target
	if u, err := url.Parse(target); err == nil && strings.Contains(target, ":") {
		switch u.Scheme {
		case "unix", "unix-abstract":
			return true
		case "dns", "passthrough":
			address = strings.TrimPrefix(u.Path, "/")
			if address == "" {
				address = u.Opaque
			}
		case "ipv4", "ipv6":
			for one := range strings.SplitSeq(u.Opaque, ",") {
				if !loopbackHost(one) {
					return false
				}
			}
			return u.Opaque != ""
		}
	}
	return loopbackHost(address)
}

// loopbackHost reports whether a host or host:port is "localhost" or a loopback IP address.
func loopbackHost(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}
