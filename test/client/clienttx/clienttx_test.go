package clienttx_test

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	mssqldriver "github.com/microsoft/go-mssqldb"
	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/pgxtx"
	"github.com/queuebox/queuebox/client/go/sqltx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
	"github.com/queuebox/queuebox/test/testutil/proxy"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// tx abstracts over pgx.Tx and *sql.Tx.
type tx interface {
	exec(ctx context.Context, sql string) error
	commit(ctx context.Context) error
	rollback(ctx context.Context) error
}

// helper wraps either the pgxtx or the sqltx package, so that the same test can run against both.
type helper struct {
	name    string
	settle  func(ctx context.Context, h *queuebox.Handle, a action, work func(context.Context, tx) error) (queuebox.Settled, error)
	enqueue func(ctx context.Context, commit bool, ms ...queuebox.NewMessage) ([]queuebox.Target, error)
	// begin opens a transaction, and also returns it in the form that EnqueueTx takes.
	begin func(t *testing.T) (tx, queuebox.Tx)
	// pool enqueues without a transaction.
	pool func(t *testing.T) queuebox.Tx
	// rowLock and advisoryLock run a worker. An advisory-lock handler returns the SQL to commit.
	rowLock      func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler rowLockHandler) error
	advisoryLock func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler advisoryHandler) error
}

type (
	rowLockHandler  func(context.Context, tx, *queuebox.Message) error
	advisoryHandler func(context.Context, *queuebox.Message) (string, error)
)

// knownTask is the only task that the row-lock and advisory-lock workers of the tests handle.
const knownTask = "known"

// payloadKey is the advisory key function of the tests.
func payloadKey(m *queuebox.Message) string { return string(m.Payload) }

// action describes the settlement to perform.
type action struct {
	kind         string // complete, job (complete without WithResult), retry or dead
	serializable bool
	reasonCode   string
	retry        queuebox.RetryOptions
}

type pgxTx struct{ pgx.Tx }

func (t pgxTx) exec(ctx context.Context, sql string) error {
	_, err := t.Exec(ctx, sql)
	return err
}

func (t pgxTx) commit(ctx context.Context) error   { return t.Commit(ctx) }
func (t pgxTx) rollback(ctx context.Context) error { return t.Rollback(ctx) }

type sqlTx struct{ *sql.Tx }

func (t sqlTx) commit(context.Context) error   { return t.Commit() }
func (t sqlTx) rollback(context.Context) error { return t.Rollback() }

func (t sqlTx) exec(ctx context.Context, text string) error {
	_, err := t.ExecContext(ctx, text)
	return err
}

func pgxHelper(t *testing.T, databaseURL string) helper {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), databaseURL)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return helper{
		name: "pgxtx",
		pool: func(*testing.T) queuebox.Tx { return pgxtx.Wrap(pool) },
		begin: func(t *testing.T) (tx, queuebox.Tx) {
			t.Helper()
			open, err := pool.Begin(t.Context())
			require.NoError(t, err)
			return pgxTx{open}, pgxtx.Wrap(open)
		},
		rowLock: func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler rowLockHandler) error {
			return pgxtx.RunRowLock(ctx, pool, c, config, func(ctx context.Context, tx pgx.Tx, m *queuebox.Message) error {
				return handler(ctx, pgxTx{tx}, m)
			}, pgxtx.WithTasks(knownTask))
		},
		advisoryLock: func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler advisoryHandler) error {
			return pgxtx.RunAdvisoryLock(ctx, pool, c, config, payloadKey, func(ctx context.Context, h *queuebox.Handle) (pgxtx.Work, error) {
				text, err := handler(ctx, h.Message())
				return func(ctx context.Context, tx pgx.Tx) error { return pgxTx{tx}.exec(ctx, text) }, err
			}, pgxtx.WithTasks(knownTask))
		},
		settle: func(ctx context.Context, h *queuebox.Handle, a action, work func(context.Context, tx) error) (queuebox.Settled, error) {
			f := func(ctx context.Context, tx pgx.Tx) error { return work(ctx, pgxTx{tx}) }
			if work == nil {
				f = nil
			}
			var opts []pgxtx.Option
			if a.serializable {
				opts = append(opts, pgxtx.WithTxOptions(pgx.TxOptions{IsoLevel: pgx.Serializable}))
			}
			switch a.kind {
			case "retry":
				return pgxtx.Retry(ctx, pool, h, a.retry, f, opts...)
			case "job":
				return pgxtx.Complete(ctx, pool, h, f, opts...)
			case "dead":
				return pgxtx.DeadLetter(ctx, pool, h, cmp.Or(a.reasonCode, "bad"), "invalid\x00 order\xff", f, opts...)
			}
			return pgxtx.Complete(ctx, pool, h, f, append(opts, pgxtx.WithResult([]byte("result")))...)
		},
		enqueue: func(ctx context.Context, commit bool, ms ...queuebox.NewMessage) ([]queuebox.Target, error) {
			tx, err := pool.Begin(ctx)
			if err != nil {
				return nil, err
			}
			defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
			targets, err := queuebox.EnqueueTx(ctx, pgxtx.Wrap(tx), nil, "q", ms...)
			if err != nil || !commit {
				return targets, err
			}
			return targets, tx.Commit(ctx)
		},
	}
}

func sqlHelper(t *testing.T, driver, dsn string) helper {
	t.Helper()
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return helperOn(driver, db)
}

// helperOn returns a helper that uses sqltx with db.
func helperOn(driver string, db *sql.DB) helper {
	db.SetMaxOpenConns(100) // lets a test exceed the pool size (CF7)
	return helper{
		name: "sqltx/" + driver,
		pool: func(t *testing.T) queuebox.Tx {
			t.Helper()
			dialect, err := sqltx.DialectOf(db)
			require.NoError(t, err)
			return sqltx.Wrap(db, dialect)
		},
		begin: func(t *testing.T) (tx, queuebox.Tx) {
			t.Helper()
			dialect, err := sqltx.DialectOf(db)
			require.NoError(t, err)
			open, err := db.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			return sqlTx{open}, sqltx.Wrap(open, dialect)
		},
		rowLock: func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler rowLockHandler) error {
			return sqltx.RunRowLock(ctx, db, c, config, func(ctx context.Context, tx *sql.Tx, m *queuebox.Message) error {
				return handler(ctx, sqlTx{tx}, m)
			}, sqltx.WithTasks(knownTask))
		},
		advisoryLock: func(ctx context.Context, c *queuebox.Client, config queuebox.WorkerConfig, handler advisoryHandler) error {
			return sqltx.RunAdvisoryLock(ctx, db, c, config, payloadKey, func(ctx context.Context, h *queuebox.Handle) (sqltx.Work, error) {
				text, err := handler(ctx, h.Message())
				return func(ctx context.Context, tx *sql.Tx) error { return sqlTx{tx}.exec(ctx, text) }, err
			}, sqltx.WithTasks(knownTask))
		},
		settle: func(ctx context.Context, h *queuebox.Handle, a action, work func(context.Context, tx) error) (queuebox.Settled, error) {
			f := func(ctx context.Context, tx *sql.Tx) error { return work(ctx, sqlTx{tx}) }
			if work == nil {
				f = nil
			}
			var opts []sqltx.Option
			if a.serializable {
				opts = append(opts, sqltx.WithTxOptions(sql.TxOptions{Isolation: sql.LevelSerializable}))
			}
			switch a.kind {
			case "retry":
				return sqltx.Retry(ctx, db, h, a.retry, f, opts...)
			case "job":
				return sqltx.Complete(ctx, db, h, f, opts...)
			case "dead":
				return sqltx.DeadLetter(ctx, db, h, cmp.Or(a.reasonCode, "bad"), "invalid\x00 order\xff", f, opts...)
			}
			return sqltx.Complete(ctx, db, h, f, append(opts, sqltx.WithResult([]byte("result")))...)
		},
		enqueue: func(ctx context.Context, commit bool, ms ...queuebox.NewMessage) ([]queuebox.Target, error) {
			dialect, err := sqltx.DialectOf(db)
			if err != nil {
				return nil, err
			}
			tx, err := db.BeginTx(ctx, nil)
			if err != nil {
				return nil, err
			}
			defer func() { _ = tx.Rollback() }()
			targets, err := queuebox.EnqueueTx(ctx, sqltx.Wrap(tx, dialect), nil, "q", ms...)
			if err != nil || !commit {
				return targets, err
			}
			return targets, tx.Commit()
		},
	}
}

// fixture is a server, a client and an application table that share one database.
type fixture struct {
	helper

	store  storage.Store
	client *queuebox.Client
	count  func(t *testing.T, table string) int
	exec   func(t *testing.T, sql string)
	// hold runs a statement in another session and keeps its locks until release is called. It is
	// set only for MySQL and SQL Server.
	hold func(t *testing.T, sql string) (release func())
	cut  *proxy.Proxy // proxies the helper's connections; PostgreSQL and MySQL only
	// url is that of the database; PostgreSQL only.
	url string
	// with returns a helper whose sessions have a setting. It is set only for PostgreSQL and MySQL.
	with func(t *testing.T, name, value string) helper
}

func (w *fixture) claim(t *testing.T, lease time.Duration) *queuebox.Handle {
	t.Helper()
	hs, err := w.client.Claim(t.Context(), queuebox.ClaimOptions{Queue: "q", Lease: lease, Wait: 20 * time.Second})
	require.NoError(t, err)
	require.Len(t, hs, 1)
	return hs[0]
}

func (w *fixture) put(t *testing.T) string {
	t.Helper()
	got, err := w.client.Enqueue(t.Context(), "q", queuebox.NewMessage{Payload: []byte("payload")})
	require.NoError(t, err)
	return got.MessageID
}

func (w *fixture) state(t *testing.T, id string) queueboxv1.MessageState {
	t.Helper()
	got, err := queueboxv1.NewAdminServiceClient(w.client.Conn()).GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: id})
	require.NoError(t, err)
	return got.GetMessage().GetState()
}

func serve(t *testing.T, config server.Config) *queuebox.Client {
	t.Helper()
	config.QueueDefaults.MinLease = time.Millisecond
	config.QueueDefaults.Retry.Min, config.QueueDefaults.Retry.Max = 10*time.Millisecond, 50*time.Millisecond
	config.DrainTimeout = 5 * time.Second
	addr, _ := servertest.Serve(t, config, servertest.AnyPort)
	c, err := queuebox.Dial(addr, queuebox.WithRequestTimeout(time.Minute), queuebox.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

func postgresHelper(t *testing.T, name, databaseURL string) helper {
	t.Helper()
	if name == "pgxtx" {
		return pgxHelper(t, databaseURL)
	}
	return sqlHelper(t, "pgx", databaseURL)
}

// onPostgres runs a test with pgxtx and with sqltx.
func onPostgres(t *testing.T, test func(t *testing.T, w *fixture)) {
	t.Helper()
	for _, name := range []string{"pgxtx", "sqltx"} {
		t.Run(name, func(t *testing.T) {
			databaseURL := testdb.Postgres(t)
			store, err := postgres.Open(t.Context(), postgres.Config{URL: databaseURL, Migrate: true})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, store.Close()) })
			config := server.DefaultConfig()
			config.Store = store
			w := &fixture{store: store, client: serve(t, config), url: databaseURL}
			u, err := url.Parse(databaseURL)
			require.NoError(t, err)
			w.cut = proxy.New(t, u.Host)
			through, err := w.cut.URL(databaseURL)
			require.NoError(t, err)
			direct, err := pgx.Connect(t.Context(), databaseURL)
			require.NoError(t, err)
			t.Cleanup(func() { _ = direct.Close(context.Background()) })
			w.exec = func(t *testing.T, text string) {
				t.Helper()
				_, err := direct.Exec(t.Context(), text)
				require.NoError(t, err)
			}
			w.count = func(t *testing.T, table string) (n int) {
				t.Helper()
				require.NoError(t, direct.QueryRow(t.Context(), "SELECT count(*) FROM "+table).Scan(&n))
				return n
			}
			w.exec(t, "CREATE TABLE invoice (n integer PRIMARY KEY)")
			w.helper = postgresHelper(t, name, through)
			w.with = func(t *testing.T, setting, value string) helper {
				t.Helper()
				return postgresHelper(t, name, databaseURL+"&"+setting+"="+value)
			}
			test(t, w)
		})
	}
}

// onMySQL runs a test with sqltx on MySQL or MariaDB, using a non-default session time zone.
func onMySQL(t *testing.T, test func(t *testing.T, w *fixture)) {
	t.Helper()
	t.Run("sqltx/mysql", func(t *testing.T) {
		databaseURL := testdb.MySQL(t)
		store, err := mysql.Open(t.Context(), mysql.Config{URL: databaseURL, Migrate: true})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		connect := func(raw string) driver.Connector {
			u, err := url.Parse(raw)
			require.NoError(t, err)
			c := testdb.MySQLConfig(u)
			c.Params = map[string]string{"time_zone": "'-09:30'", "innodb_lock_wait_timeout": "1"}
			connector, err := mysqldriver.NewConnector(c)
			require.NoError(t, err)
			return connector
		}
		cut, through := proxy.ForURL(t, databaseURL)
		w := onServer(t, store, connect(through), connect(databaseURL))
		w.cut = cut
		w.with = func(t *testing.T, name, value string) helper {
			t.Helper()
			u, err := url.Parse(databaseURL)
			require.NoError(t, err)
			c := testdb.MySQLConfig(u)
			c.Params = map[string]string{name: value}
			return sqlHelper(t, "mysql", c.FormatDSN())
		}
		test(t, w)
	})
}

// onMSSQL runs a test with sqltx on SQL Server.
func onMSSQL(t *testing.T, test func(t *testing.T, w *fixture)) {
	t.Helper()
	t.Run("sqltx/mssql", func(t *testing.T) {
		databaseURL := testdb.MSSQL(t)
		store, err := mssql.Open(t.Context(), mssql.Config{URL: databaseURL, Migrate: true})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		connector, err := mssqldriver.NewConnector(databaseURL)
		require.NoError(t, err)
		test(t, onServer(t, store, connector, connector))
	})
}

// onServer starts a server on store and returns its fixture. sqltx uses the first connector, and
// the test's own queries use the second.
func onServer(t *testing.T, store storage.Store, connector, other driver.Connector) *fixture {
	t.Helper()
	config := server.DefaultConfig()
	config.Store = store
	w := &fixture{store: store, client: serve(t, config)}
	db := sql.OpenDB(connector)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	w.helper = helperOn(store.Capabilities().Name, db)
	direct := sql.OpenDB(other)
	t.Cleanup(func() { require.NoError(t, direct.Close()) })
	w.exec = func(t *testing.T, text string) {
		t.Helper()
		_, err := direct.ExecContext(t.Context(), text)
		require.NoError(t, err)
	}
	w.hold = func(t *testing.T, text string) func() {
		t.Helper()
		tx, err := direct.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), text)
		require.NoError(t, err)
		return func() { require.NoError(t, tx.Commit()) }
	}
	w.count = func(t *testing.T, table string) (n int) {
		t.Helper()
		require.NoError(t, direct.QueryRowContext(t.Context(), "SELECT count(*) FROM "+table).Scan(&n))
		return n
	}
	w.exec(t, "CREATE TABLE invoice (n integer PRIMARY KEY)")
	return w
}

// onAllEngines runs a test on every available engine.
func onAllEngines(t *testing.T, test func(t *testing.T, w *fixture)) {
	t.Helper()
	onPostgres(t, test)
	onMySQL(t, test)
	onMSSQL(t, test)
	t.Run("sqltx/sqlite", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "queue.db")
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, store.Close()) })
		config := server.DefaultConfig()
		config.Store = store
		w := &fixture{store: store, client: serve(t, config)}
		dsn := "file:" + path + "?_pragma=busy_timeout(10000)"
		w.helper = sqlHelper(t, "sqlite", dsn)
		direct, err := sql.Open("sqlite", dsn)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, direct.Close()) })
		w.exec = func(t *testing.T, text string) {
			t.Helper()
			_, err := direct.ExecContext(t.Context(), text)
			require.NoError(t, err)
		}
		w.count = func(t *testing.T, table string) (n int) {
			t.Helper()
			require.NoError(t, direct.QueryRowContext(t.Context(), "SELECT count(*) FROM "+table).Scan(&n))
			return n
		}
		w.exec(t, "CREATE TABLE invoice (n integer PRIMARY KEY)")
		test(t, w)
	})
}

func insert(n int) func(context.Context, tx) error {
	return func(ctx context.Context, tx tx) error {
		return tx.exec(ctx, fmt.Sprintf("INSERT INTO invoice VALUES (%d)", n))
	}
}

func TestE12_SettlementCommitsWithApplicationRows(t *testing.T) {
	onAllEngines(t, everySettlement)
}

func everySettlement(t *testing.T, w *fixture) {
	t.Helper()
	for n, a := range []struct {
		action

		want    queuebox.Outcome
		becomes queueboxv1.MessageState
	}{
		{action{kind: "complete"}, queuebox.OutcomeCompleted, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED},
		{action{kind: "complete", serializable: true}, queuebox.OutcomeCompleted, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED},
		{action{kind: "dead"}, queuebox.OutcomeDead, queueboxv1.MessageState_MESSAGE_STATE_DEAD},
		// S9: an error text may contain NUL and invalid UTF-8.
		{action{kind: "retry", retry: queuebox.RetryOptions{Delay: time.Hour, Error: "la\x00ter\xff"}}, queuebox.OutcomeRetried, queueboxv1.MessageState_MESSAGE_STATE_PENDING},
	} {
		id := w.put(t)
		h := w.claim(t, time.Minute)
		got, err := w.settle(t.Context(), h, a.action, insert(n))
		require.NoError(t, err)
		require.Equal(t, a.want, got.Outcome)
		require.False(t, got.AlreadySettled)
		require.Equal(t, a.becomes, w.state(t, id), "the outcome must be visible right after the commit")
		require.Equal(t, n+1, w.count(t, "invoice"))
		require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrAlreadySettled)
		_, err = h.Complete(t.Context())
		require.ErrorIs(t, err, queuebox.ErrAlreadySettled, "K5")
		_, err = w.settle(t.Context(), h, a.action, insert(100))
		require.ErrorIs(t, err, queuebox.ErrAlreadySettled)
		switch a.kind {
		case "complete":
			require.False(t, got.CompleteTime.IsZero())
		case "retry":
			require.Greater(t, time.Until(got.AvailableTime), 50*time.Minute)
		}
	}
}

func TestE12_FailedWorkKeepsClaim(t *testing.T) {
	onAllEngines(t, workFails)
}

func workFails(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	h := w.claim(t, time.Minute)
	errWork := errors.New("errWork")
	_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		require.NoError(t, insert(1)(ctx, tx))
		return errWork
	})
	require.ErrorIs(t, err, errWork)
	require.Panics(t, func() {
		_, _ = w.settle(t.Context(), h, action{kind: "complete"}, func(context.Context, tx) error { panic("work") })
	})
	ctx, cancel := context.WithCancel(t.Context())
	_, err = w.settle(ctx, h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		cancel()
		return insert(2)(ctx, tx)
	})
	require.Error(t, err)
	require.Zero(t, w.count(t, "invoice"))
	require.NoError(t, h.Context().Err(), "still held")
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, w.state(t, id))
	_, err = w.settle(t.Context(), h, action{kind: "complete"}, insert(3))
	require.NoError(t, err)
	require.Equal(t, 1, w.count(t, "invoice"))
}

// endings lists the ways in which a callback can try to end its transaction.
var endings = []struct {
	name    string
	commits bool
	end     func(tx, context.Context) error
}{
	{"Commit method", true, tx.commit},
	{"Rollback method", false, tx.rollback},
	{"COMMIT statement", true, func(tx tx, ctx context.Context) error { return tx.exec(ctx, "COMMIT") }},
	{"ROLLBACK statement", false, func(tx tx, ctx context.Context) error { return tx.exec(ctx, "ROLLBACK") }},
}

func (w *fixture) isPostgres() bool { return w.name == "pgxtx" || w.name == "sqltx/pgx" }

func TestK17_CallbackThatEndsItsTransactionFails(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		for n, e := range endings {
			id := w.put(t)
			h := w.claim(t, time.Minute)
			runs := 0
			var refusal error
			_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
				runs++
				require.NoError(t, insert(n)(ctx, tx))
				refusal = e.end(tx, ctx)
				return nil
			})
			require.ErrorContains(t, err, "a callback must not commit it, roll it back", e.name)
			require.Equal(t, 1, runs, e.name)
			if e.commits && w.isPostgres() {
				require.ErrorContains(t, refusal, "must not commit", e.name)
			} else if e.commits {
				require.Equal(t, completed, w.state(t, id), e.name)
				continue
			}
			_, err = w.settle(t.Context(), h, action{kind: "complete"}, insert(n))
			require.NoError(t, err, "%s must leave neither the row nor the settlement", e.name)
		}
		require.Equal(t, len(endings), w.count(t, "invoice"))
	})
}

func TestK17_NilCallbackIsNotGuarded(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		if w.cut != nil {
			w.cut.CutAt(proxy.BeforeRequest, func(s proxy.Statement) bool { return strings.Contains(s.SQL, "queuebox_guard") })
		}
		id := w.put(t)
		_, err := w.settle(t.Context(), w.claim(t, time.Minute), action{kind: "complete"}, nil)
		require.NoError(t, err)
		require.Equal(t, completed, w.state(t, id))
	})
}

func TestE12_LostClaimWritesNothing(t *testing.T) {
	onAllEngines(t, lostClaim)
}

func lostClaim(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	h := w.claim(t, time.Minute)
	admin := queueboxv1.NewAdminServiceClient(w.client.Conn())
	held, err := admin.GetMessage(t.Context(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: id})
	require.NoError(t, err)
	_, err = admin.RevokeClaim(t.Context(), &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: id, ClaimTime: held.GetMessage().GetClaimTime()})
	require.NoError(t, err)
	ran := false
	_, err = w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
		ran = true
		return insert(1)(ctx, tx)
	})
	require.ErrorIs(t, err, queuebox.ErrClaimLost)
	require.False(t, ran, "the work must not run if the mark fails")
	require.Zero(t, w.count(t, "invoice"))
	require.ErrorIs(t, context.Cause(h.Context()), queuebox.ErrClaimLost)
}

// The transaction's row lock protects the claim even after the lease expires, so the client must
// not cancel the callback's context.
func TestK2_TransactionMayOutlastLease(t *testing.T) {
	onAllEngines(t, leaseEnds)
}

func leaseEnds(t *testing.T, w *fixture) {
	t.Helper()
	id := w.put(t)
	var (
		got queuebox.Settled
		err error
	)
	// On a busy machine, the lease can expire before the transaction has locked the message. The
	// worker then claims the message again with a longer lease.
	for _, lease := range []time.Duration{400 * time.Millisecond, 2 * time.Second, 10 * time.Second} {
		h, locked := w.claim(t, lease), false
		got, err = w.settle(h.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
			locked = true
			require.NoError(t, insert(1)(ctx, tx))
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(3 * lease):
			}
			return insert(2)(ctx, tx)
		})
		if locked || !errors.Is(context.Cause(h.Context()), queuebox.ErrClaimLost) {
			break
		}
	}
	require.NoError(t, err)
	require.Equal(t, queuebox.OutcomeCompleted, got.Outcome)
	require.Equal(t, 2, w.count(t, "invoice"))
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.state(t, id))
}

func TestE12_SerializationFailureRerunsWork(t *testing.T) {
	onPostgres(t, func(t *testing.T, w *fixture) {
		w.exec(t, "CREATE TABLE stock (n integer)")
		w.exec(t, "INSERT INTO stock VALUES (10)")
		w.put(t)
		h := w.claim(t, time.Minute)
		runs := 0
		_, err := w.settle(t.Context(), h, action{kind: "complete", serializable: true}, func(ctx context.Context, tx tx) error {
			runs++
			if err := tx.exec(ctx, "SELECT n FROM stock"); err != nil {
				return err
			}
			if runs == 1 {
				w.exec(t, "UPDATE stock SET n = n - 1") // cause a serialization failure
			}
			return tx.exec(ctx, "UPDATE stock SET n = n - 1")
		})
		require.NoError(t, err)
		require.Equal(t, 2, runs)
		require.Equal(t, 1, w.count(t, "stock WHERE n = 8"))
	})
}

// MySQL reports contention as a lock wait timeout, which must be retried like a serialization
// failure.
func TestE12_LockTimeoutRerunsWork(t *testing.T) {
	onMySQL(t, func(t *testing.T, w *fixture) {
		w.exec(t, "CREATE TABLE stock (n integer)")
		w.exec(t, "INSERT INTO stock VALUES (10)")
		w.put(t)
		h := w.claim(t, time.Minute)
		release := w.hold(t, "UPDATE stock SET n = n - 1")
		runs := 0
		_, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
			runs++
			if runs == 2 {
				release()
			}
			return tx.exec(ctx, "UPDATE stock SET n = n - 1")
		})
		require.NoError(t, err)
		require.Equal(t, 2, runs)
		require.Equal(t, 1, w.count(t, "stock WHERE n = 8"))
	})
}

// The connection breaks during COMMIT. Whether or not that COMMIT succeeded, the application's rows
// and the settlement must be written exactly once.
func TestD8_UnconfirmedCommit(t *testing.T) {
	for _, when := range []struct {
		name  string
		point proxy.Moment
	}{{"committed", proxy.BeforeResponse}, {"not committed", proxy.BeforeRequest}} {
		t.Run(when.name, func(t *testing.T) {
			check := func(t *testing.T, w *fixture) {
				t.Helper()
				id := w.put(t)
				h := w.claim(t, time.Minute)
				var runs atomic.Int32
				got, err := w.settle(t.Context(), h, action{kind: "complete"}, func(ctx context.Context, tx tx) error {
					if runs.Add(1) == 1 {
						w.cut.CutAt(when.point, func(s proxy.Statement) bool { return s.SQL == "commit" || s.SQL == "COMMIT" })
					}
					return insert(1)(ctx, tx)
				})
				require.NoError(t, err)
				// The callback runs a second time only if the COMMIT never reached the database.
				require.Equal(t, map[proxy.Moment]int32{proxy.BeforeResponse: 1, proxy.BeforeRequest: 2}[when.point], runs.Load())
				require.Equal(t, when.point == proxy.BeforeResponse, got.AlreadySettled)
				require.Equal(t, 1, w.count(t, "invoice"))
				require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, w.state(t, id))
			}
			onPostgres(t, check)
			onMySQL(t, check)
		})
	}
}
