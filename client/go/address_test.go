package queuebox

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// emptyServer starts a gRPC server without services and returns its port.
func emptyServer(t *testing.T) (port string) {
	t.Helper()
	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	go func() { _ = server.Serve(lis) }()
	t.Cleanup(server.Stop)

	_, port, err = net.SplitHostPort(lis.Addr().String())
	require.NoError(t, err)
	return port
}

// connected returns a client whose connection is ready.
func connected(t *testing.T, target string, opts ...Option) *Client {
	t.Helper()
	c, err := Dial(target, append(opts, WithInsecure())...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })

	c.conn.Connect()
	require.Eventually(t, func() bool { return c.conn.GetState() == connectivity.Ready }, time.Minute, time.Millisecond)
	return c
}

// The hosts file resolves the name, so only a query for gRPC's TXT record would reach the DNS server.
func TestDial_AsksDNSOnlyForAddresses(t *testing.T) {
	dns, err := new(net.ListenConfig).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	require.NoError(t, err)
	asked, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		if _, _, err := dns.ReadFrom(make([]byte, 512)); err == nil {
			stop()
		}
	}()
	defer func() { _ = dns.Close() }()

	connected(t, "dns://"+dns.LocalAddr().String()+"/localhost:"+emptyServer(t))
	require.NoError(t, asked.Err(), "the DNS server received a query")
}

func TestDial_KeepsTheApplicationsResolverAndItsServiceConfig(t *testing.T) {
	const config = `{"methodConfig": [{"name": [{}], "timeout": "7s"}]}`
	for _, scheme := range []string{"dns", "custom"} {
		own := manual.NewBuilderWithScheme(scheme)
		address := resolver.Address{Addr: "127.0.0.1:" + emptyServer(t)}
		own.BuildCallback = func(_ resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) {
			if !opts.DisableServiceConfig {
				_ = cc.UpdateState(resolver.State{Addresses: []resolver.Address{address}, ServiceConfig: cc.ParseServiceConfig(config)})
			}
		}

		c := connected(t, scheme+":///queuebox.invalid:7420", WithDialOptions(grpc.WithResolvers(own)))
		require.Equal(t, new(7*time.Second), c.conn.GetMethodConfig("/any/Method").Timeout, scheme)
	}
}

func TestDial_KeepsARegisteredDNSResolver(t *testing.T) {
	defer resolver.Register(resolver.Get("dns"))
	own := manual.NewBuilderWithScheme("dns")
	resolver.Register(own)

	require.Same(t, own, dnsResolver())
}
