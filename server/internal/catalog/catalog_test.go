package catalog

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// racingStore lets a test create a queue while an earlier lookup is still in progress.
type racingStore struct {
	storage.Store

	lookups  chan chan storage.Queue
	creating chan struct{}
	created  chan struct{}
}

// GetQueue blocks until the test supplies its result.
func (s *racingStore) GetQueue(ctx context.Context, _ string) (storage.Queue, error) {
	reply := make(chan storage.Queue, 1) // buffered, so that the test never blocks
	select {
	case s.lookups <- reply:
	case <-ctx.Done():
		return storage.Queue{}, ctx.Err()
	}
	if q := <-reply; q.Name != "" {
		return q, nil
	}
	return storage.Queue{}, storage.ErrQueueNotFound
}

// CreateQueue blocks until s.created is closed and then reports that another request created the
// queue first.
func (s *racingStore) CreateQueue(context.Context, string, storage.QueueSettings, int) (storage.Queue, error) {
	close(s.creating)
	<-s.created
	return storage.Queue{}, storage.ErrQueueExists
}

// When two requests create the same queue, the one that loses must look up the queue again. It must
// not reuse a concurrent lookup that started before the queue existed.
func TestCatalog_ConcurrentlyCreatedQueueIsFound(t *testing.T) {
	racing := &racingStore{lookups: make(chan chan storage.Queue), creating: make(chan struct{}), created: make(chan struct{})}
	c := testResolver(t, racing)
	q := storage.Queue{ID: 7, Name: "q"}
	type result struct {
		q   storage.Queue
		err error
	}
	first := make(chan result, 1)
	go func() {
		q, err := c.Ensure(t.Context(), "q")
		first <- result{q, err}
	}()
	<-racing.creating
	go func() { _, _ = c.Queue(t.Context(), "q") }()
	stale := <-racing.lookups // started before the queue exists
	close(racing.created)
	select {
	case reply := <-racing.lookups: // the first caller's new lookup
		reply <- q
	case <-time.After(10 * time.Second):
		stale <- storage.Queue{}
	}
	got := <-first
	require.NoError(t, got.err)
	require.Equal(t, q.ID, got.q.ID)
	select {
	case stale <- storage.Queue{}:
	default: // already unblocked
	}
}

// hungStore blocks every lookup until it times out.
type hungStore struct{ storage.Store }

func (hungStore) GetQueue(ctx context.Context, _ string) (storage.Queue, error) {
	<-ctx.Done()
	return storage.Queue{}, storage.ErrUnavailable
}

// If the statement timeout expires while the caller still has time, the error reports an
// unavailable database rather than an exceeded deadline.
//
// Rules: D3
func TestCatalog_StatementTimeoutMeansUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testResolver(t, hungStore{})
		c.catalog.byName = store.NewCache(time.Now, catalogTTL, 2*store.StatementTimeout, c.catalog.load)
		_, err := c.Ensure(t.Context(), "q")
		require.ErrorIs(t, err, storage.ErrUnavailable)
		time.Sleep(2 * store.StatementTimeout) // let the shared lookup end
	})
}

func (hungStore) CreateQueue(context.Context, string, storage.QueueSettings, int) (storage.Queue, error) {
	return storage.Queue{}, storage.ErrQueueExists
}

func testResolver(t *testing.T, s storage.Store) Resolver {
	t.Helper()
	db, err := store.New(capable{s}, prometheus.NewRegistry(), time.Now)
	require.NoError(t, err)
	t.Cleanup(db.Abort)
	metrics := telemetry.NewMetrics(0, nil, nil)
	control := access.New(access.Config{AuditLogger: slog.New(slog.DiscardHandler), Now: time.Now}, db.Gate, metrics)
	return New(Config{Now: time.Now}, db, control, metrics).For(access.Caller{})
}

// capable supplies the capabilities that a partial store lacks.
type capable struct{ storage.Store }

func (capable) Capabilities() storage.Capabilities { return storage.Capabilities{Name: "test"} }
