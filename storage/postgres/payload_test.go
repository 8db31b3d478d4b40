package postgres_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// However a message arrives and ends, a large payload is stored once, can be read in every state,
// and is deleted with its message.
func TestPayload_LargePayloadIsStoredOnce(t *testing.T) {
	d := newDatabase(t, false)
	s, ctx := d.store, t.Context()
	payloads := [][]byte{bytes.Repeat([]byte("a"), 513), bytes.Repeat([]byte("b"), 512), bytes.Repeat([]byte("c"), 20_000), {}}
	direct := func(change func(i int, m *storage.NewMessage)) func(storage.Queue) {
		return func(q storage.Queue) {
			enqueue(t, s, q.ID, len(payloads), func(i int, m *storage.NewMessage) { m.Payload = payloads[i] }, change)
		}
	}
	idempotent := direct(func(i int, m *storage.NewMessage) { m.IdempotencyKey = fmt.Sprint(i) })
	arrivals := map[string]func(storage.Queue){
		"plain":      direct(func(int, *storage.NewMessage) {}),
		"idempotent": func(q storage.Queue) { idempotent(q); idempotent(q) },
		"ordered":    direct(func(i int, m *storage.NewMessage) { m.OrderingKey = fmt.Sprint(i) }),
		"client": func(q storage.Queue) {
			for _, p := range payloads {
				d.exec(t, "SELECT queuebox.enqueue($1, $2::bytea)", q.Name, p)
			}
			_, err := s.Ingest(ctx, storagetest.IngestPage(10))
			require.NoError(t, err)
		},
	}
	purge := func(q storage.Queue, state storage.State) {
		r, err := storagetest.PurgeMatching(ctx, s, storage.ListMessagesParams{QueueID: q.ID, States: []storage.State{state}})
		require.NoError(t, err)
		require.Equal(t, len(payloads), r.Count)
	}
	finish := func(q storage.Queue, action storage.Action) {
		items := completions(claim(t, s, q.ID, 10, time.Minute))
		require.Len(t, items, len(payloads))
		for i := range items {
			items[i].Action = action
		}
		settle(t, s, items...)
		for i, it := range items {
			m, err := s.GetMessage(ctx, it.Ref, true)
			require.NoError(t, err)
			require.Equal(t, string(payloads[i]), string(m.Payload))
		}
	}
	ends := map[string]func(storage.Queue){
		"purge pending":   func(q storage.Queue) { purge(q, storage.StatePending) },
		"purge completed": func(q storage.Queue) { finish(q, storage.ActionComplete); purge(q, storage.StateCompleted) },
		"purge dead":      func(q storage.Queue) { finish(q, storage.ActionDeadLetter); purge(q, storage.StateDead) },
		"retention":       func(q storage.Queue) { finish(q, storage.ActionComplete); d.backdateCompleted(t); retainAll(t, s) },
		"redrive and delete": func(q storage.Queue) {
			finish(q, storage.ActionDeadLetter)
			_, err := storagetest.RedriveMatching(ctx, s, storage.ListMessagesParams{QueueID: q.ID})
			require.NoError(t, err)
			var got []string
			for _, c := range claim(t, s, q.ID, 10, time.Minute) {
				got = append(got, string(c.Message.Payload))
			}
			require.ElementsMatch(t, []string{string(payloads[0]), string(payloads[1]), string(payloads[2]), ""}, got)
			_, err = s.DeleteQueue(ctx, q.Name, true)
			for more := true; more && err == nil; {
				more, err = s.ClearDeleted(ctx, 1)
			}
			require.NoError(t, err)
		},
	}
	const stored = "SELECT octet_length(payload)::text FROM queuebox.%s WHERE queue_id = $1 AND payload IS NOT NULL ORDER BY position"
	for arrival, arrive := range arrivals {
		for name, end := range ends {
			q, err := s.CreateQueue(ctx, arrival+" "+name, settings(), 0) // queue would reuse the id of a deleted queue
			require.NoError(t, err)
			arrive(q)
			require.Equal(t, []string{"513", "20000"}, d.lines(t, fmt.Sprintf(stored, "large_payload"), q.ID), q.Name)
			require.Equal(t, []string{"512", "0"}, d.lines(t, fmt.Sprintf(stored, "message"), q.ID), q.Name)
			end(q)
			require.Empty(t, d.lines(t, fmt.Sprintf(stored, "large_payload"), q.ID), q.Name)
		}
	}
}

// A replica that has not noticed a queue's deletion can still read its live messages (I3). They
// must not lose their payloads meanwhile.
func TestPayload_ClearingQueueKeepsPayloadsOfRemainingMessages(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "cleared")
	enqueue(t, d.store, q.ID, 1)
	large := bytes.Repeat([]byte("a"), 513)
	enqueue(t, d.store, q.ID, 2, func(_ int, m *storage.NewMessage) { m.Payload = large })
	listed := claim(t, d.store, q.ID, 3, time.Hour)[1:]
	_, err := d.store.DeleteQueue(t.Context(), q.Name, true)
	require.NoError(t, err)
	for more := true; more; {
		more, err = d.store.ClearDeleted(t.Context(), 1)
		require.NoError(t, err)
		for _, c := range listed {
			if m, err := d.store.GetMessage(t.Context(), c.Message.Ref, true); !errors.Is(err, storage.ErrMessageNotFound) {
				require.NoError(t, err)
				require.Equal(t, large, m.Payload)
			}
		}
	}
	require.Empty(t, d.lines(t, "SELECT position::text FROM queuebox.large_payload"))
}
