package queuebox

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// logText is a log buffer that is safe for concurrent use.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

func TestConnectivity_OutageWarningsAreRateLimited(t *testing.T) {
	var log logText
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.refuse.Store(true)
		const warning = `level=WARN msg="server unreachable; retrying" target=passthrough:///fake `
		enqueued := make(chan error, 1)
		go func() {
			_, err := c.Enqueue(t.Context(), "q", NewMessage{})
			enqueued <- err
		}()
		time.Sleep(time.Second)
		require.Equal(t, 1, log.count(warning))
		require.Equal(t, 1, log.count("connection refused"), "the log must include the cause")
		time.Sleep(20 * time.Second)
		require.Equal(t, 1, log.count(warning), "warnings must be rate-limited")
		f.refuse.Store(false)
		require.NoError(t, <-enqueued, "the call must wait for the connection")
		time.Sleep(time.Second)
		require.Equal(t, 1, log.count(`level=INFO msg="reconnected to server" target=passthrough:///fake`))

		f.refuse.Store(true)
		f.disconnect()
		go func() {
			_, err := c.Claim(t.Context(), ClaimOptions{Queue: "q", Wait: WaitForever})
			enqueued <- err
		}()
		time.Sleep(2*time.Minute + 20*time.Second)
		require.GreaterOrEqual(t, log.count(warning), 4)
		require.LessOrEqual(t, log.count(warning), 6)
		f.refuse.Store(false)
		f.put(1)
		require.NoError(t, <-enqueued)
	}, WithRequestTimeout(time.Minute), WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
}

func TestConnectivity_DefaultAndNilLogger(t *testing.T) {
	var log logText
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	defer slog.SetDefault(before)

	c, err := Dial("127.0.0.1:1")
	require.NoError(t, err)
	NewWorker(c, WorkerConfig{Queue: "q"}).logger.Warn("heard")
	require.NoError(t, c.Close())
	require.Equal(t, 1, log.count("heard"))

	c, err = Dial("127.0.0.1:1", WithLogger(nil))
	require.NoError(t, err)
	NewWorker(c, WorkerConfig{Queue: "q"}).logger.Error("dropped")
	require.NoError(t, c.Close())
	require.Zero(t, log.count("dropped"))
}

func TestConnectivity_DatabaseOutageLogsAFewLines(t *testing.T) {
	var log logText
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var down atomic.Bool
		outage := func() error {
			if down.Load() {
				return status.Error(codes.Unavailable, "the database is down")
			}
			return nil
		}
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			return nil, outage()
		}
		f.onSettle = func(context.Context, int, string) (bool, error) { return !down.Load(), outage() }
		f.onRenew = func(_ context.Context, _ int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
			if !down.Load() {
				return nil, nil
			}
			failed := &queueboxv1.RenewResult{Outcome: &queueboxv1.RenewResult_Error{Error: &queueboxv1.ItemError{Code: int32(codes.Unavailable)}}}
			return &queueboxv1.BatchRenewResponse{Results: slices.Repeat([]*queueboxv1.RenewResult{failed}, len(req.GetItems()))}, nil
		}
		f.put(100)
		hs := claimN(t, c, 100)

		down.Store(true)
		var calls sync.WaitGroup
		for i, h := range hs[:50] {
			calls.Go(func() {
				_, err := h.Complete(t.Context())
				assert.NoError(t, err)
			})
			calls.Go(func() {
				_, err := c.Claim(t.Context(), ClaimOptions{Queue: strconv.Itoa(i)})
				assert.NoError(t, err)
			})
		}
		time.Sleep(12 * time.Second)
		down.Store(false)
		calls.Wait()

		require.Equal(t, 3, log.count("\n"))
		for _, request := range []string{"claim", "renewal", "settlement"} {
			require.Equal(t, 1, log.count(request+" failed; retrying"), request)
		}
	}, WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
}
