package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// batchedTests covers writes with a nonzero [storage.LockWait], which the server sets when it
// combines several requests into one write. Such a write must report a locked message row instead
// of waiting for it. It waits for a locked idempotency key only until LockWait elapses.
func batchedTests() []testCase {
	var tests []testCase
	for _, w := range batchWrites() {
		for _, key := range []string{"", "key"} {
			name := w.rules + "_" + w.name + "/locked_row_is_reported_and_unchanged"
			if key != "" {
				name += "_with_ordering_key"
			}
			tests = append(tests, testCase{name: name, clocks: settable, needs: capRowLocks, run: func(t *testing.T, e *env) {
				batchedLockedRow(t, e, w, key)
			}})
		}
	}
	return append(
		tests,
		testCase{name: "E6_E9_enqueue_times_out_on_locked_key", clocks: bothClocks, run: batchedLockedKey, needs: capKeyLocks},
		testCase{name: "E2_enqueue_waits_for_locked_key", clocks: settable, run: batchedWaitsForKey, needs: capKeyLocks},
		testCase{name: "E6_E9_enqueue_reports_locked_keys", clocks: bothClocks, run: batchedFindLocked, needs: capKeyLocks},
		testCase{name: "S10_E6_follow_up_times_out_on_locked_key", clocks: bothClocks, run: batchedLockedFollowUp, needs: capKeyLocks},
		testCase{name: "O1_position_parity_shows_ordering_key", clocks: settable, run: oddKeyed, needs: capOddKeyed},
	)
}

// batchLockWait is the LockWait that these tests use. It is longer than a typical statement and
// much shorter than the default lock timeout.
const batchLockWait = 50 * time.Millisecond

func batchedLockedRow(t *testing.T, e *env, w batchWrite, key string) {
	var opts []func(*storage.NewMessage)
	if key != "" {
		opts = append(opts, func(m *storage.NewMessage) { m.OrderingKey = key })
	}
	ref := e.enqueueOne(t, opts...)
	held := e.claimOneAs(t, "holder", time.Hour)
	require.Equal(t, ref, held.Message.Ref)
	e.enqueueN(t, 3)
	others := e.claimAs(t, "other", 3, time.Hour)
	require.Len(t, others, 3)
	release := e.in.LockRow(t, ref, LockOnly)
	defer func() { release() }()
	row := e.liveRow(t, ref)
	got, err := w.do(t.Context(), e.store, []storage.Claimed{others[0], held, others[1], others[2]}, batchLockWait)
	require.NoError(t, err)
	for i, a := range got {
		if i == 1 {
			require.Equal(t, storage.ItemLocked, a.status)
			continue
		}
		require.Equal(t, storage.ItemApplied, a.status, "unlocked item %d", i)
	}
	require.Equal(t, row, e.liveRow(t, ref), "nothing changed")
	release()
	release = func() {}
	require.Equal(t, row, e.liveRow(t, ref), "the skipped write must not take effect later")
	got, err = w.do(t.Context(), e.store, []storage.Claimed{held}, batchLockWait)
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, got[0].status, "the retry must succeed")
}

func batchedLockedKey(t *testing.T, e *env) {
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "key")
	ended := false
	defer func() {
		if !ended {
			end(false)
		}
	}()
	ms := []storage.NewMessage{e.message(), e.message(idempotent("other", "content")), e.message(idempotent("key", "content"))}
	_, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: batchLockWait})
	require.ErrorIs(t, err, storage.ErrLocked, "the key is still locked")
	require.Empty(t, e.claimN(t, 10), "all or nothing")
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms[:2], LockWait: batchLockWait})
	require.NoError(t, err, "the batch succeeds without the locked key")
	require.Equal(t, []storage.Ref{res.Items[0].Ref, res.Items[1].Ref}, refsOf(e.claimN(t, 10)))
	end(false)
	ended = true
	res, err = e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms[2:], LockWait: batchLockWait})
	require.NoError(t, err)
	require.Equal(t, storage.EnqueueInserted, res.Items[0].Status)
}

func batchedWaitsForKey(t *testing.T, e *env) {
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "key")
	done := make(chan error, 1)
	go func() {
		ms := []storage.NewMessage{e.message(idempotent("key", "content"))}
		_, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: time.Minute})
		done <- err
	}()
	// Wait until Enqueue reaches the lock. Limit the wait, because some backends poll for the lock
	// and never appear to be waiting.
	for began := time.Now(); e.in.Waiting != nil && !e.in.Waiting(t) && time.Since(began) < 3*time.Second; {
		time.Sleep(pollEvery)
	}
	time.Sleep(300 * time.Millisecond) // Enqueue must keep waiting, because LockWait is a minute
	end(false)
	require.NoError(t, receive(t, done, "enqueue result"))
	e.claimOne(t)
}

// batchedFindLocked checks that FindLocked reports exactly the messages whose idempotency keys are
// locked.
func batchedFindLocked(t *testing.T, e *env) {
	e.enqueueN(t, 1, idempotent("old", "content"))
	ends := []func(bool){e.in.LockIdempotencyKey(t, e.queue.ID, "held 1"), e.in.LockIdempotencyKey(t, e.queue.ID, "held 2 \u00e4\"'\\")}
	defer func() {
		for _, end := range ends {
			end(false)
		}
	}()
	ms := []storage.NewMessage{
		e.message(), e.message(idempotent("other", "content")), e.message(idempotent("held 1", "content")),
		e.message(idempotent("old", "content")), e.message(idempotent("held 2 \u00e4\"'\\", "content")), e.message(idempotent("held 1", "content")),
	}
	before := e.in.Dump(t)
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: batchLockWait, FindLocked: true})
	require.NoError(t, err)
	require.Len(t, res.Items, len(ms))
	for i, item := range res.Items {
		require.Equal(t, i == 2 || i == 4 || i == 5, item.Status == storage.EnqueueLocked, "item %d: %+v", i, item)
		require.Zero(t, item.Ref, "item %d", i)
	}
	require.Equal(t, before, e.in.Dump(t), "nothing was inserted")
	free := []storage.NewMessage{ms[0], ms[1], ms[3]}
	res, err = e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: free, LockWait: batchLockWait, FindLocked: true})
	require.NoError(t, err, "a batch without locked keys is inserted")
	require.Equal(t, []storage.EnqueueStatus{storage.EnqueueInserted, storage.EnqueueInserted, storage.EnqueueDuplicate},
		[]storage.EnqueueStatus{res.Items[0].Status, res.Items[1].Status, res.Items[2].Status})
	require.Len(t, e.claimN(t, 10), 3)
}

func batchedLockedFollowUp(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	cs := e.claimAs(t, "worker", 2, time.Hour)
	require.Len(t, cs, 2)
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "key")
	ended := false
	defer func() {
		if !ended {
			end(false)
		}
	}()
	items := []storage.Settlement{
		completion(cs[0].Message.Ref, cs[0].Token, e.message(idempotent("key", "content"))),
		completion(cs[1].Message.Ref, cs[1].Token, e.message(idempotent("other", "content"))),
	}
	res, err := e.store.Settle(t.Context(), storage.SettleParams{Items: items, LockWait: batchLockWait})
	require.NoError(t, err)
	require.Equal(t, storage.ItemLocked, res.Items[0].Status)
	require.Equal(t, storage.ItemApplied, res.Items[1].Status)
	end(false)
	ended = true
	res, err = e.store.Settle(t.Context(), storage.SettleParams{Items: items[:1], LockWait: batchLockWait})
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, res.Items[0].Status, "the claim is still held")
}

func oddKeyed(t *testing.T, e *env) {
	with := func(m *storage.NewMessage) { m.OrderingKey = "key" }
	require.False(t, e.caps.Keyed(e.enqueueOne(t)))
	require.True(t, e.caps.Keyed(e.enqueueOne(t, with)))
	require.False(t, e.caps.Keyed(e.enqueueOne(t, idempotent("idempotency", "content"))))
	require.True(t, e.caps.Keyed(e.enqueueOne(t, with, idempotent("both", "content"))))
}
