package connlimit

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"
)

const mib = 1 << 20

func newLimiter() *Limiter {
	return New(Config{MaxBytes: 10 * mib, MaxConnections: 10, Now: time.Now, Closed: func(net.Addr, Cause) {}})
}

// connect returns the only stream of a new connection.
func connect(t *testing.T, l *Limiter, authenticated bool) *Stream {
	t.Helper()
	raw, _ := net.Pipe()
	c, _, err := limitedCredentials{insecure.NewCredentials(), l}.ServerHandshake(raw)
	require.NoError(t, err)
	ctx, err := openStream(peer.NewContext(t.Context(), &peer.Peer{LocalAddr: c.LocalAddr()}), &tap.Info{})
	require.NoError(t, err)
	s := FromContext(ctx)
	if authenticated {
		s.Authenticated()
		s.Decoded(0)
	}
	return s
}

func isOpen(s *Stream) bool {
	s.conn.limiter.mu.Lock()
	defer s.conn.limiter.mu.Unlock()
	return s.conn.budget != nil
}

func TestA11StalledConnectionIsClosedBeforeBusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		busy, stalled := connect(t, l, true), connect(t, l, true)
		stalled.Get(3 * mib)
		time.Sleep(time.Second)
		busy.Get(8 * mib)
		require.True(t, isOpen(busy))
		require.False(t, isOpen(stalled))
	})
}

func TestA11UnauthenticatedConnectionsDisplaceOnlyEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		trusted, oldest := connect(t, l, true), connect(t, l, false)
		for range 600 {
			time.Sleep(time.Millisecond)
			require.True(t, isOpen(connect(t, l, false)))
		}
		require.True(t, isOpen(trusted))
		require.False(t, isOpen(oldest))
	})
}

func TestA11WaitForReadersEndsWhenResponsesAreSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		s := connect(t, l, true)
		buf, began := s.Get(6*mib), time.Now()
		time.AfterFunc(time.Second, func() { s.Put(buf) })
		l.WaitForReaders(t.Context())
		require.Equal(t, time.Second, time.Since(began))
		require.True(t, isOpen(s))
	})
}

func TestA11ShutdownKeepsRunningCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		running, silent := connect(t, l, true), connect(t, l, false)
		go l.CloseStalled(t.Context())
		time.Sleep(3 * stallTimeout)
		require.True(t, isOpen(running))
		require.False(t, isOpen(silent))
	})
}

func TestA11SlowReaderIsNotClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		slow, trickling := connect(t, l, true), connect(t, l, true)
		slow.Get(6 * mib)
		trickling.Get(3 * mib)
		time.AfterFunc(time.Second, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			slow.conn.frameSent(http2.FrameHeader{Type: http2.FrameData, Length: mib})
			trickling.conn.frameSent(http2.FrameHeader{Type: http2.FrameData, Length: 100})
		})
		l.WaitForReaders(t.Context())
		require.True(t, isOpen(slow))
		require.False(t, isOpen(trickling))
	})
}

// beginUpload sends the first flow-control window of a request on a new connection. It returns when
// the server is ready to read the rest.
func beginUpload(t *testing.T, l *Limiter, size uint32) *Stream {
	t.Helper()
	s, data := connect(t, l, false), make([]byte, StreamWindow)
	s.Authenticated()
	binary.BigEndian.PutUint32(data[1:], size)
	wire := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(wire, nil)
	framer.AllowIllegalWrites = true // the stream id is 0
	require.NoError(t, framer.WriteData(s.id, false, data))
	s.conn.reader = wire
	_, err := io.Copy(io.Discard, s.conn)
	require.NoError(t, err)
	s.BeginUnary(t.Context())
	return s
}

func TestA11LargeRequestsWaitForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := newLimiter(), time.Now()
		first := beginUpload(t, l, 4*mib)
		beginUpload(t, l, mib).EndUnary()
		require.Zero(t, time.Since(began), "both requests fit")

		time.AfterFunc(time.Second, first.EndUnary)
		stalled := beginUpload(t, l, 4*mib)
		require.Equal(t, time.Second, time.Since(began))

		beginUpload(t, l, 9*mib).EndUnary()
		require.Equal(t, 6*time.Second, time.Since(began), "a stalled request loses its reservation")
		stalled.EndUnary()
	})
}

// A health watch needs no credential, so it stays open after its client's credential is revoked.
func TestA11HealthWatchDoesNotReserveAConnection(t *testing.T) {
	l := newLimiter()
	l.cfg.MaxConnections = 1
	watch := connect(t, l, false)
	l.mu.Lock()
	l.promote(watch.conn) // as by an earlier call
	l.mu.Unlock()
	require.True(t, isOpen(connect(t, l, true)))
	require.False(t, isOpen(watch))
	require.False(t, isOpen(connect(t, l, true)), "an authenticated call does reserve its connection")
}

// nginx opens a connection for each call, so a burst of calls is a burst of new connections.
func TestA11BurstOfConnectionsIsQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst = 2000
		l := newLimiter()
		l.cfg.MaxConnections = burst
		for range burst {
			go func() {
				raw, _ := net.Pipe()
				c, _, _ := limitedCredentials{insecure.NewCredentials(), l}.ServerHandshake(raw)
				time.Sleep(100 * time.Millisecond)
				(&Stream{conn: c.(*conn)}).Authenticated()
			}()
		}
		time.Sleep(2 * time.Second)
		connections, _ := l.Usage()
		require.Equal(t, burst, connections)
	})
}
