package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A wait must end when another replica's worker completes the message, in a client transaction if
// the engine uses SQL.
func TestWait_AcrossReplicas(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		server, worker := db.Start(t), db.Start(t).Client(t)
		producer, ctx := server.Client(t), callContext(t)
		sent, err := producer.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q", IdempotencyKey: "key"})
		require.NoError(t, err)
		state := &queueboxv1.WaitMessageRequest{Queue: "q", MessageId: sent.GetMessageId()}
		fresh, err := producer.WaitMessage(ctx, state)
		require.NoError(t, err)
		require.NotNil(t, fresh.GetCreateTime())
		require.Nil(t, fresh.GetClaimTime())

		m := claimSoon(t, worker, "q", time.Hour)
		_, err = worker.Retry(ctx, &queueboxv1.RetryRequest{
			Queue: "q", MessageId: sent.GetMessageId(), ClaimToken: m.GetClaimToken(), Error: "no stock", DelayMs: new(int64(0)),
		})
		require.NoError(t, err)
		failed, err := producer.WaitMessage(ctx, state)
		require.NoError(t, err)
		require.EqualValues(t, 1, failed.GetAttempt())
		require.Equal(t, "no stock", failed.GetLastError())
		require.NotNil(t, failed.GetClaimTime())
		require.Nil(t, failed.GetFinishTime())

		m = claimSoon(t, worker, "q", time.Hour)
		output, code := Run(t, nil, "--server", server.Addr, "messages", "wait", "q", sent.GetMessageId(), "--for=0")
		require.Equal(t, 5, code, output)

		var got *queueboxv1.WaitMessageResponse
		done := make(chan error, 1)
		go func() {
			var err error
			got, err = producer.WaitMessage(ctx, &queueboxv1.WaitMessageRequest{Queue: "q", IdempotencyKey: "key", WaitMs: 20_000})
			done <- err
		}()
		eventually(t, "the replica polls for the message", func() bool {
			polls, _ := server.Metric(t, "queuebox_storage_seconds_count", `method="Unfinished"`)
			return polls > 0
		})
		if db.UsesSQL {
			statement := clientTxStatements(t, worker)["complete"].GetSql()
			tx, err := openAsClient(t, db).BeginTx(ctx, nil)
			require.NoError(t, err)
			require.NoError(t, tx.QueryRowContext(ctx, statement, sent.GetMessageId(), m.GetClaimToken(), []byte("42")).Scan(new(any), new(any), new(any), new(any)))
			require.NoError(t, tx.Commit())
		} else {
			request := completion("q", m)
			request.Result = []byte("42")
			_, err := worker.Complete(ctx, request)
			require.NoError(t, err)
		}
		require.NoError(t, <-done)
		require.True(t, got.GetFinished())
		require.Equal(t, sent.GetMessageId(), got.GetMessageId())
		require.Equal(t, "42", string(got.GetResult()))
		require.EqualValues(t, 2, got.GetAttempt())
		require.Equal(t, fresh.GetCreateTime().AsTime(), got.GetCreateTime().AsTime())
		require.NotNil(t, got.GetClaimTime())
		require.NotNil(t, got.GetFinishTime())
	})
}
