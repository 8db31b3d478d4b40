package ops

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// The hosts file resolves the name, so only a query for gRPC's TXT record would need a DNS server.
// The test replaces the default resolver, and cannot run in parallel.
func TestConnect_AsksDNSOnlyForAddresses(t *testing.T) {
	b := serve(t)
	b.addr = strings.Replace(b.addr, "127.0.0.1", "localhost", 1)

	var queries atomic.Int32
	original := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = original })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		queries.Add(1)
		return nil, errors.New("no DNS server")
	}}

	b.ok("enqueue", "jobs", "--payload=x")
	require.Zero(t, queries.Load())
}
