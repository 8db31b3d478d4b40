package e2e

import (
	"database/sql"
	"fmt"
	"net/url"
	"path/filepath"
	"testing"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver
	mssql "github.com/microsoft/go-mssqldb"
	_ "modernc.org/sqlite" // registers the "sqlite" driver

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// Engine names, as reported by GetServerInfo.
const (
	EngineSQLite   = "sqlite"
	EnginePostgres = "postgres"
	EngineMySQL    = "mysql"
	EngineMSSQL    = "mssql"
	EngineMongoDB  = "mongodb"
)

// Engine describes a database engine to the tests. To test a new engine, add it to [Engines].
type Engine struct {
	Name string
	// Servers is the number of replicas that tests start: one for SQLite, otherwise two.
	Servers int
	// Notifies is true if the database delivers notifications between replicas. Otherwise replicas
	// poll (W1, T6).
	Notifies bool
	// AutoMigrates is true if the server migrates the schema at startup by default.
	AutoMigrates bool
	// Proxied is true if the fault-injecting proxy in test/testutil/proxy can parse the engine's
	// network protocol.
	Proxied bool
	// UsesSQL is true if the engine has tables and supports client transactions in SQL (E12). The
	// fields below, except url, apply only if UsesSQL is true.
	UsesSQL bool
	// Schema is the prefix for table names, such as "queuebox.". It is empty if none is needed.
	Schema string

	// url creates an empty database and returns its --storage URL. It skips the test if the engine
	// is unavailable.
	url func(tb testing.TB) string
	// open connects to the database. If asClient is true, the connection keeps the default settings,
	// like an application's connection. Otherwise, on PostgreSQL and SQL Server, it uses settings
	// suited to inspecting QueueBox's tables.
	open func(d *Database, asClient bool) (*sql.DB, error)
	// listTablesSQL is a query that returns the names of all tables.
	listTablesSQL string
	// killSessions terminates the server's database sessions. It is nil for SQLite.
	killSessions func(tb testing.TB, conn *sql.DB)
}

// Engines returns all supported engines.
func Engines() []*Engine {
	return []*Engine{sqliteEngine, postgresEngine, mysqlEngine, mssqlEngine, mongodbEngine}
}

// EngineNamed returns the named engine. It panics if the name is unknown.
func EngineNamed(name string) *Engine {
	for _, e := range Engines() {
		if e.Name == name {
			return e
		}
	}
	panic("no engine " + name)
}

var sqliteEngine = &Engine{
	Name:         EngineSQLite,
	UsesSQL:      true,
	Servers:      1,
	AutoMigrates: true,
	url: func(tb testing.TB) string {
		tb.Helper()
		need.Engine(tb, EngineSQLite)
		return "sqlite://" + filepath.Join(tb.TempDir(), "queuebox.db")
	},
	open: func(d *Database, _ bool) (*sql.DB, error) {
		return sql.Open("sqlite", (&url.URL{Scheme: "file", Path: d.file(), RawQuery: "_pragma=busy_timeout(10000)"}).String())
	},
	listTablesSQL: `SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite_%' ORDER BY name`,
}

// applicationName distinguishes the tests' PostgreSQL sessions from the server's.
const applicationName = "e2e"

var postgresEngine = &Engine{
	Name:     EnginePostgres,
	UsesSQL:  true,
	Servers:  2,
	Notifies: true,
	Proxied:  true,
	Schema:   "queuebox.",
	url:      testdb.Postgres,
	open: func(d *Database, asClient bool) (*sql.DB, error) {
		u, err := url.Parse(d.URL)
		if err != nil {
			return nil, err
		}
		if !asClient {
			// Use the simple query protocol, which works even through a connection pooler in
			// transaction mode.
			query := u.Query()
			query.Set("application_name", applicationName)
			query.Set("default_query_exec_mode", "simple_protocol")
			u.RawQuery = query.Encode()
		}
		return sql.Open("pgx", u.String())
	},
	listTablesSQL: `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind = 'r' AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND n.nspname NOT LIKE 'pg_toast%' ORDER BY 1`,
	killSessions: func(tb testing.TB, conn *sql.DB) {
		tb.Helper()
		Rows(tb, conn, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
			AND application_name <> '`+applicationName+`' AND backend_type = 'client backend'`)
	},
}

var mysqlEngine = &Engine{
	Name:    EngineMySQL,
	UsesSQL: true,
	Servers: 2,
	Proxied: true,
	url:     testdb.MySQL,
	open: func(d *Database, _ bool) (*sql.DB, error) {
		u, err := url.Parse(d.URL)
		if err != nil {
			return nil, err
		}
		config := testdb.MySQLConfig(u)
		// Stored times are in UTC, so queries must read the clock in UTC too.
		config.Params = map[string]string{"time_zone": "'+00:00'"}
		connector, err := mysql.NewConnector(config)
		if err != nil {
			return nil, err
		}
		return sql.OpenDB(connector), nil
	},
	listTablesSQL: `SELECT table_name FROM information_schema.tables WHERE table_schema = database() AND table_type = 'BASE TABLE' ORDER BY table_name`,
	killSessions: func(tb testing.TB, conn *sql.DB) {
		tb.Helper()
		for _, s := range mysqlSessions(tb, conn) {
			_, _ = conn.ExecContext(tb.Context(), fmt.Sprintf("KILL %d", s.ID)) // the session may have ended
		}
	},
}

var mssqlEngine = &Engine{
	Name:    EngineMSSQL,
	UsesSQL: true,
	Servers: 2,
	Schema:  "queuebox.",
	url:     testdb.MSSQL,
	open: func(d *Database, asClient bool) (*sql.DB, error) {
		connector, err := mssql.NewConnector(d.URL)
		if err != nil {
			return nil, err
		}
		if !asClient {
			connector.SessionInitSQL = "SET TRANSACTION ISOLATION LEVEL SNAPSHOT" // to inspect locked rows
		}
		return sql.OpenDB(connector), nil
	},
	listTablesSQL: `SELECT schema_name(schema_id) + '.' + name FROM sys.tables ORDER BY 1`,
	killSessions: func(tb testing.TB, conn *sql.DB) {
		tb.Helper()
		testdb.KillMSSQL(tb, conn, "")
	},
}

var mongodbEngine = &Engine{Name: EngineMongoDB, Servers: 2, url: testdb.MongoDB}

// mysqlSessions returns the other sessions of conn's database.
func mysqlSessions(tb testing.TB, conn *sql.DB) []testdb.MySQLSession {
	tb.Helper()
	sessions, err := testdb.MySQLSessions(tb.Context(), conn, Rows(tb, conn, "SELECT DATABASE()")[0])
	if err != nil {
		tb.Fatalf("list the sessions: %v", err)
	}
	return sessions
}

// NewDatabase creates an empty database for one test. It migrates the schema unless
// [Engine.AutoMigrates] is true. It skips the test if the engine is unavailable.
func (e *Engine) NewDatabase(tb testing.TB) *Database {
	tb.Helper()
	db := e.NewUnmigrated(tb)
	if !e.AutoMigrates {
		if _, err := backends.Migrate(tb.Context(), storage.Config{URL: db.URL}); err != nil {
			tb.Fatalf("migrate: %v", err)
		}
	}
	return db
}

// NewUnmigrated returns a database without the QueueBox schema.
func (e *Engine) NewUnmigrated(tb testing.TB) *Database {
	tb.Helper()
	return &Database{Engine: e, URL: e.url(tb)}
}

// Table returns the schema-qualified name of a table.
func (e *Engine) Table(name string) string { return e.Schema + name }

// String returns the engine's name.
func (e *Engine) String() string { return e.Name }

// SQL returns this engine's statement from texts, which is keyed by engine name. It fails the test
// if there is no entry.
func (e *Engine) SQL(tb testing.TB, texts map[string]string) string {
	tb.Helper()
	text, ok := texts[e.Name]
	if !ok {
		tb.Fatalf("the test has no statement for %s", e)
	}
	return text
}
