package sqlite_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"math"
	"net/url"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) {
	if runAsWriter() {
		return
	}
	driversqlite.MustRegisterScalarFunction("test_clock", 1,
		func(_ *driversqlite.FunctionContext, args []driver.Value) (driver.Value, error) {
			n, _ := args[0].(int64)
			c, ok := clocks.Load(n)
			if !ok {
				return nil, fmt.Errorf("no test clock %d", n)
			}
			return c.(*atomic.Int64).Load(), nil
		})
	leaktest.Main(m)
}

// clocks holds the test clocks that the SQL function test_clock reads. They live in memory because
// a test must be able to advance a clock while another session holds the write lock.
var (
	clocks    sync.Map
	lastClock atomic.Int64
)

func TestSuite(t *testing.T) {
	storagetest.Run(t, storagetest.Backend{New: newInstance})
}

func newInstance(t *testing.T, testClock bool) *storagetest.Instance {
	t.Helper()
	path := filepath.Join(t.TempDir(), "queuebox.db")
	cfg := sqlite.Config{Path: path}
	in := &storagetest.Instance{}
	if testClock {
		// Skip fsync for speed. Tests that use the real clock keep the production setting.
		cfg.Synchronous, cfg.AllowUnsafeDurability = "OFF", true
		n := lastClock.Add(1)
		us := new(atomic.Int64)
		us.Store(time.Now().UnixMicro())
		clocks.Store(n, us)
		cfg.ClockExpr = "test_clock(" + strconv.FormatInt(n, 10) + ")"
		in.SetClock = func(_ *testing.T, now time.Time) { us.Store(now.UnixMicro()) }
	}
	open := func(t *testing.T) storage.Store {
		t.Helper()
		s, err := sqlite.Open(t.Context(), cfg)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
		return s
	}
	in.Store = open(t)
	in.OpenReplica = open
	outside := openOutside(t, path)
	in.Row = func(t *testing.T, ref storage.Ref) map[string]string {
		t.Helper()
		return readRow(t, outside, ref)
	}
	in.Dump = dumper(t, outside)
	in.LockRow = func(t *testing.T, ref storage.Ref, how storagetest.LockKind) func() {
		t.Helper()
		return lockFile(t, outside, ref, how)
	}
	in.Leased = func(ctx context.Context, queueID int64) (n int, err error) {
		err = outside.QueryRowContext(ctx, `SELECT count(*) FROM message WHERE queue_id = ?1
			AND (state = 3 OR state = 1 AND lease_end > CAST(round(unixepoch('subsec') * 1000) AS INTEGER) * 1000)`, queueID).Scan(&n)
		return n, err
	}
	in.BeginClaim = func(t *testing.T, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(bool) {
		t.Helper()
		return beginClaim(t, outside, ref, token, leaseEnd)
	}
	in.ClientTx = clientSessions(path)
	in.Mark = func(t *testing.T, ref storage.Ref, settleTime time.Time) {
		t.Helper()
		_, err := outside.ExecContext(t.Context(), `UPDATE message SET state = 3, lease_end = ?3, outcome = 1, mark_action = 1, settle_time = ?4
			WHERE id = ?2 AND queue_id = ?1 AND state = 1`, ref.QueueID, core.IDOf(ref.Position), int64(math.MaxInt64), settleTime.UnixMicro())
		require.NoError(t, err)
	}
	return in
}

// openOutside opens the database file directly, bypassing the store.
func openOutside(t *testing.T, path string) *sql.DB {
	t.Helper()
	db, err := sql.Open("sqlite", "file:"+url.PathEscape(path)+"?_pragma=busy_timeout(10000)")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func readRow(t *testing.T, db *sql.DB, ref storage.Ref) map[string]string {
	t.Helper()
	names, rows := queryText(t, db, "SELECT * FROM message WHERE id = ? AND queue_id = ?", core.IDOf(ref.Position), ref.QueueID)
	if len(rows) == 0 {
		return nil
	}
	row := map[string]string{}
	for i, name := range names {
		row[name] = rows[0][i]
	}
	return row
}

// queryText returns a query's column names and rows. Each value's format shows its type.
func queryText(t *testing.T, db *sql.DB, query string, args ...any) (names []string, found [][]string) {
	t.Helper()
	rows, err := db.QueryContext(context.WithoutCancel(t.Context()), query, args...)
	require.NoError(t, err)
	defer func() { _ = rows.Close() }()
	names, err = rows.Columns()
	require.NoError(t, err)
	values, pointers := make([]any, len(names)), make([]any, len(names))
	for i := range values {
		pointers[i] = &values[i]
	}
	for rows.Next() {
		require.NoError(t, rows.Scan(pointers...))
		row := make([]string, len(names))
		for i, value := range values {
			switch v := value.(type) {
			case nil:
				row[i] = "NULL"
			case int64:
				row[i] = strconv.FormatInt(v, 10)
			case string:
				row[i] = strconv.Quote(v)
			default:
				row[i] = fmt.Sprintf("%T %x", v, v)
			}
		}
		found = append(found, row)
	}
	require.NoError(t, rows.Err())
	return names, found
}

// dumper returns a function that returns every row as a line of text. SQLite formats the rows in a
// prepared statement, because the suite takes thousands of dumps.
func dumper(t *testing.T, db *sql.DB) func(*testing.T) string {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	// Build one SELECT per table. JSON cannot hold blobs, so they are converted to hexadecimal.
	var query string
	require.NoError(t, db.QueryRowContext(ctx, `SELECT group_concat(format('SELECT json_object(''table'', %Q, %s) AS line FROM %s', s.name,
		(SELECT group_concat(format('%Q, iif(typeof(%s) = ''blob'', lower(quote(%s)), %s)', name, name, name, name)) FROM pragma_table_xinfo(s.name)),
		s.name), ' UNION ALL ') FROM sqlite_schema s WHERE type = 'table' AND name NOT IN ('queuebox_version', 'sqlite_sequence')`).Scan(&query))
	dump, err := db.PrepareContext(ctx, "SELECT coalesce(group_concat(line, char(10)), '') FROM ("+query+")")
	require.NoError(t, err)
	return func(t *testing.T) (text string) {
		t.Helper()
		require.NoError(t, dump.QueryRowContext(ctx).Scan(&text))
		return text
	}
}

// beginClaim claims a message in a separate transaction and leaves that transaction open.
func beginClaim(t *testing.T, db *sql.DB, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(bool) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	conn, err := db.Conn(ctx)
	require.NoError(t, err)
	_, err = conn.ExecContext(ctx, "BEGIN IMMEDIATE")
	require.NoError(t, err)
	res, err := conn.ExecContext(ctx, `UPDATE message SET state = 1, token = ?3, lease_end = ?4, lease_us = 1000000, claim_time = ?4,
		worker_id = 'other', attempt = attempt + 1 WHERE queue_id = ?1 AND id = ?2 AND state < 2 AND stage = 0`,
		ref.QueueID, core.IDOf(ref.Position), token[:], leaseEnd.UnixMicro())
	require.NoError(t, err)
	n, err := res.RowsAffected()
	require.NoError(t, err)
	require.EqualValues(t, 1, n, "there is no row to claim")
	return func(commit bool) {
		t.Helper()
		how := "ROLLBACK"
		if commit {
			how = "COMMIT"
		}
		_, err := conn.ExecContext(ctx, how)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}

// lockFile takes the database write lock and, depending on the LockKind, updates the message's row.
// It returns a function that commits and so releases the lock.
func lockFile(t *testing.T, db *sql.DB, ref storage.Ref, how storagetest.LockKind) func() {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	conn, err := db.Conn(ctx)
	require.NoError(t, err)
	_, err = conn.ExecContext(ctx, "BEGIN IMMEDIATE")
	require.NoError(t, err)
	if how == storagetest.LockAndUpdate {
		_, err = conn.ExecContext(ctx, "UPDATE message SET wire_bytes = wire_bytes WHERE id = ? AND queue_id = ?", core.IDOf(ref.Position), ref.QueueID)
		require.NoError(t, err)
	}
	if how == storagetest.LockAndExtend {
		_, err = conn.ExecContext(ctx, "UPDATE message SET lease_end = lease_end + 3600000000 WHERE id = ? AND queue_id = ?", core.IDOf(ref.Position), ref.QueueID)
		require.NoError(t, err)
	}
	return func() {
		_, err := conn.ExecContext(ctx, "COMMIT")
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}
