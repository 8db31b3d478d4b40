package server

import (
	"context"
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// frameCounter counts received HTTP/2 frames by type.
type frameCounter struct {
	net.Conn

	mu   sync.Mutex
	left []byte // incomplete frame
	seen map[byte]int
}

func (f *frameCounter) Read(p []byte) (int, error) {
	n, err := f.Conn.Read(p)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.left = append(f.left, p[:n]...)
	for len(f.left) >= frameHeader {
		length := int(binary.BigEndian.Uint32(append([]byte{0}, f.left[:3]...)))
		if len(f.left) < frameHeader+length {
			break
		}
		kind, flags := f.left[3], f.left[4]
		if kind != framePing || flags&flagAck == 0 { // ignore acknowledgments of the client's pings
			f.seen[kind]++
		}
		f.left = f.left[frameHeader+length:]
	}
	return n, err //nolint:wrapcheck // the caller expects the original network error
}

func (f *frameCounter) count(kind byte) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seen[kind]
}

const (
	frameHeader  = 9
	frameHeaders = 1
	framePing    = 6
	frameWindow  = 8
	flagAck      = 1
)

// With static flow-control windows, sequential calls cause no PING or WINDOW_UPDATE frames.
func TestFlowControl_SequentialCallsSendNoPing(t *testing.T) {
	h := serve(t)
	var frames *frameCounter
	conn, err := grpc.NewClient(h.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			frames = &frameCounter{Conn: c, seen: map[byte]int{}}
			return frames, err //nolint:wrapcheck // the caller expects the original network error
		}))
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	producer := queueboxv1.NewProducerServiceClient(conn)
	call := func() {
		_, err := producer.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x")})
		require.NoError(t, err)
	}
	call()
	windows := frames.count(frameWindow)
	for range 20 {
		call()
	}
	require.GreaterOrEqual(t, frames.count(frameHeaders), 2*21, "headers and trailers of every call were seen")
	require.Zero(t, frames.count(framePing))
	require.Equal(t, windows, frames.count(frameWindow))
}
