package queuebox

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestLoopback(t *testing.T) {
	for target, local := range map[string]bool{
		"127.0.0.1:7420":                   true,
		"127.9.9.9:1":                      true,
		"[::1]:7420":                       true,
		"localhost:7420":                   true,
		"LOCALHOST":                        true,
		"dns:///localhost:7420":            true,
		"dns:localhost:7420":               true,
		"passthrough:///127.0.0.1:7420":    true,
		"unix:///run/queuebox.sock":        true,
		"unix:relative.sock":               true,
		"ipv4:127.0.0.1:1,127.0.0.2:2":     true,
		"ipv6:[::1]:7420":                  true,
		"ipv4:127.0.0.1:1,10.0.0.1:2":      false,
		"10.0.0.1:7420":                    false,
		"queuebox.example.com:7420":        false,
		"dns:///queuebox.example.com:7420": false,
		"dns://8.8.8.8/localhost.evil:1":   false,
		"localhost.example.com:7420":       false,
		"0.0.0.0:7420":                     false,
		"xds:///localhost":                 false,
	} {
		t.Run(target, func(t *testing.T) {
			require.Equal(t, local, loopback(target))
		})
	}
}

func TestDial_RejectsMalformedTarget(t *testing.T) {
	for _, target := range []string{
		"http://127.0.0.1:7420", "HTTPS://queuebox.example.com:7420/path", "grpc://127.0.0.1:7420", "tcp://localhost/",
		"127.0.0.1:99999", "localhost:", ":7420", "127.0.0.1:7420 ", " localhost", "a:1,b:2", "a,b", "dns:///localhost:x",
	} {
		for _, o := range []Option{WithTLS(nil), WithInsecure(), WithWorkerID("w")} {
			_, err := Dial(target, o)
			require.ErrorIs(t, err, ErrInvalidArgument, target)
			require.ErrorContains(t, err, "use HOST:PORT", target)
		}
	}
}

func TestDial_RemoteTargetWithCredentials(t *testing.T) {
	for _, o := range []Option{WithTLS(nil), WithInsecure()} {
		c, err := Dial("queuebox.example.com:7420", o)
		require.NoError(t, err)
		require.NoError(t, c.Close())
	}
}

func TestDial_TokenRequiresTLSByDefault(t *testing.T) {
	token := func(context.Context) (string, error) { return "secret", nil }
	require.False(t, bearer{source: token, allowPlaintext: true}.RequireTransportSecurity())
	require.True(t, bearer{source: token}.RequireTransportSecurity())
}

func TestDial_SendsATokenWithEveryCall(t *testing.T) {
	n := 0
	source := func(context.Context) (string, error) {
		n++
		if n == 3 {
			return "", errors.New("token unavailable")
		}
		return "token" + strings.Repeat("!", n), nil
	}
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var got []string
		f.onEnqueue = func(ctx context.Context, _ int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			md, _ := metadata.FromIncomingContext(ctx)
			got = append(got, md.Get("authorization")...)
			return nil, nil
		}
		for range 2 {
			_, err := c.Enqueue(t.Context(), "q", NewMessage{})
			require.NoError(t, err)
		}
		require.Equal(t, []string{"Bearer token!", "Bearer token!!"}, got)
		_, err := c.Enqueue(t.Context(), "q", NewMessage{})
		require.ErrorContains(t, err, "token unavailable")
	}, WithToken(source))
}

func TestDial_RejectsATokenThatCannotBeSent(t *testing.T) {
	const token = "secret\nsecond line"
	t.Setenv("QUEUEBOX_TOKEN", token)
	_, err := Dial("localhost")
	require.ErrorIs(t, err, ErrInvalidArgument)
	require.NotContains(t, err.Error(), "secret")

	withFake(t, func(t *testing.T, _ *fake, c *Client) {
		_, err := c.Enqueue(t.Context(), "q", NewMessage{})
		require.ErrorContains(t, err, "token must be one line")
		require.NotContains(t, err.Error(), "secret")
	}, WithToken(StaticToken(token)))
}

func TestDefaultWorkerID_IsUniqueAndWithinLimit(t *testing.T) {
	a, b := defaultWorkerID(), defaultWorkerID()
	require.NotEqual(t, a, b)
	require.LessOrEqual(t, len(a), 255)
}

func TestMilliseconds_RoundsAwayFromZero(t *testing.T) {
	for d, ms := range map[time.Duration]int64{
		0: 0, time.Nanosecond: 1, time.Millisecond: 1, 1001 * time.Microsecond: 2, -time.Nanosecond: -1, -time.Millisecond: -1,
	} {
		require.Equal(t, ms, milliseconds(d), d)
	}
}

func TestBackoff_GrowsToLimitAndHonorsServerDelay(t *testing.T) {
	p := retryBackoff{base: 10 * time.Millisecond, limit: time.Second}
	for i := range 200 {
		full := time.Second
		if i < 7 {
			full = 10 * time.Millisecond << i
		}
		d := p.next(0)
		require.LessOrEqual(t, d, full)
		require.GreaterOrEqual(t, d, full/2)
	}
	require.Equal(t, time.Minute, p.next(time.Minute))
}

func TestDial_DefaultAddressAndPort(t *testing.T) {
	for _, tc := range []struct{ target, env, want string }{
		{"", "", "127.0.0.1:7420"},
		{"", "example.com", "example.com:7420"},
		{"localhost", "example.com", "localhost:7420"},
		{"localhost:1", "", "localhost:1"},
		{"::1", "", "[::1]:7420"},
		{"[::1]", "", "[::1]:7420"},
		{"[::1]:1", "", "[::1]:1"},
		{"dns:///example.com", "", "dns:///example.com:7420"},
		{"unix:///run/queuebox.sock", "", "unix:///run/queuebox.sock"},
		{"unix:relative.sock", "", "unix:relative.sock"},
		{"custom:///replicas", "", "custom:///replicas"},
	} {
		t.Setenv("QUEUEBOX_SERVER", tc.env)
		c, err := Dial(tc.target)
		require.NoError(t, err)
		require.NoError(t, c.Close())
		require.Equal(t, tc.want, c.address)
	}
}

func TestDial_PlaintextRequiresLoopback(t *testing.T) {
	const http2Preface, tlsHandshake = 'P', 0x16
	for host, want := range map[string]byte{"127.0.0.1": http2Preface, "example.com": tlsHandshake} {
		near, far := net.Pipe()
		dialer := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return near, nil })
		c, err := Dial("passthrough:///"+host+":7420", WithDialOptions(dialer), WithLogger(nil))
		require.NoError(t, err)
		c.conn.Connect()
		var first [1]byte
		_, err = far.Read(first[:])
		require.NoError(t, errors.Join(err, far.Close(), c.Close()))
		require.Equal(t, want, first[0], host)
	}
}

func TestDial_DefaultTokenAndUserAgent(t *testing.T) {
	t.Setenv("QUEUEBOX_TOKEN", "default")
	for want, options := range map[string][]Option{"default": nil, "explicit": {WithToken(StaticToken("explicit"))}} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			var md metadata.MD
			f.onEnqueue = func(ctx context.Context, _ int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
				md, _ = metadata.FromIncomingContext(ctx)
				return nil, nil
			}
			_, err := c.Enqueue(t.Context(), "q", NewMessage{})
			require.NoError(t, err)
			require.Equal(t, []string{"Bearer " + want}, md.Get("authorization"))
			require.Contains(t, md.Get("user-agent")[0], "queuebox-go/")
		}, options...)
	}
}
