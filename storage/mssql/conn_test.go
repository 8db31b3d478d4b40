package mssql

import (
	"context"
	"net"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

// watch must close the socket only if a request is still running cancelGrace after its context
// ends.
func TestWatch(t *testing.T) {
	watched := func(t *testing.T, do func(cancel, done func())) (abort time.Duration) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			l := &watchedConn{abort: func() { abort = time.Since(start) }}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			do(cancel, l.watch(ctx))
			time.Sleep(time.Hour)
		})
		return abort
	}
	require.Equal(t, cancelGrace, watched(t, func(cancel, _ func()) { cancel() }))
	require.Zero(t, watched(t, func(cancel, done func()) {
		done()
		cancel()
	}), "the request finished before its context ended")
	require.Zero(t, watched(t, func(cancel, done func()) {
		cancel()
		time.Sleep(cancelGrace - time.Nanosecond)
		done()
		done() // a second call must be safe, because rows may be closed twice
	}), "the cancellation was acknowledged in time")
}

// A connection is alive while any of its sockets is open, because the driver may dial several
// sockets for one login and keep only one.
func TestDialer_AliveIfAnySocketIsOpen(t *testing.T) {
	s := faketds.Start(t, nil)
	target, err := parseURL(s.URL())
	require.NoError(t, err)
	address := net.JoinHostPort(target.config.Host, strconv.FormatUint(target.config.Port, 10))
	d := &dialer{}
	var conns []net.Conn
	for range 3 {
		conn, err := d.DialContext(t.Context(), "tcp", address)
		require.NoError(t, err)
		conns = append(conns, conn)
	}
	require.True(t, d.alive())
	require.NoError(t, conns[0].Close())
	require.NoError(t, conns[2].Close())
	require.True(t, d.alive())
	require.NoError(t, conns[1].Close())
	require.False(t, d.alive())
}
