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
	return New(Config{MaxBytes: 10 * mib, MaxConnections: 10, Now: time.Now, Closed: func(net.Addr, string, Cause) {}})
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
		s.Authenticated(tenant(""))
		s.Decoded(0)
	}
	return s
}

// tenant is an Owner. The credential of the tenant "revoked" has ended.
type tenant string

func (o tenant) Owner() string        { return string(o) }
func (o tenant) Ended(time.Time) bool { return o == "revoked" }

func connectAs(t *testing.T, l *Limiter, owner tenant) *Stream {
	t.Helper()
	s := connect(t, l, false)
	s.Authenticated(owner)
	return s
}

func isOpen(s *Stream) bool {
	s.conn.limiter.mu.Lock()
	defer s.conn.limiter.mu.Unlock()
	return s.conn.budget != nil
}

func TestLimiter_StalledConnectionIsClosedBeforeBusyOne(t *testing.T) {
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

func TestLimiter_UnauthenticatedConnectionsDisplaceOnlyEachOther(t *testing.T) {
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

func TestLimiter_WaitForReadersEndsWhenResponsesAreSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		s := connect(t, l, true)
		buf, began := s.Get(6*mib), time.Now()
		time.AfterFunc(time.Second, func() { s.Put(buf) })
		l.WaitForReaders(t.Context(), "")
		require.Equal(t, time.Second, time.Since(began))
		require.True(t, isOpen(s))
	})
}

func TestLimiter_ShutdownKeepsRunningCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		running, silent := connect(t, l, true), connect(t, l, false)
		go l.CloseStalled(t.Context())
		time.Sleep(3 * stallTimeout)
		require.True(t, isOpen(running))
		require.False(t, isOpen(silent))
	})
}

func TestLimiter_SlowReaderIsNotClosed(t *testing.T) {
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
		l.WaitForReaders(t.Context(), "")
		require.True(t, isOpen(slow))
		require.False(t, isOpen(trickling))
	})
}

// beginUpload sends the first flow-control window of a request on a new connection. It returns when
// the server is ready to read the rest.
func beginUpload(t *testing.T, l *Limiter, size uint32) *Stream {
	t.Helper()
	return beginUploadAs(t, l, "", size)
}

func beginUploadAs(t *testing.T, l *Limiter, owner tenant, size uint32) *Stream {
	t.Helper()
	s, data := connectAs(t, l, owner), make([]byte, StreamWindow)
	binary.BigEndian.PutUint32(data[1:], size)
	wire := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(wire, nil)
	framer.AllowIllegalWrites = true // the stream id is 0
	require.NoError(t, framer.WriteData(s.id, false, data))
	s.conn.reader = wire
	_, err := io.Copy(io.Discard, s.conn)
	require.NoError(t, err)
	require.NoError(t, s.BeginUnary(t.Context(), func() error { return nil }))
	return s
}

func TestLimiter_LargeRequestsWaitForMemory(t *testing.T) {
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
func TestLimiter_HealthWatchDoesNotReserveAConnection(t *testing.T) {
	l := newLimiter()
	l.cfg.MaxConnections = 1
	watch := connect(t, l, false)
	l.mu.Lock()
	l.promote(watch.conn, "") // as by an earlier call
	l.mu.Unlock()
	require.True(t, isOpen(connect(t, l, true)))
	require.False(t, isOpen(watch))
	require.False(t, isOpen(connect(t, l, true)), "an authenticated call does reserve its connection")
}

// nginx opens a connection for each call, so a burst of calls is a burst of new connections.
func TestLimiter_BurstOfConnectionsIsQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst = 2000
		l := newLimiter()
		l.cfg.MaxConnections = burst
		for range burst {
			go func() {
				raw, _ := net.Pipe()
				c, _, _ := limitedCredentials{insecure.NewCredentials(), l}.ServerHandshake(raw)
				time.Sleep(100 * time.Millisecond)
				(&Stream{conn: c.(*conn)}).Authenticated(tenant(""))
			}()
		}
		time.Sleep(2 * time.Second)
		connections, _ := l.Usage()
		require.Equal(t, burst, connections)
	})
}

func TestLimiter_StalledUploadsDelayOnlyTheirOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := newLimiter(), time.Now()
		beginUploadAs(t, l, "hostile", 9*mib)
		beginUploadAs(t, l, "other", 9*mib).EndUnary()
		require.Zero(t, time.Since(began))
		beginUploadAs(t, l, "hostile", mib).EndUnary()
		require.Equal(t, maxReservation, time.Since(began))
	})
}

func TestLimiter_BuffersCloseTheOwnerThatHoldsMost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		var closed []string
		l.cfg.Closed = func(_ net.Addr, owner string, _ Cause) { closed = append(closed, owner) }
		other := connectAs(t, l, "other")
		other.Get(3 * mib) // the oldest and largest buffer
		time.Sleep(time.Second)
		for range 7 {
			connectAs(t, l, "hostile").Get(mib)
		}
		require.True(t, isOpen(other))
		require.Equal(t, []string{"hostile"}, closed)
	})
}

func TestLimiter_SlowReaderDelaysOnlyItsOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := newLimiter(), time.Now()
		hostile, other := connectAs(t, l, "hostile"), connectAs(t, l, "other")
		hostile.Get(7 * mib)
		other.Get(2 * mib)
		l.WaitForReaders(t.Context(), "other")
		require.Zero(t, time.Since(began))
		l.WaitForReaders(t.Context(), "hostile")
		require.Equal(t, []bool{false, true}, []bool{isOpen(hostile), isOpen(other)})
		require.Equal(t, map[string]int64{"other": 2 * mib}, l.unsent)
	})
}

// Rules: A8
func TestLimiter_EndedCredentialClosesOnlyItsStalledConnections(t *testing.T) {
	l := newLimiter()
	silent, unread, running, proxied := connectAs(t, l, "revoked"), connectAs(t, l, "revoked"), connectAs(t, l, "revoked"), connectAs(t, l, "revoked")
	unread.Decoded(0)
	unread.Get(mib)
	running.Decoded(0)
	proxied.conn.streams[3] = &Stream{conn: proxied.conn, caller: tenant("other")}
	l.CloseEnded()
	require.True(t, isOpen(silent), "the client has time to finish")
	l.CloseEnded()
	require.Equal(t, []bool{false, false, true, true}, []bool{isOpen(silent), isOpen(unread), isOpen(running), isOpen(proxied)})
}
