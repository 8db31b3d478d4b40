package e2e

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

// The tests in this file check the contract's deadlines with the fake clock of testing/synctest, so
// machine load cannot affect them. Their servers run in this process on SQLite. The database uses
// the real clock, so they cannot test lease expiry or delayed messages.

// notifyingStore simulates PostgreSQL's LISTEN/NOTIFY in memory, for replicas that share one store.
type notifyingStore struct {
	storage.Store
	connected bool
	listeners sync.Map // set of chan storage.Notice
}

// reconnectingStore loses its notification connection at startup and restores it a second later.
type reconnectingStore struct{ storage.Store }

func (s reconnectingStore) Listen(ctx context.Context, receive func(storage.Notice), up func(bool)) error {
	up(true)
	up(false)
	time.Sleep(time.Second)
	return s.Store.Listen(ctx, receive, up)
}

func (s *notifyingStore) Capabilities() storage.Capabilities {
	c := s.Store.Capabilities()
	c.Notifications = true
	return c
}

func (s *notifyingStore) Notify(_ context.Context, n storage.Notice) error {
	if s.connected {
		for ch := range s.listeners.Range {
			ch.(chan storage.Notice) <- n
		}
	}
	return nil
}

func (s *notifyingStore) Listen(ctx context.Context, receive func(storage.Notice), up func(bool)) error {
	ch := make(chan storage.Notice, 100)
	s.listeners.Store(ch, nil)
	defer s.listeners.Delete(ch)
	up(true)
	if !s.connected {
		up(false)
	}
	for {
		select {
		case n := <-ch:
			receive(n)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func openSQLite(t *testing.T) storage.Store {
	t.Helper()
	store, err := backends.Open(t.Context(), storage.Config{URL: SQLite(t).URL, Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	return store
}

// serveInProcess starts a replica on an in-memory listener and returns a client for it.
func serveInProcess(t *testing.T, store storage.Store) *Client {
	t.Helper()
	config := server.DefaultConfig()
	config.Store, config.PollInterval, config.DrainTimeout = store, time.Second, time.Second
	config.Logger = slog.New(slog.DiscardHandler)
	s, err := server.New(config)
	require.NoError(t, err)
	lis, done := bufconn.Listen(1<<20), make(chan error, 1)
	go func() { done <- s.Serve(t.Context(), lis) }()
	t.Cleanup(func() { require.NoError(t, <-done) })
	return Dial(t, "passthrough:///memory", grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		return lis.DialContext(ctx)
	}))
}

// A waiting worker must receive messages and claim signals almost immediately if they originate on
// its own replica, or if notifications between replicas work. Otherwise it must receive them within
// one second.
//
// Rules: W1, L1, T6
func TestDeadlines(t *testing.T) {
	const immediate = 50 * time.Millisecond
	for name, tc := range map[string]struct {
		twoReplicas, notifies, connected  bool
		workerReconnects, otherReconnects bool
		deadline                          time.Duration
	}{
		"one replica":            {deadline: immediate},
		"notifications":          {twoReplicas: true, notifies: true, connected: true, deadline: immediate},
		"receiver reconnected":   {twoReplicas: true, notifies: true, connected: true, workerReconnects: true, deadline: immediate},
		"sender reconnected":     {twoReplicas: true, notifies: true, connected: true, otherReconnects: true, deadline: immediate},
		"listen connection down": {twoReplicas: true, notifies: true, deadline: time.Second},
		"no notifications":       {twoReplicas: true, deadline: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := openSQLite(t)
				if tc.notifies {
					store = &notifyingStore{Store: store, connected: tc.connected}
				}
				serve := func(reconnects bool) *Client {
					if !reconnects {
						return serveInProcess(t, store)
					}
					synctest.Wait() // wait until any replica started earlier listens for notifications
					c := serveInProcess(t, reconnectingStore{store})
					time.Sleep(2 * time.Second)
					return c
				}
				worker := serve(tc.workerReconnects)
				other := worker
				if tc.twoReplicas {
					other = serve(tc.otherReconnects)
				}
				// deliveredAfter calls change while a Claim request is waiting. It requires a
				// message to arrive within tc.deadline and returns that message.
				deliveredAfter := func(what string, change func()) *queueboxv1.ClaimedMessage {
					result := startClaim(t, worker, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000, LeaseMs: 3_600_000})
					time.Sleep(100 * time.Millisecond)
					require.Empty(t, result, "the claim returned before the %s", what)
					change()
					start := time.Now()
					got := <-result
					require.Len(t, got.GetMessages(), 1, what)
					require.LessOrEqual(t, time.Since(start), tc.deadline, what)
					return got.GetMessages()[0]
				}
				m := deliveredAfter("first enqueue", func() { enqueue(t, other, "q", "x") })
				settle := func() {
					_, err := complete(t, other, "q", m)
					require.NoError(t, err)
				}
				settle()
				m = deliveredAfter("enqueue", func() { enqueueOrdered(t, other, "key", "head") })

				enqueueOrdered(t, other, "key", "next")
				m = deliveredAfter("completion of the head", settle)

				setLimits(t, other, &queueboxv1.Queue{MaxInFlight: new(int32(1))})
				enqueue(t, other, "q", "x")
				m = deliveredAfter("completion at max_in_flight", settle)

				stream := openHeartbeat(callContext(t), t, worker)
				renewOnStream(t, stream, 1, m)
				start := time.Now()
				cancelClaimed(t, other, m)
				nextSignal(t, stream, m, false)
				require.LessOrEqual(t, time.Since(start), tc.deadline, "cancel signal")

				settle()
				m = deliveredAfter("enqueue", func() { enqueue(t, other, "q", "x") })
				renewOnStream(t, stream, 2, m)
				start = time.Now()
				revoke(t, other, m)
				nextSignal(t, stream, m, true)
				require.LessOrEqual(t, time.Since(start), tc.deadline, "revocation signal")
			})
		})
	}
}

// Rules: W2
func TestDeadlines_EmptyWaitDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveInProcess(t, openSQLite(t))
		enqueue(t, c, "q", "x")
		claimOne(t, c, "q", time.Hour)
		for _, wait := range []time.Duration{0, 400 * time.Millisecond, time.Hour} {
			start := time.Now()
			require.Empty(t, claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: wait.Milliseconds()}).GetMessages())
			require.Equal(t, min(wait, 20*time.Second), time.Since(start))
		}

		// The wait must end with an empty response shortly before the caller's deadline.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		out, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 20_000})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY, out.GetEmptyReason())
		require.Equal(t, 750*time.Millisecond, time.Since(start))
	})
}
