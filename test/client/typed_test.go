package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server/servertest"
)

func TestTyped_QueuesShareAWorker(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client := servertest.NewClient(t)
	type order struct{ Items []string }
	orders := queuebox.NewResultQueue[order, int](client, "orders")
	labels := queuebox.NewResultQueue[string, []byte](client, "labels").WithCodec(queuebox.RawCodec{})
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	orders.Handle(worker, func(_ context.Context, job *queuebox.Job[order]) (int, error) {
		if len(job.Data.Items) == 0 {
			return 0, queuebox.Reject("\x00"+strings.Repeat("é", 150), errors.New("no items"))
		}
		return len(job.Data.Items), labels.FollowUp(job.Handle, "caf\xe9", queuebox.WithIdempotencyKey("label"))
	})
	labels.Handle(worker, func(_ context.Context, job *queuebox.Job[string]) ([]byte, error) { return []byte(job.Data), nil })
	servertest.RunWorker(t, worker)

	count, err := orders.Call(ctx, order{[]string{"tea", "milk"}})
	require.NoError(t, err)
	require.Equal(t, 2, count)
	label, err := labels.Wait(ctx, queuebox.Target{IdempotencyKey: "label"})
	require.NoError(t, err)
	require.Equal(t, "caf\xe9", string(label))
	_, err = labels.WithCodec(queuebox.JSONCodec{}).Wait(ctx, queuebox.Target{IdempotencyKey: "label"})
	require.ErrorContains(t, err, "decode the result")

	_, err = orders.Call(ctx, order{})
	var failed *queuebox.NotCompletedError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, strings.Repeat("é", 127), failed.ReasonCode)
	require.ErrorContains(t, err, "no items")
}

// The server, gRPC and the client each reject one of these sizes.
func TestTyped_AnyOversizedPayloadIsTooLarge(t *testing.T) {
	ctx, client := t.Context(), servertest.NewClient(t)
	_, err := client.Enqueue(ctx, "q", queuebox.NewMessage{})
	require.NoError(t, err)
	handles, err := client.Claim(ctx, queuebox.ClaimOptions{Queue: "q", Lease: time.Hour, Wait: time.Minute})
	require.NoError(t, err)
	for _, size := range []int{2 << 20, 20 << 20, 33 << 20} {
		data := make([]byte, size)
		_, enqueueErr := client.Enqueue(ctx, "q", queuebox.NewMessage{Payload: data})
		require.NoError(t, handles[0].SetResult(data))
		_, completeErr := handles[0].Complete(ctx)
		for field, err := range map[string]error{"payload": enqueueErr, "result": completeErr} {
			require.ErrorIs(t, err, queuebox.ErrPayloadTooLarge)
			var e *queuebox.Error
			require.ErrorAs(t, err, &e)
			require.Equal(t, field, e.Field())
		}
	}
	require.NoError(t, handles[0].SetResult(nil))
	_, err = handles[0].Complete(ctx)
	require.NoError(t, err)
}
