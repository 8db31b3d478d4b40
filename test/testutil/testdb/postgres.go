package testdb

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

// Postgres creates an empty database on the server in [EnvPostgres] and returns its superuser URL.
// The database is dropped when the test ends.
func Postgres(t testing.TB) string {
	t.Helper()
	u := server(t, "postgres", EnvPostgres, " or use scripts/with-postgres")
	admin, name := u.String(), newName()
	onPostgres(t, admin, "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'UTF8'")
	t.Cleanup(func() {
		// FORCE disconnects sessions that a test left holding locks.
		onPostgres(t, admin, "DROP DATABASE IF EXISTS "+name+" WITH (FORCE)")
	})
	u.Path = "/" + name
	return u.String()
}

func onPostgres(t testing.TB, admin, sql string) {
	t.Helper()
	ctx, cancel := adminContext()
	defer cancel()
	conn, err := pgx.Connect(ctx, admin)
	if err != nil {
		t.Fatalf("connect to the test server: %v", err)
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, sql); err != nil {
		t.Fatalf("test database: %v", err)
	}
}
