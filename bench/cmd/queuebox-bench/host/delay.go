package host

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// Delay runs a TCP proxy from lis to target that adds delay to each round trip. It closes lis and
// returns nil when ctx is done. Open connections last until either peer closes them.
//
// The whole delay is applied to requests and none to responses, which halves the number of timers.
// Clients see the same latency as with half the delay in each direction. This is true even for data
// that one client sends to another through the server, because that data travels in one request and
// one response.
func Delay(ctx context.Context, lis net.Listener, target string, delay time.Duration) error {
	defer context.AfterFunc(ctx, func() { _ = lis.Close() })()
	for {
		client, err := lis.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("delay proxy: %w", err)
		}
		go forward(ctx, client, target, delay)
	}
}

// forward proxies one client connection to target. It does not report errors. It closes the
// connection instead, so the failure appears as an error in the client.
func forward(ctx context.Context, client net.Conn, target string, delay time.Duration) {
	defer func() { _ = client.Close() }()
	server, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()

	timer, err := newPreciseTimer()
	if err != nil {
		return
	}
	defer timer.close()

	go func() {
		// Hide the connections' types from io.CopyBuffer. Otherwise it would use splice(2), which
		// needs more system calls for small responses.
		_, _ = io.CopyBuffer(struct{ io.Writer }{client}, struct{ io.Reader }{server}, make([]byte, chunkBytes))
		_ = client.Close()
	}()

	// Keep reading while earlier chunks wait, so that the delays of pipelined requests overlap
	// instead of adding up.
	chunks := make(chan chunk, 64)
	go func() {
		defer close(chunks)
		for buf := make([]byte, chunkBytes); ; {
			n, err := client.Read(buf)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()

	for c := range chunks {
		if err = timer.sleep(time.Until(c.due)); err == nil {
			_, err = server.Write(c.data)
		}
		if err != nil {
			_ = client.Close() // ends the reading goroutine, and then this loop
		}
	}
}

const chunkBytes = 128 << 10

// chunk is data from a client and the time at which to forward it.
type chunk struct {
	data []byte
	due  time.Time
}

// RoundTrip returns the median duration of an empty query on the PostgreSQL server at url.
func RoundTrip(ctx context.Context, url string) (time.Duration, error) {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return 0, fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	times := make([]time.Duration, 51)
	for i := range times {
		start := time.Now()
		if err := conn.Ping(ctx); err != nil {
			return 0, fmt.Errorf("measure the round trip time: %w", err)
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}
