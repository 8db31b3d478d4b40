package connlimit

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// plaintextReadBuffer is the size of the read buffer of a connection without TLS.
const plaintextReadBuffer = 16 << 10

// ServerOptions returns the options that apply the Limiter to a server that uses creds.
func (l *Limiter) ServerOptions(creds credentials.TransportCredentials) []grpc.ServerOption {
	// A conn buffers its input, so gRPC does not need to.
	return []grpc.ServerOption{grpc.Creds(limitedCredentials{creds, l}), grpc.InTapHandle(openStream), grpc.ReadBufferSize(0)}
}

// limitedCredentials wraps each connection in a conn. It does so after the TLS handshake, so that
// the conn sees decrypted HTTP/2 frames.
type limitedCredentials struct {
	credentials.TransportCredentials
	limiter *Limiter
}

func (lc limitedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	l := lc.limiter
	c := &conn{
		Conn: raw, raw: raw, limiter: l, budget: &l.anonymous, accepted: l.cfg.Now(), lastData: l.cfg.Now(),
		streams: map[uint32]*Stream{}, uploads: map[string]chan struct{}{}, in: frameScanner{skip: len(http2.ClientPreface)},
	}
	c.beginHandshake()
	secured, info, err := lc.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		_ = c.Close()
		return nil, nil, err
	}
	c.Conn = secured
	c.reader = secured
	if secured == raw {
		c.reader = bufio.NewReaderSize(raw, plaintextReadBuffer)
	}
	return c, info, nil
}

// beginHandshake counts a new connection toward the memory budget of unauthenticated connections.
// It then waits up to maxHandshakeWait for one of the maxHandshakes slots. If no slot becomes free,
// the connection proceeds without one.
func (c *conn) beginHandshake() {
	l := c.limiter
	ctx, cancel := context.WithCancel(context.Background())
	c.endHandshake = cancel
	l.mu.Lock()
	c.budget.conns[c] = struct{}{}
	c.add(queuedBytes, 0)
	l.mu.Unlock()
	select {
	case l.handshakes <- struct{}{}:
		expiry := time.AfterFunc(handshakeSlotTime, cancel)
		context.AfterFunc(ctx, func() {
			expiry.Stop()
			<-l.handshakes
		})
	case <-time.After(maxHandshakeWait):
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c.add(handshakeBytes-queuedBytes, 0)
}

// conn is a client connection that counts its buffered bytes. It reads the HTTP/2 frame headers to
// detect when a stream receives data or is closed.
type conn struct {
	net.Conn
	raw      net.Conn // the underlying connection; unlike a TLS connection, it closes without blocking
	limiter  *Limiter
	accepted time.Time
	// endHandshake releases the handshake slot, or ends the wait for one.
	endHandshake context.CancelFunc

	// Only gRPC's reader goroutine uses these fields.
	reader        io.Reader
	in            frameScanner
	lastStreamID  uint32
	lastEndStream bool    // the last HEADERS frame announced an empty body
	backlogged    bool    // usage exceeded backlogBytes when the last stream opened
	firstData     *Stream // set if the next Read returns the start of this stream's first request

	// limiter.mu guards these fields.
	budget       *budget // nil once the connection is closed
	used, unsent int64   // this connection's part of the budget's totals
	sent         int64   // total bytes of the DATA frames sent
	streams      map[uint32]*Stream
	lastData     time.Time // time of the last DATA frame in either direction
	out          frameScanner
	writing      bool
	owner        string // of the first authenticated RPC; a proxy may later send the RPCs of others
	ended        bool   // the last Limiter.CloseEnded found an endedStream
	// uploads has a semaphore for each owner's large unary requests.
	uploads map[string]chan struct{}
	// canceled lists the streams that the client reset during the current Write. gRPC cannot free
	// their buffers until that Write returns.
	canceled []*Stream
}

// localAddr lets openStream find the conn through the RPC's peer.Peer.
type localAddr struct {
	net.Addr
	conn *conn
}

func (c *conn) LocalAddr() net.Addr { return localAddr{c.raw.LocalAddr(), c} }

// Read never reads past the end of an HTTP/2 frame, so that openStream can use lastStreamID as the
// id of a new stream. gRPC calls openStream after reading the stream's headers and before reading
// the next frame, which would overwrite lastStreamID.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.reader.Read(p[:min(len(p), c.in.remaining())])
	if c.firstData != nil && n >= messagePrefix {
		c.firstData.requestSize.Store(binary.BigEndian.Uint32(p[1:]))
	}
	c.firstData = nil
	c.in.scan(p[:n], c.frameReceived)
	return n, err
}

func (c *conn) frameReceived(h http2.FrameHeader) {
	c.lastStreamID = h.StreamID
	if h.Type == http2.FrameHeaders {
		c.lastEndStream = h.Flags.Has(http2.FlagHeadersEndStream)
	}

	if h.Type == http2.FrameRSTStream || (h.Type == http2.FrameHeaders && c.backlogged) {
		// Yield, so that existing RPC handlers can finish before gRPC reads more frames and starts
		// new handlers.
		runtime.Gosched()
	}

	if h.Type != http2.FrameData && h.Type != http2.FrameRSTStream {
		return
	}

	c.limiter.mu.Lock()
	defer c.limiter.mu.Unlock()
	switch s := c.streams[h.StreamID]; {
	case s == nil || s.canceled:
	case h.Type == http2.FrameData:
		c.lastData = c.limiter.cfg.Now()
		if !s.started && s.received == 0 && h.Length > 0 && !h.Flags.Has(http2.FlagDataPadded) {
			c.firstData = s
		}
		s.dataReceived(int64(h.Length), h.Flags.Has(http2.FlagDataEndStream))
	case c.writing:
		s.canceled = true
		c.canceled = append(c.canceled, s)
	default:
		s.close()
	}
}

func (c *conn) Write(p []byte) (int, error) {
	c.limiter.mu.Lock()
	c.writing = true
	c.out.scan(p, c.frameSent)
	c.limiter.mu.Unlock()

	n, err := c.Conn.Write(p)

	c.limiter.mu.Lock()
	defer c.limiter.mu.Unlock()
	for _, s := range c.canceled {
		s.close()
	}
	c.writing = false
	c.canceled = nil
	return n, err
}

func (c *conn) frameSent(h http2.FrameHeader) {
	switch s := c.streams[h.StreamID]; {
	case s == nil:
	case h.Type == http2.FrameData:
		c.lastData = c.limiter.cfg.Now()
		c.sent += int64(h.Length)
	case h.Type == http2.FrameRSTStream, h.Type == http2.FrameHeaders && h.Flags.Has(http2.FlagHeadersEndStream):
		s.close()
	}
}

func (c *conn) Close() error {
	c.limiter.mu.Lock()
	c.release()
	c.limiter.mu.Unlock()
	// Skip the TLS close alert, which blocks for five seconds if the client does not read. HTTP/2
	// detects truncation without it.
	return c.raw.Close()
}

// The remaining methods require limiter.mu.

// add adjusts the byte counts of the connection and its budget. If the budget is then exceeded, add
// closes some of the budget's connections, possibly including c.
func (c *conn) add(used, unsent int64) {
	b, l := c.budget, c.limiter
	if b == nil {
		return
	}
	c.used += used
	c.unsent += unsent
	b.used += used
	b.unsent += unsent
	if used > 0 {
		l.enforce(b)
	}
	for owner, sent := range l.responsesSent {
		if !l.congested(owner) {
			close(sent)
			delete(l.responsesSent, owner)
		}
	}
}

func (c *conn) leaveBudget() {
	c.endHandshake()
	if c.budget != nil {
		c.add(-c.used, -c.unsent)
		delete(c.budget.conns, c)
		c.budget = nil
	}
}

// release removes the connection and all its streams from the memory accounting.
func (c *conn) release() {
	c.leaveBudget()
	for _, s := range c.streams {
		s.close()
	}
}

// evict closes the connection and reports the cause to Config.Closed.
func (c *conn) evict(owner string, cause Cause) {
	c.release()
	_ = c.raw.Close()
	c.limiter.cfg.Closed(c.raw.RemoteAddr(), owner, cause)
}

// byteSeconds returns the connection's score. The Limiter closes the connection with the highest
// score first. Each stream adds its buffered bytes times their age in seconds, with the age capped
// at stallTimeout.
func (c *conn) byteSeconds(now time.Time) float64 {
	// Add a millisecond to every age. New buffers would otherwise score zero regardless of size.
	sum := float64(c.used) * time.Millisecond.Seconds()
	if c.budget == &c.limiter.anonymous {
		sum += handshakeBytes * now.Sub(c.accepted).Seconds()
	}
	for _, s := range c.streams {
		// Cap the age, so that a small buffer cannot outscore a much larger one just by being old.
		sum += float64(s.bytes()) * min(now.Sub(s.since), stallTimeout).Seconds()
	}
	return sum
}

// idle reports whether the connection has no open RPC for which Stream.Authenticated was called.
// Health checks and reflection never call that method, so they do not keep a connection busy.
func (c *conn) idle() bool {
	for _, s := range c.streams {
		if s.caller != nil {
			return false
		}
	}
	return true
}

// endedStream returns an RPC that waits for its client although its credential has ended. It
// returns nil if there is none, or if another RPC on the connection has a valid credential.
func (c *conn) endedStream(now time.Time) (found *Stream) {
	for _, s := range c.streams {
		switch {
		case s.caller == nil:
		case !s.caller.Ended(now):
			return nil
		case !s.started || s.unsent > 0:
			found = s
		}
	}
	return found
}

// stalled reports whether both of the following are true:
//   - The connection has transferred no data since the given time.
//   - Every open stream is waiting for the client to send its first request or read a response.
func (c *conn) stalled(since time.Time) bool {
	for _, s := range c.streams {
		if s.started && s.unsent == 0 {
			return false
		}
	}
	return !c.lastData.After(since)
}
