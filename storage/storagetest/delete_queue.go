package storagetest

import (
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func deleteQueueTests() []testCase {
	return []testCase{
		{name: "I3_concurrent_enqueue_is_not_lost", clocks: settable, run: deleteDuringEnqueue},
		{name: "I2_old_id_is_rejected", clocks: settable, run: deleteOldID},
		{name: "old_version_is_rejected", clocks: settable, run: deleteOldVersion},
		{name: "I3_E7_does_not_delay_the_sweep", clocks: settable, run: deleteBeforeSweep},
	}
}

// deleteQueueClientTxTests holds the queue deletion tests that use client transactions.
func deleteQueueClientTxTests() []testCase {
	return []testCase{
		{name: "I3_refuses_queue_with_messages", clocks: settable, run: deleteNotEmpty},
		{name: "I3_force_removes_all_rows_in_batches", clocks: settable, run: deleteForced},
		{name: "I2_saved_SQL_follows_the_name", clocks: settable, run: deleteSavedSQL},
	}
}

func (e *env) deleteQueue(t *testing.T, force bool) error {
	t.Helper()
	_, err := e.store.DeleteQueue(t.Context(), e.queue.Name, force)
	return err
}

func (e *env) withNewQueue(t *testing.T, name string) *env {
	t.Helper()
	q, err := e.store.CreateQueue(t.Context(), name, settings(), 0)
	require.NoError(t, err)
	return e.withQueue(q)
}

func deleteNotEmpty(t *testing.T, e *env) {
	refused := func(state string) {
		e.requireUnchanged(t, func() { require.ErrorIs(t, e.deleteQueue(t, false), storage.ErrQueueNotEmpty, state) })
	}
	e.commitEnqueue(t, e.message())
	refused("not ingested")
	e.ingest(t)
	refused("ready")
	c := e.claimOne(t)
	refused("claimed")
	e.complete(t, c)
	ref := e.enqueueOne(t, delay(time.Hour))
	refused("delayed")
	e.cancel(t, ref)
	require.NoError(t, e.deleteQueue(t, false), "completed and cancelled messages do not count")
	require.ErrorIs(t, e.deleteQueue(t, true), storage.ErrQueueNotFound)

	e = e.withNewQueue(t, e.queue.Name)
	e.enqueueOne(t)
	e.settle(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
	refused("dead")
}

func deleteForced(t *testing.T, e *env) {
	e = e.withLimits(t, 100, 1e6)
	e.advance(t, time.Second)
	for i := range 20 {
		e.enqueueOne(t, ordered(strconv.Itoa(i%10)), idempotent(strconv.Itoa(i), ""))
	}
	request := call("w", 10, time.Minute)
	request.ClaimID = storage.ClaimID{1}
	cs := e.claimResult(t, storage.ClaimParams{QueueID: e.queue.ID, Calls: []storage.ClaimCall{request}}).Calls[0].Messages
	e.settle(t, settlement(cs[0], storage.ActionComplete), settlement(cs[1], storage.ActionDeadLetter), settlement(cs[2], storage.ActionRetry))
	e.commitMark(t, settlement(cs[3], storage.ActionComplete))
	e.enqueueOne(t, expires(e.now.Add(time.Minute)))
	e.commitEnqueue(t, e.message())
	id := strconv.FormatInt(e.queue.ID, 10)
	require.Contains(t, e.in.Dump(t), id)

	require.NoError(t, e.deleteQueue(t, true))
	successor := e.withNewQueue(t, e.queue.Name)
	kept := successor.enqueueOne(t, ordered("0"), idempotent("0", ""))
	e.advance(t, 24*time.Hour)
	otherJobs := func() {
		e.ingest(t)
		e.finishMarks(t)
		e.sweepAll(t, 1000)
		_, err := e.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 1000})
		require.NoError(t, err)
		require.NoError(t, e.store.Maintain(t.Context()))
	}
	otherJobs() // these jobs must tolerate the rows that the deleted queue left behind
	replica, calls := e.in.OpenReplica(t), 0
	for more := true; more; calls++ {
		var err error
		more, err = replica.ClearDeleted(t.Context(), 2)
		require.NoError(t, err)
		require.Less(t, calls, 1000)
	}
	require.Greater(t, calls, 10, "20 messages need at least 10 batches")
	otherJobs()
	require.NotContains(t, e.in.Dump(t), id)
	successor.claimExactly(t, kept)
}

// deleteDuringEnqueue races Enqueue with the deletion of its queue. Unless a lock wait times out,
// exactly one of the two calls must succeed.
func deleteDuringEnqueue(t *testing.T, e *env) {
	replica := e.in.OpenReplica(t)
	for i, timeouts := 0, 0; i < 30+timeouts; i++ {
		e := e.withQueue(e.newQueue(t, settings()))
		// A large payload keeps the enqueue running while the deletion checks the queue.
		ms := []storage.NewMessage{e.message(payload(make([]byte, 256<<10)))}
		switch i % 3 {
		case 1:
			ms = append(ms, e.message(ordered("k")))
		case 2:
			ms = append(ms, e.message(idempotent("k", "")))
		}
		var wg sync.WaitGroup
		var enqueueErr error
		wg.Go(func() { _, enqueueErr = replica.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms}) })
		time.Sleep(time.Duration(i) * 100 * time.Microsecond) // varies the overlap
		deleteErr := e.deleteQueue(t, false)
		wg.Wait()
		switch {
		case errors.Is(errors.Join(enqueueErr, deleteErr), storage.ErrLocked):
			timeouts++ // a lock timeout proves nothing, so run another round
			require.Less(t, timeouts, 30, "too many lock timeouts")
		case enqueueErr == nil:
			require.ErrorIs(t, deleteErr, storage.ErrQueueNotEmpty)
		default:
			require.ErrorIs(t, enqueueErr, storage.ErrQueueNotFound)
			require.NoError(t, deleteErr)
		}
		if deleteErr != nil {
			require.NoError(t, e.deleteQueue(t, true))
		}
	}
	eventually(t, "the large payloads are removed", func() bool {
		more, err := e.store.ClearDeleted(t.Context(), 1000)
		require.NoError(t, err)
		return !more
	})
}

func deleteOldID(t *testing.T, e *env) {
	for _, old := range []*env{e, e.withLimits(t, 10, 0)} {
		old.enqueueN(t, 2)
		old.claimOne(t)
		old.enqueueOne(t, idempotent("used", ""))
		require.NoError(t, old.deleteQueue(t, true))
		current := e.withNewQueue(t, old.queue.Name)
		current.enqueueOne(t)
		c := current.claimOne(t)
		e.requireUnchanged(t, func() {
			for i, ms := range [][]storage.NewMessage{
				{old.message()},
				{current.message(), old.message()},
				{old.message(ordered("k"))},
				{old.message(idempotent("new", ""))},
				{old.message(idempotent("used", ""))},
				{old.message(idempotent("used", "other content"))},
			} {
				_, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms})
				require.ErrorIs(t, err, storage.ErrQueueNotFound, "batch %d", i)
				require.Equal(t, storage.ItemQueueNotFound, e.settle(t, completionOf(c, ms...))[0].Status, "batch %d", i)
			}
			_, err := e.store.Claim(t.Context(), storage.ClaimParams{QueueID: old.queue.ID, Calls: []storage.ClaimCall{call("w", 1, time.Minute)}})
			require.ErrorIs(t, err, storage.ErrQueueNotFound)
		})
	}
}

func deleteOldVersion(t *testing.T, e *env) {
	require.NoError(t, e.deleteQueue(t, false))
	e.withNewQueue(t, e.queue.Name)
	_, err := e.store.UpdateQueue(t.Context(), e.queue.Name, settings(), e.queue.Version)
	require.ErrorIs(t, err, storage.ErrVersionMismatch)
}

func deleteSavedSQL(t *testing.T, e *env) {
	old := e.withNewQueue(t, `it's 100% \ ? :a $1 é 😀`)
	require.NoError(t, old.deleteQueue(t, false))
	old.commitEnqueue(t, old.message())
	current := e.withNewQueue(t, old.queue.Name)
	e.ingest(t)
	c := current.claimOne(t)
	old.commitMark(t, settlement(c, storage.ActionComplete))
	require.Equal(t, "COMPLETED", old.readOutcome(t, c)[0])
	e.finishMarks(t)
}

// deleteBeforeSweep deletes a queue that holds more expired messages than the limit of one Sweep
// call. Sweep must still dead-letter an expired message in another queue.
func deleteBeforeSweep(t *testing.T, e *env) {
	const page = 20
	e.enqueueN(t, page+1, expires(e.now.Add(time.Second)))
	other := e.withQueue(e.newQueue(t, settings()))
	ref := other.enqueueOne(t, expires(e.now.Add(time.Minute)))
	require.NoError(t, e.deleteQueue(t, true))
	e.advance(t, time.Minute)
	other.sweepAll(t, page)
	other.requireDead(t, ref, storage.DeadReasonExpired, 0)
}
