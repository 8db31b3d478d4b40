package mysql_test

import (
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// emptyDatabase creates a database without a schema or store.
func emptyDatabase(t testing.TB) *database {
	t.Helper()
	d := &database{url: testdb.MySQL(t)}
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	d.name = strings.TrimPrefix(u.Path, "/")
	d.db = connectServer(t, d.url)
	d.config = mysql.Config{URL: d.url}
	d.conn = d.session(t)
	t.Cleanup(func() { _ = d.conn.Close() })
	return d
}

// The store checks the schema version both in Open and while it is running.
func TestMigrate_SchemaVersion(t *testing.T) {
	d := emptyDatabase(t)
	_, err := mysql.Open(t.Context(), d.config)
	require.ErrorIs(t, err, storage.ErrNoSchema)

	from, to, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.EqualValues(t, 0, from)
	require.Equal(t, testdb.SchemaVersion(t), to)
	from, to, err = mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), from)
	require.Equal(t, testdb.SchemaVersion(t), to)

	s := open(t, d.config)
	require.NoError(t, s.Ready(t.Context()))
	d.exec(t, "INSERT INTO queuebox_version VALUES (100, 'newer')")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "a newer schema, while running")
	_, err = mysql.Open(t.Context(), d.config)
	require.ErrorIs(t, err, storage.ErrSchema, "a newer schema, at Open")
	_, _, err = mysql.Migrate(t.Context(), d.config)
	require.ErrorIs(t, err, storage.ErrSchema, "a newer schema is not migrated")
	d.exec(t, "DELETE FROM queuebox_version WHERE version_id > 0")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "an older schema")
	d.exec(t, "DROP TABLE queuebox_version")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema, "no schema any more")
	d.exec(t, "DROP TABLE queue")
	_, err = s.GetQueue(t.Context(), "q")
	require.ErrorIs(t, err, storage.ErrSchema, "a table is missing")
	d.exec(t, "DROP DATABASE "+d.name)
	require.Eventually(t, func() bool { return s.Ready(t.Context()) != nil }, hangTimeout, pollEvery)
	_, err = mysql.Open(t.Context(), d.config)
	require.ErrorIs(t, err, storage.ErrNoSchema, "no database any more")
}

// Exactly one of several concurrent migrations applies the schema.
func TestMigrate_ConcurrentMigrations(t *testing.T) {
	d := emptyDatabase(t)
	errs := make(chan error)
	var migrated atomic.Int64
	for range 3 {
		go func() {
			from, to, err := mysql.Migrate(t.Context(), d.config)
			migrated.Add(to - from)
			errs <- err
		}()
	}
	for range 3 {
		require.NoError(t, <-errs)
	}
	require.Equal(t, testdb.SchemaVersion(t), migrated.Load())
}

// DDL does not roll back, so a migration must be able to rerun over a partial schema.
func TestMigrate_InterruptedMigration(t *testing.T) {
	d := emptyDatabase(t)
	_, _, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	whole, turns := d.tables(t), d.lines(t, "SELECT id FROM job_lock ORDER BY id")
	for _, table := range []string{"marked", "incoming", "job_lock"} {
		d.exec(t, "DELETE FROM queuebox_version WHERE version_id > 0")
		d.exec(t, "DROP TABLE "+table)
		_, to, err := mysql.Migrate(t.Context(), d.config)
		require.NoError(t, err)
		require.Equal(t, testdb.SchemaVersion(t), to)
		require.Equal(t, whole, d.tables(t))
	}
	require.Equal(t, turns, d.lines(t, "SELECT id FROM job_lock ORDER BY id"))

	// Migrate must recover from an empty version table, whether or not the other tables exist.
	d.config.Adopt = true
	d.exec(t, "DELETE FROM queuebox_version")
	_, to, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), to)
	for _, table := range whole {
		if table != "queuebox_version" {
			d.exec(t, "DROP TABLE "+table)
		}
	}
	d.exec(t, "DELETE FROM queuebox_version")
	_, to, err = mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), to)
	require.Equal(t, whole, d.tables(t))
	require.NoError(t, open(t, d.config).Ready(t.Context()))
}

// Migrating with the CREATE privilege but without INSERT leaves an empty version table. A later
// migration with enough privileges repairs it.
func TestMigrate_AfterMissingPrivilege(t *testing.T) {
	d := emptyDatabase(t)
	_, _, err := mysql.Migrate(t.Context(), mysql.Config{URL: createAccount(t, d.url, "GRANT CREATE, SELECT ON @.* TO %")})
	require.ErrorContains(t, err, `see "Privileges" in docs/reference/mysql.md`)
	require.Equal(t, []string{"queuebox_version"}, d.tables(t))
	from, to, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.EqualValues(t, 0, from)
	require.Equal(t, testdb.SchemaVersion(t), to)
	require.NoError(t, open(t, d.config).Ready(t.Context()))
}

func (d *database) tables(t testing.TB) []string {
	t.Helper()
	return d.lines(t, "SELECT table_name FROM information_schema.tables WHERE table_schema = ? ORDER BY table_name", d.name)
}

// Another program's database is left untouched.
func TestMigrate_ForeignDatabase(t *testing.T) {
	d := emptyDatabase(t)
	d.exec(t, "CREATE TABLE customer (id INT PRIMARY KEY)")
	_, _, err := mysql.Migrate(t.Context(), d.config)
	require.ErrorIs(t, err, storage.ErrSchema)
	require.ErrorContains(t, err, "another program")
	require.Equal(t, []string{"customer"}, d.tables(t))
	_, err = mysql.Open(t.Context(), d.config)
	require.ErrorContains(t, err, "another program")
}

func TestMigrate_CreatesDatabase(t *testing.T) {
	d := emptyDatabase(t)
	d.exec(t, "DROP DATABASE "+d.name)
	_, to, err := mysql.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	require.Equal(t, testdb.SchemaVersion(t), to)
	open(t, d.config)
}

// Every table sets its engine and collation instead of inheriting server defaults.
func TestMigrate_TablesAreInnoDBAndComparedByBytes(t *testing.T) {
	d := newDatabase(t, false)
	want := "utf8mb4_nopad_bin"
	if !strings.Contains(d.store.Capabilities().Version, "MariaDB") {
		want = "utf8mb4_0900_bin"
	}
	for _, row := range d.rows(t, `SELECT table_name AS name, engine AS engine, table_collation AS collation FROM information_schema.tables
		WHERE table_schema = ? AND table_name <> 'queuebox_version'`, d.name) {
		require.Equal(t, "InnoDB", row["engine"], row["name"])
		require.Equal(t, want, row["collation"], row["name"])
	}
	require.Empty(t, d.lines(t, `SELECT CONCAT(table_name, '.', column_name) FROM information_schema.columns
		WHERE table_schema = ? AND table_name <> 'queuebox_version'
		AND collation_name <> IF(column_name = 'attempt_history', 'utf8mb4_bin', ?)`, d.name, want))
}

func TestMigrate_ErrorsOmitCredentials(t *testing.T) {
	u, err := url.Parse(testdb.MySQL(t))
	require.NoError(t, err)
	u.User = url.UserPassword("queue", "hunter2")
	for _, raw := range []string{
		"mysql://queue:hunter2@127.0.0.1:1/none", // nothing listens on port 1
		"mysql://queue:hunter2@127.0.0.1:port/none",
		"postgres://queue:hunter2@127.0.0.1/none",
		"mysql://queue:hunter2@127.0.0.1/none?pooler=maybe",
		u.String(), // no such user
	} {
		_, err := mysql.Open(t.Context(), mysql.Config{URL: raw})
		require.Error(t, err, raw)
		require.NotContains(t, err.Error(), "hunter2")
		require.NotContains(t, err.Error(), "queue'@")
		_, _, err = mysql.Migrate(t.Context(), mysql.Config{URL: raw})
		require.Error(t, err, raw)
		require.NotContains(t, err.Error(), "hunter2")
	}
	_, err = mysql.Open(t.Context(), mysql.Config{URL: "mysql://queue:hunter2@127.0.0.1:1/none"})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	_, err = mysql.Open(t.Context(), mysql.Config{URL: u.String()})
	require.ErrorIs(t, err, storage.ErrUnavailable, "a failed login may be temporary, as during password rotation")
}
