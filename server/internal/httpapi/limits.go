package httpapi

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi"
)

const (
	// maxAnonymous limits the number of connections on which no request has been authenticated yet.
	// At the limit, the server closes the oldest of them to make room for a new connection. It
	// first waits until the oldest has been open for anonymousGrace, so that every client has time
	// to send a request.
	maxAnonymous, anonymousGrace = 256, 500 * time.Millisecond
	// Request bodies and responses of up to freeBytes do not count toward MaxBufferBytes. Small
	// requests, such as renewals and settlements, therefore never wait for memory behind large
	// ones.
	freeBytes = 16 << 10
	// A request with at most freeItems list items does not reserve them.
	freeItems = 100
	// stallTimeout is how long a body may take to arrive before it can lose its memory to another
	// principal's request.
	stallTimeout = 2 * time.Second
	// limitBodies names limiter.bodies in the log and metrics.
	limitBodies = "request_bytes"
)

// limiter bounds the connections of a listener and the memory of their requests and responses
// (IN1). A limit closes a connection of the principal that holds most.
type limiter struct {
	cfg *Config
	// level is the level at which to log a connection that is closed to stay within a limit.
	level  slog.Level
	now    func() time.Time
	bodies *grpcapi.Resource // bytes reserved for the bodies of API and console requests
	open   sync.WaitGroup    // connections whose goroutine is running

	// mu guards the fields below and the mutable fields of every conn.
	mu sync.Mutex
	// Admitted connections count toward MaxConnections. The API admits a connection when a request
	// on it is authenticated. The inbox admits it at once.
	anonymous, admitted map[net.Conn]*conn
	buffered            int64 // the sum over all connections
}

// conn is the state of one connection.
type conn struct {
	net.Conn
	opened time.Time
	state  http.ConnState
	// since orders connections for eviction: the earliest is closed first. It equals opened until
	// the connection is admitted. After that, it is reset at every state change and at the start of
	// every response or body larger than freeBytes.
	since time.Time
	// buffered is the size of the API response being sent, or of the webhook received so far.
	buffered int64
	// handling is set while a completely received webhook is being handled. No limit closes the
	// connection during that time.
	handling bool
	// principal made the latest authenticated request. In the inbox, it stands for the source whose
	// request is in progress.
	principal *auth.Principal
	// These fields describe the API or console request in progress.
	authenticated bool
	receiving     bool  // its body is incomplete
	reserved      int64 // its part of limiter.bodies
	ended         bool  // the last closeEnded found it waiting for the client with an ended credential
	// endRead, if set, ends a console request's turn to read payloads. Only the handler uses it.
	endRead context.CancelFunc
}

type connKey struct{}

func connOf(ctx context.Context) *conn { return ctx.Value(connKey{}).(*conn) }

func newLimiter(cfg *Config, level slog.Level) *limiter {
	return &limiter{
		cfg: cfg, level: level, bodies: grpcapi.NewResource(limitBodies, cfg.MaxBufferBytes/2, cfg.Policy),
		anonymous: map[net.Conn]*conn{}, admitted: map[net.Conn]*conn{},
		now: time.Now, //nolint:forbidigo // measures intervals only; never compared with a stored time
	}
}

// accept registers a new connection. At the maxAnonymous limit, it first waits for room. Waiting
// blocks the server's accept loop, so further connections stay in the kernel's backlog.
func (l *limiter) accept(ctx context.Context, nc net.Conn) context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.anonymous) >= maxAnonymous {
		if c := oldest(l.anonymous); l.now().Sub(c.since) >= anonymousGrace {
			l.evict(c)
			break
		}
		l.mu.Unlock()
		<-time.After(anonymousGrace / 50)
		l.mu.Lock()
	}
	return l.add(ctx, l.anonymous, nc)
}

// add registers a connection in l.anonymous or l.admitted. It requires l.mu.
func (l *limiter) add(ctx context.Context, conns map[net.Conn]*conn, nc net.Conn) context.Context {
	l.open.Add(1)
	conns[nc] = &conn{Conn: nc, opened: l.now(), since: l.now()}
	return context.WithValue(ctx, connKey{}, conns[nc])
}

// changed implements http.Server.ConnState.
func (l *limiter) changed(nc net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if state == http.StateClosed || state == http.StateHijacked {
		delete(l.anonymous, nc)
		delete(l.admitted, nc)
		l.open.Done()
	} else if c := l.admitted[nc]; c != nil {
		c.state = state
		c.since = l.now()
		c.authenticated = false
		c.receiving = false
		c.ended = false
	} else if c := l.anonymous[nc]; c != nil {
		c.state = state
	}
}

// admit records that p has authenticated r. If that exceeds MaxConnections, admit closes a
// connection of the principal that has most, or returns an error if it should be r's.
func (l *limiter) admit(ctx context.Context, r *http.Request, p *auth.Principal, action string) error {
	c := connOf(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	c.principal = p
	c.authenticated = true
	c.receiving = r.ContentLength != 0
	if l.anonymous[c.Conn] == nil {
		return nil // already admitted, or closed
	}
	if len(l.admitted) >= l.cfg.MaxConnections {
		holdings := []holding{{Item: c, Owner: p.Owner(), Size: 1}}
		for _, other := range l.admitted {
			rank := share.ConnectionRank(other.state == http.StateIdle, l.now().Sub(other.since).Seconds())
			holdings = append(holdings, holding{Item: other, Owner: other.principal.Owner(), Size: 1, Rank: rank})
		}
		victim := share.Victim(holdings).Item
		if victim == c {
			l.cfg.Policy.Refused(ctx, p, action, grpcapi.LimitConnections)
			return grpcapi.LimitError(p, grpcapi.LimitConnections, "raise --max-client-connections")
		}
		l.shed(victim, grpcapi.LimitConnections) //nolint:contextcheck // ctx belongs to another client
	}
	delete(l.anonymous, c.Conn)
	l.admitted[c.Conn] = c
	return nil
}

type holding = share.Holding[*conn]

// holdings lists the admitted connections that hold some of a resource, ranking the oldest highest.
// It requires l.mu.
func (l *limiter) holdings(held func(*conn) (size int64, pinned bool)) (out []holding) {
	now := l.now()
	for _, c := range l.admitted {
		if size, pinned := held(c); size > 0 {
			out = append(out, holding{Item: c, Owner: c.principal.Owner(), Size: size, Rank: now.Sub(c.since).Seconds(), Pinned: pinned})
		}
	}
	return out
}

func (l *limiter) expired(c *conn) bool {
	return l.cfg.MaxConnectionAge > 0 && l.now().Sub(c.opened) >= l.cfg.MaxConnectionAge
}

// sending counts a response of n bytes toward MaxBufferBytes until the caller calls done. If the
// response does not fit, sending closes connections, possibly including c.
func (l *limiter) sending(c *conn, n int64) (done func()) {
	if n <= freeBytes {
		return func() {}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.admitted[c.Conn] != nil {
		c.since = l.now()
		l.setBuffered(c, n)
		l.makeRoom()
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.setBuffered(c, 0)
	}
}

// makeRoom closes connections until the buffered bytes fit in MaxBufferBytes, starting with the
// oldest transfer of the principal that holds most. One transfer may exceed the limit on its own.
// It requires l.mu.
func (l *limiter) makeRoom() {
	for l.buffered > l.cfg.MaxBufferBytes {
		holdings := l.holdings(func(c *conn) (int64, bool) { return c.buffered, c.handling })
		slow := share.Victim(holdings)
		if slow == nil || len(holdings) == 1 {
			return
		}
		l.shed(slow.Item, grpcapi.LimitBuffers)
	}
}

// displaceUploads frees n bytes for the body of c, by closing the stalled uploads of principals that
// hold more than c's would.
func (l *limiter) displaceUploads(c *conn, n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for freed := int64(0); freed < n && c.reserved == 0; {
		holdings := l.holdings(func(c *conn) (int64, bool) { return c.reserved, !c.receiving || l.now().Sub(c.since) < stallTimeout })
		victim := share.Victim(append(holdings, holding{Item: c, Owner: c.principal.Owner(), Size: n, Rank: math.Inf(1)}))
		if victim.Item == c {
			return
		}
		freed += victim.Size
		l.shed(victim.Item, limitBodies)
	}
}

// closeEnded closes the connections whose request waits for the client although its credential has
// ended. It does so when it finds a request in that state for the second time, which lets a working
// client finish.
func (l *limiter) closeEnded() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.admitted {
		ended := (c.receiving || c.buffered > 0) && c.principal.Ended(l.now())
		if ended && c.ended {
			l.shed(c, grpcapi.LimitCredential)
		}
		c.ended = ended
	}
}

// setBuffered requires l.mu.
func (l *limiter) setBuffered(c *conn, n int64) {
	l.buffered += n - c.buffered
	c.buffered = n
}

// closeUnused closes the connections that have sent no request. Browsers open such connections in
// advance, and http.Server.Shutdown would wait five seconds for them.
func (l *limiter) closeUnused() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.anonymous {
		if c.state == http.StateNew {
			l.evict(c)
		}
	}
}

func (l *limiter) closeAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conns := range []map[net.Conn]*conn{l.anonymous, l.admitted} {
		for _, c := range conns {
			l.evict(c)
		}
	}
}

// shed closes c to stay within the named limit. It requires l.mu.
func (l *limiter) shed(c *conn, limit string) {
	l.cfg.Logger.Log(context.Background(), l.level, "closed a client connection to stay within a limit", "peer", c.RemoteAddr().String(), "limit", limit)
	if c.principal != nil {
		l.cfg.Policy.Refused(context.Background(), c.principal, grpcapi.ActionClose, limit)
	}
	l.evict(c)
}

// evict closes c. It requires l.mu.
func (l *limiter) evict(c *conn) {
	delete(l.anonymous, c.Conn)
	delete(l.admitted, c.Conn)
	l.setBuffered(c, 0)
	raw := c.Conn
	if t, ok := raw.(*tls.Conn); ok {
		raw = t.NetConn() // closing a TLS connection can block while it sends an alert
	}
	_ = raw.Close()
}

func oldest(conns map[net.Conn]*conn) (found *conn) {
	for _, c := range conns {
		if found == nil || c.since.Before(found.since) {
			found = c
		}
	}
	return found
}

// body limits the size of a request body, and reserves memory for it once it exceeds freeBytes.
type body struct {
	io.ReadCloser
	ctx    context.Context //nolint:containedctx // Read has no context parameter
	limits *limiter
	rpc    string
	// announced is the Content-Length, or -1 if it is unknown.
	announced, limit int64
	// reject logs and counts the call as failed, and returns the Connect error to send to the client.
	reject func(error) error

	read int64
	free func() // set while memory is reserved
}

func (b *body) Read(p []byte) (int, error) {
	if b.read > freeBytes && b.free == nil {
		if err := b.reserve(); err != nil {
			return 0, b.reject(err)
		}
	}
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.update(func(c *conn) { c.receiving = false })
	}
	b.read += int64(n)
	switch {
	case b.read > b.limit:
		return 0, b.reject(tooLarge(b.limit))
	case err != nil && !errors.Is(err, io.EOF):
		return 0, b.reject(invalid(wholeRequest, "ended after %d bytes, or took longer than %v to arrive; nothing changed; send it again", b.read, transferTimeout))
	}
	return n, err
}

// reserve waits for memory for the whole body. If concurrent requests reserved memory as their
// bytes arrived, they could use it all up with partial bodies and deadlock.
func (b *body) reserve() (err error) {
	n := b.announced
	if n < 0 {
		n = b.limit
	}
	c := connOf(b.ctx)
	var p *auth.Principal
	var authenticated bool
	b.update(func(c *conn) { p, authenticated = c.principal, c.authenticated })
	if !authenticated {
		return tooLarge(freeBytes)
	}
	defer time.AfterFunc(stallTimeout, func() { b.limits.displaceUploads(c, n) }).Stop()
	if b.free, err = b.limits.bodies.Acquire(b.ctx, p, b.rpc, n); err == nil {
		b.update(func(c *conn) {
			c.reserved = n
			c.since = b.limits.now()
		})
	}
	return err
}

func (b *body) release() {
	if b.free != nil {
		b.update(func(c *conn) { c.reserved = 0 })
		b.free()
		b.free = nil
	}
}

// update calls f with the request's connection, holding the limiter's lock.
func (b *body) update(f func(*conn)) {
	b.limits.mu.Lock()
	defer b.limits.mu.Unlock()
	f(connOf(b.ctx))
}

func tooLarge(limit int64) error {
	return api.InvalidField(api.ReasonPayloadTooLarge, wholeRequest,
		"is larger than %d bytes; send less data in each request, or raise --max-payload-bytes", limit)
}
