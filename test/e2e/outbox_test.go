package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Rules: E12
func TestOutbox_CommitToANewQueueWithoutAServer(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		app, declined := newApplication(t, db), errors.New("declined")
		require.ErrorIs(t, app.transact(t.Context(), func(ctx context.Context, tx transaction) error {
			_, err := tx.enqueue(ctx, Message{Queue: "q", Payload: "rolled back", OrderingKey: "key"})
			require.NoError(t, err)
			return declined
		}), declined)
		reference := app.commit(Message{Queue: "q", Payload: "order", OrderingKey: "key"})

		var c *Client
		for range db.Servers {
			c = db.Start(t).Client(t)
		}
		got := completeNext(t, c)
		require.Equal(t, "order", string(got.GetPayload()))
		require.Equal(t, reference, got.GetIdempotencyKey())
		// A second copy would be delivered before this message.
		app.commit(Message{Queue: "q", Payload: "last", OrderingKey: "key"})
		last := completeNext(t, c)
		require.Equal(t, "last", string(last.GetPayload()))
		requireCompleted(t, c, "q", []string{got.GetMessageId(), last.GetMessageId()})
	})
}

// Each call follows its commit at once and names a queue that does not exist until the row is
// ingested.
//
// Rules: E12
func TestOutbox_ReferenceWorksImmediately(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		app, c := newApplication(t, db), db.Start(t).Client(t)

		reference := app.commit(Message{Queue: "read", Payload: "order"})
		require.Equal(t, "order", string(referenced(t, c, "read", reference).GetPayload()))

		reference = app.commit(Message{Queue: "cancel", Payload: "order"})
		cancelled, err := c.Cancel(callContext(t), &queueboxv1.CancelRequest{Queue: "cancel", Target: &queueboxv1.CancelRequest_IdempotencyKey{IdempotencyKey: reference}})
		require.NoError(t, err)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, cancelled.GetState())

		wait := &queueboxv1.WaitMessageRequest{Queue: "q", IdempotencyKey: app.commit(Message{Queue: "q", Payload: "order"})}
		pending, err := c.WaitMessage(callContext(t), wait)
		require.NoError(t, err)
		require.False(t, pending.GetFinished())
		require.Equal(t, pending.GetMessageId(), completeNext(t, c).GetMessageId())
		wait.WaitMs = 20_000
		finished, err := c.WaitMessage(callContext(t), wait)
		require.NoError(t, err)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, finished.GetState())
	})
}

// Rules: E12
func TestOutbox_ReferenceOfADuplicateGivesTheOriginal(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		app, c := newApplication(t, db), db.Start(t).Client(t)
		original, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("order"), OrderingKey: "key", IdempotencyKey: "order-7"})
		require.NoError(t, err)
		reference := app.commit(Message{Queue: "q", Payload: "order", OrderingKey: "key", IdempotencyKey: "order-7"})
		require.Equal(t, original.GetMessageId(), referenced(t, c, "q", reference).GetMessageId())

		app.commit(Message{Queue: "q", Payload: "last", OrderingKey: "key"})
		require.Equal(t, original.GetMessageId(), completeNext(t, c).GetMessageId())
		require.Equal(t, "last", string(completeNext(t, c).GetPayload()))
		require.Equal(t, original.GetMessageId(), referenced(t, c, "q", reference).GetMessageId(), "after the duplicate was ingested")
	})
}

// referenced reads the message that a transactional enqueue returned a reference to.
func referenced(t *testing.T, c *Client, queue, reference string) *queueboxv1.Message {
	t.Helper()
	out, err := c.Admin.GetMessage(callContext(t), &queueboxv1.GetMessageRequest{Queue: queue, IdempotencyKey: reference, IncludePayload: true})
	require.NoError(t, err)
	return out.GetMessage()
}

// Rules: E12
func TestOutbox_TraceReachesAWebhook(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		received := make(chan http.Header, 10)
		receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { received <- r.Header }))
		t.Cleanup(receiver.Close)
		config := filepath.Join(t.TempDir(), "queuebox.yaml")
		require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, "destinations: {billing: {http: {url: %q, allow-networks: [127.0.0.0/8]}}}", receiver.URL), 0o600))

		trace := map[string]string{"traceparent": "00-11111111111111111111111111111111-2222222222222222-01", "tracestate": "a=b"}
		newApplication(t, db).commit(Message{Queue: "billing", Payload: "{}", Metadata: trace})
		db.Start(t, "--config", config)
		select {
		case header := <-received:
			for name, want := range trace {
				require.Equal(t, want, header.Get(name))
			}
		case <-time.After(hangTimeout):
			t.Fatal("nothing was delivered")
		}
	})
}

// Rules: E15
func TestOutbox_RefusedMessageIsKeptAndDoesNotBlockItsKey(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		app, large := newApplication(t, db), strings.Repeat("x", 100<<10)
		reference := app.commit(Message{Queue: "q", Payload: large, OrderingKey: "key"})
		app.commit(Message{Queue: "q", Payload: "small", OrderingKey: "key"})
		strict := db.Start(t, "--max-payload-bytes=64KiB")
		require.Equal(t, "small", string(completeNext(t, strict.Client(t)).GetPayload()))
		awaitMetric(t, `queuebox_client_tx_ingested_total{result="refused"}`, 1, strict)
		strict.Kill()

		// The refusal outlasts the replica. The operator raises the limit and retries the message.
		c := db.Start(t).Client(t)
		wait := &queueboxv1.WaitMessageRequest{Queue: "q", IdempotencyKey: reference, WaitMs: 20_000}
		refused, err := c.WaitMessage(callContext(t), wait)
		require.NoError(t, err)
		require.True(t, refused.GetRefused())
		require.True(t, refused.GetFinished())
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_DEAD, refused.GetState())
		require.Equal(t, "refused", refused.GetReasonCode())
		require.Contains(t, refused.GetLastError(), "--max-payload-bytes")
		require.Empty(t, refused.GetMessageId())
		require.NotNil(t, refused.GetCreateTime())

		retried, err := c.Admin.RetryRefusedMessages(callContext(t), &queueboxv1.RetryRefusedMessagesRequest{Queue: "q", IdempotencyKey: reference})
		require.NoError(t, err)
		require.EqualValues(t, 1, retried.GetMessageCount())
		require.Equal(t, large, string(completeNext(t, c).GetPayload()))
		completed, err := c.WaitMessage(callContext(t), wait)
		require.NoError(t, err)
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, completed.GetState())
	})
}
