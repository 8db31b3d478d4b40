package sqlengine

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// Store implements storage.Store for an [Engine].
type Store struct {
	db            *sql.DB // nil after NewWithRunner
	conns         *core.Acquirer[*sql.Conn]
	switchover    core.Cooldown
	runner        Runner
	limits        Limits
	engine        *Engine
	options       Options
	statements    map[statement]compiled
	log           *slog.Logger
	counters      counterCheck
	schemaMonitor schema.Monitor
	claimWriter   *core.ClaimWriter
	retention     core.Retention
	clearing      core.Clearing
	ingestTurns   core.IngestTurns
	finishTurns   core.Turns[int64]
	dueKeys       core.DueKeys

	sharedClaims core.SharedClaims[*claimer]
	// unshared holds the ids of the queues whose claims run alone; see chooseSharing.
	unshared sync.Map

	// These cursors track where scans start in the two tables that client transactions write to:
	// incomingCursor for enqueues and markedCursor for settlements.
	incomingCursor, markedCursor *tableCursor

	closeOnce sync.Once
	closed    error
}

var _ storage.Store = (*Store)(nil)

// New returns a store that uses db. Closing the store closes db.
func New(db *sql.DB, e *Engine, o Options, log *slog.Logger) (*Store, error) {
	statements, err := load(e)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Name, err)
	}

	o.Capabilities.Name = e.Name
	o.Capabilities.ClockTick = time.Microsecond
	o.Capabilities.RowLocks = true
	o.Capabilities.OddKeyed = true
	o.Capabilities.Connections = db.Stats().MaxOpenConnections

	s := newStore(e, Limits{SweepRows: 200, MessageWait: core.MaxRowWait}, log)
	s.runner = pool{s}
	s.db = db
	s.options = o
	s.statements = statements

	s.conns = core.NewAcquirer(core.Pool[*sql.Conn]{Get: db.Conn, Refused: e.Errors.ConnectionLimit, Size: func() (idle, busy int) {
		stats := db.Stats()
		return stats.Idle, stats.InUse
	}}, log)
	return s, nil
}

func newStore(e *Engine, limits Limits, log *slog.Logger) *Store {
	s := &Store{
		engine: e, limits: limits, log: log,
		incomingCursor: newTableCursor(), markedCursor: newTableCursor(),
	}
	s.retention = core.Retention{Now: s.Now, Search: s.searchExpired, Delete: s.deleteExpired}

	// Brief row locks are common, so retry a settlement or renewal even if only one of its rows was
	// locked (MinRetryRows: 1). On MariaDB, for example, a claim's index scan also locks the leased
	// rows that it skips, and keeps those locks until it commits. The reason is that InnoDB
	// releases locks on non-matching rows early only in primary key scans.
	s.claimWriter = core.NewClaimWriter(claimDriver{s}, core.ClaimWriterConfig{
		MaxLockWaits: 4, MinRetryRows: 1, Retries: 6, MaxCompletions: limits.Completions,
	})
	return s
}

// GoString returns only the store's name, so that formatting a Store with %#v does not print its
// SQL text or connection details.
func (s *Store) GoString() string { return s.engine.Name + ".Store" }

// Capabilities implements storage.Lifecycle.
func (s *Store) Capabilities() storage.Capabilities { return s.options.Capabilities }

// Now implements storage.Lifecycle.
func (s *Store) Now(ctx context.Context) (time.Time, error) {
	var now time.Time
	err := s.read(ctx, "now", func(c *session) (err error) {
		now, err = c.now(ctx)
		return err
	})
	return now, err
}

// Ready implements storage.Lifecycle.
func (s *Store) Ready(ctx context.Context) error {
	if err := s.checkWritable(ctx); err != nil {
		return err
	}

	if err := s.checkSchema(ctx); err != nil {
		s.counters.due.Store(true) // a restore may be in progress, so recheck the id counters later
		return err
	}

	return s.checkCounters(ctx)
}

func (s *Store) checkSchema(ctx context.Context) error {
	expected := s.options.Schema
	count, err := core.Query(s.query).Int(ctx, expected.CountQuery())
	if errors.Is(err, storage.ErrUnavailable) {
		return err
	}
	// After any other error, the count is 0, and the comparison can name the cause.
	return cmp.Or(s.schemaMonitor.Check(ctx, expected, s.query, count), err)
}

// query implements core.Query.
func (s *Store) query(ctx context.Context, text string) (rows [][]string, err error) {
	text, bind, err := s.engine.Compile(text)
	if err != nil {
		return nil, err
	}

	err = s.read(ctx, "check", func(c *session) (err error) {
		rows, err = sqlrows.Text(ctx, c.querier(), text, bind(nil)...)
		return err
	})
	return rows, err
}

// Notify implements storage.Notifier. It does nothing, because this package does not send
// notifications through the database. Replicas poll for new messages instead.
func (s *Store) Notify(context.Context, storage.Notice) error { return nil }

// Listen implements storage.Notifier.
func (s *Store) Listen(context.Context, func(storage.Notice), func(bool)) error {
	return fmt.Errorf("%s: listen: %w", s.engine.Name, storage.ErrNotSupported)
}

// Close implements storage.Lifecycle.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closed = s.db.Close() })
	return s.closed
}

// ConfigurePool sizes the connection pool; a maxConns below 1 means 10. Connections are closed
// after maxIdle without use.
func ConfigurePool(db *sql.DB, maxConns int, maxIdle time.Duration) {
	if maxConns < 1 {
		maxConns = 10
	}
	db.SetMaxOpenConns(maxConns)
	db.SetMaxIdleConns(maxConns)
	db.SetConnMaxIdleTime(maxIdle)
	db.SetConnMaxLifetime(connLifetime)
}
