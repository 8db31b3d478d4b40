// Package connlimit limits the connections of a gRPC server and the memory that their buffers use.
//
// grpc-go has no such limit. On every stream, it can buffer a partly received request and an unread
// response indefinitely. A Limiter counts those bytes and closes connections when the total is too
// large. Unauthenticated connections have a separate budget, so they cannot cause an authenticated
// connection to be closed.
package connlimit

import (
	"context"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// anonymousBytes is the budget of all connections that have not authenticated an RPC yet.
	anonymousBytes = 32 << 20
	// handshakeBytes is the estimated memory use of one unauthenticated connection. At this size,
	// 512 connections fit in anonymousBytes.
	handshakeBytes = 64 << 10
	// A new connection waits for one of maxHandshakes slots before its handshake, so that a burst of
	// connections does not exceed anonymousBytes. While it waits, it counts as only queuedBytes.
	// After maxHandshakeWait, it proceeds without a slot. A connection keeps its slot until it
	// authenticates, but for at most handshakeSlotTime.
	maxHandshakes, queuedBytes          = 192, 8 << 10
	maxHandshakeWait, handshakeSlotTime = 5 * time.Second, time.Second
	// maxReads is how many RPCs Stream.WaitToRead allows to read stored payloads at the same time.
	maxReads = 2
	// stallTimeout is how long a client may transfer no data before it counts as stalled. If a
	// stalled client delays a shutdown or other clients' claims, the server closes its connection.
	stallTimeout = 2 * time.Second
	// maxDrainTime distinguishes a slow client from a stalled one. A client is stalled if, at its
	// current rate, it would need longer than this to read its pending responses.
	maxDrainTime = 30 * time.Second
)

// Cause is the reason why a Limiter closed a connection. It is used as a metric label.
type Cause string

// The causes are described in docs/reference/metrics.md.
const (
	CauseUnauthenticated Cause = "unauthenticated"
	CauseBufferBytes     Cause = "max_buffer_bytes"
	CauseConnections     Cause = "max_client_connections"
	CauseShutdown        Cause = "shutdown"
)

// Config configures a Limiter. All fields are required.
type Config struct {
	// MaxBytes limits the buffered requests and responses of all authenticated connections.
	MaxBytes int64
	// MaxConnections limits the number of authenticated connections.
	MaxConnections int
	// Closed is called for each connection that the Limiter closes. It must not call the Limiter.
	Closed func(client net.Addr, cause Cause)
	Now    func() time.Time
}

// Limiter enforces the limits of one gRPC server. Install it with [Limiter.ServerOptions].
type Limiter struct {
	cfg        Config
	reads      chan struct{} // semaphore for Stream.WaitToRead
	handshakes chan struct{} // semaphore for new connections
	// uploadBytes limits the total size of the large unary requests that are being received. Its
	// capacity is half of MaxBytes. See Stream.reserve.
	uploadBytes *semaphore.Weighted

	// mu guards the fields below, and also the fields of conn and Stream whose comments say so.
	mu                       sync.Mutex
	anonymous, authenticated budget
	// responsesSent is closed when WaitForReaders may return. It is nil if no call is waiting.
	responsesSent chan struct{}
}

// budget is a group of connections that share a limit in bytes.
type budget struct {
	conns       map[*conn]struct{}
	used, limit int64
	unsent      int64 // the part of used that responses occupy
	cause       Cause
}

// New returns a Limiter without connections.
func New(cfg Config) *Limiter {
	return &Limiter{
		cfg:           cfg,
		reads:         make(chan struct{}, maxReads),
		handshakes:    make(chan struct{}, maxHandshakes),
		uploadBytes:   semaphore.NewWeighted(cfg.MaxBytes / 2),
		anonymous:     budget{conns: map[*conn]struct{}{}, limit: anonymousBytes, cause: CauseUnauthenticated},
		authenticated: budget{conns: map[*conn]struct{}{}, limit: cfg.MaxBytes, cause: CauseBufferBytes},
	}
}

// Usage returns the number of authenticated connections and the bytes that they have buffered.
func (l *Limiter) Usage() (connections int, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.authenticated.conns), l.authenticated.used
}

// WaitForReaders blocks until ctx ends or unsent responses use at most half of MaxBytes. Call it
// before producing a large response, so that clients on a slow network can catch up.
//
// After two seconds, WaitForReaders stops waiting and closes the connections of clients that read
// too slowly, largest backlog first. It returns as soon as unsent responses use at most half of
// MaxBytes or no such client is left.
func (l *Limiter) WaitForReaders(ctx context.Context) {
	l.mu.Lock()
	if !l.congested() {
		l.mu.Unlock()
		return
	}
	if l.responsesSent == nil {
		l.responsesSent = make(chan struct{})
	}
	sent := l.responsesSent
	// For each connection, compute the value that its sent counter must reach during the wait. A
	// connection that falls short of this target counts as stalled.
	targets := map[*conn]int64{}
	for c := range l.authenticated.conns {
		if c.unsent > 0 {
			targets[c] = c.sent + c.unsent/int64(maxDrainTime/stallTimeout)
		}
	}
	l.mu.Unlock()
	select {
	case <-sent:
	case <-ctx.Done():
	case <-time.After(stallTimeout):
		l.mu.Lock()
		defer l.mu.Unlock()
		stalledBytes := func(c *conn) float64 {
			if c.sent >= targets[c] {
				return 0
			}
			return float64(c.unsent)
		}
		for l.congested() {
			c := l.authenticated.highest(stalledBytes)
			if stalledBytes(c) == 0 {
				return
			}
			c.evict(CauseBufferBytes)
		}
	}
}

func (l *Limiter) congested() bool { return l.authenticated.unsent > l.authenticated.limit/2 }

// CloseStalled keeps clients from delaying a shutdown. It runs until ctx ends. Every two seconds,
// it closes each connection that transferred no data in that period and has no RPC that the server
// is working on. Before returning, it closes all unauthenticated connections, so that
// grpc.Server.Stop does not wait for their handshakes.
func (l *Limiter) CloseStalled(ctx context.Context) {
	for ctx.Err() == nil {
		since := l.cfg.Now()
		select {
		case <-time.After(stallTimeout):
		case <-ctx.Done():
		}
		l.mu.Lock()
		for c := range l.anonymous.conns {
			if ctx.Err() != nil || c.stalled(since) {
				c.evict(CauseShutdown)
			}
		}
		for c := range l.authenticated.conns {
			if ctx.Err() == nil && c.stalled(since) {
				c.evict(CauseShutdown)
			}
		}
		l.mu.Unlock()
	}
}

// enforce closes connections until b is within its limit, starting with the highest byteSeconds
// (buffer size times age). A stalled client has old buffers, so it is normally closed before an
// active client with a large request.
func (l *Limiter) enforce(b *budget) {
	for b.used > b.limit {
		now := l.cfg.Now()
		b.highest(func(c *conn) float64 { return c.byteSeconds(now) }).evict(b.cause)
	}
}

// promote moves c to the authenticated budget. If that exceeds MaxConnections, it closes the
// connection that has been idle longest, or c if no connection is idle.
func (l *Limiter) promote(c *conn) {
	if len(l.authenticated.conns) >= l.cfg.MaxConnections {
		victim := c
		for other := range l.authenticated.conns {
			if other.idle() && (victim == c || other.lastData.Before(victim.lastData)) {
				victim = other
			}
		}
		victim.evict(CauseConnections)
		if victim == c {
			return
		}
	}
	used, unsent := c.used-handshakeBytes, c.unsent
	c.leaveBudget()
	c.budget = &l.authenticated
	c.budget.conns[c] = struct{}{}
	c.add(used, unsent)
}

// highest returns the connection with the highest score. The budget must not be empty.
func (b *budget) highest(score func(*conn) float64) *conn {
	var best *conn
	var bestScore float64
	for c := range b.conns {
		if s := score(c); best == nil || s > bestScore {
			best, bestScore = c, s
		}
	}
	return best
}
