package grpcapi

import (
	"context"
	"net"
	"slices"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/tap"
	"google.golang.org/grpc/test/bufconn"

	"github.com/queuebox/queuebox/server/auth"
)

// InProcessToken is the bearer token with which a client of an InProcess server asks for full
// access. It is not a secret, because no other server accepts it.
const InProcessToken = "in-process"

// pipeBytes is the capacity of each direction of an in-memory connection.
const pipeBytes = 256 << 10

// InProcess serves the RPCs of a Server to the program that embeds it.
//
// It is a separate gRPC server that accepts only its own in-memory connections, so that no network
// client can obtain its trust. It has no TLS, connection limits, connection age or
// Config.ServerOptions.
type InProcess struct {
	server   *grpc.Server
	listener *bufconn.Listener
	conns    *connections
}

// NewInProcess returns an InProcess server that shares the handlers' state and the metrics of s.
func (s *Server) NewInProcess() *InProcess {
	principal := auth.Unrestricted("(embedded)")
	trust := grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
		if !slices.Equal(info.Header["authorization"], []string{"Bearer " + InProcessToken}) {
			return ctx, nil // authenticated like a call from the network
		}
		return context.WithValue(ctx, authResultKey{}, principal), nil
	})

	p := &InProcess{
		server:   grpc.NewServer(append(slices.Clone(s.common), trust)...),
		listener: bufconn.Listen(pipeBytes),
		conns:    &connections{now: s.conns.now},
	}

	for _, service := range s.newServices(p.conns) {
		p.server.RegisterService(wrapHandlers(service.desc, s.Gateway.guard.admit, s.Gateway.shares), service.impl)
	}
	healthpb.RegisterHealthServer(limitedRegistrar{p.server, s.Gateway.shares}, s.health)
	return p
}

// Dial opens a connection. It waits until Serve is running or ctx ends.
func (p *InProcess) Dial(ctx context.Context, _ string) (net.Conn, error) {
	return p.listener.DialContext(ctx)
}

// Serve accepts connections until the server is stopped.
func (p *InProcess) Serve() {
	_ = p.server.Serve(trackingListener{p.listener, p.conns}) // fails only if the server has stopped
}

// GracefulStop refuses new RPCs and waits for those in progress.
func (p *InProcess) GracefulStop() { p.server.GracefulStop() }

// Stop aborts the RPCs in progress and closes all connections.
func (p *InProcess) Stop() { p.server.Stop() }
