package grpcapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	grpcauth "github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/auth"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/connlimit"
	"github.com/queuebox/queuebox/server/internal/telemetry"
)

// authResultKey is the context key for an RPC's *auth.Principal or its authentication error.
type authResultKey struct{}

// principalOf returns the RPC's principal. It returns nil if authentication is disabled, has not
// run yet or has failed.
func principalOf(ctx context.Context) *auth.Principal {
	p, _ := ctx.Value(authResultKey{}).(*auth.Principal)
	return p
}

// authenticator applies an authn.Authenticator to a gRPC server.
type authenticator struct {
	*authn.Authenticator
	access  *access.Control
	metrics *telemetry.Metrics
}

// credentials returns the transport credentials of network connections.
func (a authenticator) credentials() credentials.TransportCredentials {
	if config := a.TLSConfig("h2"); config != nil {
		return serverTLS{credentials.NewTLS(config)}
	}
	return insecure.NewCredentials()
}

// interceptors returns the options that install authentication, if it is enabled.
func (a authenticator) interceptors() []grpc.ServerOption {
	if !a.Required() {
		return nil
	}
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(grpcauth.UnaryServerInterceptor(a.require)),
		grpc.ChainStreamInterceptor(grpcauth.StreamServerInterceptor(a.require)),
	}
}

// AuthFuncOverride exempts the health service from the authentication interceptors.
func (*healthService) AuthFuncOverride(ctx context.Context, _ string) (context.Context, error) {
	return ctx, nil
}

// admit is the admitFunc of the QueueBox services. It authenticates an RPC before its request is
// read, and reports whether authentication succeeded. On success, it also tells package connlimit,
// which has separate memory limits for authenticated and unauthenticated connections.
func (a authenticator) admit(ctx context.Context) (context.Context, bool) {
	if a.Required() && principalOf(ctx) == nil {
		ctx = a.withResult(ctx)
		if principalOf(ctx) == nil {
			return ctx, false
		}
	}
	connlimit.FromContext(ctx).Authenticated(principalOf(ctx))
	return ctx, true
}

// require implements the authentication interceptor. For a unary call, it reuses the result of
// admit.
func (a authenticator) require(ctx context.Context) (context.Context, error) {
	if ctx.Value(authResultKey{}) == nil {
		ctx = a.withResult(ctx)
	}
	fullMethod, _ := grpc.Method(ctx)
	_, method := methodOf(fullMethod)
	return ctx, a.rejection(ctx, method)
}

// rejection returns the authentication error stored in ctx by withResult, or nil if there is none.
// If the credential was rejected, it also writes an audit record.
func (a authenticator) rejection(ctx context.Context, method string) error {
	err, _ := ctx.Value(authResultKey{}).(error)
	e, ok := errors.AsType[*authn.Error](err)
	if !ok {
		return err
	}
	if e.Cause == authn.Unavailable {
		return &api.Error{Reason: api.ReasonIssuerUnavailable, Message: e.Message}
	}

	a.access.AuthenticationFailed(ctx, fmt.Sprintf("%.64s", method), e.Message) // truncate the name, which the client controls
	return &api.Error{
		Reason: api.ReasonUnauthenticated, Message: e.Message, Metadata: map[string]string{"cause": strings.ToUpper(string(e.Cause))},
	}
}

// withResult authenticates an RPC and stores the principal or error under authResultKey.
func (a authenticator) withResult(ctx context.Context) context.Context {
	p, err := a.identify(ctx)
	if err != nil {
		return context.WithValue(ctx, authResultKey{}, err)
	}
	return context.WithValue(ctx, authResultKey{}, p)
}

// identify verifies the RPC's bearer token. Without an authorization header, it verifies the
// connection's client certificate instead.
func (a authenticator) identify(ctx context.Context) (_ *auth.Principal, err error) {
	defer func() {
		if p := recover(); p != nil { // admit runs outside the recovery interceptor
			err = a.metrics.Recovered(p)
		}
	}()

	if header := metadata.ValueFromIncomingContext(ctx, "authorization"); len(header) > 0 {
		scheme, token, _ := strings.Cut(header[0], " ")
		if len(header) > 1 || !strings.EqualFold(scheme, "Bearer") {
			token = "" // reject the call, without falling back to the client certificate
		}
		return a.Authenticate(ctx, token, nil)
	}

	var info clientCertificateInfo
	if p, ok := peer.FromContext(ctx); ok {
		info, _ = p.AuthInfo.(clientCertificateInfo)
	}
	principal, err := a.Authenticate(ctx, "", info.State.PeerCertificates)
	switch e, rejected := errors.AsType[*authn.Error](err); {
	case info.accepted == nil: // no client certificate, or a call through the Gateway
	case !rejected:
		info.accepted.Store(true)
	case e.Cause == authn.Unmapped && !info.accepted.Load():
		// The certificate has never mapped to a principal on this connection. Keep the connection
		// open, because the client may be a proxy that also forwards calls with bearer tokens.
	default:
		// The certificate was rejected. Close the connection, because the client must reconnect to
		// present a renewed certificate.
		info.disconnect()
	}
	return principal, err
}

// reauthenticatingRegistrar registers a service so that its streams verify the client's credential
// again on each request. It is used for the reflection service. When a credential is revoked, the
// broker ends that client's worker streams, but it cannot end reflection streams.
type reauthenticatingRegistrar struct {
	limitedRegistrar
	guard authenticator
}

func (r reauthenticatingRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	out := *desc
	out.Streams = slices.Clone(desc.Streams)
	for i, s := range desc.Streams {
		out.Streams[i].Handler = func(srv any, stream grpc.ServerStream) error {
			return s.Handler(srv, reauthenticatingStream{stream, r.guard})
		}
	}
	r.limitedRegistrar.RegisterService(&out, impl)
}

type reauthenticatingStream struct {
	grpc.ServerStream
	guard authenticator
}

func (s reauthenticatingStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.guard.Required() {
		_, err = s.guard.require(s.guard.withResult(s.Context()))
	}
	return err
}

// clientCertificateInfo is the credentials.AuthInfo of a connection with a client certificate.
// The Gateway also uses it for every call over TLS, but sets only TLSInfo.
type clientCertificateInfo struct {
	credentials.TLSInfo
	// accepted is set once the certificate has authenticated a call on this connection.
	accepted *atomic.Bool
	// disconnect closes the connection after a second, which lets pending responses be sent.
	disconnect func()
}

// serverTLS attaches a clientCertificateInfo to each connection that presents a client certificate.
type serverTLS struct {
	credentials.TransportCredentials
}

func (s serverTLS) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := s.TransportCredentials.ServerHandshake(raw)
	if t, ok := info.(credentials.TLSInfo); ok && len(t.State.PeerCertificates) > 0 {
		info = clientCertificateInfo{t, new(atomic.Bool), sync.OnceFunc(func() { time.AfterFunc(time.Second, func() { _ = raw.Close() }) })}
	}
	return conn, info, err
}
