package backends_test

import (
	"cmp"
	"context"
	"database/sql"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// runSQL runs a script in the database's command-line client and returns the output.
func runSQL(t *testing.T, storageURL, script string) string {
	t.Helper()
	var cmd *exec.Cmd
	switch u := parseURL(t, storageURL); u.Scheme {
	case "sqlite":
		cmd = exec.Command(need.Program(t, "sqlite3"), "-bail", u.Path)
	case "postgres", "postgresql":
		cmd = exec.Command(need.Program(t, "psql"), "-XqAt", "-v", "ON_ERROR_STOP=1", storageURL)
	default:
		cmd = mariadbCommand(t, "mariadb", u)
	}
	cmd.Stdin = strings.NewReader(script)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

func mariadbCommand(t *testing.T, program string, u *url.URL) *exec.Cmd {
	t.Helper()
	password, _ := u.User.Password()
	return exec.Command(need.Program(t, program), "--no-defaults", "--protocol=tcp", "--host="+u.Hostname(),
		"--port="+cmp.Or(u.Port(), "3306"), "--user="+u.User.Username(), "--password="+password, u.Path[1:])
}

func parseURL(t *testing.T, raw string) *url.URL {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	return u
}

func newSQLite(t testing.TB) string {
	t.Helper()
	return "sqlite://" + filepath.Join(t.TempDir(), "q.db")
}

// migrate migrates a database and returns the objects that it restored.
func migrate(t *testing.T, storageURL string) (restored []string) {
	t.Helper()
	_, err := backends.Migrate(t.Context(), storage.Config{URL: storageURL, OnRestore: func(o string) { restored = append(restored, o) }})
	require.NoError(t, err)
	return restored
}

func dryRun(t *testing.T, storageURL string) string {
	t.Helper()
	script, err := backends.MigrationSQL(t.Context(), storage.Config{URL: storageURL})
	require.NoError(t, err)
	return script
}

func mustOpen(t *testing.T, storageURL string) storage.Store {
	t.Helper()
	s, err := backends.Open(t.Context(), storage.Config{URL: storageURL})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// addMessages creates a queue with one completed and one pending message.
func addMessages(t *testing.T, s storage.Store) {
	t.Helper()
	q, err := s.CreateQueue(t.Context(), "q", storage.QueueSettings{
		DefaultLease: time.Hour, MinLease: time.Second, MaxLease: time.Hour, Ordering: storage.OrderingSkipDead, CompletedRetention: time.Hour,
	}, 0)
	require.NoError(t, err)
	m := storage.NewMessage{QueueID: q.ID, Payload: []byte("x")}
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m, m}})
	require.NoError(t, err)
	claimed, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}})
	require.NoError(t, err)
	c := claimed.Calls[0].Messages[0]
	settled, err := s.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionComplete}}})
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, settled.Items[0].Status)
}

func TestSchema_DryRunAndMissingObjects(t *testing.T) {
	type damage struct{ sql, object string }
	for name, engine := range map[string]struct {
		create func(testing.TB) string
		// Migrate must repair restorable damage and fail on permanent damage. The test does not
		// undo permanent damage between cases.
		restorable, permanent []damage
	}{
		"sqlite": {
			newSQLite,
			[]damage{
				{"DROP INDEX message_head", "index message_head"},
				{"DROP TRIGGER message_marked", "trigger message_marked"},
				{"DROP TRIGGER queuebox_complete_insert", "trigger queuebox_complete_insert"},
				{"DROP VIEW queuebox_outcome", "view queuebox_outcome"},
			},
			[]damage{{"DELETE FROM message_sequence", "initial rows of message_sequence"}, {"DROP TABLE dead", "table dead"}},
		},
		"postgres": {
			testdb.Postgres,
			[]damage{
				{"DROP INDEX queuebox.message_head", "index message_head"},
				{"DROP FUNCTION queuebox.enqueue", "function enqueue"},
				{"ALTER TABLE queuebox.queue DROP CONSTRAINT queue_name_key", "index queue_name_key"},
			},
			[]damage{
				{"ALTER TABLE queuebox.dead DROP CONSTRAINT dead_pkey", "primary key of dead"},
				{"DROP SEQUENCE queuebox.message_position", "sequence message_position"},
			},
		},
		"mysql": {
			testdb.MySQL,
			[]damage{{"DROP INDEX message_head ON message", "index message_head"}, {"DROP PROCEDURE queuebox_mark", "procedure queuebox_mark"}},
			[]damage{{"DELETE FROM job_lock LIMIT 1", "initial rows of job_lock"}, {"DROP TABLE job_lock", "table job_lock"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := engine.create(t)
			script := dryRun(t, db)
			require.Equal(t, script, dryRun(t, db), "a dry run must change nothing")
			require.NoFileExists(t, backends.File(db))
			runSQL(t, db, script)
			require.Empty(t, dryRun(t, db))
			s := mustOpen(t, db)
			addMessages(t, s)

			for _, d := range engine.restorable {
				runSQL(t, db, d.sql)
				script := dryRun(t, db)
				requireMissing(t, s.Ready(t.Context()), d.object)
				runSQL(t, db, script)
				require.NoError(t, s.Ready(t.Context()))

				runSQL(t, db, d.sql)
				require.Equal(t, []string{d.object}, migrate(t, db))
				require.NoError(t, s.Ready(t.Context()))
			}
			for _, d := range engine.permanent {
				runSQL(t, db, d.sql)
				requireMissing(t, s.Ready(t.Context()), d.object)
				_, err := backends.Open(t.Context(), storage.Config{URL: db})
				requireMissing(t, err, d.object)
				_, err = backends.Migrate(t.Context(), storage.Config{URL: db})
				requireMissing(t, err, d.object)
			}
		})
	}
}

// Another session holds locks that conflict with every write and schema change. A migration that
// asked for a lock that delays calls would wait for that session.
func TestSchema_CurrentSchemaNeedsNoLock(t *testing.T) {
	for name, engine := range map[string]struct {
		create func(testing.TB) string
		driver string
		dsn    func(url string) string
		// lock is a query that returns the locking statement.
		lock string
	}{
		"sqlite": {newSQLite, "sqlite", backends.File, "SELECT 'BEGIN IMMEDIATE'"},
		"postgres": {
			testdb.Postgres, "pgx", func(url string) string { return url },
			"SELECT 'BEGIN; LOCK ' || string_agg('queuebox.' || tablename, ', ') || ' IN EXCLUSIVE MODE' FROM pg_tables WHERE schemaname = 'queuebox'",
		},
		"mysql": {
			testdb.MySQL, "mysql", func(url string) string { return testdb.MySQLConfig(parseURL(t, url)).FormatDSN() },
			"SELECT CONCAT('LOCK TABLES ', GROUP_CONCAT('`', table_name, '` READ')) FROM information_schema.tables WHERE table_schema = DATABASE()",
		},
	} {
		t.Run(name, func(t *testing.T) {
			url := engine.create(t)
			seed(t, url)
			db, err := sql.Open(engine.driver, engine.dsn(url))
			require.NoError(t, err)
			defer func() { require.NoError(t, db.Close()) }()
			conn, err := db.Conn(t.Context())
			require.NoError(t, err)
			defer func() { _ = conn.Close() }()
			var lock string
			require.NoError(t, conn.QueryRowContext(t.Context(), engine.lock).Scan(&lock))
			_, err = conn.ExecContext(t.Context(), lock)
			require.NoError(t, err)

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err = backends.Migrate(ctx, storage.Config{URL: url})
			require.NoError(t, err)
		})
	}
}

// Development builds edit the first migration in place, so the version does not identify a schema.
func TestSchema_OtherBuildIsRefused(t *testing.T) {
	// The version table of the builds that stored no checksums. They had reached version 4.
	const unchecked = "DROP TABLE @queuebox_version; CREATE TABLE @% (version_id bigint, is_applied boolean); INSERT INTO @% VALUES (4, true);"
	for name, engine := range map[string]struct {
		create           func(testing.TB) string
		prefix, oldTable string
	}{
		"sqlite":   {newSQLite, "", "goose_db_version"},
		"postgres": {testdb.Postgres, "queuebox.", "goose_db_version"},
		"mysql":    {testdb.MySQL, "", "queuebox_version"},
	} {
		t.Run(name, func(t *testing.T) {
			db := engine.create(t)
			s := mustOpenMigrated(t, db)
			// Give Migrate something to repair.
			runSQL(t, db, "DROP INDEX "+engine.prefix+"message_head"+map[string]string{"mysql": " ON message"}[name])
			for _, change := range []string{ // each builds on the one before
				"UPDATE @queuebox_version SET checksum = 'other' WHERE version_id = 1",
				"INSERT INTO @queuebox_version VALUES (2, 'newer')",
				"DELETE FROM @queuebox_version WHERE version_id > 0; UPDATE @queuebox_version SET checksum = 'interrupted'",
				unchecked,
			} {
				runSQL(t, db, strings.NewReplacer("@", engine.prefix, "%", engine.oldTable).Replace(change))
				requireOtherBuild(t, s.Ready(t.Context()))
				requireRefused(t, db)
			}
		})
	}
	t.Run("sqlite backup", func(t *testing.T) { // a backup is not in WAL mode
		db, backup := newSQLite(t), newSQLite(t)
		migrate(t, db)
		runSQL(t, db, "UPDATE queuebox_version SET checksum = 'other'; VACUUM INTO '"+backends.File(backup)+"'")
		requireRefused(t, backup)
	})
}

// A running server notices that its database was replaced by one with the same version and objects.
func TestSchema_ReadyComparesChecksums(t *testing.T) {
	db := newSQLite(t)
	s := mustOpenMigrated(t, db)
	runSQL(t, db, "UPDATE queuebox_version SET checksum = 'other'")
	requireOtherBuild(t, s.Ready(t.Context()))
}

func TestSchema_MissingColumn(t *testing.T) {
	db := newSQLite(t)
	migrate(t, db)
	runSQL(t, db, "ALTER TABLE completed DROP COLUMN result")
	_, err := backends.Open(t.Context(), storage.Config{URL: db})
	requireMissing(t, err, "column completed.result")
}

func mustOpenMigrated(t *testing.T, db string) storage.Store {
	t.Helper()
	migrate(t, db)
	return mustOpen(t, db)
}

func requireOtherBuild(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, storage.ErrSchema)
	require.Regexp(t, "development build.*an empty database", storage.Advice(err))
}

// requireRefused checks that every way to use db fails with advice and leaves db unchanged.
func requireRefused(t *testing.T, db string) {
	t.Helper()
	before := contents(t, db)
	_, err := backends.Open(t.Context(), storage.Config{URL: db})
	requireOtherBuild(t, err)
	_, err = backends.Migrate(t.Context(), storage.Config{URL: db})
	requireOtherBuild(t, err)
	script, err := backends.MigrationSQL(t.Context(), storage.Config{URL: db})
	requireOtherBuild(t, err)
	require.Empty(t, script)
	findings, err := backends.Diagnose(t.Context(), storage.Config{URL: db})
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(findings, func(f storage.Finding) bool {
		return f.Check == "schema" && f.Severity == storage.SeverityFault && strings.Contains(f.Problem, "development build")
	}), "%v", findings)
	require.Equal(t, before, contents(t, db))
}

// contents returns the bytes of a SQLite database, or a dump of any other.
func contents(t *testing.T, db string) string {
	t.Helper()
	var data []byte
	var err error
	switch u := parseURL(t, db); u.Scheme {
	case "sqlite":
		data, err = os.ReadFile(u.Path)
		log, _ := os.ReadFile(u.Path + "-wal")
		data = append(data, log...)
	case "postgres", "postgresql":
		data, err = exec.Command(need.Program(t, "pg_dump"), db).Output()
	default:
		data, err = mariadbCommand(t, "mariadb-dump", u).Output()
	}
	require.NoError(t, err)
	// Remove the lines that hold a time or a random key.
	return regexp.MustCompile(`(?m)^(-- Dump completed|\\(un)?restrict) .*`).ReplaceAllString(string(data), "")
}

func requireMissing(t *testing.T, err error, object string) {
	t.Helper()
	require.ErrorIs(t, err, storage.ErrSchema)
	require.Contains(t, storage.Advice(err), object)
}

// By default, a MySQL dump omits stored procedures.
func TestSchema_DumpWithoutProcedures(t *testing.T) {
	source, restored := testdb.MySQL(t), testdb.MySQL(t)
	migrate(t, source)
	dump, err := mariadbCommand(t, "mariadb-dump", parseURL(t, source)).Output()
	require.NoError(t, err)
	runSQL(t, restored, string(dump))

	_, err = backends.Open(t.Context(), storage.Config{URL: restored})
	requireMissing(t, err, "procedure queuebox_complete")
	require.Contains(t, migrate(t, restored), "procedure queuebox_enqueue")
	mustOpen(t, restored)
	runSQL(t, restored, "CALL queuebox_outcome(0, '', '')")
}

func TestDryRun_CreatesMySQLDatabase(t *testing.T) {
	db := testdb.MySQL(t)
	runSQL(t, db, "DROP DATABASE "+parseURL(t, db).Path[1:])
	dryRun(t, db)
	script := dryRun(t, db)
	require.Contains(t, script, "CREATE DATABASE", "the first dry run must not create it")
	runSQL(t, testdb.MySQL(t), script)
	mustOpen(t, db)
}

func TestMigrate_RefusesUnusablePostgresSchema(t *testing.T) {
	db := testdb.Postgres(t)
	runSQL(t, db, "CREATE SCHEMA shop CREATE TABLE customer ()")
	for name, want := range map[string]string{"shop": "another program", "order": "reserved word"} {
		u := parseURL(t, db)
		u.RawQuery = strings.TrimPrefix(u.RawQuery+"&schema="+name, "&")
		_, err := backends.Migrate(t.Context(), storage.Config{URL: u.String()})
		require.ErrorContains(t, err, want)
	}
}

// Renaming a table keeps the number of objects, so a failed statement must prompt the comparison.
func TestReady_ComparesNamesAfterAnError(t *testing.T) {
	for table, create := range map[string]func(testing.TB) string{"queuebox.queue": testdb.Postgres, "queue": testdb.MySQL} {
		t.Run(table, func(t *testing.T) {
			db := create(t)
			s := mustOpenMigrated(t, db)
			require.NoError(t, s.Ready(t.Context()))
			runSQL(t, db, "ALTER TABLE "+table+" RENAME TO renamed")
			_, err := s.GetQueue(t.Context(), "q")
			require.Error(t, err)
			requireMissing(t, s.Ready(t.Context()), "table queue")
		})
	}
}
