package mysql_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	driver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestMain(m *testing.M) {
	leaktest.Main(m)
}

// testClock creates a settable replacement for the database clock. test_now uses a locking read, so
// that it sees clock changes made during a statement. setClock inserts a new row instead of
// updating, so that those read locks do not block it.
var testClock = []string{
	"CREATE TABLE test_clock (id INT NOT NULL AUTO_INCREMENT PRIMARY KEY, now DATETIME(6) NOT NULL) ENGINE=InnoDB",
	"INSERT INTO test_clock (now) VALUES ('2030-01-02 03:04:05.678901')",
	`CREATE FUNCTION test_now() RETURNS DATETIME(6) NOT DETERMINISTIC READS SQL DATA
		RETURN (SELECT now FROM test_clock ORDER BY id DESC LIMIT 1 LOCK IN SHARE MODE)`,
}

// hangTimeout is how long a test waits for an event before failing. pollEvery is the interval at
// which it checks for the event.
const (
	hangTimeout = time.Minute
	pollEvery   = 5 * time.Millisecond
)

// infinity is the lease_end value of a message that a client transaction has settled.
const infinity = "9999-12-31 23:59:59"

// database is a test database with a store and a separate connection pool for the test.
type database struct {
	url    string
	name   string
	clock  bool
	config mysql.Config
	store  storage.Store
	db     *sql.DB // has no default database, so d.disconnect does not kill its connections

	dumpQuery string // set by the first dump

	connMu sync.Mutex
	conn   *sql.Conn

	mu          sync.Mutex
	testConnIDs []int64 // connection ids that disconnect must not kill
}

func open(t testing.TB, c mysql.Config) storage.Store {
	t.Helper()
	s, err := mysql.Open(t.Context(), c)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// newDatabase creates a migrated database and opens a store on it.
func newDatabase(t testing.TB, clock bool) *database {
	t.Helper()
	d := emptyDatabase(t)
	d.clock = clock
	if clock {
		d.config.TestProcedureClock = "test_client_now()"
	}
	_, _, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	if clock {
		for _, text := range slices.Concat(testClock, procedureClock) {
			d.exec(t, text)
		}
		d.config.TestClock = "test_now()"
	}
	d.store = open(t, d.config)
	return d
}

// connectServer opens a pool on the URL's server with no default database.
func connectServer(t testing.TB, raw string) *sql.DB {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	c := testdb.MySQLConfig(u)
	c.DBName = ""
	c.InterpolateParams, c.ClientFoundRows = true, true
	c.Params = map[string]string{"time_zone": "'+00:00'"}
	connector, err := driver.NewConnector(c)
	require.NoError(t, err)
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(4)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// session opens a connection to the test database. d.disconnect does not kill it.
func (d *database) session(t require.TestingT) *sql.Conn {
	ctx := context.Background()
	conn, err := d.db.Conn(ctx)
	require.NoError(t, err)
	var id int64
	require.NoError(t, conn.QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&id))
	d.mu.Lock()
	d.testConnIDs = append(d.testConnIDs, id)
	d.mu.Unlock()
	_, err = conn.ExecContext(ctx, "USE "+d.name)
	require.NoError(t, err)
	return conn
}

// withConn runs fn with exclusive use of the test's shared session.
func (d *database) withConn(_ testing.TB, fn func(conn *sql.Conn)) {
	d.connMu.Lock()
	defer d.connMu.Unlock()
	fn(d.conn)
}

func (d *database) exec(t testing.TB, text string, args ...any) {
	t.Helper()
	d.withConn(t, func(conn *sql.Conn) {
		_, err := conn.ExecContext(context.Background(), text, args...)
		require.NoError(t, err)
	})
}

// rows returns query results as text, with "NULL" for null.
func (d *database) rows(t testing.TB, text string, args ...any) (out []map[string]string) {
	t.Helper()
	d.withConn(t, func(conn *sql.Conn) {
		rows, err := conn.QueryContext(context.Background(), text, args...)
		require.NoError(t, err)
		defer func() { _ = rows.Close() }()
		names, err := rows.Columns()
		require.NoError(t, err)
		for rows.Next() {
			values := make([]any, len(names))
			for i := range values {
				values[i] = new(any)
			}
			require.NoError(t, rows.Scan(values...))
			row := make(map[string]string, len(names))
			for i, name := range names {
				row[name] = asText(*values[i].(*any))
			}
			out = append(out, row)
		}
		require.NoError(t, rows.Err())
	})
	return out
}

func asText(v any) string {
	switch v := v.(type) {
	case nil:
		return "NULL"
	case []byte:
		return string(v)
	case time.Time:
		return v.UTC().Format("2006-01-02 15:04:05.000000")
	}
	return fmt.Sprint(v)
}

// lines returns the results of a single-column query.
func (d *database) lines(t testing.TB, text string, args ...any) []string {
	t.Helper()
	var out []string
	for _, row := range d.rows(t, text, args...) {
		for _, v := range row {
			out = append(out, v)
		}
	}
	return out
}

func (d *database) setClock(t testing.TB, now time.Time) {
	t.Helper()
	d.exec(t, "INSERT INTO test_clock (now) VALUES (?)", now.UTC().Truncate(time.Microsecond))
	d.exec(t, "UPDATE test_client_clock SET now = ?", now.UTC().Truncate(time.Microsecond))
}

func (d *database) row(t testing.TB, ref storage.Ref) map[string]string {
	t.Helper()
	rows := d.rows(t, "SELECT * FROM message WHERE queue_id = ? AND id = ?", ref.QueueID, ref.Position/2)
	if len(rows) == 0 {
		return nil
	}
	return rows[0]
}

// dump returns every row as a line of text. The server formats the rows, because scanning each
// value is slow with the race detector and the suite takes thousands of dumps.
func (d *database) dump(t testing.TB) string {
	t.Helper()
	if d.dumpQuery == "" {
		columns := map[string]string{}
		for _, c := range d.rows(t, `SELECT table_name AS t, column_name AS c FROM information_schema.columns
			WHERE table_schema = ? AND table_name NOT IN ('queuebox_version', 'test_clock', 'test_client_clock')`, d.name) {
			columns[c["t"]] += fmt.Sprintf(`, ' %[1]s=', IFNULL(CONCAT('"', CAST(x.%[1]s AS BINARY), '"'), 'NULL')`, c["c"])
		}
		var parts []string
		for table, values := range columns {
			parts = append(parts, fmt.Sprintf("SELECT CONCAT('%[1]s'%[2]s) FROM %[1]s x", table, values))
		}
		d.dumpQuery = strings.Join(parts, " UNION ALL ")
	}
	rows := d.lines(t, d.dumpQuery)
	require.False(t, slices.Contains(rows, "NULL"), "a row exceeds max_allowed_packet")
	slices.Sort(rows)
	return strings.Join(rows, "\n")
}

// transaction calls run in another session's transaction and leaves it open. The returned function
// commits or rolls it back.
func (d *database) transaction(t testing.TB, what string, run func(ctx context.Context, conn *sql.Conn) (int64, error)) func(commit bool) {
	t.Helper()
	ctx := context.Background()
	conn := d.session(t)
	_, err := conn.ExecContext(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	require.NoError(t, err)
	_, err = conn.ExecContext(ctx, "START TRANSACTION")
	require.NoError(t, err)
	n, err := run(ctx, conn)
	require.NoError(t, err)
	require.EqualValues(t, 1, n, what)
	return func(commit bool) {
		t.Helper()
		end := "ROLLBACK"
		if commit {
			end = "COMMIT"
		}
		_, err := conn.ExecContext(ctx, end)
		require.NoError(t, err)
		_ = conn.Close()
	}
}

func changed(res sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return res.RowsAffected()
}

// lockRow locks a message row in another session until the returned function is called.
func (d *database) lockRow(t testing.TB, ref storage.Ref, how storagetest.LockKind) func() {
	t.Helper()
	end := d.transaction(t, "row to lock not found", func(ctx context.Context, conn *sql.Conn) (n int64, err error) {
		switch how {
		case storagetest.LockAndUpdate:
			return changed(conn.ExecContext(ctx, "UPDATE message SET wire_bytes = wire_bytes WHERE queue_id = ? AND id = ?",
				ref.QueueID, ref.Position/2))
		case storagetest.LockAndExtend:
			return changed(conn.ExecContext(ctx, "UPDATE message SET lease_end = lease_end + INTERVAL 1 HOUR WHERE queue_id = ? AND id = ?",
				ref.QueueID, ref.Position/2))
		case storagetest.LockOnly:
		}
		err = conn.QueryRowContext(ctx, "SELECT 1 FROM message WHERE queue_id = ? AND id = ? FOR UPDATE", ref.QueueID, ref.Position/2).Scan(&n)
		return n, err
	})
	return func() {
		t.Helper()
		end(true)
	}
}

// beginClaim claims a message in a transaction that stays open until the returned function is
// called.
func (d *database) beginClaim(t testing.TB, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(bool) {
	t.Helper()
	return d.transaction(t, "row to claim not found", func(ctx context.Context, conn *sql.Conn) (int64, error) {
		return changed(conn.ExecContext(ctx, `UPDATE message SET state = 1, token = ?, lease_end = ?, lease_us = 1000000, claim_time = ?,
			worker_id = 'other', attempt = attempt + 1 WHERE queue_id = ? AND id = ? AND state < 2 AND stage = 0`,
			token[:], leaseEnd, leaseEnd, ref.QueueID, ref.Position/2))
	})
}

// lockIdempotencyKey inserts an idempotency key and its message in a transaction that stays open
// until the returned function is called.
func (d *database) lockIdempotencyKey(t testing.TB, queueID int64, key string) func(bool) {
	t.Helper()
	return d.transaction(t, "idempotency key not inserted", func(ctx context.Context, conn *sql.Conn) (int64, error) {
		// Delay the message so that the test cannot claim it.
		res, err := conn.ExecContext(ctx, `INSERT INTO message (queue_id, stage, neg_priority, ready_time, create_time, max_attempts, payload_bytes,
			wire_bytes, content_type, idempotency_key, payload) VALUES (?, 1, 0, '2999-01-01', SYSDATE(6), 20, 0, 0, '', ?, '')`, queueID, key)
		if err != nil {
			return 0, err
		}
		id, err := res.LastInsertId()
		if err != nil {
			return 0, err
		}
		return changed(conn.ExecContext(ctx, `INSERT INTO idempotency_key (queue_id, name, position, create_time, content_hash)
			VALUES (?, ?, ?, SYSDATE(6), ?)`, queueID, key, 2*id, make([]byte, 32)))
	})
}

func (d *database) sessions(t testing.TB) []testdb.MySQLSession {
	t.Helper()
	sessions, err := testdb.MySQLSessions(context.Background(), d.db, d.name)
	require.NoError(t, err)
	return sessions
}

func (d *database) sessionIDs(t testing.TB) []int64 {
	t.Helper()
	return core.Map(d.sessions(t), func(s testdb.MySQLSession) int64 { return s.ID })
}

// disconnect kills the store's database connections and waits for them to close.
func (d *database) disconnect(t testing.TB) {
	t.Helper()
	ctx := context.Background()
	others := func() []int64 {
		ids := d.sessionIDs(t)
		d.mu.Lock()
		defer d.mu.Unlock()
		return slices.DeleteFunc(ids, func(id int64) bool { return slices.Contains(d.testConnIDs, id) })
	}
	killed := others()
	for _, id := range killed {
		_, _ = d.db.ExecContext(ctx, "KILL ?", id) // The session may already have ended.
	}
	require.Eventually(t, func() bool {
		return !slices.ContainsFunc(others(), func(id int64) bool { return slices.Contains(killed, id) })
	}, hangTimeout, pollEvery, "killed connections are still open")
}

// waiting counts this database's sessions that are waiting for a row lock. It parses the InnoDB
// status, because the information_schema lock tables are cached and never refresh while polled.
func (d *database) waiting(t testing.TB) (n int) {
	t.Helper()
	ctx := context.Background()
	var name, value string
	require.NoError(t, d.db.QueryRowContext(ctx, "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'").Scan(&name, &value))
	if value == "0" {
		return 0
	}
	ids := core.Map(d.sessionIDs(t), func(id int64) string { return strconv.FormatInt(id, 10) })
	var kind, status string
	require.NoError(t, d.db.QueryRowContext(ctx, "SHOW ENGINE INNODB STATUS").Scan(&kind, &name, &status))
	for _, block := range strings.Split(status, "---TRANSACTION ")[1:] {
		if !strings.Contains(block, "LOCK WAIT") {
			continue
		}
		_, rest, ok := strings.Cut(block, " thread id ")
		if !ok {
			continue
		}
		id, _, _ := strings.Cut(rest, ",")
		if slices.Contains(ids, strings.TrimSpace(id)) {
			n++
		}
	}
	return n
}

func (d *database) instance(t testing.TB) *storagetest.Instance {
	t.Helper()
	in := &storagetest.Instance{
		Store:       d.store,
		OpenReplica: func(t *testing.T) storage.Store { t.Helper(); return open(t, d.config) },
		Row:         func(t *testing.T, ref storage.Ref) map[string]string { t.Helper(); return d.row(t, ref) },
		Dump:        func(t *testing.T) string { t.Helper(); return d.dump(t) },
		Disconnect:  func(t *testing.T) { t.Helper(); d.disconnect(t) },
		Waiting:     func(t *testing.T) bool { t.Helper(); return d.waiting(t) > 0 },
		ClientTx:    d.clientSessions(t),
	}
	in.LockRow = func(t *testing.T, ref storage.Ref, how storagetest.LockKind) func() {
		t.Helper()
		return d.lockRow(t, ref, how)
	}
	in.BeginClaim = func(t *testing.T, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(bool) {
		t.Helper()
		return d.beginClaim(t, ref, token, leaseEnd)
	}
	in.LockIdempotencyKey = func(t *testing.T, queueID int64, key string) func(bool) {
		t.Helper()
		return d.lockIdempotencyKey(t, queueID, key)
	}
	in.Leased = func(ctx context.Context, queueID int64) (n int, err error) {
		err = d.db.QueryRowContext(ctx, `SELECT COUNT(*) FROM `+d.name+`.message WHERE queue_id = ?
			AND (state = 3 OR state = 1 AND lease_end > SYSDATE(6))`, queueID).Scan(&n)
		return n, err
	}
	in.Mark = func(t *testing.T, ref storage.Ref, settleTime time.Time) {
		t.Helper()
		d.exec(t, `UPDATE message SET state = 3, lease_end = ?, outcome = 1, mark_action = 1, settle_time = ?
			WHERE queue_id = ? AND id = ? AND state = 1`, infinity, settleTime, ref.QueueID, ref.Position/2)
	}
	if d.clock {
		in.SetClock = func(t *testing.T, now time.Time) { t.Helper(); d.setClock(t, now) }
	}
	return in
}
