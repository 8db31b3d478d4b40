package httpapi

import (
	"context"
	"net/http"

	"github.com/queuebox/queuebox/server/auth"
)

const (
	// consoleAction names console requests in the audit log.
	consoleAction = "Console"
	// maxConsoleBytes limits the body of a console request.
	maxConsoleBytes = 1 << 20
)

// serveConsole applies the API's limits on bodies and responses to a request for the console.
func (s *Server) serveConsole(rw http.ResponseWriter, r *http.Request) {
	w := page{rw, connOf(r.Context()), &body{
		ReadCloser: r.Body, ctx: r.Context(), limits: s.limits, rpc: consoleAction, limit: maxConsoleBytes,
		announced: min(r.ContentLength, maxConsoleBytes), reject: func(err error) error { return err },
	}}
	defer w.release()
	r.Body = w.body
	s.console.ServeHTTP(w, r)
}

// Admit accounts a console request to its user. Until then, the request's body may have only 16
// KiB. If the page reads stored payloads, Admit waits for its turn, which lasts until the response
// is written. The console must respond with the error, if there is one.
func (s *Server) Admit(r *http.Request, user *auth.Principal, readsPayloads bool) error {
	if !s.cfg.Authenticator.Required() {
		user = nil
	}
	if err := s.limits.admit(r.Context(), r, user, consoleAction); err != nil || !readsPayloads {
		return err
	}
	ctx, cancel := context.WithCancel(r.Context())
	connOf(ctx).endRead = cancel
	return s.gateway.WaitToRead(ctx, user, consoleAction)
}

// page is the http.ResponseWriter of a console request.
type page struct {
	http.ResponseWriter
	conn *conn
	body *body
}

func (w page) Write(data []byte) (int, error) {
	defer w.body.limits.sending(w.conn, int64(len(data)))()
	w.release()
	return w.ResponseWriter.Write(data)
}

// Unwrap supports http.ResponseController.
func (w page) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w page) release() {
	w.body.release()
	if w.conn.endRead != nil {
		w.conn.endRead()
		w.conn.endRead = nil
	}
}
