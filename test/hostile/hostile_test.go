//go:build !race

package hostile

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

const maxRSS = 300_000_000

func TestMain(m *testing.M) {
	// The memory limits apply to the server's own tuning of the garbage collector, which GOGC disables.
	_ = os.Unsetenv("GOGC")
	os.Exit(e2e.Main(m))
}

// Each attack runs against a new server with default limits, first without and then with a token.
func TestHostile_Clients(t *testing.T) {
	need.Slow(t, "sends gigabytes to a server")
	if runtime.GOOS != "linux" {
		need.Missing(t, "linux", "resident memory is read from /proc")
	}
	for name, attack := range attacks {
		t.Run(name, func(t *testing.T) {
			a, token := newAttacker(t)
			a.largeID = a.fill("victim", 1)
			before := a.victims()
			require.NoError(t, work(t.Context(), a.healthy))
			stop, result := make(chan struct{}), make(chan error, 1)
			go func() { result <- keepWorking(t.Context(), a.healthy, stop) }()

			attack(a)
			anonymous := a.peakRSS()
			a.token = token
			attack(a)

			close(stop)
			require.NoError(t, <-result, "a connected client sees no error")
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				require.NoError(c, work(t.Context(), a.connect()))
			}, time.Minute, 100*time.Millisecond, "a new client can connect")
			code, _ := a.server.Get(t, "/livez")
			require.Equal(t, http.StatusOK, code)
			require.True(t, proto.Equal(before, a.victims()), "the attack changed the queue")
			t.Logf("peak RSS: %d MB without a token, %d MB with one", anonymous/1e6, a.peakRSS()/1e6)
			require.Less(t, a.peakRSS(), maxRSS)
			a.server.Kill()
		})
	}
}

// A burst of valid requests that together exceed --max-buffer-bytes must not close the connection.
func TestHostile_BurstOfLargeRequests(t *testing.T) {
	need.Slow(t, "sends 150 MB to a server")
	a, _ := newAttacker(t)
	require.NoError(t, work(t.Context(), a.healthy))
	request := &queueboxv1.EnqueueRequest{Queue: "burst", Payload: make([]byte, 300<<10)}
	var producers errgroup.Group
	for range 500 {
		producers.Go(func() error {
			_, err := a.healthy.Enqueue(t.Context(), request)
			if status.Code(err) == codes.ResourceExhausted {
				return nil // the database is behind; nothing changed and the producer can retry
			}
			return err
		})
	}
	require.NoError(t, producers.Wait())
}

func keepWorking(ctx context.Context, c *e2e.Client, stop <-chan struct{}) error {
	// This stream fails if the server closes the connection, even between two calls.
	stream, err := c.Heartbeat(ctx)
	for sequence := int64(1); err == nil; sequence++ {
		_ = stream.Send(&queueboxv1.HeartbeatRequest{Sequence: sequence, Queue: "healthy"}) // Recv reports any error
		_, err = stream.Recv()
		select {
		case <-stop:
			return err
		case <-time.After(20 * time.Millisecond):
			err = errors.Join(err, work(ctx, c))
		}
	}
	return err
}

// work enqueues, claims and completes one message.
func work(ctx context.Context, c *e2e.Client) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "healthy"}); err != nil {
		return err
	}
	out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "healthy", WaitMs: 20_000})
	if len(out.GetMessages()) != 1 {
		return errors.Join(errors.New("claimed no message"), err)
	}
	m := out.GetMessages()[0]
	_, err = c.Complete(ctx, &queueboxv1.CompleteRequest{Queue: "healthy", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
	return err
}

// attacker holds a server and the means to connect to it.
type attacker struct {
	t       *testing.T
	server  *e2e.Server
	tls     *tls.Config
	token   string             // empty during the unauthenticated attack
	connect func() *e2e.Client // connects as a different principal
	healthy *e2e.Client
	largeID string // a message in queue "victim"

	authFile, healthyToken string
}

func newAttacker(t *testing.T, args ...string) (a *attacker, token string) {
	t.Helper()
	ca, authFile := testcert.NewCA(t), filepath.Join(t.TempDir(), "auth.yaml")
	cert := ca.Issue(t, "127.0.0.1")
	newToken := func(name string) string {
		secret, err := authn.CreateToken(authFile, name, auth.Unrestricted(name).Grants, time.Time{})
		require.NoError(t, err)
		return secret
	}
	token, healthyToken := newToken("hostile"), newToken("healthy")
	a = &attacker{t: t, tls: ca.ClientConfig(), authFile: authFile, healthyToken: healthyToken}
	a.server = e2e.SQLite(t).Start(t, append(args, "--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--auth-file", authFile)...)
	a.tls.ServerName, a.tls.NextProtos = "127.0.0.1", []string{"h2"}
	a.tls.CurvePreferences = []tls.CurveID{tls.CurveP256} // the fastest handshake
	a.connect = func() *e2e.Client {
		return e2e.Dial(t, a.server.Addr, grpc.WithTransportCredentials(credentials.NewTLS(a.tls)),
			grpc.WithPerRPCCredentials(bearer(healthyToken)), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	}
	a.healthy = a.connect()
	return a, token
}

type bearer string

func (bearer) RequireTransportSecurity() bool { return true }

func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

func (a *attacker) dial(addr string) net.Conn {
	conn, err := new(net.Dialer).DialContext(a.t.Context(), "tcp", addr)
	require.NoError(a.t, err)
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_ = conn.(*net.TCPConn).SetLinger(0) // frees the local port at once
	a.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// each runs f on n new connections concurrently, and waits until the server has read their frames.
func (a *attacker) each(n int, f func(i int, c *rawConn)) {
	var wg sync.WaitGroup
	for i := range n {
		conn := tls.Client(a.dial(a.server.Addr), a.tls)
		wg.Go(func() {
			c := newRawConn(conn, a.token)
			f(i, c)
			c.sync()
		})
	}
	wg.Wait()
}

// fill enqueues n messages of 1 MiB and returns the id of the last. It does nothing during the
// second attack.
func (a *attacker) fill(queue string, n int) (id string) {
	for i := 0; i < n && a.token == ""; i++ {
		out, err := a.healthy.Enqueue(a.t.Context(), &queueboxv1.EnqueueRequest{Queue: queue, Payload: make([]byte, 1<<20)})
		require.NoError(a.t, err)
		id = out.GetMessageId()
	}
	return id
}

func (a *attacker) victims() proto.Message {
	out, err := a.healthy.Admin.ListMessages(a.t.Context(), &queueboxv1.ListMessagesRequest{Queue: "victim"})
	require.NoError(a.t, err)
	require.Len(a.t, out.GetMessages(), 1)
	return out.GetMessages()[0]
}

func (a *attacker) peakRSS() int { return peakRSS(a.t, a.server) }

// peakRSS returns the server's highest resident memory so far, in bytes.
func peakRSS(t testing.TB, server *e2e.Server) int {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", server.Pid()))
	require.NoError(t, err)
	_, value, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	_, err = fmt.Sscan(value, &kib)
	require.NoError(t, err)
	return kib << 10
}
