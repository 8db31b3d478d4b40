// Package postgres is the storage backend for PostgreSQL 14 or later. It uses pgx directly, and most
// of its logic is in SQL. Start with the three operations of a worker:
//
//   - Claim: [Store.Claim] in claim.go runs the statement claim_ready_ids of queries/claim.sql,
//     and falls back to "claim". The top of that file sketches a claim and lists its other forms.
//   - Renewal: [Store.Renew] leads to TryRenew in renew.go, which runs the statement "renew" of
//     queries/renew.sql.
//   - Settlement: [Store.Settle] leads to TrySettle in settle.go, which runs the statement "settle"
//     of queries/settle.sql, or its faster form "complete". A client transaction instead calls the
//     function queuebox.settle of migrations/00001_schema.sql.
//
// A renewal or settlement takes effect only if it passes the fence: the id matches, the message is
// in the processing state, the token is the claim's, and the lease has not ended. Search the SQL
// files for "Fence:" to find each check.
//
// statements.go lists each statement with the types of its arguments and rows. The schema is
// explained in docs/internals/adr/0002-postgres-layout.md.
//
// The store does not depend on the database role's default settings. Statements qualify all objects
// with the schema name, and the store sets the isolation level and planner options for each session
// or, behind a connection pooler, for each transaction.
package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// Config configures Open and Migrate. Its URL has the form
// postgres://user:password@host:port/database and may point to a pooler.
// docs/reference/postgres.md lists the parameters, such as schema.
type Config = storage.Config

const defaultMaxConns = 10

// Store implements [storage.Store] on PostgreSQL.
type Store struct {
	pool   *pgxpool.Pool
	schema sqlfile.Schema
	sql    *statements
	conns  *core.Acquirer[*pgxpool.Conn]
	// proxied is set once any connection has reached a pooler or proxy instead of PostgreSQL
	// itself.
	proxied atomic.Bool
	// pooled is set if a pooler may share the store's sessions with other clients. From then on,
	// the store creates no prepared statements or session settings.
	pooled        atomic.Bool
	reconnected   core.Cooldown
	standbyMissed atomic.Bool

	listen       *core.Reloader[target]
	listenPooler poolerMode
	hasListenURL bool

	log         *slog.Logger
	caps        storage.Capabilities
	claimWriter *core.ClaimWriter
	// limited holds the queues that had an in-flight or rate limit at their last claim. It only
	// selects which statement to try first; the statements enforce the limits.
	limited queueSet
	// skipFastPath holds the queues for which the last attempt with the fast claim statement,
	// claim_ready, had to fall back to "claim". Claims on such a queue go straight to "claim". The
	// queue leaves the set when a claim's result shows that the fast statement would have sufficed.
	skipFastPath queueSet
	sharedClaims core.SharedClaims[*readyClaim]

	retention   core.Retention
	clearing    core.Clearing
	ingestTurns core.IngestTurns
	finishTurns core.Turns[int64]

	expected      *schema.Schema
	schemaMonitor schema.Monitor

	keyUse  keyUse
	dueKeys core.DueKeys
	// firstWake is a lower bound on the wake times of all keys, in Unix microseconds.
	firstWake atomic.Int64
	// allWakesRead is the local time at which SweepKeys last ignored that bound.
	allWakesRead  atomic.Pointer[time.Time]
	slowKeyLookup time.Duration // overridden in tests
	// emptyKeys holds the ranges of ordering keys that contain only deleted rows. SweepKeys skips them.
	emptyKeys   *emptyRanges
	sweepWindow *sweepWindow

	incomingCursor, markedCursor *xidCursor
	// generation is replaced whenever the store detects a database restore or failover. At startup
	// and after each such event, it is nil until the store has checked that the database's
	// sequences will not reuse an id.
	generation atomic.Pointer[generation]

	vacuumOnce sync.Once
	vacuums    vacuums
	stopVacuum func() // nil until the vacuum loop starts
}

var (
	_ storage.Store       = (*Store)(nil)
	_ storage.Maintenance = (*Store)(nil)
	_ storage.ClientTx    = (*Store)(nil)

	_ storage.Vacuumer = (*Store)(nil)
)

// Open connects to the database and checks its version, encoding, schema and durability.
func Open(ctx context.Context, c Config) (*Store, error) {
	if c.Migrate {
		if _, _, err := Migrate(ctx, c); err != nil {
			return nil, err
		}
	}

	s, err := newStore(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := s.preflight(ctx, c.AllowUnsafeDurability); err != nil {
		s.pool.Close()
		return nil, err
	}

	if !s.caps.Notifications {
		s.warnOfPolling(ctx)
	}
	return s, nil
}

// newStore returns a store without checking the database.
func newStore(ctx context.Context, c Config) (*Store, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}

	s := &Store{
		schema:         t.schema,
		log:            c.Log(),
		incomingCursor: newXIDCursor(),
		markedCursor:   newXIDCursor(),
		sweepWindow:    newSweepWindow(),
		emptyKeys:      newEmptyRanges(),
		slowKeyLookup:  slowKeyLookup,
	}
	s.retention = core.Retention{Now: s.Now, Search: s.searchExpired, Delete: s.deleteExpired}

	// A claim statement can briefly lock messages that a concurrent claim has just leased. Settle
	// and Renew can therefore find many of their rows locked for a moment. BatchedRetries makes
	// them retry those rows a few times even if the caller has set its own lock timeout.
	s.claimWriter = core.NewClaimWriter(claimDriver{s}, core.ClaimWriterConfig{MaxLockWaits: 2, MinRetryRows: 5, Retries: 8, BatchedRetries: 3})

	if s.expected, err = loadSchema(t.schema); err != nil {
		return nil, err
	}
	if s.sql, err = loadStatements(t.schema, c.TestClock); err != nil {
		return nil, err
	}

	current := t.reloader(c.URL, c.CurrentURL, s.log)
	s.listen = current
	listen := t
	if c.ListenURL != "" {
		if listen, err = parseURL(c.ListenURL); err != nil {
			return nil, fmt.Errorf("listen URL: %w", err)
		}
		if listen.schema != sqlfile.DefaultSchema && listen.schema != t.schema {
			return nil, fmt.Errorf("postgres: the listen URL has schema=%s, but the storage URL selects %s; set the schema in the storage URL", listen.schema, t.schema)
		}
		s.listen = listen.reloader(c.ListenURL, c.CurrentListenURL, s.log)
	}
	s.listenPooler = listen.pooler
	s.hasListenURL = c.ListenURL != ""

	if err := s.openPool(ctx, t, current, c.MaxConns); err != nil {
		return nil, classify("open", &connectError{err: err}, false)
	}
	return s, nil
}

// preflight runs the startup checks and sets the store's capabilities.
func (s *Store) preflight(ctx context.Context, allowUnsafe bool) error {
	faults, err := s.startupFaults(ctx)
	if err != nil {
		return err
	}
	if err := faults.Err(allowUnsafe); err != nil {
		return fmt.Errorf("postgres: open: %w", err)
	}
	if err := s.expected.Verify(ctx, s.query); err != nil {
		return err
	}

	settings, err := s.query(ctx, "SELECT current_setting('server_version'), current_setting('synchronous_commit')")
	if err != nil {
		return err
	}
	version := settings[0][0]
	commit := settings[0][1]

	if err := s.Ready(ctx); err != nil {
		return err
	}

	s.caps = storage.Capabilities{
		Name:          "postgres",
		ClockTick:     time.Microsecond,
		Notifications: s.hasListenURL || !s.pooled.Load(),
		RowLocks:      true,
		OddKeyed:      true,
		Durability:    faults.Durability("fsync on, synchronous_commit " + commit),
		Version:       version,
		Connections:   int(s.pool.Stat().MaxConns()),
	}
	return nil
}

// GoString keeps statements and connection details out of %#v output.
func (s *Store) GoString() string { return "postgres.Store" }

// Capabilities implements storage.Lifecycle.
func (s *Store) Capabilities() storage.Capabilities { return s.caps }

// Now implements storage.Lifecycle.
func (s *Store) Now(ctx context.Context) (time.Time, error) {
	var now time.Time
	err := s.read(ctx, "now", s.sql.Now.one(none{}, &now))
	return now, err
}

// Ready implements storage.Lifecycle. It runs one statement if nothing is wrong.
func (s *Store) Ready(ctx context.Context) error {
	var (
		readOnly, noStandby, waiting bool
		id                           string
		previous, position           int64
		objects                      int64
	)
	g := s.generation.Load()
	if g != nil {
		previous = g.position.Load()
	}

	sql := fmt.Sprintf("SELECT w.*, g.*, (%s) FROM (%s) w, (%s) g",
		s.expected.CountQuery(), s.sql.Writable.sql, s.schema.Rewrite(checkSQL("generation")))
	err := s.read(ctx, "ready", step{sql: sql, scan: scanOne(func(r pgx.Rows) error {
		return r.Scan(&readOnly, &noStandby, &waiting, &id, &position, &objects)
	})})
	switch {
	case errors.Is(err, storage.ErrUnavailable):
		return err
	case readOnly || noStandby || (err == nil && !s.standbyAnswers(ctx, waiting)):
		return s.unwritable(readOnly)
	case err != nil:
		return cmp.Or(s.expected.Verify(ctx, s.query), err)
	}

	replaced := g == nil || id != g.id || position < previous
	if replaced {
		s.schemaMonitor.Reset()
	}
	if err := s.schemaMonitor.Check(ctx, s.expected, s.query, objects); err != nil {
		return err
	}

	if !replaced {
		g.position.Store(position)
		return nil
	}
	// The database may have been restored or failed over, even if the connections stayed open.
	return s.withConn(ctx, "ready", false, func(conn *pgxpool.Conn, _ bool) error { return s.readGeneration(ctx, conn) })
}

// Close implements storage.Lifecycle.
func (s *Store) Close() error {
	s.vacuumOnce.Do(func() {}) // prevents a later start of the vacuum loop
	if s.stopVacuum != nil {
		s.stopVacuum()
	}
	s.pool.Close()
	return nil
}

// scanOne returns a function that calls scan for the first result row, or fails if there is no row.
func scanOne(scan func(pgx.Rows) error) func(pgx.Rows) error {
	return func(rows pgx.Rows) error {
		if !rows.Next() {
			if err := rows.Err(); err != nil {
				return err
			}
			return pgx.ErrNoRows
		}
		return scan(rows)
	}
}

// scanEach returns a function that calls scan for every result row. That function first calls
// reset, if it is not nil, so that a retried transaction discards its earlier results.
func scanEach(reset func(), scan func(pgx.Rows) error) func(pgx.Rows) error {
	return func(rows pgx.Rows) error {
		if reset != nil {
			reset()
		}
		for rows.Next() {
			if err := scan(rows); err != nil {
				return err
			}
		}
		return rows.Err()
	}
}

// nullTime converts the zero time to NULL.
func nullTime(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	kept := t // &t would allocate even for the zero time
	return &kept
}
