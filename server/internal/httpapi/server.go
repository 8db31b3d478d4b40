// Package httpapi serves the unary RPCs over HTTP with the Connect protocol, and hosts the web
// console on the same listener. It calls the handlers of package grpcapi through a
// [grpcapi.Gateway], so a new RPC needs no code here. See docs/reference/http.md.
//
// The package also runs the separate listener on which the relay receives webhooks.
package httpapi

import (
	"context"
	_ "embed"
	"log"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

const (
	maxHeaderBytes = 16 << 10
	// maxHeaderFields limits the number of header fields. maxHeaderBytes alone is not enough, because
	// short fields take twenty times their size in memory.
	maxHeaderFields = 100
	// headerTimeout limits the time for the TLS handshake, and the time to read the headers of a
	// request.
	headerTimeout = 10 * time.Second
	// transferTimeout limits the time to receive a request, and to send the response of an RPC.
	transferTimeout = time.Minute
	// requestTimeout limits the total time to handle a request and write its response. It exceeds
	// the longest wait that a request may ask for.
	requestTimeout = 7 * time.Minute
	idleTimeout    = 2 * time.Minute

	// The API, not the console, serves every path with one of these prefixes, even an unknown path.
	rpcPrefix, restPrefix = "/queuebox.", "/v1/"
)

// openAPI is the description of the API, written by "make generate".
//
//go:embed openapi.json
var openAPI []byte

// Config configures a Server.
type Config struct {
	Logger *slog.Logger
	Policy grpcapi.Policy
	// Authenticator provides the listener's TLS configuration and the host names in the server's
	// certificate.
	Authenticator *authn.Authenticator
	// Hosts lists the names that the Host header may contain, in addition to IP addresses, localhost
	// and the names in the server's certificate.
	Hosts           []string
	MaxPayloadBytes int64
	// MaxBufferBytes limits the total size of unsent responses. Request bodies have a separate limit
	// of half that size, because decoding a body makes a second copy in memory.
	MaxBufferBytes int64
	// MaxConnections limits the number of connections on which a request has been authenticated.
	MaxConnections int
	// MaxConnectionAge limits the lifetime of a connection. The server closes an older connection
	// after responding to its next request. Zero means no limit.
	MaxConnectionAge time.Duration
}

// Server serves the HTTP API on one listener.
type Server struct {
	*Listener

	gateway *grpcapi.Gateway
	rpcs    map[string]rpc // by path
	console http.Handler
	origins http.CrossOriginProtection
}

// New returns a Server that is not serving yet.
func New(gateway *grpcapi.Gateway, cfg Config) *Server {
	s := &Server{Listener: newListener(cfg, slog.LevelWarn), gateway: gateway}
	s.rpcs = newRPCs(gateway)
	s.console = http.HandlerFunc(s.serveUnknown)
	s.http.Handler = http.HandlerFunc(s.route)
	s.http.ConnContext = s.limits.accept
	s.http.ReadTimeout = transferTimeout
	s.http.WriteTimeout = requestTimeout
	s.http.ErrorLog = log.New(errorLog{cfg.Logger}, "", 0)
	s.http.RegisterOnShutdown(s.limits.closeUnused)
	return s
}

// MountConsole serves h at every path that does not belong to the API. Call it before Serve.
//
// h receives only requests that passed the Host and cross-origin checks. It may write a response
// for up to seven minutes, and must pass a large one to a single Write call. It must call Admit
// once it knows the user. Each request's context carries the peer address and request id that the
// broker writes to the audit log.
func (s *Server) MountConsole(h http.Handler) { s.console = h }

// Authenticate verifies r's Authorization header or, if there is none, r's client certificate. The
// request must be one that the console handler received, or have a context derived from such a
// request. If authentication is disabled, the returned Caller has no principal.
//
// If the credential is rejected, Authenticate writes an audit record and returns a *api.Error
// with ReasonUnauthenticated. Use Report to convert this or any other error for the client.
func (s *Server) Authenticate(r *http.Request) (access.Caller, error) {
	ctx, _ := s.begin(r.Context(), r) // read the headers again, because the console may have changed them
	ctx, err := s.authenticate(ctx, r, consoleAction)
	if err != nil {
		return access.Caller{}, err
	}
	return s.gateway.Caller(ctx), nil
}

func (s *Server) authenticate(ctx context.Context, r *http.Request, action string) (context.Context, error) {
	ctx, err := s.gateway.Authenticate(ctx, action)
	if err != nil {
		return ctx, err
	}
	return ctx, s.limits.admit(ctx, r, s.gateway.Principal(ctx), action)
}

// CloseEnded closes the connections that clients with ended credentials keep busy by not sending a
// body or not reading a response. Call it periodically.
func (s *Server) CloseEnded() { s.limits.closeEnded() }

// Report converts a non-nil error to the HTTP status and broker error that the API would return. It
// logs any cause that the client must not see. The exported fields of e are safe to show to the
// client. If ctx has ended, e.Reason may be empty.
func (s *Server) Report(ctx context.Context, err error) (httpStatus int, e *api.Error) {
	code, e := s.gateway.Report(ctx, err)
	return statusOf(code, e.Reason, e.Field), e
}

func (s *Server) begin(ctx context.Context, r *http.Request) (_ context.Context, requestID string) {
	return s.gateway.Begin(ctx, connOf(ctx).RemoteAddr(), r.TLS, r.Header.Values)
}

// route dispatches a request. It does not use http.ServeMux, which would redirect a path whose
// queue name contains "//" or "..".
func (s *Server) route(w http.ResponseWriter, r *http.Request) {
	ctx, id := s.begin(r.Context(), r)
	r = r.WithContext(ctx)
	w.Header().Set("X-Request-Id", id)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if s.limits.expired(connOf(ctx)) {
		w.Header().Set("Connection", "close")
	}
	switch err := s.checkOrigin(r); {
	case err != nil:
		s.refuse(w, r, err)
	case countFields(r.Header) > maxHeaderFields:
		s.refuse(w, r, refusal(http.StatusRequestHeaderFieldsTooLarge, api.ReasonInvalidArgument,
			"the request has more than %d header fields; send fewer", maxHeaderFields))
	case strings.HasPrefix(r.URL.Path, rpcPrefix):
		s.serveRPC(w, r)
	case strings.HasPrefix(r.URL.Path, restPrefix):
		s.serveQueue(w, r)
	case r.URL.Path == "/openapi.json" && r.Method == http.MethodGet:
		w.Header().Set("Content-Type", jsonType)
		w.Header().Set("Cache-Control", "no-store")
		_, _ = w.Write(openAPI)
	default:
		s.serveConsole(w, r)
	}
}

func countFields(header http.Header) (n int) {
	for _, values := range header {
		n += len(values)
	}
	return n
}

// checkOrigin rejects cross-site browser requests. Any web page can make a browser send a
// request, even to a loopback listener. With DNS rebinding, the request appears to be same-origin,
// but its Host header contains the attacker's domain. checkOrigin therefore checks the Host header
// too.
func (s *Server) checkOrigin(r *http.Request) error {
	if err := s.cfg.checkHost(r); err != nil {
		return err
	}
	if s.origins.Check(r) != nil {
		return &api.Error{Reason: api.ReasonPermissionDenied, Message: "cross-origin browser requests are not allowed; send the request from a server"}
	}
	return nil
}

func (s *Server) serveUnknown(w http.ResponseWriter, r *http.Request) {
	s.refuse(w, r, refusal(http.StatusNotFound, api.ReasonUnimplemented,
		"unknown path %.255q; use /queuebox.v1.SERVICE/METHOD or /v1/queues/QUEUE/messages, or upgrade the server", r.URL.Path))
}

// errorLog receives the log output of net/http.
type errorLog struct{ *slog.Logger }

func (l errorLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level := slog.LevelError
	if strings.Contains(text, "TLS handshake error") {
		level = slog.LevelDebug // any client could otherwise flood the log
	}
	l.Log(context.Background(), level, "HTTP server error", "error", text)
	return len(line), nil
}
