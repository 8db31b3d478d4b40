package postgres_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// When concurrent enqueues reuse an expired idempotency key, exactly one inserts a message. The
// others wait for the key's lock and must then see the new message (E2, E5).
//
// Rules: E2, E5
func TestIdempotency_ConcurrentReuseOfExpiredKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "takeover")
	message := storage.NewMessage{
		QueueID: q.ID, Payload: []byte("x"), WireBytes: 100, IdempotencyKey: "k", ContentHash: sha256.Sum256([]byte("x")),
	}
	// The first enqueue must not time out while the others are still connecting.
	params := storage.EnqueueParams{Messages: []storage.NewMessage{message}, LockWait: time.Minute}
	_, err := d.store.Enqueue(t.Context(), params)
	require.NoError(t, err)
	items := settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
	require.Equal(t, storage.ItemApplied, items[0].Status)
	// Expire the completed message.
	d.exec(t, "UPDATE queuebox.queue SET completed_retention_us = 0 WHERE queue_id = $1", q.ID)

	// Lock the idempotency key so that every enqueue starts, and sees the expired key, before any
	// can proceed.
	held := d.connect(t)
	tx, err := held.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM queuebox.idempotency_key WHERE queue_id = $1 FOR UPDATE", q.ID)
	require.NoError(t, err)
	const n = 4
	var wg sync.WaitGroup
	results := make([]storage.EnqueueResult, n)
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() { results[i], errs[i] = d.store.Enqueue(t.Context(), params) })
	}
	require.Eventually(t, func() bool {
		return len(d.lines(t, `SELECT 'x' FROM pg_stat_activity
			WHERE datname = current_database() AND wait_event_type = 'Lock'`)) == n
	}, time.Minute, time.Millisecond)
	require.NoError(t, tx.Rollback(t.Context()))
	wg.Wait()
	inserted := 0
	for i := range n {
		require.NoError(t, errs[i])
		if results[i].Items[0].Status == storage.EnqueueInserted {
			inserted++
		}
	}
	require.Equal(t, 1, inserted, "one message for one key")
	require.Len(t, d.lines(t, "SELECT position::text FROM queuebox.message WHERE queue_id = $1", q.ID), 1)
}

// An enqueue whose idempotency keys are all new takes one round trip. A duplicate takes three.
func TestIdempotency_EnqueueRoundTrips(t *testing.T) {
	s, network := openProxied(t, newDatabase(t, false))
	q := queue(t, s, "trips")
	for _, orderingKey := range []string{"", "order"} {
		// Take the best of three batches, because the first prepares the statements, and the pool
		// pings a connection that has been idle for a second.
		trips := func(want storage.EnqueueStatus) int {
			var counts []int
			for batch := range 3 {
				before := network.RoundTrips()
				items := enqueue(t, s, q.ID, 2, func(i int, m *storage.NewMessage) {
					m.IdempotencyKey, m.OrderingKey = fmt.Sprint(orderingKey, batch, i), orderingKey
				})
				counts = append(counts, network.RoundTrips()-before)
				require.Equal(t, want, items[1].Status)
			}
			return slices.Min(counts)
		}
		require.Equal(t, 1, trips(storage.EnqueueInserted), "ordering key %q", orderingKey)
		require.Equal(t, 3, trips(storage.EnqueueDuplicate), "ordering key %q", orderingKey)
	}
}

// A batch that is rejected for one idempotency key must not keep its other keys (E3, E9). This also
// holds if the conflicting key is committed while the batch is inserting its keys.
//
// Rules: E9
func TestIdempotency_RejectedBatchKeepsNoKeys(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "race")
	var p storage.EnqueueParams
	for _, key := range []string{"a", "b", "c"} {
		p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.ID, IdempotencyKey: key})
	}
	rejected := func() {
		r, err := d.store.Enqueue(t.Context(), p)
		for errors.Is(err, storage.ErrLocked) { // a busy machine may commit after the lock timeout
			r, err = d.store.Enqueue(t.Context(), p)
		}
		if assert.NoError(t, err) {
			assert.Equal(t, storage.EnqueueKeyReused, r.Items[1].Status)
		}
	}
	finish := d.lockIdempotencyKey(t, q.ID, "b")
	var wg sync.WaitGroup
	wg.Go(rejected)
	require.Eventually(t, func() bool {
		return len(d.lines(t, `SELECT 'x' FROM pg_stat_activity
			WHERE datname = current_database() AND wait_event_type = 'Lock'`)) == 1
	}, time.Minute, time.Millisecond)
	finish(true)
	wg.Wait()
	rejected()
	require.Equal(t, []string{"b"}, d.lines(t, "SELECT key FROM queuebox.idempotency_key"))
	require.Equal(t, []string{"b"}, d.lines(t, "SELECT idempotency_key FROM queuebox.message"))
}
