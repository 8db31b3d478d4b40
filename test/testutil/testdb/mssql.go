package testdb

import (
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"testing"
	"time"

	mssql "github.com/microsoft/go-mssqldb"
)

// EnvMSSQLSnapshot, if set to "on", enables READ_COMMITTED_SNAPSHOT on test databases, as Azure SQL
// does by default. They always allow SNAPSHOT isolation.
const EnvMSSQLSnapshot = "QUEUEBOX_TEST_MSSQL_RCSI"

// EnvMSSQLOptimizedLocking, if set to "on", enables optimized locking on test databases, as Azure
// SQL Database always does. It needs SQL Server 2025.
const EnvMSSQLOptimizedLocking = "QUEUEBOX_TEST_MSSQL_OPTIMIZED_LOCKING"

// refuseAzure fails on Azure SQL Database and Microsoft Fabric, where a new database is billed and
// the statement that drops a test database does not work.
const refuseAzure = "IF CAST(SERVERPROPERTY('EngineEdition') AS int) IN (5, 12) THROW 50000, " +
	"N'The tests create no database on this service. Name an existing one in the URL, and run make smoke-sqlserver.', 1;"

// MSSQL creates an empty database on the server in [EnvMSSQL] and returns its --storage URL. The
// database is dropped when the test ends.
func MSSQL(t testing.TB) string {
	t.Helper()
	database, drop, err := CreateMSSQL(MSSQLServer(t))
	if err != nil {
		t.Fatalf("create test database: %v", err)
	}
	t.Cleanup(func() {
		if err := drop(); err != nil {
			t.Errorf("drop test database: %v", err)
		}
	})
	return database
}

// MSSQLServer returns the administrator's URL in [EnvMSSQL].
func MSSQLServer(t testing.TB) *url.URL {
	t.Helper()
	return server(t, "mssql", EnvMSSQL, "")
}

// CreateMSSQL creates an empty database and returns its --storage URL and a function that drops it.
func CreateMSSQL(admin *url.URL) (database string, drop func() error, err error) {
	if err := ExecMSSQL(admin.String(), refuseAzure); err != nil {
		return "", nil, err
	}
	name := newName()
	if err := ExecMSSQL(admin.String(), "CREATE DATABASE "+name); err != nil {
		return "", nil, err
	}
	// Disconnect other sessions first, because a test may have left one holding a lock.
	drop = func() error {
		return ExecMSSQL(admin.String(), fmt.Sprintf(
			"IF DB_ID(N'%[1]s') IS NOT NULL BEGIN ALTER DATABASE %[1]s SET SINGLE_USER WITH ROLLBACK IMMEDIATE; DROP DATABASE %[1]s; END", name))
	}
	for _, text := range mssqlSettings(name) {
		if err := ExecMSSQL(admin.String(), text); err != nil {
			return "", nil, errors.Join(err, drop())
		}
	}
	u := *admin
	query := admin.Query()
	query.Set("database", name)
	u.RawQuery = query.Encode()
	return u.String(), drop, nil
}

// mssqlSettings returns the batches that give a database row versioning and the settings that the
// environment selects.
func mssqlSettings(name string) []string {
	batches := []string{"ALTER DATABASE " + name + " SET ALLOW_SNAPSHOT_ISOLATION ON"}
	if os.Getenv(EnvMSSQLSnapshot) == "on" {
		batches = append(batches, "ALTER DATABASE "+name+" SET READ_COMMITTED_SNAPSHOT ON WITH ROLLBACK IMMEDIATE")
	}
	if os.Getenv(EnvMSSQLOptimizedLocking) == "on" {
		batches = append(batches,
			"ALTER DATABASE "+name+" SET ACCELERATED_DATABASE_RECOVERY = ON", // a prerequisite
			"ALTER DATABASE "+name+" SET OPTIMIZED_LOCKING = ON",
			"IF NOT EXISTS (SELECT 1 FROM sys.databases WHERE name = N'"+name+"' AND is_optimized_locking_on = 1) "+
				"THROW 50000, N'Optimized locking is still off.', 1;")
	}
	return batches
}

// ExecMSSQL runs an administrative batch on a new connection. It retries the batch for up to a
// minute while other sessions are in its way.
func ExecMSSQL(source, text string) error {
	ctx, cancel := adminContext()
	defer cancel()
	db, err := sql.Open("sqlserver", source)
	if err != nil {
		return fmt.Errorf("%s is not a valid SQL Server URL", EnvMSSQL) // err may quote the password
	}
	defer func() { _ = db.Close() }()
	for {
		_, err := db.ExecContext(ctx, text)
		if e, ok := errors.AsType[mssql.Error](err); !ok || !slices.ContainsFunc(e.All, contended) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func contended(e mssql.Error) bool {
	switch e.Number {
	case 1205, // deadlock
		1807,       // another CREATE DATABASE has locked the model database
		3702,       // the database is in use
		5061, 5064, // ALTER DATABASE cannot lock the database
		15434: // the login still has a session
		return true
	}
	return false
}

// KillMSSQL ends the other sessions of db's database, except those of the application named spare,
// and waits until they are gone. It tracks connection ids, because SQL Server gives the id of an
// ended session to the next login, which may belong to another test.
func KillMSSQL(t testing.TB, db *sql.DB, spare string) {
	t.Helper()
	ctx, cancel := adminContext()
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("kill sessions: %v", err)
		}
	}
	list := func() map[string]int {
		rows, err := db.QueryContext(ctx, `SELECT CAST(c.connection_id AS nchar(36)) AS connection, s.session_id
			FROM sys.dm_exec_sessions AS s INNER JOIN sys.dm_exec_connections AS c ON c.session_id = s.session_id
			WHERE s.database_id = DB_ID() AND s.session_id <> @@SPID AND s.program_name <> @p1`, spare)
		check(err)
		defer func() { _ = rows.Close() }()
		sessions := map[string]int{}
		for rows.Next() {
			var connection string
			var session int
			check(rows.Scan(&connection, &session))
			sessions[connection] = session
		}
		check(rows.Err())
		return sessions
	}
	killed := list()
	for connection, session := range killed {
		// KILL fails if the session has just ended.
		_, _ = db.ExecContext(ctx, fmt.Sprintf("IF EXISTS (SELECT 1 FROM sys.dm_exec_connections WHERE connection_id = '%s') KILL %d", connection, session))
	}
	for connection := range killed {
		for list()[connection] != 0 {
			time.Sleep(5 * time.Millisecond)
		}
	}
}
