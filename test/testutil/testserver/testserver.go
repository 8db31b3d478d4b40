// Package testserver runs a QueueBox gRPC server inside the test process. Package e2e runs one as a
// separate process.
package testserver

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server"
)

// AnyPort selects a free loopback port.
const AnyPort = "127.0.0.1:0"

// Serve starts a server on the given address, usually [AnyPort], and returns the bound address. The
// stop function drains the server and waits for it to exit; it also runs when the test ends.
func Serve(tb testing.TB, config server.Config, at string) (addr string, stop func()) {
	tb.Helper()
	s, err := server.New(config)
	require.NoError(tb, err)
	lis, err := new(net.ListenConfig).Listen(tb.Context(), "tcp", at)
	require.NoError(tb, err)
	// tb.Context is canceled before cleanup functions run, and they may still need the server.
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx, lis) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(tb, <-ended)
	})
	tb.Cleanup(stop)
	return lis.Addr().String(), stop
}
