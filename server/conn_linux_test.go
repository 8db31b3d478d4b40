package server

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// recordingListener sends each connection that it accepts on a channel.
type recordingListener struct {
	net.Listener
	accepted chan net.Conn
}

func (l recordingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.accepted <- conn
	}
	return conn, err
}

func TestConn_ConnectionsHaveTCPUserTimeout(t *testing.T) {
	const tcpUserTimeout = 0x12 // from linux/tcp.h
	h := serve(t)
	cfg := DefaultConfig()
	cfg.Store = h.faults
	s, err := New(cfg)
	require.NoError(t, err)
	var lc net.ListenConfig
	lis, err := lc.Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	accepted, stopped := make(chan net.Conn, 10), make(chan error)
	go func() { stopped <- s.Serve(t.Context(), recordingListener{lis, accepted}) }()
	t.Cleanup(func() { require.NoError(t, <-stopped) })

	h.addr = lis.Addr().String()
	_, err = queueboxv1.NewAdminServiceClient(h.dial()).GetServerInfo(h.ctx(), &queueboxv1.GetServerInfoRequest{})
	require.NoError(t, err)
	raw, err := (<-accepted).(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	var ms int
	require.NoError(t, raw.Control(func(fd uintptr) { ms, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout) }))
	require.NoError(t, err)
	require.Equal(t, 10_000, ms)
}
