package postgres

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// isDirect reports whether the connection has a PostgreSQL session to itself. PostgreSQL sends the
// session's process id at login. A pooler sends an id of its own, because it must route cancel
// requests to whichever session the client is using.
func isDirect(ctx context.Context, conn *pgconn.PgConn) (bool, error) {
	pid, err := queryText(ctx, conn, "SELECT pg_backend_pid()")
	return pid == strconv.FormatUint(uint64(conn.PID()), 10), err
}

// queryText returns the single value that sql selects. It creates no prepared statement.
func queryText(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results) == 0 || len(results[0].Rows) == 0 {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}
