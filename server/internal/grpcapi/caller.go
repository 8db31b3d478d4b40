package grpcapi

import (
	"context"
	"net"
	"runtime"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/queuebox/queuebox/server/internal/access"
)

// connections holds the Caller of each accepted connection. It identifies a connection by the
// pointer that RemoteAddr returns, which gRPC passes to every RPC.
//
// There are two other ways to attach data to a connection, and both have a cost. Wrapping the
// *net.TCPConn would stop gRPC from setting TCP_USER_TIMEOUT. A stats.Handler would add about 19
// allocations to every RPC.
type connections struct {
	now            func() time.Time
	reconnectAfter time.Duration
	callers        sync.Map // net.Addr to access.Caller
}

// caller returns a Caller that describes an RPC's connection and principal.
func (c *connections) caller(ctx context.Context) (caller access.Caller) {
	if p, ok := peer.FromContext(ctx); ok {
		if v, ok := c.callers.Load(p.Addr); ok {
			if v.(access.Caller).Peer == nil {
				v = c.addPeer(ctx, p.Addr, v)
			}
			caller = v.(access.Caller)
		} else if ctx.Value(gatewayKey{}) != nil {
			return gatewayCaller(ctx)
		}
	}
	caller.Principal = principalOf(ctx)
	return caller
}

// maxUserAgentBytes limits the length of the user agent that is reported for a worker.
const maxUserAgentBytes = 128

func newPeer(ctx context.Context, addr net.Addr) *access.Peer {
	agent := strings.Join(metadata.ValueFromIncomingContext(ctx, "user-agent"), " ")
	agent = strings.ToValidUTF8(strings.Clone(agent[:min(len(agent), maxUserAgentBytes)]), "")
	return &access.Peer{Address: addr.String(), UserAgent: agent}
}

// addPeer replaces a connection's stored Caller with a copy that has a Peer, and returns the copy.
// Building a Peer from an RPC's metadata allocates memory, so later RPCs reuse the stored Peer.
func (c *connections) addPeer(ctx context.Context, addr net.Addr, stored any) any {
	caller := stored.(access.Caller)
	caller.Peer = newPeer(ctx, addr)
	c.callers.CompareAndSwap(addr, stored, caller)
	return caller
}

// track creates the access.Caller for a new connection and stores it under addr. The entry is
// removed when conn is garbage collected.
func track[T any](c *connections, conn *T, addr net.Addr) {
	caller := access.Caller{FairnessKey: addr}
	if c.reconnectAfter > 0 {
		caller.ReconnectAt = c.now().Add(c.reconnectAfter)
	}
	c.callers.Store(addr, caller)
	runtime.AddCleanup(conn, c.callers.Delete, any(addr))
}

type trackingListener struct {
	net.Listener
	conns *connections
}

func (l trackingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	if tcp, ok := conn.(*net.TCPConn); ok {
		track(l.conns, tcp, tcp.RemoteAddr())
		return tcp, nil
	}

	unique := &uniqueAddrConn{conn, &struct{ net.Addr }{conn.RemoteAddr()}}
	track(l.conns, unique, unique.addr)
	return unique, nil
}

// uniqueAddrConn makes RemoteAddr return a pointer that is unique to the connection. Non-TCP
// connections, such as pipes, may otherwise all report the same address.
type uniqueAddrConn struct {
	net.Conn
	addr net.Addr
}

func (c *uniqueAddrConn) RemoteAddr() net.Addr { return c.addr }
