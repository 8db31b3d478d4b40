package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// clockStepTests covers a database clock that runs an hour ahead and is then corrected (D20).
func clockStepTests() []testCase {
	return []testCase{
		{name: "D20_undelayed_messages_stay_claimable", clocks: settable, run: stepUndelayed},
		{name: "D20_S20_release_after_the_step_is_not_delayed", clocks: settable, run: stepBeforeRelease},
		{name: "D20_delays_keep_their_end", clocks: settable, run: stepDelayed},
		{name: "D20_L1_L2_limits_still_apply", clocks: settable, run: stepLimits},
		{name: "D20_leases_are_shortened", clocks: settable, run: stepLeases, stage: stageMaintenance},
		{name: "D20_ready_times_are_corrected", clocks: settable, run: stepReadyTimes, stage: stageMaintenance},
		{name: "D20_redriven_messages_stay_claimable", clocks: settable, run: stepRedriven, stage: stageOperator},
		{name: "D20_O1_displaced_head_stays_lost", clocks: settable, run: stepDisplaced, stage: stageOperator},
		{name: "D20_E12_messages_stay_claimable", clocks: settable, run: stepClientTx, stage: stageClientTx, needs: capClientTx},
	}
}

// whileAhead calls f with the clock an hour ahead, and then sets the clock back.
func (e *env) whileAhead(t *testing.T, f func()) {
	t.Helper()
	e.advance(t, time.Hour)
	f()
	e.advance(t, -time.Hour)
}

// undelayed builds a retry or release that asks for no delay.
func undelayed(c storage.Claimed, a storage.Action) storage.Settlement {
	s := settlement(c, a)
	s.Delay = 0
	return s
}

// completeInOrder asserts that the messages become claimable one after another, and completes them.
func (e *env) completeInOrder(t *testing.T, refs ...storage.Ref) {
	t.Helper()
	for _, ref := range refs {
		e.complete(t, e.claimExactly(t, ref)[0])
	}
}

func stepUndelayed(t *testing.T, e *env) {
	var plain, keyed []storage.Ref
	e.whileAhead(t, func() {
		plain = e.enqueueN(t, 4)
		cs := e.claimN(t, 3)
		e.settle(t, undelayed(cs[0], storage.ActionRetry), undelayed(cs[1], storage.ActionRelease))
		e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(cs[2])})
		keyed = e.enqueueN(t, 3, ordered("key"))
	})
	last := e.enqueueOne(t, ordered("key"))
	head := e.claimExactly(t, append(plain, keyed[0])...)[len(plain)]
	e.settle(t, settlement(head, storage.ActionDeadLetter))
	e.completeInOrder(t, keyed[1], keyed[2], last)
}

func stepBeforeRelease(t *testing.T, e *env) {
	var refs []storage.Ref
	var held []storage.Claimed
	e.whileAhead(t, func() {
		refs = []storage.Ref{e.enqueueOne(t), e.enqueueOne(t, ordered("key"))}
		held = e.claimExactly(t, refs...)
	})

	for _, c := range held {
		got := e.settle(t, undelayed(c, storage.ActionRelease))[0]
		sameTime(t, e.now, got.AvailableTime, "next ready time")
		sameTime(t, e.now, e.get(t, c.Message.Ref).ReadyTime, "stored ready time")
	}

	e.advance(t, time.Second)
	later := e.enqueueOne(t)
	require.Equal(t, append(refs, later), refsOf(e.claimN(t, 10)))
}

func stepDelayed(t *testing.T, e *env) {
	head := e.enqueueOne(t, ordered("key"))
	var refs []storage.Ref
	e.whileAhead(t, func() {
		refs = e.enqueue(t, e.message(delay(time.Minute)), e.message(delay(time.Minute), ordered("key")))
	})
	e.completeInOrder(t, head)
	e.advance(t, time.Hour+time.Minute-e.tick)
	require.Empty(t, e.claimN(t, 2))
	e.advance(t, e.tick)
	e.claimExactly(t, refs...)
}

func stepLimits(t *testing.T, e *env) {
	e.enqueueN(t, 5)
	e.claimOne(t)
	s := settings()
	s.MaxInFlight = 2
	e.whileAhead(t, func() {
		_, err := e.store.UpdateQueue(t.Context(), e.queue.Name, s, 0)
		require.NoError(t, err)
	})
	require.Len(t, e.claimN(t, 5), 1, "the earlier lease counts toward the limit")

	s.MaxInFlight, s.MaxClaimsPerSecond = 0, 2
	e = e.withQueue(e.newQueue(t, s))
	e.enqueueN(t, 5)
	e.whileAhead(t, func() { require.Len(t, e.claimN(t, 5), 2) })
	require.Len(t, e.claimN(t, 5), 2, "the token bucket does not wait for the old time")
}

func stepLeases(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	var cs []storage.Claimed
	e.whileAhead(t, func() { cs = e.claimExactly(t, refs...) })
	require.True(t, e.correctTimes(t))
	e.advance(t, lease-e.tick)
	require.False(t, e.correctTimes(t))
	require.Empty(t, e.claimN(t, 2), "the worker keeps a whole lease")
	e.complete(t, cs[0])
	e.advance(t, e.tick)
	e.claimExactly(t, refs[1])
	e.advance(t, -lease)
	require.Equal(t, storage.LostSuperseded, e.settle(t, settlement(cs[1], storage.ActionComplete))[0].Cause)
}

func stepReadyTimes(t *testing.T, e *env) {
	var first storage.Ref
	e.whileAhead(t, func() {
		first = e.enqueueOne(t)
		e.enqueueOne(t, delay(time.Second))
	})
	e.correctTimes(t)
	e.advance(t, time.Minute)
	second := e.enqueueOne(t)
	require.Equal(t, []storage.Ref{first, second}, refsOf(e.claimN(t, 3)))
}

func stepRedriven(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("key"))
	e.whileAhead(t, func() {
		for range 2 {
			e.settle(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
		}
		// Redrive the two dead messages. refs[0] replaces refs[2] as the ordering key's claimable
		// message, so refs[1] and refs[2] must wait behind it.
		_, err := e.rawRedrive(t.Context(), e.store, 2)
		require.NoError(t, err)
	})
	e.completeInOrder(t, refs...)
}

// stepDisplaced lets a message's lease expire, and then redrives and claims an earlier message with
// the same ordering key. The expired claim must stay invalid when the clock is set back to before
// its lease end.
func stepDisplaced(t *testing.T, e *env) {
	refs := e.seedDeadHead(t)
	displaced := e.claimExactly(t, refs[1])[0]
	e.advanceTo(t, displaced.Message.LeaseEnd)
	e.redrive(t, 1, storage.RedriveParams{})
	head := e.claimExactly(t, refs[0])[0]
	e.advance(t, -lease/2)
	e.requireLost(t, displaced, storage.LostSuperseded)
	require.False(t, e.revoke(t, refs[1], false).Revoked, "a superseded claim cannot be revoked")
	e.advance(t, lease/2)
	e.complete(t, head)
	e.completeInOrder(t, refs[1:]...)
}

func stepClientTx(t *testing.T, e *env) {
	keyed := e.message(ordered("key"))
	e.enqueueOne(t)
	e.commitEnqueue(t, keyed, keyed)
	e.whileAhead(t, func() {
		e.commitMark(t, undelayed(e.claimOne(t), storage.ActionRetry))
		e.ingest(t)
		now := func(m *storage.NewMessage) { m.AvailableTime = e.now }
		e.commitEnqueue(t, e.message(), e.message(now), keyed, e.message(now, ordered("other")))
	})
	e.ingest(t)
	e.finishMarks(t)
	for _, want := range []int{5, 1, 1} {
		got := e.claimN(t, 10)
		require.Len(t, got, want)
		for _, c := range got {
			e.complete(t, c)
		}
	}
}
