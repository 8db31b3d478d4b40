package console

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

func TestA18RelayPageShowsADisabledStage(t *testing.T) {
	ctx, cfg := t.Context(), broker.DefaultConfig()
	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db")})
	require.NoError(t, err)
	cfg.Store = store
	b, err := broker.New(cfg)
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() { b.Run(ctx) })
	t.Cleanup(func() {
		wg.Wait()
		require.NoError(t, store.Close())
	})
	_, err = b.CreateQueue(ctx, broker.Caller{}, broker.QueueSpec{Name: "nightly", Settings: storage.QueueSettings{CompletedRetention: 10 * time.Minute}})
	require.NoError(t, err)
	stages, err := relay.Parse([]byte(`schedules: {nightly: {cron: 0 3 * * *}}`), relay.ParseOptions{})
	require.NoError(t, err)
	rl, err := relay.New(stages, relay.Options{Broker: b, Logger: cfg.Logger, Registry: cfg.Registry})
	require.NoError(t, err)
	require.NoError(t, rl.Start(ctx))
	defer rl.Stop()

	w := httptest.NewRecorder()
	New(Config{
		Broker: b, Monitor: monitor.New(b), Relay: rl, NotReady: func() string { return "" },
		Authenticate: func(*http.Request) (broker.Caller, error) { return broker.Caller{}, nil },
	}).ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/relay", nil))
	require.Contains(t, w.Body.String(), "Disabled")
	require.Contains(t, w.Body.String(), "queues update nightly --completed-retention=40m")
}
