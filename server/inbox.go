package server

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"
)

// maxInboxConnections caps Config.MaxClientConnections on the inbox listener, to bound the memory
// that request headers use. An unauthenticated client can send the maximum header size on each
// connection. If the header consists of short fields, it takes twenty times that size in memory
// once parsed.
const maxInboxConnections = 1024

// newInbox returns the HTTP server for webhook sources. It serves nothing else (IN1).
func (s *Server) newInbox() *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	limiter := newInboxLimiter(min(s.cfg.MaxClientConnections, maxInboxConnections), s.cfg.bufferLimit(), s.cfg.Logger)
	return &http.Server{
		Handler: limiter.wrap(s.relay), ConnContext: limiter.accept, ConnState: limiter.changed,
		Protocols: &protocols, MaxHeaderBytes: 16 << 10,
		ReadHeaderTimeout: 10 * time.Second, ReadTimeout: 30 * time.Second, WriteTimeout: time.Minute, IdleTimeout: 2 * time.Minute,
		ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
	}
}

func (s *Server) serveInbox(lis net.Listener) error {
	if config := s.authn.TLSConfig("http/1.1"); config != nil {
		lis = tls.NewListener(lis, config)
	}
	if err := s.inbox.Serve(lis); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// inboxLimiter bounds the connections of the inbox listener and the bytes of their request bodies.
//
// A webhook's signature can be verified only after the whole body has arrived, so an
// unauthenticated client can hold a connection and buffer space. If new requests waited for those
// resources, slow clients could block valid ones. The limiter instead closes the connections that
// have been idle or receiving for longest. It never closes a connection whose request is complete
// and being handled.
type inboxLimiter struct {
	maxConns int
	maxBytes int64
	log      *slog.Logger

	// mu guards the fields below, and the bytes and complete fields of every inboxConn.
	mu    sync.Mutex
	conns map[net.Conn]*list.Element
	// order holds each *inboxConn, sorted by when its http.ConnState last changed, oldest first.
	order list.List
	bytes int64
}

type inboxConn struct {
	net.Conn
	// bytes is the number of bytes read so far from the body of the current request.
	bytes    int64
	complete bool
}

type inboxConnKey struct{}

func newInboxLimiter(maxConns int, maxBytes int64, log *slog.Logger) *inboxLimiter {
	return &inboxLimiter{maxConns: maxConns, maxBytes: maxBytes, log: log, conns: map[net.Conn]*list.Element{}}
}

// accept implements http.Server.ConnContext.
func (l *inboxLimiter) accept(ctx context.Context, nc net.Conn) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &inboxConn{Conn: nc}
	if l.conns[nc] = l.order.PushBack(c); len(l.conns) > l.maxConns {
		// This closes c itself if every other connection has a request that is being handled.
		l.closeOldest(ctx, "connections", 0)
	}
	return context.WithValue(ctx, inboxConnKey{}, c)
}

// changed is the http.Server.ConnState hook.
func (l *inboxLimiter) changed(nc net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e := l.conns[nc]; e != nil && state == http.StateClosed {
		l.remove(e)
	} else if e != nil {
		l.order.MoveToBack(e)
	}
}

// remove stops counting a connection. l.mu must be held.
func (l *inboxLimiter) remove(e *list.Element) {
	c := l.order.Remove(e).(*inboxConn)
	delete(l.conns, c.Conn)
	c.bytes, l.bytes = 0, l.bytes-c.bytes
}

// closeOldest closes the connection that has gone longest without a state change, among those that
// have read at least minBytes of a request body. It skips connections whose request is complete and
// being handled. l.mu must be held.
func (l *inboxLimiter) closeOldest(ctx context.Context, limit string, minBytes int64) {
	for e := l.order.Front(); e != nil; e = e.Next() {
		if c := e.Value.(*inboxConn); !c.complete && c.bytes >= minBytes {
			l.remove(e)
			raw := c.Conn
			if t, ok := raw.(*tls.Conn); ok {
				raw = t.NetConn() // closing a TLS connection can block while it sends an alert
			}
			// Log at debug level, because any client could otherwise flood the log.
			l.log.DebugContext(ctx, "closed an inbox connection to stay within a limit", "peer", raw.RemoteAddr(), "limit", limit)
			_ = raw.Close()
			return
		}
	}
}

// wrap returns a handler that counts the bytes read from each request body toward l.maxBytes. The
// bytes are released when next returns.
func (l *inboxLimiter) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		c := ctx.Value(inboxConnKey{}).(*inboxConn)
		defer func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			c.complete, c.bytes, l.bytes = false, 0, l.bytes-c.bytes
		}()
		counted := *r // copy r, because net/http inspects r.Body after the handler returns
		counted.Body = countedBody{r.Body, func(n int, last bool) error { return l.received(ctx, c, n, last) }}
		next.ServeHTTP(w, &counted)
	})
}

// received records that n more bytes of a request body have arrived on c; last marks the end of the
// body. If the total for all connections exceeds l.maxBytes, received closes connections, possibly
// including c. It returns an error if c has been closed.
func (l *inboxLimiter) received(ctx context.Context, c *inboxConn, n int, last bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns[c.Conn] != nil {
		c.bytes, l.bytes = c.bytes+int64(n), l.bytes+int64(n)
	}
	// This loop terminates because the total was within the limit before the n bytes were added.
	// At worst, closeOldest closes c itself, which subtracts all of c's bytes from the total.
	for l.bytes > l.maxBytes {
		l.closeOldest(ctx, "buffer_bytes", 1)
	}
	if l.conns[c.Conn] == nil {
		return net.ErrClosed
	}
	c.complete = last
	return nil
}

// countedBody wraps a request body and reports the size of each read to the received callback. If
// the callback returns an error, the read fails.
type countedBody struct {
	io.ReadCloser
	received func(n int, last bool) error
}

func (b countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if refused := b.received(n, errors.Is(err, io.EOF)); refused != nil {
		return 0, refused
	}
	return n, err
}
