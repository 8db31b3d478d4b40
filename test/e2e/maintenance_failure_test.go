package e2e

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

// storeOf opens the database without a server, so that no maintenance runs.
func storeOf(t *testing.T, db *Database) storage.Store {
	t.Helper()
	s, err := backends.Open(t.Context(), storage.Config{URL: db.URL, Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// seedMaintenanceWork creates a queue with rows for Retain, Sweep, Ingest and ApplyMarks to process.
func seedMaintenanceWork(t *testing.T, db *Database, s storage.Store, name string) (queueID int64) {
	t.Helper()
	ctx, conn := t.Context(), openAsClient(t, db)
	q, err := s.CreateQueue(ctx, name, storage.QueueSettings{CompletedRetention: time.Millisecond, Ordering: storage.OrderingSkipDead}, 0)
	require.NoError(t, err)
	_, err = s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}, {QueueID: q.ID}}})
	require.NoError(t, err)
	res, err := s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Hour}}})
	require.NoError(t, err)
	held := res.Calls[0].Messages
	require.Len(t, held, 2)
	_, err = s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{{Ref: held[0].Message.Ref, Token: held[0].Token, Action: storage.ActionComplete}}})
	require.NoError(t, err)
	_, err = s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, ExpireTime: time.Unix(1, 0)}}})
	require.NoError(t, err)
	texts, err := s.TransactionSQL(name)
	require.NoError(t, err)
	args := map[string][]any{
		storage.TransactionEnqueue:    {[]byte("x"), nil, nil, nil, nil, nil, nil, nil, nil, nil},
		storage.TransactionDeadLetter: {wireid.Message(held[1].Message.Ref), wireid.Token(held[1].Token), "code", "error"},
	}
	tx, err := conn.BeginTx(ctx, nil)
	require.NoError(t, err)
	for _, st := range texts.Statements {
		if a, ok := args[st.Name]; ok {
			_, err := tx.ExecContext(ctx, st.SQL, a...)
			require.NoError(t, err)
		}
	}
	require.NoError(t, tx.Commit())
	return q.ID
}

// Triggers make every maintenance step fail for one queue. The other queue must be maintained, and
// the log and metrics must name each failure.
func TestMaintenanceFailure_FailingQueueDoesNotStopOthers(t *testing.T) {
	triggers := map[string]string{
		EngineSQLite: "CREATE TRIGGER keep_%[1]s BEFORE DELETE ON %[1]s WHEN OLD.%[2]s BEGIN SELECT RAISE(ABORT, 'kept'); END",
		EngineMySQL:  "CREATE TRIGGER keep_%[1]s BEFORE DELETE ON %[1]s FOR EACH ROW IF OLD.%[2]s THEN SIGNAL SQLSTATE '45000'; END IF",
		EnginePostgres: `CREATE FUNCTION keep_%[1]s() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'kept'; END $$;
			CREATE TRIGGER keep BEFORE DELETE ON queuebox.%[1]s FOR EACH ROW WHEN (OLD.%[2]s) EXECUTE FUNCTION keep_%[1]s()`,
	}
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return triggers[e.Name] != "" }), func(t *testing.T, db *Database) {
		store := storeOf(t, db)
		bad, good := seedMaintenanceWork(t, db, store, "bad"), seedMaintenanceWork(t, db, store, "good")
		conn := db.Open(t)
		rowsOf := func(table, queue string, id int64) string {
			if table == "incoming" {
				return "queue = '" + queue + "'"
			}
			return fmt.Sprint("queue_id = ", id)
		}
		for _, table := range []string{"message", "completed", "incoming"} {
			_, err := conn.ExecContext(t.Context(), fmt.Sprintf(triggers[db.Name], table, rowsOf(table, "bad", bad)))
			require.NoError(t, err)
		}
		s := db.Start(t)
		for table, want := range map[string]string{"completed": "0", "dead": "2", "incoming": "0", "message": "1"} {
			eventually(t, "the good queue has "+want+" rows in "+table, func() bool {
				return Rows(t, conn, fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", db.Table(table), rowsOf(table, "good", good)))[0] == want
			})
		}
		for _, step := range []string{"completed", "sweep", "finish", "ingest"} {
			logged := regexp.MustCompile(`step\W+` + step + `\W+queue\W+bad`)
			eventually(t, "the failure of "+step+" is reported", func() bool {
				n, _ := s.Metric(t, "queuebox_maintenance_step_failures_total", `step="`+step+`"`, `queue="bad"`)
				return n > 0 && logged.MatchString(s.Log())
			})
		}
	})
}
