package grpcapi

import (
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

type pipeListener struct{ net.Listener }

func (pipeListener) Accept() (net.Conn, error) {
	conn, _ := net.Pipe()
	return conn, nil
}

func TestCaller_EachConnectionHasItsOwnCaller(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = tcp.Close() }()
	for range 2 {
		client, err := net.Dial("tcp", tcp.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
	}

	conns := &connections{now: func() time.Time { return time.Unix(70, 0) }, reconnectAfter: 7 * time.Second}
	keys := map[any]bool{}
	for _, lis := range []net.Listener{tcp, tcp, pipeListener{}, pipeListener{}} {
		conn, err := trackingListener{lis, conns}.Accept()
		require.NoError(t, err)
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("user-agent", "\xff"+strings.Repeat("é", 1000)))
		c := conns.caller(peer.NewContext(ctx, &peer.Peer{Addr: conn.RemoteAddr()}))
		require.Equal(t, strings.Repeat("é", 63), c.Peer.UserAgent, "protobuf strings must be valid UTF-8")
		require.Equal(t, time.Unix(77, 0), c.ReconnectAt)
		keys[c.FairnessKey] = true
		require.NoError(t, conn.Close())
	}
	require.Len(t, keys, 4)
	require.Eventually(t, func() bool {
		runtime.GC()
		for range conns.callers.Range {
			return false
		}
		return true
	}, 30*time.Second, 10*time.Millisecond, "closed connections are forgotten")
}
