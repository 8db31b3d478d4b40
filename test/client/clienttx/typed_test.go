package clienttx_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/servertest"
)

// Rules: F4, F6
func TestTyped_FollowUpInheritsAClosedBatch(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		ctx := t.Context()
		admin := queueboxv1.NewAdminServiceClient(w.client.Conn())
		q := queuebox.NewQueue[int](w.client, "q")
		_, err := q.StartBatch(ctx, []queuebox.Member{q.Member(1, queuebox.WithGroupKey("acme"))}, 2, queuebox.WithIdempotencyKey("b"))
		require.NoError(t, err)
		_, err = w.claim(t, time.Minute).DeadLetter(ctx, "", nil)
		require.NoError(t, err)
		_, err = w.claim(t, time.Minute).Complete(ctx)
		require.NoError(t, err)
		_, err = admin.RedriveMessages(ctx, &queueboxv1.RedriveMessagesRequest{Queue: "q", All: true})
		require.NoError(t, err)

		h := w.claim(t, time.Minute)
		require.NoError(t, q.FollowUp(h, 3, queuebox.WithIdempotencyKey("next")))
		_, err = w.settle(ctx, h, action{kind: "job"}, func(context.Context, tx) error { return nil })
		require.NoError(t, err)
		m := w.claim(t, time.Minute).Message()
		require.Equal(t, []string{"next", "acme", "b"}, []string{m.IdempotencyKey, m.GroupKey, m.BatchKey})
		again, err := q.Enqueue(ctx, 3, queuebox.WithIdempotencyKey("next"))
		require.NoError(t, err)
		require.True(t, again.Duplicate, "what a message inherits is not its content")
	})
}

// Rules: E12
func TestTyped_JobCommitsItsResultAndFollowUps(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		orders, next := queuebox.NewResultQueue[int32, int32](w.client, "orders"), queuebox.NewQueue[int32](w.client, "q")

		worker := queuebox.NewWorker(w.client, queuebox.WorkerConfig{})
		orders.Handle(worker, func(ctx context.Context, job *queuebox.Job[int32]) (int32, error) {
			if err := errors.Join(orders.SetResult(job.Handle, job.Data+job.Attempt), next.FollowUp(job.Handle, job.Attempt)); err != nil {
				return 0, err
			}
			// The first attempt commits a retry, which must not enqueue the follow-up.
			a := action{kind: "job"}
			if job.Attempt == 1 {
				a.kind = "retry"
			}
			_, err := w.settle(ctx, job.Handle, a, func(context.Context, tx) error { return nil })
			return 0, err
		})
		servertest.RunWorker(t, worker)
		result, err := orders.Call(ctx, 40)
		require.NoError(t, err)
		require.EqualValues(t, 42, result)

		h := w.claim(t, time.Minute)
		require.Equal(t, "2", string(h.Message().Payload))
		_, err = h.Complete(ctx)
		require.NoError(t, err)
		list, err := queueboxv1.NewAdminServiceClient(w.client.Conn()).ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: "q"})
		require.NoError(t, err)
		require.Len(t, list.GetMessages(), 1)
	})
}
