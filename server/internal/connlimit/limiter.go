// Package connlimit limits the connections of a gRPC server and the memory that their buffers use.
//
// grpc-go has no such limit. On every stream, it can buffer a partly received request and an unread
// response indefinitely. A Limiter counts those bytes and closes connections when the total is too
// large. Unauthenticated connections have a separate budget, so they cannot cause an authenticated
// connection to be closed. Authenticated connections and their buffers are accounted by [Owner],
// and a limit always closes a connection of the owner that holds most.
package connlimit

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/share"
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
	// stallTimeout is how long a client may transfer no data before it counts as stalled. If a
	// stalled client delays a shutdown or its owner's claims, the server closes its connection.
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
	CauseCredential      Cause = "credential_ended" //nolint:gosec // a label
)

// Owner is the authenticated caller of an RPC.
type Owner interface {
	// Owner returns the name under which the caller's connections and buffers are accounted.
	Owner() string
	// Ended reports whether the caller's credential is no longer valid.
	Ended(now time.Time) bool
}

// Config configures a Limiter. All fields are required.
type Config struct {
	// MaxBytes limits the buffered requests and responses of all authenticated connections.
	MaxBytes int64
	// MaxConnections limits the number of authenticated connections.
	MaxConnections int
	// Closed is called for each connection that the Limiter closes, with the name of the owner that
	// it was closed for. It must not call the Limiter.
	Closed func(client net.Addr, owner string, cause Cause)
	Now    func() time.Time
}

// Limiter enforces the limits of one gRPC server. Install it with [Limiter.ServerOptions].
type Limiter struct {
	cfg        Config
	handshakes chan struct{} // semaphore for new connections
	// uploadBytes limits the total size of the large unary requests that are being received. Its
	// capacity is half of MaxBytes. See Stream.reserve.
	uploadBytes *share.Pool

	// mu guards the fields below, and also the fields of conn and Stream whose comments say so.
	mu                       sync.Mutex
	anonymous, authenticated budget
	// unsent holds the bytes of each owner's unsent responses, if there are any.
	unsent map[string]int64
	// responsesSent has a channel for each owner that is in WaitForReaders. The channel is closed when
	// the wait may end.
	responsesSent map[string]chan struct{}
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
		unsent:        map[string]int64{},
		responsesSent: map[string]chan struct{}{},
		handshakes:    make(chan struct{}, maxHandshakes),
		uploadBytes:   share.NewPool(cfg.MaxBytes / 2),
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

// WaitForReaders blocks while the owner is congested, or until ctx ends. Call it before producing a
// large response for the owner, so that its clients on a slow network can catch up.
//
// After two seconds, WaitForReaders stops waiting and closes the owner's connections that read too
// slowly, largest backlog first, until the owner is not congested or no such connection is left.
func (l *Limiter) WaitForReaders(ctx context.Context, owner string) {
	l.mu.Lock()
	if !l.congested(owner) {
		l.mu.Unlock()
		return
	}

	if l.responsesSent[owner] == nil {
		l.responsesSent[owner] = make(chan struct{})
	}
	sent := l.responsesSent[owner]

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

		stalledBytes := func(c *conn) (n float64) {
			for _, s := range c.streams {
				if s.owner == owner && c.sent < targets[c] {
					n += float64(s.unsent)
				}
			}
			return n
		}
		for l.congested(owner) {
			c := l.authenticated.highest(stalledBytes)
			if stalledBytes(c) == 0 {
				return
			}
			c.evict(owner, CauseBufferBytes)
		}
	}
}

// congested reports whether unsent responses use more than half of MaxBytes, and the owner has at
// least an average part of them. A slow reader therefore delays only its own owner.
func (l *Limiter) congested(owner string) bool {
	b := &l.authenticated
	return b.unsent > b.limit/2 && l.unsent[owner]*int64(len(l.unsent)) >= b.unsent
}

// CloseEnded closes the connections that callers with ended credentials keep busy by not sending a
// request or not reading a response. Call it periodically. It closes a connection only if it finds
// it so twice in a row, which gives a working client time to receive its error.
func (l *Limiter) CloseEnded() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.cfg.Now()
	for c := range l.authenticated.conns {
		s := c.endedStream(now)
		if s != nil && c.ended {
			c.evict(s.owner, CauseCredential)
		}
		c.ended = s != nil
	}
}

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
				c.evict(c.owner, CauseShutdown)
			}
		}
		for c := range l.authenticated.conns {
			if ctx.Err() == nil && c.stalled(since) {
				c.evict(c.owner, CauseShutdown)
			}
		}
		l.mu.Unlock()
	}
}

// enforce closes connections until b is within its limit. Of the connections of the owner that
// holds most, it starts with the highest byteSeconds (buffer size times age). A stalled client has
// old buffers, so it is normally closed before an active client with a large request.
func (l *Limiter) enforce(b *budget) {
	for b.used > b.limit {
		now := l.cfg.Now()
		if b == &l.anonymous {
			b.highest(func(c *conn) float64 { return c.byteSeconds(now) }).evict("", b.cause)
			continue
		}
		var holdings []share.Holding[*conn]
		for c := range b.conns {
			rank := c.byteSeconds(now)
			for _, s := range c.streams {
				if s.bytes() > 0 {
					holdings = append(holdings, share.Holding[*conn]{Item: c, Owner: s.owner, Size: s.bytes(), Rank: rank})
				}
			}
		}
		victim := share.Victim(holdings)
		victim.Item.evict(victim.Owner, b.cause)
	}
}

// promote moves c to the authenticated budget as a connection of owner. If that exceeds
// MaxConnections, it closes a connection of the owner that has most, which may be c.
func (l *Limiter) promote(c *conn, owner string) {
	now := l.cfg.Now()
	if len(l.authenticated.conns) >= l.cfg.MaxConnections {
		holdings := append(make([]share.Holding[*conn], 0, 1+len(l.authenticated.conns)), share.Holding[*conn]{Item: c, Owner: owner, Size: 1})
		for other := range l.authenticated.conns {
			rank := share.ConnectionRank(other.idle(), now.Sub(other.lastData).Seconds())
			holdings = append(holdings, share.Holding[*conn]{Item: other, Owner: other.owner, Size: 1, Rank: rank})
		}
		victim := share.Victim(holdings)
		victim.Item.evict(victim.Owner, CauseConnections)
		if victim.Item == c {
			return
		}
	}
	c.owner = owner
	for _, s := range c.streams {
		s.setOwner(owner)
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
