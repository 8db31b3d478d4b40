package httpapi

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

// maxInboxConnections caps Config.MaxConnections on the inbox listener, to bound the memory that
// request headers use. An unauthenticated client can send the maximum header size on each
// connection. If the header consists of short fields, it takes twenty times that size in memory
// once parsed.
const maxInboxConnections = 1024

// NewInbox returns the listener for webhooks, which serves nothing but sources. verifies reports
// whether a request is for a source that verifies a secret. Such a request needs no check of its Host
// header, which a local proxy passes on, because DNS rebinding does not reveal the secret.
//
// A webhook's signature can be verified only after the whole body has arrived, so an
// unauthenticated client can hold a connection and buffer space. If new requests waited for those
// resources, slow clients could block valid ones. The inbox instead closes the connections that
// have been idle or receiving for longest, at the source that holds most. It never closes a
// connection whose request is complete and being handled.
func NewInbox(sources http.Handler, verifies func(*http.Request) bool, cfg Config) *Listener {
	cfg.MaxConnections = min(cfg.MaxConnections, maxInboxConnections)
	// Log at debug level, because any client could otherwise flood the log.
	s := newListener(cfg, slog.LevelDebug)
	s.guard = func(addr net.Addr, next http.Handler) http.Handler {
		guarded := s.GuardHost(addr, next)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if verifies(r) {
				next.ServeHTTP(w, r)
			} else {
				guarded.ServeHTTP(w, r)
			}
		})
	}
	s.http.ErrorLog = slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug)
	s.http.ConnContext = s.limits.acceptWebhook
	s.http.ReadTimeout = 30 * time.Second
	s.http.WriteTimeout = time.Minute
	s.http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := connOf(r.Context())
		defer s.limits.endWebhook(c)
		counted := *r // copy r, because net/http inspects r.Body after the handler returns
		counted.Body = &webhookBody{ReadCloser: r.Body, limits: s.limits, conn: c, source: &auth.Principal{Name: r.URL.Path}}
		sources.ServeHTTP(w, &counted)
	})
	return s
}

// acceptWebhook admits a new connection. It closes that connection if the limit is reached and all
// the others are being handled.
func (l *limiter) acceptWebhook(ctx context.Context, nc net.Conn) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	ctx = l.add(ctx, l.admitted, nc)
	if len(l.admitted) > l.cfg.MaxConnections {
		l.shed(share.Victim(l.holdings(func(c *conn) (int64, bool) { return 1, c.handling })).Item, grpcapi.LimitConnections)
	}
	return ctx
}

func (l *limiter) endWebhook(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.principal = nil
	c.handling = false
	l.setBuffered(c, 0)
}

// webhookBody counts the bytes of a request body toward MaxBufferBytes as they arrive.
type webhookBody struct {
	io.ReadCloser
	limits *limiter
	conn   *conn
	// source is named after the request's path. Only a configured source reads a body, so a sender
	// cannot invent names.
	source    *auth.Principal
	unmetered bool
}

// Unmeter stops counting, for a source that keeps none of the remaining bytes.
func (b *webhookBody) Unmeter() { b.unmetered = true }

func (b *webhookBody) Read(p []byte) (int, error) {
	l, c := b.limits, b.conn
	l.mu.Lock()
	c.principal = b.source
	l.mu.Unlock()
	n, err := b.ReadCloser.Read(p)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.admitted[c.Conn] != nil && !b.unmetered {
		l.setBuffered(c, c.buffered+int64(n))
		l.makeRoom() // may close c
	}
	if l.admitted[c.Conn] == nil {
		return 0, net.ErrClosed
	}
	c.handling = errors.Is(err, io.EOF)
	return n, err
}
