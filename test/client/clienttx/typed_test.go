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

func TestE12_TypedJobCommitsItsResultAndFollowUps(t *testing.T) {
	onAllEngines(t, func(t *testing.T, w *fixture) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		orders, next := queuebox.NewQueue[int32, int32](w.client, "orders"), queuebox.NewQueue[int32, any](w.client, "q")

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
