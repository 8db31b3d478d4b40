package clienttx_test

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/queueboxtest"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

// applicationDB returns a database without QueueBox's schema.
func applicationDB(t *testing.T) *sql.DB {
	t.Helper()
	db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "shop.db"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	_, err = db.ExecContext(t.Context(), "CREATE TABLE shipments (n integer)")
	require.NoError(t, err)
	return db
}

func TestQueueboxtest_RunSupportsAHandlerThatCompletesInItsTransaction(t *testing.T) {
	db := applicationDB(t)
	q := queuebox.NewResultQueue[int, string](nil, "q")
	ship := func(ctx context.Context, job *queuebox.Job[int]) (string, error) {
		require.NoError(t, q.SetResult(job.Handle, "shipped"))
		require.NoError(t, q.FollowUp(job.Handle, 0))
		_, err := sqltx.Complete(ctx, db, job.Handle, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES (?)", job.Data)
			require.NoError(t, err)
			_, err = q.EnqueueTx(ctx, sqltx.Wrap(tx, sqltx.Postgres), job.Data+1)
			require.NoError(t, err)
			if job.Data < 0 {
				return errors.New("no such order")
			}
			return nil
		})
		return "", err
	}

	report, err := queueboxtest.RunResult(t.Context(), q, ship, -1)
	require.NoError(t, err)
	require.Equal(t, queueboxtest.Report{Outcome: queuebox.OutcomeRetried, Error: "no such order"}, report.Report)

	report, err = queueboxtest.RunResult(t.Context(), q, ship, 17)
	require.NoError(t, err)
	require.Equal(t, queuebox.OutcomeCompleted, report.Outcome, report.Error)
	require.Equal(t, "shipped", report.Result)
	require.Len(t, report.FollowUps, 1)
	enqueued, err := queueboxtest.Decode(q.Queue, report.Enqueued)
	require.NoError(t, err)
	require.Equal(t, []int{18}, enqueued)
	var rows string
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT group_concat(n) FROM shipments").Scan(&rows))
	require.Equal(t, "17", rows)
}

func TestQueueboxtest_ASQLRecorderHasOnlyCommittedMessages(t *testing.T) {
	db := applicationDB(t)
	recorder := queueboxtest.NewSQLRecorder(t, db)
	q := queuebox.NewQueue[int](recorder.Client, "q")
	for n, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
		tx, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = q.EnqueueTx(t.Context(), sqltx.Wrap(tx, sqltx.Postgres), n)
		require.NoError(t, err)
		require.NoError(t, end(tx))
	}
	_, err := sqltx.Enqueue(recorder.Context(t.Context()), db, sqltx.Postgres, "q", queuebox.NewMessage{Payload: []byte("2")})
	require.NoError(t, err)

	recorded, err := queueboxtest.Decode(q, recorder.Messages())
	require.NoError(t, err)
	require.Equal(t, []int{1, 2}, recorded)
}
