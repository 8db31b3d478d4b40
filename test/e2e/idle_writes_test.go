package e2e

import (
	"crypto/sha256"
	"database/sql"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// An idle server must write nothing, and its statement rate must not depend on the number of queues.
func TestIdle_ServerWritesNothing(t *testing.T) {
	need.Slow(t, "observes an idle server for several seconds")
	t.Parallel()
	t.Run(EngineSQLite, func(t *testing.T) {
		t.Parallel()
		db := SQLite(t)
		requireIdle(t, db, "", func(*sql.DB) string {
			wal, err := os.ReadFile(db.file() + "-wal")
			require.NoError(t, err)
			return fmt.Sprintf("%x", sha256.Sum256(wal))
		})
	})
	t.Run(EnginePostgres, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EnginePostgres)
		// These settings stop PostgreSQL's own background writes.
		pg := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{
			"autovacuum": "off", "wal_level": "minimal", "max_wal_senders": "0", "shared_preload_libraries": "pg_stat_statements",
		}})
		pg.Exec("CREATE EXTENSION pg_stat_statements")
		requireIdle(t, &Database{Engine: postgresEngine, URL: pg.URL("postgres")}, "SELECT sum(calls) FROM pg_stat_statements", func(conn *sql.DB) string {
			return Rows(t, conn, "SELECT pg_current_wal_insert_lsn() || ' ' || pg_snapshot_xmax(pg_current_snapshot())::text")[0]
		})
	})
	t.Run(EngineMySQL, func(t *testing.T) {
		t.Parallel()
		need.Engine(t, EngineMySQL)
		const status = "SELECT variable_value FROM information_schema.global_status WHERE variable_name = "
		my := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{
			"innodb_stats_auto_recalc": "OFF", "innodb_force_primary_key": "ON", "log_bin": "binlog",
		}})
		requireIdle(t, &Database{Engine: mysqlEngine, URL: my.CreateDatabase("idle")}, status+"'QUESTIONS'", func(conn *sql.DB) string {
			return Rows(t, conn, status+"'INNODB_LSN_CURRENT'")[0]
		})
	})
	t.Run(EngineMongoDB, func(t *testing.T) {
		t.Parallel()
		db := mongodbEngine.NewDatabase(t)
		stored := inspectMongoDB(t, db)
		requireIdle(t, db, "", func(*sql.DB) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(stored.dump()))) })
	})
}

// requireIdle runs a server with 5,000 empty queues and one that has messages. The position function
// returns a value that every write changes. statementsSQL, if set, counts the executed statements.
func requireIdle(t *testing.T, db *Database, statementsSQL string, position func(*sql.DB) string) {
	t.Helper()
	store := storeOf(t, db)
	c := db.Start(t).Client(t)
	enqueueMany(t, c, "q", 3)
	_, err := complete(t, c, "q", claimOne(t, c, "q", time.Hour))
	require.NoError(t, err)
	claimOne(t, c, "q", time.Hour)
	for _, delay := range []int64{3_600_000, 0} {
		_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key", DelayMs: delay})
		require.NoError(t, err)
	}
	var conn *sql.DB
	if db.UsesSQL {
		conn = db.Open(t)
		copyQueue(t, db, conn)
	} else {
		inspectMongoDB(t, db).copyQueue()
	}
	// A waiting worker must not cause writes either.
	keepClaiming(t, c, &queueboxv1.ClaimRequest{Queue: "empty-101", WorkerId: "idle"})
	statements := func() (n float64) {
		if statementsSQL != "" {
			n, err = strconv.ParseFloat(Rows(t, conn, statementsSQL)[0], 64)
			require.NoError(t, err)
		}
		return n
	}
	// The database may still be cleaning up after the writes above, so allow several attempts.
	for attempt := 1; ; attempt++ {
		began, before, executed := time.Now(), position(conn), statements()
		// Retain and Maintain are called directly, because the server runs them less often.
		for more := true; more; {
			res, err := store.Retain(t.Context(), storage.RetainParams{Limit: 1000})
			require.NoError(t, err)
			more = res.More
			require.Less(t, statements()-executed, 100+50*time.Since(began).Seconds(), "statements of Retain")
		}
		require.NoError(t, store.Maintain(t.Context()))
		time.Sleep(6 * time.Second)
		require.EqualValues(t, 1, freshStats(t, c).GetReadyCount())
		require.Less(t, statements()-executed, 100+50*time.Since(began).Seconds(), "statements")
		if position(conn) == before {
			return
		}
		require.Less(t, attempt, 10, "the idle server keeps writing")
	}
}

// copyQueue inserts 5,000 copies of the only queue. CreateQueue would need 5,000 commits.
func copyQueue(t *testing.T, db *Database, conn *sql.DB) {
	t.Helper()
	rows, err := conn.QueryContext(t.Context(), "SELECT * FROM "+db.Table("queue")+" WHERE 1 = 0")
	require.NoError(t, err)
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	require.NoError(t, err)
	require.False(t, rows.Next())
	require.NoError(t, rows.Err())
	require.Equal(t, []string{"queue_id", "name"}, columns[:2])
	_, err = conn.ExecContext(t.Context(), fmt.Sprintf(`INSERT INTO %[1]s (queue_id, name, %[2]s)
		WITH RECURSIVE g (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM g WHERE n < 100)
		SELECT 100 * a.n + b.n, concat('empty-', 100 * a.n + b.n), %[2]s FROM %[1]s, g a, g b WHERE a.n <= 50`,
		db.Table("queue"), strings.Join(columns[2:], ", ")))
	require.NoError(t, err)
}
