package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	driversql "github.com/go-sql-driver/mysql"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// sessionSettings overrides server defaults that could affect the store. The less obvious
// settings are:
//   - sql_mode makes the server reject values that do not fit, instead of truncating them.
//   - auto_increment_* makes the ids of a multi-row INSERT consecutive.
//   - default_storage_engine makes schema.VersionTable crash-safe. schema.Plan creates that
//     table without naming an engine.
//   - The statement time limits are off because callers use context deadlines instead.
//   - wait_timeout and idle_transaction_timeout make the server close an idle session, which
//     releases the locks of a QueueBox replica that has become unreachable.
const sessionSettings = `SET NAMES utf8mb4, autocommit = 1, completion_type = 'NO_CHAIN',
 time_zone = '+00:00', sql_mode = 'STRICT_ALL_TABLES,STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION',
 auto_increment_increment = 1, auto_increment_offset = 1, unique_checks = 1, foreign_key_checks = 1,
 default_storage_engine = InnoDB, sql_safe_updates = 0, sql_select_limit = 18446744073709551615, sql_big_selects = 1,
 innodb_lock_wait_timeout = 2, lock_wait_timeout = 2, wait_timeout = 10
 /*!50708 , max_execution_time = 0 */
 /*M!100300 , max_statement_time = 0, idle_transaction_timeout = 10 */`

// isolation sets the session's isolation level. sessionSettings cannot set the level as a variable,
// because MySQL and MariaDB have different names for that variable.
const isolation = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE"

const (
	// maxIdle is how long the pool keeps an idle connection. It is well below wait_timeout, so that
	// the pool closes the connection before the server does.
	maxIdle = 5 * time.Second
	// connectTimeout limits one connection attempt, including login and session setup.
	connectTimeout = 5 * time.Second
	// commitGrace is how long a commit may continue after its context ends. Interrupting it would
	// leave the outcome unknown (D8).
	commitGrace = time.Second
)

// connector wraps the driver's connector to apply the session settings and add a login timeout. The
// driver's own timeout covers only the dial, not the handshake that follows.
type connector struct {
	driver.Connector
	logins *atomic.Int64 // may be nil
	// inspected is set if the server has already passed refuseUnverifiedEngine.
	inspected bool
}

// Connect implements driver.Connector.
func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	if !c.inspected {
		if err := refuseUnverifiedEngine(ctx, conn); err != nil {
			_ = conn.Close()
			return nil, err
		}
	}
	e, ok := conn.(driver.ExecerContext)
	if !ok {
		_ = conn.Close()
		return nil, errors.New("the driver connection does not implement driver.ExecerContext")
	}
	for _, text := range []string{sessionSettings, isolation} {
		if _, err := e.ExecContext(ctx, text, nil); err != nil {
			_ = conn.Close()
			return nil, err
		}
	}
	if c.logins != nil {
		c.logins.Add(1)
	}
	return conn, nil
}

const noAcknowledgement, startStandby = "commits wait for a semisynchronous standby that does not answer", "start the standby"

// checkWritable implements sqlengine.Engine.CheckWritable. It need not read MySQL's
// super_read_only, which implies read_only. MariaDB 12 reports read_only as a word such as OFF
// instead of a number.
func checkWritable(ctx context.Context, q sqlengine.Querier) error {
	query := func(ctx context.Context, text string) ([][]string, error) { return sqlrows.Text(ctx, q, text) }
	rows, err := query(ctx, checkSQL("writable"))
	if err != nil {
		return err
	}
	if server, innodb := rows[0][0], rows[0][1]; (server != "0" && server != "OFF") || innodb != "0" {
		return core.ReadOnly(fmt.Errorf("read_only is %s and innodb_read_only is %s", server, innodb))
	}
	if absent, err := standbyAbsent(ctx, query, rows[0][2]); !absent {
		return err
	}
	return &storage.CauseError{Err: storage.ErrNotConfirming, Cause: noAcknowledgement + "; " + startStandby}
}

// standbyAbsent reports whether the database has a slow commit, and a standby is its cause. A
// backup's lock or a slow disk also delays commits.
func standbyAbsent(ctx context.Context, query core.Query, database string) (bool, error) {
	slow, err := countProcesses(ctx, query, func(p process) bool { return p.database == database && p.commitsSlowly() })
	if slow == 0 {
		return false, err
	}
	waits, err := query(ctx, checkSQL("standby_waits"))
	return len(waits) > 0, err
}

// pool returns a connection pool. maxPacket is the server's max_allowed_packet, or 0 if the server
// has not been inspected.
func (t target) pool(maxPacket int) (*sql.DB, error) {
	cfg := t.config.Clone()
	if maxPacket > 0 {
		cfg.MaxAllowedPacket = maxPacket
	}
	if err := cfg.Apply(driversql.BeforeConnect(t.refresh)); err != nil {
		return nil, err
	}
	c, err := driversql.NewConnector(cfg)
	if err != nil {
		return nil, errURL
	}
	return sql.OpenDB(connector{Connector: c, logins: t.logins, inspected: maxPacket > 0}), nil
}

// refresh puts the current credentials into the configuration of a new connection.
func (t target) refresh(_ context.Context, c *driversql.Config) error {
	if t.current == nil {
		return nil
	}
	current := t.current.Get().config
	c.User = current.User
	c.Passwd = current.Passwd
	c.TLS = current.TLS
	return nil
}

// join implements sqlengine.Engine.Join with a multi-statement query, which the server abandons at
// the first error.
func join(calls []sqlengine.Call) (text string, args []any) {
	parts := make([]string, 0, 2*len(calls))
	for _, c := range calls {
		parts = append(parts, c.Text)
		args = append(args, c.Args...)
		if c.Write {
			// With ClientFoundRows, this counts matched rows rather than changed rows.
			parts = append(parts, "SELECT ROW_COUNT()")
		}
	}
	return strings.Join(parts, ";\n"), args
}

// transaction implements sqlengine.Transaction by sending START TRANSACTION, COMMIT and ROLLBACK
// itself. It does not use sql.Tx, whose Commit takes no context.
type transaction struct {
	*sql.Conn
	begun, done bool
}

var _ sqlengine.Transaction = (*transaction)(nil)

// startTransaction specifies READ WRITE in case the session's default has been changed to READ
// ONLY.
const startTransaction = "START TRANSACTION READ WRITE"

// maxWithStart is the largest total argument size, in bytes, for which a transaction's first
// statement is sent in the same query as START TRANSACTION. After escaping, that query must fit in
// the smallest supported max_allowed_packet (minPacket). The driver normally sends an oversized
// query as a prepared statement, but it cannot prepare a multi-statement query.
const maxWithStart = 4 << 20

// begin returns a transaction without contacting the database. START TRANSACTION is sent with the
// first statement, which saves a round trip.
func begin(_ context.Context, conn *sql.Conn) (sqlengine.Transaction, error) {
	return &transaction{Conn: conn}, nil
}

// start returns the text to send for query. For the transaction's first query, it prepends START
// TRANSACTION. If that query's arguments exceed maxWithStart, it sends START TRANSACTION separately
// instead.
func (t *transaction) start(ctx context.Context, query string, args []any) (string, error) {
	if t.begun {
		return query, nil
	}
	t.begun = true
	bytes := 0
	for _, v := range args {
		switch v := v.(type) {
		case string:
			bytes += len(v)
		case []byte:
			bytes += len(v)
		}
	}
	if bytes <= maxWithStart {
		return startTransaction + ";\n" + query, nil
	}
	_, err := t.Conn.ExecContext(ctx, startTransaction)
	return query, err
}

// ExecContext implements sqlengine.Querier.
func (t *transaction) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	query, err := t.start(ctx, query, args)
	if err != nil {
		return nil, err
	}
	return t.Conn.ExecContext(ctx, query, args...)
}

// QueryContext implements sqlengine.Querier.
func (t *transaction) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	query, err := t.start(ctx, query, args)
	if err != nil {
		return nil, err
	}
	return t.Conn.QueryContext(ctx, query, args...)
}

// Commit implements sqlengine.Transaction.
func (t *transaction) Commit(ctx context.Context) error {
	if !t.begun {
		t.done = true
		return nil
	}
	commitCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-commitCtx.Done():
		case <-time.After(commitGrace):
			cancel()
		}
	})()
	_, err := t.Conn.ExecContext(commitCtx, "COMMIT")
	t.done = err == nil
	return err
}

// Rollback implements sqlengine.Transaction.
func (t *transaction) Rollback(ctx context.Context) error {
	if t.done || !t.begun {
		return nil
	}
	_, err := t.Conn.ExecContext(ctx, "ROLLBACK")
	return err
}
