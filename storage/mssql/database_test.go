package mssql_test

import (
	"context"
	"database/sql"
	"encoding/hex"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// testName is the application name that distinguishes test sessions from store sessions.
const testName = "queuebox-test"

// testClock creates a settable replacement for the database clock. test_now uses NOLOCK so that
// open client transactions do not block clock changes. Inlining is off so that the clock table does
// not become part of each query plan.
var testClock = []string{
	"CREATE TABLE queuebox.test_clock (id int NOT NULL PRIMARY KEY, now datetime2(6) NOT NULL)",
	"INSERT INTO queuebox.test_clock (id, now) VALUES (1, '2030-01-02T03:04:05.678901')",
	`CREATE FUNCTION queuebox.test_now() RETURNS datetime2(6) WITH INLINE = OFF AS
		BEGIN RETURN (SELECT c.now FROM queuebox.test_clock AS c WITH (NOLOCK) WHERE c.id = 1) END`,
}

// database is a test database with a store and a separate connection pool for the test.
type database struct {
	config mssql.Config
	clock  bool
	store  storage.Store
	db     *sql.DB
}

func open(t testing.TB, c mssql.Config) storage.Store {
	t.Helper()
	s, err := mssql.Open(t.Context(), c)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// newDatabase migrates a new database and opens a store on it, each with its documented restricted
// login. It skips the test if SQL Server is not available.
func newDatabase(t testing.TB, clock bool) *database {
	t.Helper()
	source := testdb.MSSQL(t)
	l, err := newLogins(source)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.drop()) })
	require.NoError(t, l.create())
	_, _, err = mssql.Migrate(t.Context(), mssql.Config{URL: l.url("migrator")})
	require.NoError(t, err)
	require.NoError(t, l.grant())
	d := &database{config: mssql.Config{URL: l.url("server")}, clock: clock, db: sessions(t, source)}
	t.Cleanup(func() { _ = d.db.Close() })
	if clock {
		for _, text := range testClock {
			d.exec(t, text)
		}
		require.NoError(t, l.exec("GRANT EXECUTE ON queuebox.test_now TO server;"))
		d.config.TestClock = "queuebox.test_now()"
		// The client transaction procedures (E12) hard-code the clock, so patch them too.
		for _, procedure := range []string{"mark_settlement", "enqueue"} {
			text := d.rows(t, "SELECT OBJECT_DEFINITION(OBJECT_ID(N'queuebox."+procedure+"')) AS text")[0]["text"]
			require.Contains(t, text, "SYSUTCDATETIME()")
			text = strings.Replace(text, "CREATE PROCEDURE", "ALTER PROCEDURE", 1)
			d.exec(t, strings.ReplaceAll(text, "SYSUTCDATETIME()", "queuebox.test_now()"))
		}
	}
	d.store = open(t, d.config)
	return d
}

// sessions opens a connection pool that is independent of the store.
func sessions(t require.TestingT, raw string) *sql.DB {
	u, err := url.Parse(raw)
	require.NoError(t, err)
	query := u.Query()
	query.Set("app name", testName)
	u.RawQuery = query.Encode()
	db, err := mssql.OpenPool(u.String())
	require.NoError(t, err)
	return db
}

func (d *database) exec(t require.TestingT, text string, args ...any) {
	_, err := d.db.ExecContext(context.Background(), text, args...)
	require.NoError(t, err)
}

// rows returns query results as text, with "NULL" for null.
func (d *database) rows(t require.TestingT, text string, args ...any) []map[string]string {
	ctx := context.Background()
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSnapshot})
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	rows, err := tx.QueryContext(ctx, text, args...)
	require.NoError(t, err)
	out, err := collect(rows)
	require.NoError(t, err)
	return out
}

// collect reads all rows of all result sets.
func collect(rows *sql.Rows) (out []map[string]string, err error) {
	defer func() { _ = rows.Close() }()
	for {
		names, err := rows.Columns()
		if err != nil {
			return nil, err
		}
		for rows.Next() {
			values := make([]any, len(names))
			for i := range values {
				values[i] = new(any)
			}
			if err := rows.Scan(values...); err != nil {
				return nil, err
			}
			row := make(map[string]string, len(names))
			for i, name := range names {
				row[name] = asText(*values[i].(*any)) //nolint:forcetypeassert // Allocated as *any above.
			}
			out = append(out, row)
		}
		if !rows.NextResultSet() {
			return out, rows.Err()
		}
	}
}

func asText(v any) string {
	switch v := v.(type) {
	case nil:
		return "NULL"
	case []byte:
		return hex.EncodeToString(v)
	case time.Time:
		return v.UTC().Format("2006-01-02 15:04:05.000000")
	}
	return fmt.Sprint(v)
}

// datetime formats t for a cast to datetime2(6). The driver would send a time.Time as
// datetimeoffset.
func datetime(t time.Time) string {
	return t.UTC().Truncate(time.Microsecond).Format("2006-01-02T15:04:05.000000")
}

func (d *database) setClock(t require.TestingT, now time.Time) {
	d.exec(t, "UPDATE queuebox.test_clock SET now = CAST(@p1 AS datetime2(6)) WHERE id = 1", datetime(now))
}

func (d *database) row(t require.TestingT, ref storage.Ref) map[string]string {
	rows := d.rows(t, "SELECT * FROM queuebox.message WHERE queue_id = @p1 AND id = @p2", ref.QueueID, ref.Position/2)
	if len(rows) == 0 {
		return nil
	}
	return rows[0]
}

// dump returns the contents of all tables except the schema versions and the test clock.
func (d *database) dump(t require.TestingT) string {
	var out []string
	for _, table := range d.rows(t, `SELECT t.name FROM sys.tables AS t WHERE t.schema_id = SCHEMA_ID('queuebox')
		AND t.name NOT IN ('queuebox_version', 'test_clock')`) {
		for _, row := range d.rows(t, "SELECT * FROM queuebox."+table["name"]) {
			var b strings.Builder
			b.WriteString(table["name"])
			for _, name := range slices.Sorted(maps.Keys(row)) {
				fmt.Fprintf(&b, " %s=%q", name, row[name])
			}
			out = append(out, b.String())
		}
	}
	sort.Strings(out)
	return strings.Join(out, "\n")
}

// transaction runs a single-row statement in another session and leaves the transaction open. The
// returned function commits or rolls it back.
func (d *database) transaction(t require.TestingT, what, text string, args ...any) func(t require.TestingT, commit bool) {
	ctx := context.Background()
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	require.NoError(t, err)
	rows, err := tx.QueryContext(ctx, text, args...)
	require.NoError(t, err)
	found, err := collect(rows)
	require.NoError(t, err)
	require.Len(t, found, 1, what)
	return func(t require.TestingT, commit bool) {
		end := tx.Rollback
		if commit {
			end = tx.Commit
		}
		require.NoError(t, end())
	}
}

// lockRow locks a message row in another session until the returned function is called.
func (d *database) lockRow(t require.TestingT, ref storage.Ref, how storagetest.LockKind) func(t require.TestingT, commit bool) {
	text := "SELECT m.id FROM queuebox.message AS m WITH (UPDLOCK, ROWLOCK, INDEX (message_id)) WHERE m.queue_id = @p1 AND m.id = @p2"
	switch how {
	case storagetest.LockOnly:
	case storagetest.LockAndUpdate:
		text = `UPDATE queuebox.message WITH (ROWLOCK) SET wire_bytes = wire_bytes OUTPUT inserted.id
			WHERE queue_id = @p1 AND id = @p2`
	case storagetest.LockAndExtend:
		text = `UPDATE queuebox.message WITH (ROWLOCK) SET lease_end = DATEADD(hour, 1, lease_end) OUTPUT inserted.id
			WHERE queue_id = @p1 AND id = @p2`
	}
	return d.transaction(t, "row to lock not found", text, ref.QueueID, ref.Position/2)
}

// beginClaim claims a message in a transaction that stays open until the returned function is
// called.
func (d *database) beginClaim(t require.TestingT, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(t require.TestingT, commit bool) {
	return d.transaction(t, "row to claim not found", `UPDATE queuebox.message WITH (ROWLOCK)
		SET state = 1, token = @p1, lease_end = CAST(@p2 AS datetime2(6)), lease_us = 1000000, claim_time = CAST(@p2 AS datetime2(6)),
			worker_id = N'other', attempt = attempt + 1
		OUTPUT inserted.id
		WHERE queue_id = @p3 AND id = @p4 AND state < 2 AND stage = 0`,
		mssqldb.UniqueIdentifier(token), datetime(leaseEnd), ref.QueueID, ref.Position/2)
}

// lockIdempotencyKey inserts an idempotency key and its message in a transaction that stays open
// until the returned function is called. The message is delayed so that the test cannot claim it.
func (d *database) lockIdempotencyKey(t require.TestingT, queueID int64, key string) func(t require.TestingT, commit bool) {
	return d.transaction(t, "idempotency key not inserted", `
		INSERT INTO queuebox.message (queue_id, stage, neg_priority, ready_time, create_time, max_attempts, payload_bytes,
			wire_bytes, content_type, idempotency_key, payload)
		VALUES (@p1, 1, 0, '2999-01-01T00:00:00', SYSUTCDATETIME(), 20, 0, 0, N'', @p2, 0x);
		INSERT INTO queuebox.idempotency_key (queue_id, name, position, create_time, content_hash)
		OUTPUT inserted.position
		VALUES (@p1, @p2, 2 * CAST(SCOPE_IDENTITY() AS bigint), SYSUTCDATETIME(), CAST(0x AS binary(32)))`,
		queueID, []byte(key))
}

// waiting reports whether any session of the database is waiting for a lock.
func (d *database) waiting(t require.TestingT) bool {
	return len(d.rows(t, `SELECT r.session_id FROM sys.dm_exec_requests AS r
		INNER JOIN sys.dm_exec_sessions AS s ON s.session_id = r.session_id
		WHERE r.wait_type LIKE N'LCK%' AND s.database_id = DB_ID()`)) > 0
}

// leased counts a queue's active leases. It reads the clock after its transaction has taken a
// snapshot, so that it never counts both an expired lease and a lease granted after that expiry.
func (d *database) leased(ctx context.Context, queueID int64) (n int, err error) {
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSnapshot})
	if err != nil {
		return 0, err
	}
	defer func() { _ = tx.Rollback() }()
	if err := tx.QueryRowContext(ctx, "SELECT COUNT(*) FROM queuebox.queue WHERE queue_id = @p1", queueID).Scan(&n); err != nil {
		return 0, err
	}
	err = tx.QueryRowContext(ctx, `SELECT COUNT(*) FROM queuebox.message WHERE queue_id = @p1
		AND (state = 3 OR state = 1 AND lease_end > SYSUTCDATETIME())`, queueID).Scan(&n)
	return n, err
}

func (d *database) instance() *storagetest.Instance {
	ends := func(t *testing.T, end func(require.TestingT, bool)) func(bool) {
		t.Helper()
		return func(commit bool) {
			t.Helper()
			end(t, commit)
		}
	}
	in := &storagetest.Instance{
		Store:       d.store,
		OpenReplica: func(t *testing.T) storage.Store { t.Helper(); return open(t, d.config) },
		Row:         func(t *testing.T, ref storage.Ref) map[string]string { t.Helper(); return d.row(t, ref) },
		Dump:        func(t *testing.T) string { t.Helper(); return d.dump(t) },
		Disconnect:  func(t *testing.T) { t.Helper(); testdb.KillMSSQL(t, d.db, testName) },
		Waiting:     func(t *testing.T) bool { t.Helper(); return d.waiting(t) },
		Leased:      d.leased,
		ClientTx:    d.clientSessions(),
	}
	in.LockRow = func(t *testing.T, ref storage.Ref, how storagetest.LockKind) func() {
		t.Helper()
		end := ends(t, d.lockRow(t, ref, how))
		return func() { t.Helper(); end(true) }
	}
	in.BeginClaim = func(t *testing.T, ref storage.Ref, token storage.Token, leaseEnd time.Time) func(bool) {
		t.Helper()
		return ends(t, d.beginClaim(t, ref, token, leaseEnd))
	}
	in.LockIdempotencyKey = func(t *testing.T, queueID int64, key string) func(bool) {
		t.Helper()
		return ends(t, d.lockIdempotencyKey(t, queueID, key))
	}
	in.Mark = func(t *testing.T, ref storage.Ref, settleTime time.Time) {
		t.Helper()
		d.exec(t, `UPDATE queuebox.message SET state = 3, lease_end = '9999-12-31T23:59:59', outcome = 1, mark_action = 1,
			settle_time = CAST(@p1 AS datetime2(6)) WHERE queue_id = @p2 AND id = @p3 AND state = 1`,
			datetime(settleTime), ref.QueueID, ref.Position/2)
	}
	if d.clock {
		in.SetClock = func(t *testing.T, now time.Time) { t.Helper(); d.setClock(t, now) }
	}
	return in
}
