package storagetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// cancelTests covers Cancel on pending, claimed and finished messages (S14, R6).
func cancelTests() []testCase {
	tests := []testCase{
		{name: "S14_pending_message", clocks: bothClocks, run: cancelPending},
		{name: "S14_delayed_message", clocks: settable, run: cancelDelayed},
		{name: "S14_by_idempotency_key", clocks: settable, run: cancelByKey},
		{name: "S14_E1_idempotency_key_stays_reserved", clocks: settable, run: cancelKeepsKey},
		{name: "S14_S8_no_such_message", clocks: settable, run: cancelNotFound},
		{name: "S14_finished_message_is_unchanged", clocks: settable, run: cancelFinished},
		{name: "S14_R6_claimed_message_is_flagged", clocks: bothClocks, run: cancelClaimed},
		{name: "S14_request_is_idempotent", clocks: settable, run: cancelTwice},
		{name: "S14_retry_on_the_last_attempt", clocks: settable, run: cancelLastAttempt},
		{name: "S14_S8_sweep_cancels_after_lease_expiry", clocks: bothClocks, run: cancelSwept},
		{name: "S14_S8_expired_lease_is_cancelled_immediately", clocks: bothClocks, run: cancelExpiredLease},
		{name: "S14_C3_lease_end_boundary", clocks: settable, run: cancelTick},
		{name: "S14_S8_earlier_retry_stays_replayable", clocks: settable, run: cancelRetried},
		{name: "S14_C15_unclaimed_message_is_not_redelivered", clocks: settable, run: cancelUnclaimed},
		{name: "S14_C14_claim_replay_includes_flagged_message", clocks: settable, run: cancelReplay},
		{name: "S14_S13_locked_row_times_out", clocks: settable, run: cancelLockedRow, needs: capRowLocks},
	}
	for _, act := range actions {
		tests = append(tests, testCase{
			name: "S14_" + act.name + "_after_cancel_request", clocks: settable,
			run: func(t *testing.T, e *env) { cancelSettled(t, e, act.action) },
		})
	}
	return tests
}

func cancelPending(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[0]))
	e.requireCancelled(t, refs[0], 0)
	require.Equal(t, refs[1:], refsOf(e.claimN(t, 10)), "the other message must not change")
	e.requireUnchanged(t, func() {
		require.Equal(t, storage.StateCancelled, e.cancel(t, refs[0]), "again")
		res := e.sweep(t, refs[0])
		require.Zero(t, res.Dead+res.Expired+res.Cancelled)
	})
	lost := e.settle(t, settlementOf(refs[0], unknownToken, storage.ActionComplete))[0]
	require.Equal(t, storage.ItemLost, lost.Status)
}

func cancelDelayed(t *testing.T, e *env) {
	ref := e.enqueueOne(t, delay(time.Hour))
	require.Equal(t, storage.StateCancelled, e.cancel(t, ref))
	e.requireCancelled(t, ref, 0)
	e.advance(t, 30*time.Minute)
	require.Equal(t, storage.StateCancelled, e.get(t, ref).State, "retained like a completed message")
	e.requireEmptyClaim(t)
}

func cancelByKey(t *testing.T, e *env) {
	ref := e.enqueue(t, e.message(idempotent("key", "content")))[0]
	other := e.withQueue(e.newQueue(t, settings()))
	same := other.enqueue(t, other.message(idempotent("key", "content")))[0]
	require.Equal(t, storage.StateCancelled, e.cancelKey(t, ref, "key"))
	e.requireCancelled(t, ref, 0)
	require.Equal(t, storage.StatePending, other.get(t, same).State, "the same key in another queue is unaffected")
	require.Equal(t, storage.StateCancelled, e.cancelKey(t, ref, "key"), "again")

	held := e.enqueue(t, e.message(idempotent("held", "content")))[0]
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancelKey(t, held, "held"))
	e.complete(t, c)
	require.Equal(t, storage.StateCompleted, e.cancelKey(t, held, "held"))
}

func cancelKeepsKey(t *testing.T, e *env) {
	m := e.message(idempotent("key", "content"))
	ref := e.enqueue(t, m)[0]
	e.cancel(t, ref)
	got := e.enqueueResult(t, m)[0]
	require.Equal(t, storage.EnqueueDuplicate, got.Status)
	require.Equal(t, ref, got.Ref)
	require.Equal(t, storage.StateCancelled, got.State)
	require.Equal(t, storage.EnqueueKeyReused, e.enqueueResult(t, e.message(idempotent("key", "other")))[0].Status)
	e.advance(t, time.Hour+2*e.tick)
	_, err := e.store.FindByKey(t.Context(), e.queue.ID, "key")
	require.ErrorIs(t, err, storage.ErrMessageNotFound, "past its retention")
	require.Equal(t, storage.EnqueueInserted, e.enqueueResult(t, m)[0].Status, "E5")
}

func cancelNotFound(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	other := e.newQueue(t, settings())
	e.requireUnchanged(t, func() {
		for _, unknown := range []storage.Ref{
			{QueueID: e.queue.ID, Position: 1 << 60},
			{QueueID: other.ID, Position: ref.Position, Created: ref.Created},
		} {
			_, err := e.store.Cancel(t.Context(), unknown)
			require.ErrorIs(t, err, storage.ErrMessageNotFound, "%+v", unknown)
		}
		for _, queueID := range []int64{e.queue.ID, 1 << 30} {
			_, err := e.store.FindByKey(t.Context(), queueID, "no such key")
			require.ErrorIs(t, err, storage.ErrMessageNotFound, "queue %d", queueID)
		}
	})
}

func cancelFinished(t *testing.T, e *env) {
	done, dead := e.enqueueOne(t), e.enqueueOne(t)
	cs := e.claimN(t, 2)
	e.complete(t, cs[0])
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(cs[1], storage.ActionDeadLetter))[0].Status)
	e.requireUnchanged(t, func() {
		require.Equal(t, storage.StateCompleted, e.cancel(t, done))
		require.Equal(t, storage.StateDead, e.cancel(t, dead))
	})
}

func cancelClaimed(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "worker", time.Minute)
	require.False(t, e.renew(t, renewal(c, time.Minute))[0].CancelRequested)
	require.Equal(t, storage.StateProcessing, e.withStore(e.replica).cancel(t, ref))
	m := e.get(t, ref)
	require.Equal(t, storage.StateProcessing, m.State)
	require.EqualValues(t, 1, m.Attempt)
	got := e.renew(t, renewal(c, time.Minute))[0]
	require.Equal(t, storage.ItemApplied, got.Status, "the lease is still live")
	require.True(t, got.CancelRequested, "R6")
	e.requireUnchanged(t, func() {
		res := e.sweep(t, ref)
		require.Zero(t, res.Cancelled, "a live lease")
	})
	e.complete(t, c)
	require.Equal(t, storage.StateCompleted, e.get(t, ref).State)
}

func cancelTwice(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	row := e.liveRow(t, ref)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	require.Equal(t, row, e.liveRow(t, ref))
}

func cancelSettled(t *testing.T, e *env, a storage.Action) {
	t.Helper()
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	s := settlement(c, a)
	got := e.settle(t, s)[0]
	require.Equal(t, storage.ItemApplied, got.Status)
	want, state := storage.OutcomeCancelled, storage.StateCancelled
	switch a {
	case storage.ActionComplete:
		want, state = storage.OutcomeCompleted, storage.StateCompleted
	case storage.ActionDeadLetter:
		want, state = storage.OutcomeDead, storage.StateDead
	case storage.ActionRetry, storage.ActionRelease, storage.ActionRevoke:
	}
	require.Equal(t, want, got.Outcome)
	require.Nil(t, e.in.Row(t, ref))
	require.Equal(t, state, e.get(t, ref).State)
	again := e.settle(t, s)[0]
	require.Equal(t, storage.ItemAlreadySettled, again.Status, "S5")
	require.Equal(t, recorded(got), recorded(again))
	conflict := e.settle(t, settlement(c, otherAction(a)))[0]
	require.Equal(t, storage.ItemSettled, conflict.Status, "S6")
	require.Equal(t, want, conflict.Outcome)
	renewed := e.renew(t, renewal(c, lease))[0]
	require.Equal(t, storage.ItemSettled, renewed.Status, "S12")
	require.Equal(t, want, renewed.Outcome)
	e.requireEmptyClaim(t)
}

// otherAction returns an action different from a.
func otherAction(a storage.Action) storage.Action {
	if a == storage.ActionComplete {
		return storage.ActionRetry
	}
	return storage.ActionComplete
}

func cancelLastAttempt(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	got := e.settle(t, settlement(c, storage.ActionRetry))[0]
	require.Equal(t, storage.OutcomeCancelled, got.Outcome)
	e.requireCancelled(t, ref, 1)
}

func cancelSwept(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c, expire := e.claimExpirable(t, "worker")
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	expire()
	e.requireEmptyClaim(t)
	res := e.sweep(t, ref)
	require.Equal(t, [3]int{0, 0, 1}, [3]int{res.Dead, res.Expired, res.Cancelled})
	require.Equal(t, []storage.SweptMessage{{Ref: ref, LeaseExpired: true, WorkerID: "worker"}}, res.Swept)
	e.requireCancelled(t, ref, 1)
	e.requireLost(t, c, storage.LostCancelled)
}

func cancelExpiredLease(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "worker", shortLease)
	e.waitClock(t, c.Message.LeaseEnd)
	require.Equal(t, storage.StateCancelled, e.cancel(t, ref))
	e.requireCancelled(t, ref, 1)
	e.requireLost(t, c, storage.LostCancelled)
	e.requireEmptyClaim(t)
}

func cancelTick(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	cs := e.claimN(t, 2)
	e.advanceTo(t, cs[0].Message.LeaseEnd.Add(-e.tick))
	require.Equal(t, storage.StateProcessing, e.cancel(t, refs[0]))
	e.advanceTo(t, cs[0].Message.LeaseEnd)
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[1]))
	require.Empty(t, e.claimN(t, 10), "neither message is redelivered")
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[0]), "cancellation was requested and the lease has expired")
}

func cancelRetried(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	s := settlement(c, storage.ActionRetry)
	want := e.settle(t, s)[0]
	require.Equal(t, storage.StateCancelled, e.cancel(t, ref))
	got := e.settle(t, s)[0]
	require.Equal(t, storage.ItemAlreadySettled, got.Status)
	require.Equal(t, recorded(want), recorded(got))
	conflict := e.settle(t, settlement(c, storage.ActionComplete))[0]
	require.Equal(t, storage.ItemSettled, conflict.Status)
	require.Equal(t, storage.OutcomeRetried, conflict.Outcome)
	require.Equal(t, "try again", e.get(t, ref).LastError)
}

func cancelUnclaimed(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(c)})
	require.EqualValues(t, 1, e.counts(t).Ready, "the message is counted until the sweep cancels it")
	require.Empty(t, e.claimN(t, 10), "must not be redelivered")
	e.advance(t, 2*lease)
	require.Empty(t, e.claimN(t, 10))
	e.sweep(t, ref)
	require.Equal(t, storage.StateCancelled, e.get(t, ref).State)
}

func cancelReplay(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	first := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages[0].Token, again.Messages[0].Token)
	e.complete(t, again.Messages[0])
}

func cancelLockedRow(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	row := e.liveRow(t, ref)
	release := e.in.LockRow(t, ref, LockOnly)
	ctx, stop := context.WithTimeout(t.Context(), hangTimeout)
	defer stop()
	_, err := e.store.Cancel(ctx, ref)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NoError(t, ctx.Err(), "the backend must apply its own lock timeout")
	release()
	require.Equal(t, row, e.liveRow(t, ref), "the failed call must not take effect later")
	require.Equal(t, storage.StateCancelled, e.cancel(t, ref))
}
