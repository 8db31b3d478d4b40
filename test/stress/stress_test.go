package stress

import (
	"database/sql"
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

var length = flag.Duration("stress", 0, "how long TestStress repeats its run on each engine")

// TestStress runs a heavier load on the database servers that the environment names. It cannot
// control those servers, so it only kills replicas.
func TestStress(t *testing.T) {
	need.Slow(t, "random load with server crashes")
	for _, engine := range e2e.SQLEngines() {
		t.Run(engine.Name, func(t *testing.T) {
			engine.NewDatabase(t) // skips the test if the engine is unavailable
			var messages, deadlocks int
			for seed, end := *firstSeed, time.Now().Add(*length); seed == *firstSeed || time.Now().Before(end) && !t.Failed(); seed++ {
				t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
					s := newSchedule(seed, engine.Name, serverKill)
					s.progress, s.pace = 100, 10*time.Millisecond
					if *length > 0 {
						s.progress = 1000
					}
					r, db := newRun(t, s), engine.NewDatabase(t)
					deadlocks -= countDeadlocks(t, engine, db.Open(t))
					report(t, r.execute(db.URL))
					deadlocks += countDeadlocks(t, engine, db.Open(t))
					messages += r.count(enqueues, 0)
				})
			}
			if engine.Name != e2e.EngineMySQL {
				require.Zero(t, deadlocks, "deadlocks")
			} else if *length > time.Minute {
				// InnoDB counts deadlocks for the whole server. Short runs share the server with
				// other tests, so check only long runs. Unique index checks lock adjacent entries
				// and cause a few deadlocks. A wrong lock order would cause hundreds.
				require.LessOrEqual(t, deadlocks, messages/500, "deadlocks")
			}
		})
	}
}

// countDeadlocks returns the cumulative number of deadlocks, or 0 if the engine does not report it.
func countDeadlocks(t *testing.T, engine *e2e.Engine, db *sql.DB) (n int) {
	t.Helper()
	query, ok := map[string]string{
		e2e.EnginePostgres: `SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()`,
		e2e.EngineMySQL:    `SELECT count FROM information_schema.innodb_metrics WHERE name = 'lock_deadlocks'`,
	}[engine.Name]
	if ok {
		require.NoError(t, db.QueryRowContext(t.Context(), query).Scan(&n))
	}
	return n
}
