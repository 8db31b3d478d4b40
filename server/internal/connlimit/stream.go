package connlimit

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// StreamWindow is the HTTP/2 flow-control window, in bytes, that the server must give each stream.
// It is small because the server may buffer a full window for every request that is waiting in
// [Stream.BeginUnary].
const StreamWindow = 64 << 10

const (
	// openBytes is the estimated memory use of a stream. It counts toward the memory budget only
	// until the stream's first request is decoded. From then on, the broker's limits on waiting
	// claims and open streams bound this memory.
	openBytes = 16 << 10
	// If a connection has buffered more than backlogBytes, its reader goroutine yields the processor
	// before each new stream, so that the handlers can catch up.
	backlogBytes = 256 * openBytes
	// itemBytes is the estimated overhead of one DATA frame or header field.
	itemBytes = 96
	// freeHeaderBytes is how many bytes of each stream's headers are exempt from the memory budget.
	// Ordinary headers are smaller, so a long-polling claim request uses none of the budget while
	// it waits for messages.
	freeHeaderBytes = 4 << 10
	// A unary request of largeRequest bytes or more is large. The server reads at most maxUploads
	// large requests of an owner at a time from each connection. Flow control holds back the others.
	maxUploads, largeRequest = 3, StreamWindow * 3 / 4
	// Before the server reads a large request, it reserves memory for it; see Stream.reserve. It
	// waits up to maxUploadWait for the reservation and keeps it for up to maxReservation. These
	// limits keep a stalled client from blocking other clients' requests indefinitely.
	maxUploadWait, maxReservation = 10 * time.Second, 5 * time.Second
	// messagePrefix is the size of gRPC's compression flag and message length.
	messagePrefix = 5
	// minResponseBuffer is the minimum capacity of a response buffer. It must exceed 1 KiB, because
	// gRPC calls Stream.Put only for buffers larger than that. A smaller buffer would still count
	// toward the memory budget after the response was sent.
	minResponseBuffer = 2 << 10
	// maxPooledBuffer is the size of the largest response that uses gRPC's buffer pool. Larger
	// buffers are allocated directly, because the pool rounds sizes up and retains memory.
	maxPooledBuffer = 1 << 20
)

// Stream counts the buffered bytes of one RPC. Get and Put require a non-nil Stream. The other
// exported methods do nothing if the Stream is nil.
type Stream struct {
	conn *conn
	id   uint32
	// requestSize is the length that the first request declares in its gRPC message prefix, or zero
	// if the length is unknown.
	requestSize atomic.Uint32
	// endUpload releases the memory reservation of a large request and its slot of conn.uploads.
	// Only the RPC's handler uses this field.
	endUpload func()

	// conn.limiter.mu guards these fields.
	headers  int64     // counted bytes of headers
	received int64     // request bytes that have not been decoded
	overhead int64     // openBytes and the itemBytes of undecoded frames
	unsent   int64     // capacity of the response buffers that gRPC holds
	since    time.Time // approximate creation time of the oldest buffer
	arrived  sync.Cond // signaled when BeginUnary may continue

	caller   Owner  // nil until the RPC is authenticated
	owner    string // the caller's name, or until then the connection's owner
	started  bool   // a request has been decoded; never set for an unauthenticated RPC
	complete bool   // no more request data will arrive
	canceled bool   // the stream is in conn.canceled
}

type streamKey struct{}

// FromContext returns the Stream of an RPC, or nil if its connection has no Limiter.
func FromContext(ctx context.Context) *Stream {
	s, _ := ctx.Value(streamKey{}).(*Stream)
	return s
}

// openStream creates the Stream of a new RPC and adds it to ctx. It runs in gRPC's reader goroutine
// when the RPC's headers have arrived.
func openStream(ctx context.Context, info *tap.Info) (context.Context, error) {
	p, _ := peer.FromContext(ctx)
	addr, ok := p.LocalAddr.(localAddr)
	if !ok {
		return ctx, nil // the embedding program replaced the transport credentials
	}
	size := len(info.FullMethodName)
	for name, values := range info.Header {
		for _, v := range values {
			size += len(name) + len(v) + itemBytes
		}
	}
	c, l := addr.conn, addr.conn.limiter
	s := &Stream{
		conn: c, id: c.lastStreamID, complete: c.lastEndStream, since: l.cfg.Now(),
		headers: int64(max(0, size-freeHeaderBytes)), overhead: openBytes,
	}
	s.arrived.L = &l.mu
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.budget == nil {
		return ctx, status.Error(codes.Unavailable, "the connection is closed")
	}
	c.streams[s.id] = s
	s.owner = c.owner
	c.add(s.bytes(), 0)
	c.backlogged = c.used > backlogBytes
	return context.WithValue(ctx, streamKey{}, s), nil
}

// Authenticated records that the server has accepted the RPC's credentials.
func (s *Stream) Authenticated(caller Owner) {
	if s == nil {
		return
	}
	l := s.conn.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	s.caller = caller
	s.setOwner(caller.Owner())
	if s.conn.budget == &l.anonymous {
		l.promote(s.conn, s.owner)
	}
}

// BeginUnary waits until the handler may read its unary request, or the RPC ends. The handler must
// call EndUnary after reading. If the request is large, BeginUnary first calls check, and returns
// its error.
//
// When a handler starts reading, gRPC extends the flow-control window to the whole request. Without
// this wait, concurrent large requests would all be buffered at once.
func (s *Stream) BeginUnary(ctx context.Context, check func() error) error {
	if s == nil {
		return nil
	}

	c := s.conn
	c.limiter.mu.Lock()
	for !s.complete && s.received < largeRequest {
		s.arrived.Wait()
	}
	if s.complete {
		c.limiter.mu.Unlock()
		return nil
	}

	owner := s.owner
	if c.uploads[owner] == nil {
		c.uploads[owner] = make(chan struct{}, maxUploads)
	}
	uploads := c.uploads[owner]
	c.limiter.mu.Unlock()

	if err := check(); err != nil {
		return err
	}

	select {
	case uploads <- struct{}{}:
		release := s.reserve(ctx, owner)
		s.endUpload = func() {
			release()
			<-uploads
		}
	case <-ctx.Done():
	}
	return nil
}

// reserve reserves memory for the part of the request that exceeds the flow-control window, waiting
// up to maxUploadWait. The returned function releases the reservation, or does nothing if no
// reservation was made.
func (s *Stream) reserve(ctx context.Context, owner string) (release func()) {
	l := s.conn.limiter
	n := l.uploadBytes.Cap(owner, min(int64(s.requestSize.Load())-StreamWindow, l.cfg.MaxBytes/2))
	ctx, cancel := context.WithTimeout(ctx, maxUploadWait)
	defer cancel()
	if n <= 0 || l.uploadBytes.Acquire(ctx, owner, n) != nil {
		return func() {} // proceed without a reservation; Config.MaxBytes still applies
	}
	expiry := time.AfterFunc(maxReservation, func() { l.uploadBytes.Release(owner, n) })
	return func() {
		if expiry.Stop() {
			l.uploadBytes.Release(owner, n)
		}
	}
}

// EndUnary lets the next large request proceed.
func (s *Stream) EndUnary() {
	if s != nil && s.endUpload != nil {
		s.endUpload()
	}
}

// Decoded subtracts a decoded request from the stream's usage. size is its encoded length in bytes.
func (s *Stream) Decoded(size int) {
	if s == nil {
		return
	}
	s.conn.limiter.mu.Lock()
	defer s.conn.limiter.mu.Unlock()
	if s.caller == nil {
		return // keep counting an unauthenticated RPC, such as a health watch; nothing else limits it
	}
	n := min(int64(size+messagePrefix), s.received)
	overhead := s.overhead * n / max(1, s.received)
	s.received -= n
	s.overhead -= overhead
	s.started = true
	if s.unsent == 0 {
		s.since = s.conn.lastData
	}
	s.conn.add(-n-overhead, 0)
}

// Get implements mem.BufferPool. It returns a buffer for a response, which counts toward the memory
// budget until it is passed to Put.
func (s *Stream) Get(length int) *[]byte {
	if length > maxPooledBuffer {
		s.addUnsent(int64(length))
		return new(make([]byte, length))
	}
	buf := mem.DefaultBufferPool().Get(max(length, minResponseBuffer))
	*buf = (*buf)[:length]
	s.addUnsent(int64(cap(*buf)))
	return buf
}

// Put implements mem.BufferPool. gRPC calls it when it has sent or discarded the response.
func (s *Stream) Put(buf *[]byte) {
	s.addUnsent(-int64(cap(*buf)))
	if cap(*buf) <= maxPooledBuffer {
		mem.DefaultBufferPool().Put(buf)
	}
}

func (s *Stream) addUnsent(n int64) {
	l := s.conn.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.conn.streams[s.id] == nil {
		return // the stream is closed, so its buffers are no longer counted
	}
	if s.received+s.unsent == 0 {
		s.since = l.cfg.Now()
	}
	s.unsent += n
	s.charge(n)
	s.conn.add(n, n)
}

// The remaining methods require conn.limiter.mu.

func (s *Stream) bytes() int64 { return s.headers + s.received + s.overhead + s.unsent }

// charge adds n to the unsent bytes of the stream's owner.
func (s *Stream) charge(n int64) {
	if n == 0 {
		return
	}
	unsent := s.conn.limiter.unsent
	unsent[s.owner] += n
	if unsent[s.owner] == 0 {
		delete(unsent, s.owner)
	}
}

func (s *Stream) setOwner(owner string) {
	s.charge(-s.unsent)
	s.owner = owner
	s.charge(s.unsent)
}

func (s *Stream) dataReceived(n int64, last bool) {
	if s.received+s.unsent == 0 {
		s.since = s.conn.lastData
	}
	s.received += n
	s.overhead += itemBytes
	s.complete = s.complete || last
	if s.complete || s.received >= largeRequest {
		s.arrived.Signal()
	}
	s.conn.add(n+itemBytes, 0)
}

// close subtracts all of the stream's bytes from its connection's usage. That includes the bytes of
// unsent responses, because gRPC does not always call Put after a stream is reset.
func (s *Stream) close() {
	delete(s.conn.streams, s.id)
	s.charge(-s.unsent)
	s.conn.add(-s.bytes(), -s.unsent)
	s.headers = 0
	s.received = 0
	s.overhead = 0
	s.unsent = 0
	s.complete = true
	s.arrived.Signal()
}
