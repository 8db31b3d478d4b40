package storagetest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func rescheduleTests() []testCase {
	return []testCase{
		{name: "now_changes_only_the_ready_time", clocks: bothClocks, run: rescheduleNow},
		{name: "later_skips_claimed_messages", clocks: settable, run: rescheduleLater},
		{name: "O5_O6_keeps_order_within_key", clocks: settable, run: rescheduleOrdered},
		{name: "skips_locked_row", clocks: settable, run: rescheduleLocked, needs: capRowLocks},
		{name: "C2_races_with_claims", clocks: realClock, run: rescheduleRace},
	}
}

// reschedule calls Reschedule on p.Messages or, if that is nil, on all messages.
func (e *env) reschedule(t *testing.T, p storage.RescheduleParams) Tally {
	t.Helper()
	p.QueueID = e.queue.ID
	p.ReadyTime = p.ReadyTime.Truncate(time.Millisecond)
	if p.Messages == nil {
		p.Messages = e.seen(t, storage.ListMessagesParams{})
	}
	res, err := e.store.Reschedule(t.Context(), p)
	require.NoError(t, err)
	e.checkNow(t, res.Now)
	return Tally{Count: len(res.Changed), Left: len(p.Messages) - len(res.Changed), Ready: res.Ready}
}

func rescheduleNow(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	other.enqueueOne(t, delay(time.Hour))
	ready := e.enqueueOne(t)
	delayed := e.enqueueN(t, 3, delay(time.Hour))
	want, began := e.get(t, delayed[0]), e.clockNow(t)
	p := storage.RescheduleParams{Messages: e.seen(t, filterRefs(delayed...)), ReadyTime: began.Add(-time.Hour)}
	require.Equal(t, Tally{Count: 3, Ready: true}, e.reschedule(t, p))
	got := e.get(t, delayed[0])
	require.WithinRange(t, got.ReadyTime, began, e.clockNow(t), "a past ready time would hide the message behind scan cursors")
	want.ReadyTime = got.ReadyTime
	require.Equal(t, want, got)
	e.claimExactly(t, append([]storage.Ref{ready}, delayed...)...)
	other.requireEmptyClaim(t)
}

func rescheduleLater(t *testing.T, e *env) {
	at := e.now.Add(time.Minute).Truncate(time.Millisecond)
	e.enqueueOne(t)
	e.claimOneAs(t, "worker", time.Hour)
	ready, delayed := e.enqueueOne(t, expires(at.Add(e.tick))), e.enqueueOne(t, delay(time.Hour))
	require.Equal(t, Tally{Count: 2, Left: 1, Ready: true}, e.reschedule(t, storage.RescheduleParams{ReadyTime: at}))
	e.advanceTo(t, at.Add(-e.tick))
	e.requireEmptyClaim(t)
	e.advanceTo(t, at)
	e.claimExactly(t, ready, delayed)
}

func rescheduleOrdered(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("a"), delay(time.Hour))
	at := e.now.Add(time.Minute).Truncate(time.Millisecond)
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filterRefs(refs[1]))})
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filterRefs(refs[2])), ReadyTime: at})
	e.requireEmptyClaim(t)
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filterRefs(refs[0]))})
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
		require.Equal(t, Tally{Count: 1, Left: 1, Ready: true}, e.reschedule(t, storage.RescheduleParams{}))
	}()
	e.claimExactly(t, refs[1])
}

// rescheduleRace postpones messages with Reschedule while a worker claims them. Each message must
// be either claimed or postponed, but never both.
func rescheduleRace(t *testing.T, e *env) {
	const n = 60
	e.enqueueN(t, n)
	at := e.clockNow(t).Add(time.Hour).Truncate(time.Millisecond)
	waiting := func() []storage.Message {
		pending := e.seen(t, storage.ListMessagesParams{States: []storage.State{storage.StatePending}})
		return slices.DeleteFunc(pending, func(m storage.Message) bool { return m.ReadyTime.Equal(at) })
	}
	p := storage.RescheduleParams{QueueID: e.queue.ID, ReadyTime: at}
	postponed, claimed := 0, 0
	for range n / 6 {
		p.Messages = waiting()[:3]
		done := make(chan error, 1)
		go func() {
			res, err := e.replica.Reschedule(t.Context(), p)
			postponed += len(res.Changed)
			done <- err
		}()
		claimed += len(e.claimAs(t, "worker", 3, time.Hour))
		require.NoError(t, <-done)
	}
	p.Messages = waiting()
	postponed += e.reschedule(t, p).Count
	require.Equal(t, n, claimed+postponed)
	for _, m := range e.list(t, storage.ListMessagesParams{Limit: n}) {
		require.Equal(t, m.State == storage.StateProcessing, m.ReadyTime.Before(p.ReadyTime))
	}
}
