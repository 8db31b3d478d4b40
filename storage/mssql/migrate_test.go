package mssql

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

var schemaVersion = func() int64 {
	s, _ := expectedSchema()
	return s.Version
}()

var expectedSchema = sync.OnceValues(func() (*schema.Schema, error) { return loadSchema(sqlfile.DefaultSchema) })

// isSchemaCheck reports whether r comes from package schema.
func isSchemaCheck(r faketds.Request) bool {
	return strings.Contains(r.Text, "primary key of") || strings.Contains(r.Text, "initial rows of") || strings.Contains(r.Text, "SELECT version_id")
}

// database holds the schema and lock state that a fake server reports to Migrate.
type database struct {
	schema, ours, others int64
	checksum             string // replaces the checksum of this build
	version              int64
	missing              string       // an object to omit from the catalog
	busy                 atomic.Int32 // number of lock attempts left to fail
	release              int32        // return code of sp_releaseapplock
}

func (d *database) respond(r faketds.Request) faketds.Response {
	switch {
	case r.Procedure == "sys.sp_getapplock":
		if d.busy.Add(-1) >= 0 {
			return faketds.Response{Return: lockBusy}
		}
		return faketds.Response{}
	case r.Procedure == "sys.sp_releaseapplock":
		return faketds.Response{Return: d.release}
	case strings.Contains(r.Text, "AS present"):
		return rows([]string{"present"}, []any{d.schema})
	case strings.Contains(r.Text, "SERVERPROPERTY"):
		return serverRow(goodServer)
	case strings.Contains(r.Text, "SELECT version_id"):
		text, _ := schemaFiles.ReadFile("migrations/00001_schema.sql")
		sum := cmp.Or(d.checksum, schema.Checksum(sqlfile.Expand(string(text))))
		return rows([]string{"version_id", "checksum"}, []any{int64(0), sum}, []any{min(d.version, 1), sum}, []any{d.version, sum})
	case strings.Contains(r.Text, "MIN(c.name)"):
		return rows([]string{"count"}, []any{int64(0)}) // makes the store read the names
	case isSchemaCheck(r) && d.ours == 0 && d.others > 0:
		return rows([]string{"name"}, []any{"table customer"})
	case isSchemaCheck(r) && d.ours > 0:
		expected, _ := expectedSchema()
		catalog := [][]any{{"version"}, {"table queuebox_version"}, {"column queuebox_version.checksum"}}
		for _, o := range expected.Objects {
			if o.String() != d.missing {
				catalog = append(catalog, []any{o.String()})
			}
		}
		return rows([]string{"name"}, catalog...)
	}
	return faketds.Response{}
}

func (d *database) migrate(t *testing.T) (from, to int64, sent []faketds.Request, err error) {
	t.Helper()
	s := faketds.Start(t, d.respond)
	from, to, err = Migrate(t.Context(), Config{URL: s.URL()})
	return from, to, s.Requests(), err
}

// index returns the index of the first request that contains text, or -1.
func index(sent []faketds.Request, text string) int {
	return slices.IndexFunc(sent, func(r faketds.Request) bool {
		return strings.Contains(r.Text, text) || strings.Contains(r.Procedure, text)
	})
}

func TestMigrate_EmptyDatabase(t *testing.T) {
	d := &database{}
	d.busy.Store(2)
	from, to, sent, err := d.migrate(t)
	require.NoError(t, err)
	require.EqualValues(t, 0, from)
	require.Equal(t, schemaVersion, to)

	lock, schema, versions, tables, release := index(sent, "sp_getapplock"), index(sent, "CREATE SCHEMA queuebox"),
		index(sent, "CREATE TABLE queuebox.queuebox_version"), index(sent, "CREATE TABLE queuebox.message "), index(sent, "sp_releaseapplock")
	require.True(t, lock >= 0 && lock < schema && schema < versions && versions < tables && tables < release,
		"%d %d %d %d %d", lock, schema, versions, tables, release)
	require.Equal(t, "CREATE SCHEMA queuebox", sent[schema].Text)
	require.Equal(t, []faketds.Param{
		{Name: "Resource", Type: "nvarchar(16)", Value: "queuebox:migrate"},
		{Name: "LockMode", Type: "nvarchar(9)", Value: "Exclusive"},
		{Name: "LockOwner", Type: "nvarchar(7)", Value: "Session"},
		{Name: "LockTimeout", Type: "int", Value: int64(1000)},
	}, sent[lock].Params)
	asked := 0
	for _, r := range sent {
		if r.Procedure == "sys.sp_getapplock" {
			asked++
		}
	}
	require.Equal(t, 3, asked, "a busy lock must be retried")
	// The migration runs in one transaction with XACT_ABORT on.
	require.NotZero(t, sent[tables].Transaction)
	require.Equal(t, sent[lock].Conn, sent[release].Conn)
	require.Equal(t, migrateSession, sent[0].Text)
	require.True(t, sent[0].Reset)
}

func TestMigrate_NothingToDo(t *testing.T) {
	d := &database{schema: 1, ours: 1, others: 14, version: schemaVersion}
	from, to, sent, err := d.migrate(t)
	require.NoError(t, err)
	require.Equal(t, schemaVersion, from)
	require.Equal(t, schemaVersion, to)
	require.Equal(t, -1, index(sent, "CREATE "))
	require.NotEqual(t, -1, index(sent, "sp_releaseapplock"))
	// Calls never write the version table. A read of any other table must not lock rows.
	tables := regexp.MustCompile(`(?:FROM|JOIN) queuebox\.(\w+)( WITH \(NOLOCK\)| WHERE queue_id = 0 AND id = ')?`)
	for _, r := range sent {
		for _, use := range tables.FindAllStringSubmatch(r.Text, -1) {
			require.True(t, use[1] == "queuebox_version" || use[2] != "", "%s in %s", use[0], r.Text)
		}
	}
}

func TestMigrate_RestoresProcedure(t *testing.T) {
	d := &database{schema: 1, ours: 1, others: 14, version: schemaVersion, missing: "procedure enqueue"}
	_, _, sent, err := d.migrate(t)
	require.NoError(t, err)
	sent = sent[index(sent, "CREATE "):]
	require.Regexp(t, `^CREATE PROCEDURE queuebox.enqueue`, sent[0].Text)
	require.Equal(t, faketds.Commit, sent[1].Kind)
}

func TestMigrate_Refuses(t *testing.T) {
	for want, d := range map[string]*database{
		"another development build":    {schema: 1, ours: 1, others: 14, version: schemaVersion, checksum: "other"},
		"another program":              {schema: 1, others: 1},
		"the database has version 100": {schema: 1, ours: 1, others: 14, version: 100},
	} {
		_, _, sent, err := d.migrate(t)
		require.ErrorIs(t, err, storage.ErrSchema)
		require.ErrorContains(t, err, want)
		require.Equal(t, -1, index(sent, "CREATE "), "nothing was changed")
		require.NotEqual(t, -1, index(sent, "sp_releaseapplock"))
	}
}

func TestMigrate_MissingDatabase(t *testing.T) {
	for _, response := range []faketds.Response{
		{Error: faketds.Error{Number: 4060}},
		{Error: faketds.Error{Number: 4063}},
		{Error: faketds.Error{Number: 4064}},
		{Earlier: []faketds.Error{{Number: 4060}}, Error: faketds.Error{Number: errLoginFailed}},
	} {
		s := faketds.Start(t, always(response))
		_, _, err := Migrate(t.Context(), Config{URL: s.URL()})
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.ErrorContains(t, err, "CREATE DATABASE")
		_, err = Open(t.Context(), Config{URL: s.URL()})
		require.ErrorContains(t, err, "CREATE DATABASE")
	}
}

// If the migration lock cannot be released, its connection is closed.
func TestMigrate_UnlockFailure(t *testing.T) {
	for _, response := range []func(d *database, r faketds.Request) faketds.Response{
		func(d *database, r faketds.Request) faketds.Response { d.release = -999; return d.respond(r) },
		func(*database, faketds.Request) faketds.Response { return faketds.Response{Drop: true} },
	} {
		d := &database{}
		s := faketds.Start(t, func(r faketds.Request) faketds.Response {
			if r.Procedure == "sys.sp_releaseapplock" {
				return response(d, r)
			}
			return d.respond(r)
		})
		target, err := parseURL(s.URL())
		require.NoError(t, err)
		db := target.pool(migrateSession)
		conn, err := db.Conn(t.Context())
		require.NoError(t, err)
		require.NoError(t, target.lockMigration(t.Context(), conn))
		target.unlockMigration(t.Context(), conn)
		require.Error(t, conn.PingContext(t.Context()), "the connection must be closed")
		require.Zero(t, db.Stats().OpenConnections)
		require.NoError(t, db.Close())
	}
}

func TestMigrate_FailsHalfway(t *testing.T) {
	d := &database{}
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.Contains(r.Text, "CREATE TABLE queuebox.dead ") {
			return failing(errDeniedDatabase, "CREATE TABLE permission denied in database 'secret'.")
		}
		return d.respond(r)
	})
	_, _, err := Migrate(t.Context(), Config{URL: s.URL()})
	require.ErrorContains(t, err, `see "Privileges" in docs/reference/sqlserver.md`)
	require.NotContains(t, err.Error(), "secret")
	require.NotEqual(t, -1, index(s.Requests(), "sp_releaseapplock"))
	require.NotContains(t, kinds(s.Requests())[index(s.Requests(), "CREATE TABLE queuebox.message "):], faketds.Commit)
}

func respondToDiagnosis(r faketds.Request) faketds.Response {
	for _, query := range []string{"SELECT COUNT(*) FROM queuebox.", "SELECT COALESCE(MAX(id), 0) FROM queuebox.incoming", "SELECT DATEDIFF_BIG"} {
		if strings.Contains(r.Text, query) {
			return rows([]string{"n"}, []any{int64(0)})
		}
	}
	return faketds.Response{}
}

// DiagnosisSQL returns the queries that Diagnose sends and the batches that MigrationSQL prints. The
// external tests parse them.
func DiagnosisSQL(t *testing.T) (queries, batches []string) {
	t.Helper()
	s := faketds.Start(t, withStartupChecks(respondToDiagnosis))
	_, err := Diagnose(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	store, err := Open(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	require.NoError(t, store.Close())
	for _, r := range s.Requests() {
		if text, ok := strings.CutPrefix(r.Text, settings); ok {
			queries = append(queries, text)
		}
	}
	s = faketds.Start(t, new(database).respond)
	script, err := MigrationSQL(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	require.Equal(t, -1, index(s.Requests(), "CREATE "))
	return queries, strings.Split(strings.TrimSuffix(script, "\nGO\n"), "\nGO\n")
}

// FakeMigration returns the responses of a database that is empty until a migration commits.
func FakeMigration() func(faketds.Request) faketds.Response {
	var hasSchema, created, migrated atomic.Bool
	return func(r faketds.Request) faketds.Response {
		if strings.HasPrefix(r.Text, "CREATE SCHEMA") && r.Transaction == 0 {
			hasSchema.Store(true)
		}
		if strings.Contains(r.Text, "AS present") && hasSchema.Load() {
			return (&database{schema: 1}).respond(r)
		}
		if migrated.Load() {
			return withStartupChecks(respondToDiagnosis)(r)
		}
		if strings.Contains(r.Text, "CREATE PROCEDURE") {
			created.Store(true)
		}
		migrated.Store(created.Load() && r.Kind == faketds.Commit)
		return new(database).respond(r)
	}
}
