package mysql_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// Messages without an ordering or idempotency key are inserted in autocommit mode. If the response
// is lost, the outcome is unknown, and the store must not retry because that could create
// duplicates (D8). The queue lookup before the insert is safe to retry.
//
// Rules: D8
func TestEnqueue_AutocommitInsertIsNotRetried(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, d.store, "alone")
	stored := func() string { return d.lines(t, "SELECT COUNT(*) FROM message")[0] }
	send := func(at proxy.Moment, text string) error {
		cut := p.CutAt(at, func(st proxy.Statement) bool { return strings.Contains(st.SQL, text) && !st.InTransaction })
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}, {QueueID: q.ID}}})
		awaitCut(t, cut)
		return err
	}
	require.ErrorIs(t, send(proxy.BeforeRequest, "INSERT INTO message"), storage.ErrOutcomeUnknown)
	require.Equal(t, "0", stored())
	require.ErrorIs(t, send(proxy.BeforeResponse, "INSERT INTO message"), storage.ErrOutcomeUnknown)
	require.Equal(t, "2", stored(), "both messages must be inserted exactly once (E9)")
	require.NoError(t, send(proxy.BeforeResponse, "STRAIGHT_JOIN queue"))
	require.Equal(t, "4", stored())
}

// When a transaction that inserted an idempotency key rolls back, InnoDB wakes all enqueues that
// are waiting for that key. One of them inserts its message. The others get a duplicate key error
// or a deadlock, and retry (E6, E2).
//
// Rules: E6
func TestEnqueue_ManyWaitersAfterRollback(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "many")
	for round := range 5 {
		key := fmt.Sprint("key ", round)
		end := d.lockIdempotencyKey(t, q.ID, key)
		const n = 8
		items, errs := make(chan storage.Enqueued, n), make(chan error, n)
		for range n {
			go func() {
				res, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: key}}})
				if err == nil {
					items <- res.Items[0]
				}
				errs <- err
			}()
		}
		require.Eventually(t, func() bool { return d.waiting(t) > 0 }, hangTimeout, pollEvery)
		end(false)
		for range n {
			require.NoError(t, <-errs)
		}
		inserted, refs := 0, map[storage.Ref]bool{}
		for range n {
			item := <-items
			refs[item.Ref] = true
			if item.Status == storage.EnqueueInserted {
				inserted++
			}
		}
		require.Equal(t, 1, inserted, "exactly one call must insert")
		require.Len(t, refs, 1, "all calls must return the same message")
	}
}
