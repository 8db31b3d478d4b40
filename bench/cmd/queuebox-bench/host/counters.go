package host

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Counters reads cumulative PostgreSQL statistics. It connects to the "postgres" database, so that
// its own queries are not counted in the database under test.
type Counters struct{ conn *pgx.Conn }

// NewCounters connects to p.
func NewCounters(ctx context.Context, p *Postgres) (*Counters, error) {
	conn, err := pgx.Connect(ctx, p.URL("postgres"))
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	return &Counters{conn: conn}, nil
}

// Count holds PostgreSQL's cumulative statistics at one point in time.
type Count struct {
	// Statements is the number of statements executed in the database according to
	// pg_stat_statements, including BEGIN and COMMIT.
	Statements int64
	// WAL is the server-wide write-ahead log position in bytes.
	WAL int64
}

// Read returns the current counters for a database.
func (c *Counters) Read(ctx context.Context, database string) (Count, error) {
	var n Count
	err := c.conn.QueryRow(ctx, `
		SELECT coalesce((SELECT sum(s.calls)::bigint FROM pg_stat_statements(false) s
		                 JOIN pg_database d ON d.oid = s.dbid WHERE d.datname = $1), 0),
		       (pg_current_wal_insert_lsn() - '0/0')::bigint`, database).Scan(&n.Statements, &n.WAL)
	if err != nil {
		return Count{}, fmt.Errorf("read PostgreSQL counters: %w", err)
	}
	return n, nil
}

// Statements returns one line for each of the 30 statements on which a database has spent the most
// time since the statistics were reset.
func (c *Counters) Statements(ctx context.Context, database string) (text string, err error) {
	err = c.conn.QueryRow(ctx, `
		SELECT coalesce(string_agg(line, E'\n'), '') || E'\n' FROM (
			SELECT format('%7s calls %7s ms %8s rows %9s buffers %7s WAL KiB  %s', calls, round(total_exec_time), rows,
				shared_blks_hit + shared_blks_read, round(wal_bytes / 1024),
				left(regexp_replace(query, '\s+', ' ', 'g'), 110)) AS line
			FROM pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid
			WHERE d.datname = $1 ORDER BY total_exec_time DESC LIMIT 30) top`, database).Scan(&text)
	if err != nil {
		return "", fmt.Errorf("read pg_stat_statements: %w", err)
	}
	return text, nil
}

// Close closes the connection.
func (c *Counters) Close(ctx context.Context) { _ = c.conn.Close(ctx) }
