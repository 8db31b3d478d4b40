package testdb

import (
	"database/sql"
	"os"
	"testing"

	_ "github.com/microsoft/go-mssqldb" // registers the "sqlserver" driver
)

// EnvMSSQLSnapshot, if set to "on", enables READ_COMMITTED_SNAPSHOT on test databases, as Azure SQL
// does by default.
const EnvMSSQLSnapshot = "QUEUEBOX_TEST_MSSQL_RCSI"

// MSSQL creates an empty database on the server in [EnvMSSQL] and returns its --storage URL. The
// database is dropped when the test ends.
func MSSQL(t testing.TB) string {
	t.Helper()
	u := server(t, "mssql", EnvMSSQL, "")
	admin, name := u.String(), newName()
	onMSSQL(t, admin, "CREATE DATABASE "+name)
	// Allow snapshot isolation, which tests use to inspect the database. This setting does not
	// change the default isolation level.
	onMSSQL(t, admin, "ALTER DATABASE "+name+" SET ALLOW_SNAPSHOT_ISOLATION ON")
	if os.Getenv(EnvMSSQLSnapshot) == "on" {
		onMSSQL(t, admin, "ALTER DATABASE "+name+" SET READ_COMMITTED_SNAPSHOT ON WITH ROLLBACK IMMEDIATE")
	}
	t.Cleanup(func() {
		// Disconnect other sessions first, because a test may have left one holding a lock.
		onMSSQL(t, admin, "ALTER DATABASE "+name+" SET SINGLE_USER WITH ROLLBACK IMMEDIATE")
		onMSSQL(t, admin, "DROP DATABASE "+name)
	})
	query := u.Query()
	query.Set("database", name)
	u.RawQuery = query.Encode()
	return u.String()
}

func onMSSQL(t testing.TB, admin, text string) {
	t.Helper()
	ctx, cancel := adminContext()
	defer cancel()
	db, err := sql.Open("sqlserver", admin)
	if err != nil {
		t.Fatalf("%s is not a valid SQL Server URL", EnvMSSQL)
	}
	defer func() { _ = db.Close() }()
	if _, err := db.ExecContext(ctx, text); err != nil {
		t.Fatalf("test database: %v", err)
	}
}
