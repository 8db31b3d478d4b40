package storagetest

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// retainTests checks that Retain deletes exactly the data that is past retention (D6).
func retainTests() []testCase {
	return []testCase{
		{name: "maintain_keeps_claim_ids_and_idempotency_keys", clocks: settable, run: maintain},
		{name: "D6_E5_deletes_finished_messages_and_keys", clocks: settable, run: retainFinished},
		{name: "D6_keeps_messages_within_retention", clocks: settable, run: retainYounger},
		{name: "D6_keeps_unfinished_messages", clocks: settable, run: retainLive},
		{name: "D6_zero_dead_retention_keeps_forever", clocks: settable, run: retainDeadForever},
		{name: "D6_respects_limit", clocks: settable, run: retainLimit},
		{name: "D6_each_queue_has_its_own_retention", clocks: settable, run: retainQueues},
		{name: "D6_E5_keeps_key_reused_by_newer_message", clocks: settable, run: retainKeyReused},
		{name: "D6_S5_settlement_history_retention", clocks: settable, run: retainHistory},
	}
}

// retainAll calls Retain until it has nothing more to delete, and returns the totals.
func (e *env) retainAll(t *testing.T) (sum storage.RetainResult) {
	t.Helper()
	for calls := 0; ; calls++ {
		require.Less(t, calls, 10_000, "Retain did not terminate")
		res, err := e.store.Retain(t.Context(), storage.RetainParams{Limit: 100})
		require.NoError(t, err, "retain")
		e.checkNow(t, res.Now)
		sum.Deleted += res.Deleted
		if !res.More {
			return sum
		}
	}
}

// tagged sets a marker string on a message so that dumpContains can find its rows.
func tagged(trace string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.ContentType = trace }
}

// dumpContains reports whether the string appears anywhere in the database, as text or hex.
func (e *env) dumpContains(t *testing.T, trace string) bool {
	t.Helper()
	dump := e.in.Dump(t)
	return strings.Contains(dump, trace) || strings.Contains(dump, hex.EncodeToString([]byte(trace)))
}

// seedFinished creates a completed, a dead and a cancelled message, in that order.
func (e *env) seedFinished(t *testing.T, trace string) []storage.Ref {
	t.Helper()
	var refs []storage.Ref
	for _, end := range []string{"complete", "dead", "cancel"} {
		ref := e.enqueue(t, e.message(idempotent(trace+"-key-"+end, "content"), tagged(trace)))[0]
		refs = append(refs, ref)
		if end == "cancel" {
			require.Equal(t, storage.StateCancelled, e.cancel(t, ref))
			continue
		}
		a := storage.ActionComplete
		if end == "dead" {
			a = storage.ActionDeadLetter
		}
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(e.claimOne(t), a))[0].Status)
	}
	return refs
}

func retainSettings(completed, dead time.Duration) storage.QueueSettings {
	s := settings()
	s.CompletedRetention, s.DeadRetention = completed, dead
	return s
}

func retainFinished(t *testing.T, e *env) {
	e = e.withQueue(e.newQueue(t, retainSettings(time.Hour, 2*time.Hour)))
	const trace = "trace-finished"
	refs := e.seedFinished(t, trace)
	require.True(t, e.dumpContains(t, trace))
	e.advance(t, 48*time.Hour)
	sum := e.retainAll(t)
	require.Positive(t, sum.Deleted)
	require.False(t, e.dumpContains(t, trace), "rows and idempotency keys must be deleted")
	for _, ref := range refs {
		_, err := e.store.GetMessage(t.Context(), ref, true)
		require.ErrorIs(t, err, storage.ErrMessageNotFound)
	}
	for _, end := range []string{"complete", "dead", "cancel"} {
		fresh := e.enqueueResult(t, e.message(idempotent(trace+"-key-"+end, "other content")))[0]
		require.Equal(t, storage.EnqueueInserted, fresh.Status, "the key is free")
	}
	e.requireUnchanged(t, func() { e.retainAll(t) })
}

func retainYounger(t *testing.T, e *env) {
	e.retainAll(t) // clean up after earlier tests
	e = e.withQueue(e.newQueue(t, retainSettings(time.Hour, 2*time.Hour)))
	refs := e.seedFinished(t, "trace-younger")
	e.advance(t, time.Hour-e.tick)
	e.retainAll(t)
	for i, state := range []storage.State{storage.StateCompleted, storage.StateDead, storage.StateCancelled} {
		require.Equal(t, state, e.get(t, refs[i]).State)
	}
	e.advance(t, 2*e.tick)
	e.retainAll(t)
	require.Equal(t, storage.StateDead, e.get(t, refs[1]).State, "dead messages have a separate retention period")
	for _, ref := range []storage.Ref{refs[0], refs[2]} {
		_, err := e.store.GetMessage(t.Context(), ref, false)
		require.ErrorIs(t, err, storage.ErrMessageNotFound)
	}
	require.Equal(t, storage.EnqueueDuplicate,
		e.enqueueResult(t, e.message(idempotent("trace-younger-key-dead", "content")))[0].Status)
}

func retainLive(t *testing.T, e *env) {
	e = e.withQueue(e.newQueue(t, retainSettings(10*time.Minute, time.Minute)))
	pending := e.enqueue(t, e.message(idempotent("pending", "content"), delay(10_000*time.Hour)))[0]
	held := e.enqueue(t, e.message(idempotent("held", "content")))[0]
	e.claimOne(t)
	rows := []map[string]string{e.liveRow(t, pending), e.liveRow(t, held)}
	e.advance(t, 1000*time.Hour)
	e.retainAll(t)
	require.Equal(t, rows[0], e.liveRow(t, pending))
	require.Equal(t, rows[1], e.liveRow(t, held))
	for _, key := range []string{"pending", "held"} {
		require.Equal(t, storage.EnqueueDuplicate, e.enqueueResult(t, e.message(idempotent(key, "content")))[0].Status)
	}
}

func retainDeadForever(t *testing.T, e *env) {
	e = e.withQueue(e.newQueue(t, retainSettings(10*time.Minute, 0)))
	refs := e.seedFinished(t, "trace-for-ever")
	e.advance(t, 1000*time.Hour)
	e.retainAll(t)
	require.Equal(t, storage.StateDead, e.get(t, refs[1]).State)
	require.Equal(t, []byte("payload"), e.get(t, refs[1]).Payload)
	require.Equal(t, storage.EnqueueDuplicate,
		e.enqueueResult(t, e.message(idempotent("trace-for-ever-key-dead", "content")))[0].Status)
}

func retainLimit(t *testing.T, e *env) {
	e.advance(t, 1000*time.Hour)
	e.retainAll(t)
	e = e.withQueue(e.newQueue(t, retainSettings(time.Hour, time.Hour)))
	const n = 11
	e.enqueueN(t, n)
	for _, c := range e.claimN(t, n) {
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, storage.ActionDeadLetter))[0].Status)
	}
	e.advance(t, time.Hour+2*e.tick)
	left := n
	for left > 0 {
		res, err := e.store.Retain(t.Context(), storage.RetainParams{Limit: 3})
		require.NoError(t, err)
		require.LessOrEqual(t, res.Deleted, 3, "batch exceeds Limit")
		require.Positive(t, res.Deleted, "%d of %d are left", left, n)
		left -= min(left, res.Deleted)
		if left > 0 {
			require.True(t, res.More, "More must be set")
		}
	}
}

func retainQueues(t *testing.T, e *env) {
	brief := e.withQueue(e.newQueue(t, retainSettings(10*time.Minute, 10*time.Minute)))
	long := e.withQueue(e.newQueue(t, retainSettings(100*time.Hour, 100*time.Hour)))
	gone, kept := brief.seedFinished(t, "trace-brief"), long.seedFinished(t, "trace-long")
	e.advance(t, 10*time.Hour)
	e.retainAll(t)
	require.False(t, e.dumpContains(t, "trace-brief"), "another queue's longer retention must not keep these rows")
	for i := range gone {
		_, err := e.store.GetMessage(t.Context(), gone[i], false)
		require.ErrorIs(t, err, storage.ErrMessageNotFound)
		require.NotZero(t, e.get(t, kept[i]).State)
	}
	require.Equal(t, []byte("payload"), long.get(t, kept[0]).Payload)
	_, err := e.store.UpdateQueue(t.Context(), long.queue.Name, retainSettings(time.Hour, time.Hour), 0)
	require.NoError(t, err)
	e.retainAll(t)
	require.False(t, e.dumpContains(t, "trace-long"), "the queue's current setting applies")
}

func retainKeyReused(t *testing.T, e *env) {
	e = e.withQueue(e.newQueue(t, retainSettings(time.Hour, time.Hour)))
	m := e.message(idempotent("key", "content"))
	e.enqueue(t, m)
	e.complete(t, e.claimOne(t))
	e.advance(t, time.Hour+2*e.tick)
	fresh := e.enqueueResult(t, m)[0]
	require.Equal(t, storage.EnqueueInserted, fresh.Status)
	e.retainAll(t)
	got := e.enqueueResult(t, m)[0]
	require.Equal(t, storage.EnqueueDuplicate, got.Status, "the key belongs to the newer message")
	require.Equal(t, fresh.Ref, got.Ref)
}

func retainHistory(t *testing.T, e *env) {
	for i, keep := range []time.Duration{time.Hour, time.Minute} {
		// The record that lets Settle recognize a repeated request is kept for at least ten
		// minutes, even if the queue's retention period is shorter.
		q := e.withQueue(e.newQueue(t, retainSettings(keep, time.Hour)))
		q.enqueueOne(t)
		c := q.claimOne(t)
		s := settlement(c, storage.ActionRetry)
		want := q.settle(t, s)[0]
		require.Equal(t, storage.ItemApplied, want.Status)
		e.advance(t, max(keep, 10*time.Minute)-e.tick)
		e.retainAll(t)
		got := q.settle(t, s)[0]
		require.Equal(t, storage.ItemAlreadySettled, got.Status, "retention %d", i)
		require.Equal(t, recorded(want), recorded(got))
		e.advance(t, 48*time.Hour)
		e.retainAll(t)
		require.Equal(t, storage.ItemLost, q.settle(t, s)[0].Status, fmt.Sprint("history must eventually be deleted; retention=", keep))
	}
}

func maintain(t *testing.T, e *env) {
	e.enqueueN(t, 6)
	first := e.claimWithID(t, "A", claimID(1), 2)
	for i, a := range actions {
		c := e.claimOneAs(t, "B", time.Hour)
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, a.action))[0].Status, "%d", i)
	}
	e.enqueueOne(t, idempotent("key", "content"))
	for range 2 {
		require.NoError(t, e.store.Maintain(t.Context()))
	}
	again := e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages, again.Messages)
	require.Equal(t, storage.EnqueueDuplicate, e.enqueueResult(t, e.message(idempotent("key", "content")))[0].Status)

	// As long as the worker keeps renewing a message's lease, repeating Claim with the same claim
	// id returns that message, even after Maintain has run.
	for range 20 {
		e.advance(t, 20*time.Second)
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(first.Messages[0], lease))[0].Status)
	}
	require.NoError(t, e.store.Maintain(t.Context()))
	again = e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, refsOf(first.Messages[:1]), refsOf(again.Messages))
}
