package connlimit

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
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
