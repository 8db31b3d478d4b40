package postgres_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// pgbouncer starts a pooler with the given mode and number of database sessions, and returns its URL.
func pgbouncer(t *testing.T, d *database, mode, sessions string) string {
	t.Helper()
	return dbserver.StartPgBouncer(t, d.url, dbserver.Options{Settings: map[string]string{"pool_mode": mode, "default_pool_size": sessions}}).URL()
}

// sessionState returns the state that a client of the pooler finds in its database session.
func sessionState(t *testing.T, pooler string) []string {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), pooler)
	require.NoError(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	rows, err := conn.Query(t.Context(), `
		SELECT name || '=' || setting FROM pg_settings WHERE setting <> reset_val AND source = 'session' AND name <> 'application_name'
		UNION ALL SELECT 'prepared ' || statement FROM pg_prepared_statements
		UNION ALL SELECT 'listening to ' || pg_listening_channels()
		UNION ALL SELECT 'lock ' || objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()`, pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err)
	state, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return state
}

// The pooler has a single database session, so its other clients see any state that the store leaves.
func TestPooler_SessionStaysClean(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, `DO $$ BEGIN
		EXECUTE format('ALTER DATABASE %1$I SET DateStyle = German; ALTER DATABASE %1$I SET bytea_output = escape', current_database());
	END $$`)
	pooler := pgbouncer(t, d, "transaction", "1")
	var log bytes.Buffer
	c := postgres.Config{URL: pooler + "&schema=fresh", Migrate: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	s := open(t, c)
	require.Empty(t, sessionState(t, pooler))
	require.False(t, s.Capabilities().Notifications)
	require.Contains(t, log.String(), "--listen-url")
	smokeTest(t, s, "pooled")
	findings, err := postgres.Diagnose(t.Context(), c)
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(findings, func(f storage.Finding) bool {
		return f.Check == "pooler" && f.Severity == storage.SeverityWarning
	}), "%v", findings)
	require.NoError(t, s.VacuumTable(t.Context(), "message"))
	mistaken := open(t, postgres.Config{URL: d.url, ListenURL: pooler})
	require.ErrorIs(t, mistaken.Listen(t.Context(), nil, nil), storage.ErrNotSupported)
	require.Empty(t, sessionState(t, pooler))
}

// The store uses prepared statements on direct connections. It must stop when a pooler takes over
// the database's address.
func TestPooler_AppearsWhileRunning(t *testing.T) {
	d := newDatabase(t, false)
	pooler := dbserver.StartPgBouncer(t, d.url, dbserver.Options{Settings: map[string]string{"default_pool_size": "1"}})
	endpoint, through := proxy.ForURL(t, d.url)
	s := open(t, postgres.Config{URL: through, MaxConns: 1})
	prepared, err := s.PreparedStatements(t.Context())
	require.NoError(t, err)
	require.Positive(t, prepared)
	endpoint.Retarget(pooler.Addr())
	endpoint.Cut()
	require.NoError(t, s.Ready(t.Context()))
	smokeTest(t, s, "moved")
	require.Empty(t, sessionState(t, pooler.URL()))
}

func TestPooler_SessionPoolerCarriesNotificationsOnRequest(t *testing.T) {
	s := open(t, postgres.Config{URL: pgbouncer(t, newDatabase(t, false), "session", "20") + "&pooler=session"})
	l := listen(t, s)
	require.True(t, await(t, l.ups, "up"))
	require.NoError(t, s.Notify(t.Context(), queues(4)))
	require.EqualValues(t, 4, await(t, l.wakes, "notification"))
}

// Calls share the open connections if the pooler allows fewer than the store would open.
func TestPooler_Limits(t *testing.T) {
	d := newDatabase(t, false)
	for name, settings := range map[string]map[string]string{
		"sessions": {"pool_mode": "session", "default_pool_size": "2"},
		"clients":  {"max_client_conn": "4"},
	} {
		t.Run(name, func(t *testing.T) {
			network, through := proxy.ForURL(t, dbserver.StartPgBouncer(t, d.url, dbserver.Options{Settings: settings}).URL())
			s := open(t, postgres.Config{URL: through + "&connect_timeout=600"})
			smokeTest(t, s, name)
			network.Delay(5 * time.Millisecond)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var wg sync.WaitGroup
			for range 20 {
				wg.Go(func() {
					_, err := s.Now(ctx)
					assert.NoError(t, err)
				})
			}
			wg.Wait()
		})
	}
}

// The store works behind a real pooler with more clients than server connections (W6).
//
// Rules: W6
func TestPooler_PgBouncer(t *testing.T) {
	d := newDatabase(t, false)
	s := open(t, postgres.Config{URL: pgbouncer(t, d, "transaction", "3"), MaxConns: 20})
	const runs = 8
	var removed atomic.Int64
	t.Run("at once", func(t *testing.T) {
		for i := range runs {
			name := fmt.Sprintf("pooled %d", i)
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				removed.Add(int64(runSmokeTest(t, s, name)))
			})
		}
	})
	// Concurrent sweeps may have skipped locked ordering keys, so sweep once more.
	for after := int64(0); ; {
		swept, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{After: after, Limit: 100})
		require.NoError(t, err)
		removed.Add(int64(swept.Removed))
		if after = swept.Next; after == 0 {
			break
		}
	}
	require.EqualValues(t, runs, removed.Load(), "each run's key must be removed exactly once")
	// Canceling running statements must not break the pooler.
	q := queue(t, s, "leaving")
	enqueue(t, s, q.ID, 50)
	var wg sync.WaitGroup
	for i := range 60 {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*200*time.Microsecond)
			defer cancel()
			_, _ = s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}})
		})
	}
	wg.Wait()
	require.NoError(t, s.Ready(t.Context()))
	smokeTest(t, s, "after cancellation")
}

// TestPooler_ConformancePgBouncer runs the conformance suite behind the pooler. It doubles the test time,
// so it requires QUEUEBOX_TEST_POOLER_SUITE.
func TestPooler_ConformancePgBouncer(t *testing.T) {
	if os.Getenv("QUEUEBOX_TEST_POOLER_SUITE") == "" {
		t.Skip("optional: set QUEUEBOX_TEST_POOLER_SUITE to repeat the suite behind PgBouncer")
	}
	storagetest.Run(t, storagetest.Backend{
		New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			d := newDatabase(t, clock)
			d.config.URL, d.config.ListenURL, d.config.Migrate = pgbouncer(t, d, "transaction", "3"), d.url, false
			d.store = open(t, d.config)
			return d.instance(clock)
		},
	})
}

func TestPooler_DoctorFindsListenURLOfAnotherDatabase(t *testing.T) {
	d, other := newDatabase(t, false), newDatabase(t, false)
	for listenURL, want := range map[string]storage.Severity{d.url: storage.SeverityOK, other.url: storage.SeverityFault} {
		findings, err := postgres.Diagnose(t.Context(), postgres.Config{URL: d.url, ListenURL: listenURL})
		require.NoError(t, err)
		i := slices.IndexFunc(findings, func(f storage.Finding) bool { return f.Check == "pooler" })
		require.Equal(t, want, findings[i].Severity, "%+v", findings[i])
	}
}
