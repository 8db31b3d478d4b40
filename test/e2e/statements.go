package e2e

import (
	"database/sql"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Statements counts the statements run in one PostgreSQL database, including BEGIN and COMMIT.
type Statements struct {
	conn *sql.DB
}

// CountStatements returns a counter for db. It skips the test if pg_stat_statements is unavailable.
func CountStatements(tb testing.TB, db *Database) *Statements {
	tb.Helper()
	if db.Name != EnginePostgres {
		tb.Skipf("%s cannot count statements", db.Name)
	}
	conn := db.Open(tb)
	if loaded := Rows(tb, conn, `SHOW shared_preload_libraries`); !strings.Contains(loaded[0], "pg_stat_statements") {
		need.Missing(tb, "pg_stat_statements", "add it to shared_preload_libraries")
	}
	if _, err := conn.ExecContext(tb.Context(), `CREATE EXTENSION IF NOT EXISTS pg_stat_statements`); err != nil {
		tb.Fatal(err)
	}
	return &Statements{conn: conn}
}

// snapshot returns the cumulative call count of each statement.
func (s *Statements) snapshot(tb testing.TB) map[string]int64 {
	tb.Helper()
	rows, err := s.conn.QueryContext(tb.Context(), `SELECT query, sum(calls)::bigint FROM pg_stat_statements
		WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND query NOT ILIKE '%pg_stat_statements%' GROUP BY query`)
	if err != nil {
		tb.Fatal(err)
	}
	defer func() { _ = rows.Close() }()
	all := map[string]int64{}
	for rows.Next() {
		var query string
		var calls int64
		if err := rows.Scan(&query, &calls); err != nil {
			tb.Fatal(err)
		}
		all[query] = calls
	}
	if err := rows.Err(); err != nil {
		tb.Fatal(err)
	}
	return all
}

// During calls do and counts the statements executed meanwhile. It returns the total and a count
// per query, keyed by the query's first 60 bytes.
func (s *Statements) During(tb testing.TB, do func()) (total int64, each map[string]int64) {
	tb.Helper()
	before := s.snapshot(tb)
	do()
	each = map[string]int64{}
	for query, calls := range s.snapshot(tb) {
		if n := calls - before[query]; n > 0 {
			query = strings.Join(strings.Fields(query), " ")
			each[query[:min(len(query), 60)]] += n
			total += n
		}
	}
	return total, each
}

// Percentile returns the p-quantile (0 to 1) of the durations, or zero if there are none.
func Percentile(all []time.Duration, p float64) time.Duration {
	if len(all) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(all))
	return sorted[min(int(p*float64(len(sorted))), len(sorted)-1)]
}
