package grpcapi

import (
	"context"
	"time"

	"google.golang.org/grpc/stats"

	"github.com/queuebox/queuebox/server/broker"
)

type callerKey struct{}

// caller returns the broker identity of the connection that carries an RPC.
func caller(ctx context.Context) broker.Caller {
	c, _ := ctx.Value(callerKey{}).(broker.Caller)
	return c
}

// connTagger is a stats.Handler that attaches a Caller to each connection. Wrapping the net.Conn
// instead would stop gRPC from setting TCP_USER_TIMEOUT, which requires a *net.TCPConn.
type connTagger struct {
	now            func() time.Time
	reconnectAfter time.Duration
}

func (t connTagger) TagConn(ctx context.Context, info *stats.ConnTagInfo) context.Context {
	c := broker.Caller{FairnessKey: info}
	if t.reconnectAfter > 0 {
		c.ReconnectAt = t.now().Add(t.reconnectAfter)
	}
	return context.WithValue(ctx, callerKey{}, c)
}

func (connTagger) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (connTagger) HandleConn(context.Context, stats.ConnStats) {}

func (connTagger) HandleRPC(context.Context, stats.RPCStats) {}
