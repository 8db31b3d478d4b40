package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func rescheduleTests() []testCase {
	return []testCase{
		{name: "M4_now_changes_only_delayed_messages", clocks: bothClocks, run: rescheduleNow},
		{name: "M4_E7_later_skips_messages_that_would_expire", clocks: settable, run: rescheduleLater},
		{name: "M4_O5_O6_keeps_order_within_key", clocks: settable, run: rescheduleOrdered},
		{name: "M4_skips_locked_row", clocks: settable, run: rescheduleLocked, needs: capRowLocks},
		{name: "M4_C2_races_with_claims", clocks: realClock, run: rescheduleRace},
	}
}

func (e *env) reschedule(t *testing.T, p storage.RescheduleParams) storage.BatchResult {
	t.Helper()
	p.Filter.QueueID, p.Limit = e.queue.ID, 2
	return e.allPages(t, p.Limit, func(after int64) (storage.BatchResult, error) {
		p.After = after
		return e.store.Reschedule(t.Context(), p)
	})
}

func rescheduleNow(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	other.enqueueOne(t, delay(time.Hour))
	ready := e.enqueueOne(t)
	delayed := e.enqueueN(t, 3, delay(time.Hour))
	e.requireUnchanged(t, func() {
		require.Equal(t, 3, e.reschedule(t, storage.RescheduleParams{DryRun: true}).Count)
	})
	want, began := e.get(t, delayed[0]), e.clockNow(t)
	require.Equal(t, storage.BatchResult{Count: 3, Ready: true}, e.reschedule(t, storage.RescheduleParams{ReadyTime: began.Add(-time.Hour)}))
	got := e.get(t, delayed[0])
	require.WithinRange(t, got.ReadyTime, began, e.clockNow(t), "a past ready time would hide the message behind scan cursors")
	want.ReadyTime = got.ReadyTime
	require.Equal(t, want, got)
	require.Zero(t, e.reschedule(t, storage.RescheduleParams{}))
	e.claimExactly(t, append([]storage.Ref{ready}, delayed...)...)
	other.requireEmptyClaim(t)
}

func rescheduleLater(t *testing.T, e *env) {
	at := e.now.Add(time.Minute).Truncate(time.Millisecond)
	e.enqueueOne(t)
	e.claimOneAs(t, "worker", time.Hour)
	ready, delayed := e.enqueueOne(t, expires(at.Add(e.tick))), e.enqueueOne(t, delay(time.Hour))
	expiring := e.enqueueOne(t, expires(at))
	p := storage.RescheduleParams{ReadyTime: at.Add(-time.Nanosecond)}
	require.Equal(t, storage.BatchResult{Count: 2, Ready: true}, e.reschedule(t, p))
	require.Zero(t, e.reschedule(t, p), "a repeated call must skip the rescheduled messages")
	e.advanceTo(t, at.Add(-e.tick))
	e.claimExactly(t, expiring)
	e.advanceTo(t, at)
	e.claimExactly(t, ready, delayed)
}

func rescheduleOrdered(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("a"), delay(time.Hour))
	at := e.now.Add(time.Minute).Truncate(time.Millisecond)
	e.reschedule(t, storage.RescheduleParams{Filter: filterRefs(refs[1])})
	e.reschedule(t, storage.RescheduleParams{Filter: filterRefs(refs[2]), ReadyTime: at})
	e.requireEmptyClaim(t)
	e.reschedule(t, storage.RescheduleParams{Filter: filterRefs(refs[0])})
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.complete(t, e.claimExactly(t, refs[1])[0])
	e.requireEmptyClaim(t)
	e.advanceTo(t, at)
	e.claimExactly(t, refs[2])
	e.checkKeys(t)
}

func rescheduleLocked(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2, delay(time.Hour))
	func() {
		defer e.in.LockRow(t, refs[0], LockAndUpdate)()
		require.Equal(t, storage.BatchResult{Count: 1, Left: 1, Ready: true}, e.reschedule(t, storage.RescheduleParams{}))
	}()
	e.claimExactly(t, refs[1])
}

// rescheduleRace postpones messages with Reschedule while a worker claims them. Each message must
// be either claimed or postponed, but never both.
func rescheduleRace(t *testing.T, e *env) {
	const n = 60
	e.enqueueN(t, n)
	p := storage.RescheduleParams{Filter: storage.ListMessagesParams{QueueID: e.queue.ID}, Limit: 3, ReadyTime: e.clockNow(t).Add(time.Hour)}
	postponed, claimed := 0, 0
	for range n / 6 {
		done := make(chan error, 1)
		go func() {
			res, err := e.replica.Reschedule(t.Context(), p)
			postponed += res.Count
			done <- err
		}()
		claimed += len(e.claimAs(t, "worker", 3, time.Hour))
		require.NoError(t, <-done)
	}
	postponed += e.reschedule(t, p).Count
	require.Equal(t, n, claimed+postponed)
	for _, m := range e.list(t, storage.ListMessagesParams{Limit: n}) {
		require.Equal(t, m.State == storage.StateProcessing, m.ReadyTime.Before(p.ReadyTime))
	}
}
