package backends_test

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// installation is a database that a test passes to Diagnose.
type installation struct {
	t *testing.T
	// admin is the URL with which the test creates and repairs faults. Diagnose uses server.
	admin, server string
}

// findings returns the findings that match pattern in the form "severity check: problem".
func (in installation) findings(pattern string) []storage.Finding {
	in.t.Helper()
	all, err := backends.Diagnose(in.t.Context(), storage.Config{URL: in.server})
	require.NoError(in.t, err)
	return slices.DeleteFunc(all, func(f storage.Finding) bool {
		require.Equal(in.t, f.Severity == storage.SeverityOK, f.Remedy == "", "%+v", f)
		return !regexp.MustCompile("^(" + pattern + ")").MatchString(fmt.Sprintf("%s %s: %s", f.Severity, f.Check, f.Problem))
	})
}

// await polls until matching findings are present or absent. Some changes, such as a configuration
// reload, take effect asynchronously. InnoDB refreshes its list of transactions only if no session has
// read the list for 100 ms, so the interval must be longer than that.
func (in installation) await(pattern string, present bool) []storage.Finding {
	in.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(150 * time.Millisecond) {
		if found := in.findings(pattern); (len(found) > 0) == present {
			return found
		}
		if time.Now().After(deadline) {
			in.t.Fatalf("finding %q: want present = %t, have %+v", pattern, present, in.findings("fault|warning|skipped"))
		}
	}
}

func (in installation) requireHealthy() {
	in.t.Helper()
	in.await("fault|warning|skipped", false)
}

// plant runs the SQL in fault and expects a finding. It then runs undo, or the finding's own SQL if
// undo is empty, and expects the finding to disappear.
func (in installation) plant(fault, pattern, undo string) {
	in.t.Helper()
	runSQL(in.t, in.admin, fault)
	remedy := cmp.Or(undo, in.await(pattern, true)[0].SQL)
	require.NotEmpty(in.t, remedy, pattern)
	runSQL(in.t, in.admin, remedy)
	in.await(pattern, false)
}

// plantShared calls plant for the faults that all engines detect with the same code. prefix
// qualifies table names, and week is the SQL for a duration of seven days.
func (in installation) plantShared(prefix, week string) {
	in.t.Helper()
	message, completed := "UPDATE "+prefix+"message SET ", "UPDATE "+prefix+"completed SET "
	later, earlier := "create_time = create_time + "+week, "create_time = create_time - "+week
	in.plant(message+later, "warning clock: .* future: 1", message+earlier)
	in.plant(message+earlier+", expire_time = ready_time - "+week, "warning maintenance: .* expired: 1", message+later+", expire_time = NULL")
	in.plant(message+"state = 3, settle_time = create_time - "+week, "fault maintenance: .* not finished", message+"state = 0")
	in.plant(completed+"finish_time = finish_time - "+week, "warning maintenance: .* retention", completed+"finish_time = create_time")
}

// documentedGrants returns the SQL under "Privileges" in an engine's reference page.
func documentedGrants(t *testing.T, engine string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/reference/" + engine + ".md")
	require.NoError(t, err)
	return string(regexp.MustCompile("(?s)## Privileges.*?```sql\n(.*?)```").FindSubmatch(page)[1])
}

// seed migrates a database and adds messages.
func seed(t *testing.T, storageURL string) {
	t.Helper()
	s, err := backends.Open(t.Context(), storage.Config{URL: storageURL, Migrate: true})
	require.NoError(t, err)
	addMessages(t, s)
	require.NoError(t, s.Close())
}

// holdSnapshot runs a query in a transaction that stays open until the test ends.
func holdSnapshot(t *testing.T, driver, dsn, query string) {
	t.Helper()
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	tx, err := db.BeginTx(context.WithoutCancel(t.Context()), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	require.NoError(t, tx.QueryRow(query).Scan(new(int)))
}

func TestDoctor_Postgres(t *testing.T) {
	pg := dbserver.StartPostgres(t, dbserver.Options{FakeClock: true, Settings: map[string]string{"max_prepared_transactions": "1"}})
	admin := pg.CreateDatabase("app")
	as := func(role string) installation {
		return installation{t, admin, strings.Replace(admin, "postgres@", role+"@", 1)}
	}
	in, owner := as("server"), as("migrator")
	in.await("fault connection: .*does not exist", true)
	runSQL(t, admin, "CREATE USER server; CREATE USER migrator; GRANT CREATE ON DATABASE app TO migrator")
	in.await("fault schema: .*no QueueBox schema", true)
	seed(t, owner.server)
	runSQL(t, owner.server, documentedGrants(t, "postgres"))
	for _, role := range []installation{in, owner} {
		require.Empty(t, role.findings("fault|warning"))
		role.plant("", "skipped snapshots", "")
		role.requireHealthy()
	}
	dump := func() string {
		// Recent versions of pg_dump write a random key into each dump.
		return regexp.MustCompile(`restrict \w+`).ReplaceAllString(pg.Run("pg_dump", admin), "")
	}
	before := dump()
	as("postgres").requireHealthy()
	require.Equal(t, before, dump(), "doctor must change nothing")

	const reload = "; SELECT pg_reload_conf()"
	in.plant("ALTER SYSTEM SET fsync = off"+reload, "fault durability: fsync", "")
	in.plant("ALTER ROLE server SET synchronous_commit = off", "fault durability: synchronous_commit", "")
	runSQL(t, admin, "ALTER TABLE queuebox.dead SET UNLOGGED")
	_, err := backends.Open(t.Context(), storage.Config{URL: admin})
	require.ErrorIs(t, err, storage.ErrUnsafeDurability)
	in.plant("", "fault durability: dead is unlogged", "")
	in.plant("ALTER ROLE server SET default_transaction_read_only = on", "fault writability", "")
	in.plant("ALTER TABLE queuebox.dead RENAME payload TO body", "fault schema: .*column dead.payload", "ALTER TABLE queuebox.dead RENAME body TO payload")
	in.plant("REVOKE UPDATE, DELETE ON queuebox.message FROM server", "fault grants: .*DELETE", "")
	in.plant("REVOKE USAGE ON SEQUENCE queuebox.message_position FROM server", "fault grants: .*message_position", "")
	in.plant("REVOKE USAGE ON SCHEMA queuebox FROM server", "fault grants: .*SCHEMA", "")
	in.plant("ALTER SEQUENCE queuebox.message_position RESTART", "fault counters", "")
	in.plant("ALTER ROLE server CONNECTION LIMIT 9", "warning headroom", "ALTER ROLE server CONNECTION LIMIT -1")
	in.plant("SELECT pg_create_physical_replication_slot('forgotten', true)", "warning snapshots: replication slot forgotten", "")
	in.plant("ALTER SYSTEM SET autovacuum = off"+reload, "fault autovacuum", "")
	in.plant("ALTER TABLE queuebox.message SET (autovacuum_enabled = off)", "fault autovacuum: .*message", "")
	in.plant(`INSERT INTO queuebox.incoming (queue, idempotency_key, priority, max_attempts, wire_bytes, create_time, content_type, payload)
		VALUES ('q', 'k', 0, 0, 0, now() - interval '1 hour', '', '')`,
		"fault maintenance: .*not ingested", "UPDATE queuebox.incoming SET refusal = 'test'")
	in.plant("", "warning maintenance: .*refused", "DELETE FROM queuebox.incoming")
	in.plantShared("queuebox.", "interval '7 days'")
	in.plant("ALTER SYSTEM SET synchronous_standby_names = gone"+reload, "fault replication", "ALTER SYSTEM RESET synchronous_standby_names"+reload)
	in.requireHealthy()

	pooler := dbserver.StartPgBouncer(t, admin, dbserver.Options{})
	pooled := installation{t: t, server: pooler.URL()}
	pooled.await("warning pooler", true)
	require.Empty(t, pooled.findings("fault|skipped"))

	standby := pg.StartStandby(dbserver.Replication{})
	in.await("warning replication", true)
	installation{t: t, server: standby.URL("app")}.await("fault writability: .*standby", true)
	standby.Kill()

	holdSnapshot(t, "pgx", admin, "SELECT 1")
	runSQL(t, admin, "BEGIN; PREPARE TRANSACTION 'forgotten'")
	require.Empty(t, in.findings("warning snapshots"), "recent transactions are normal")
	pg.SetClockOffset(time.Hour)
	in.await("warning clock: the database clock differs", true)
	in.plant("", "warning snapshots: the transaction", "")
	in.plant("", "warning snapshots: prepared", "")
}

func TestDoctor_MariaDB(t *testing.T) {
	// Use a time zone other than UTC, so that the test fails if a check confuses the two.
	t.Setenv("TZ", "EST5")
	m := dbserver.StartMariaDB(t, dbserver.Options{FakeClock: true, Settings: map[string]string{"log_bin": "binlog"}})
	admin := m.CreateDatabase("queuebox")
	as := func(login string) installation {
		return installation{t, admin, strings.Replace(admin, "root@", login+"@", 1)}
	}
	in, owner := as("server:another%20password"), as("migrator:a%20password")
	runSQL(t, admin, documentedGrants(t, "mysql"))
	seed(t, owner.server)
	require.Empty(t, owner.findings("fault|warning|skipped schema"))
	require.Empty(t, in.findings("fault|warning|skipped schema"))
	require.Len(t, in.findings("skipped (snapshots|replication)"), 2)
	runSQL(t, admin, "GRANT PROCESS ON *.* TO server")
	before := runSQL(t, admin, "SHOW MASTER STATUS")
	in.requireHealthy()
	require.Equal(t, before, runSQL(t, admin, "SHOW MASTER STATUS"), "doctor must change nothing")

	in.plant("SET GLOBAL innodb_flush_log_at_trx_commit = 2", "fault durability", "")
	in.plant("SET GLOBAL binlog_format = STATEMENT", "fault settings: binlog_format", "")
	in.plant("ALTER TABLE marked ENGINE = MyISAM", "fault settings: table marked", "")
	in.plant("SET GLOBAL read_only = ON", "fault writability", "SET GLOBAL read_only = OFF")
	for _, privilege := range []string{"SELECT", "INSERT", "UPDATE", "DELETE"} {
		in.plant("REVOKE "+privilege+" ON queuebox.* FROM server", "fault grants: .*"+privilege, "")
	}
	in.plant("REVOKE EXECUTE ON queuebox.* FROM server", "skipped schema", "GRANT EXECUTE ON queuebox.* TO server")
	in.plant("RENAME USER migrator TO moved", "fault grants: .*procedures", "RENAME USER moved TO migrator")
	in.plant("ALTER USER server WITH MAX_USER_CONNECTIONS 9", "warning headroom", "ALTER USER server WITH MAX_USER_CONNECTIONS 0")
	in.plantShared("", "INTERVAL 7 DAY")
	runSQL(t, admin, "DROP PROCEDURE queuebox_mark")
	in.plant("", "fault schema: .*procedure queuebox_mark", dryRun(t, admin))
	in.requireHealthy()

	standby := m.StartStandby(dbserver.Replication{})
	in.await("warning replication", true)
	standby.Kill()

	holdSnapshot(t, "mysql", m.DSN("queuebox"), "SELECT COUNT(*) FROM message")
	require.Empty(t, in.findings("warning snapshots"), "recent transactions are normal")
	m.SetClockOffset(time.Hour)
	in.await("warning clock: the database clock differs", true)
	in.plant("", "warning snapshots", "")
}

func TestDoctor_SQLite(t *testing.T) {
	db := newSQLite(t)
	in, path := installation{t, db, db}, backends.File(db)
	require.Len(t, in.findings("ok|warning|fault"), 1, "the other checks need a connection")
	require.NoFileExists(t, path)

	seed(t, db)
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	in.requireHealthy()
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, before, after, "doctor must change nothing")
	require.NoFileExists(t, path+"-wal")

	installation{t: t, server: db + "?synchronous=NORMAL"}.await("fault durability", true)
	in.plant("UPDATE message_sequence SET last = 0", "fault counters", "")
	in.plantShared("", "604800000000")
	runSQL(t, db, "DROP INDEX message_ready")
	in.plant("", "fault schema: .*index message_ready", dryRun(t, db))

	// File permissions do not stop root. SQLite also treats a file as read-only if byte 18, the
	// write version, is greater than 2.
	readOnly := newSQLite(t)
	before[18] = 3
	require.NoError(t, os.WriteFile(backends.File(readOnly), before, 0o600))
	installation{t: t, server: readOnly}.await("fault writability", true)

	t.Run("old snapshot", func(t *testing.T) {
		need.Slow(t, "writes 140 MB")
		holdSnapshot(t, "sqlite", path, "SELECT count(*) FROM message")
		runSQL(t, db, "PRAGMA synchronous = OFF;"+strings.Repeat("UPDATE message SET payload = randomblob(10000000);", 14))
		installation{t: t, server: db}.await("warning snapshots", true)
	})
}
