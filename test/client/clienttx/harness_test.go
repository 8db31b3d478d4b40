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
	kind         string // complete, job (complete without SetResult), retry or dead
	serializable bool
	reasonCode   string
	retry        error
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
				return pgxtx.DeadLetter(ctx, pool, h, cmp.Or(a.reasonCode, "bad"), errors.New("invalid\x00 order\xff"), f, opts...)
			}
			_ = h.SetResult([]byte("result")) // Complete reports an ended claim
			return pgxtx.Complete(ctx, pool, h, f, opts...)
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
				return sqltx.DeadLetter(ctx, db, h, cmp.Or(a.reasonCode, "bad"), errors.New("invalid\x00 order\xff"), f, opts...)
			}
			_ = h.SetResult([]byte("result")) // Complete reports an ended claim
			return sqltx.Complete(ctx, db, h, f, opts...)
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
		tx, err := direct.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), text)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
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
