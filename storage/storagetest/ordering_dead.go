package storagetest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// orderingDeadTests covers what happens in each ordering mode when the first message of an ordering
// key (its head) becomes a dead letter (O7).
func orderingDeadTests() []testCase {
	tests := []testCase{
		{name: "O7_S14_cancelled_head_never_blocks", clocks: settable, stage: stageMaintenance, run: orderingCancelledHead},
		{name: "O7_mode_change_unblocks", clocks: bothClocks, stage: stageMaintenance, run: orderingModeChange},
		{name: "O7_new_message_is_head_after_mode_change", clocks: settable, run: orderingModeFresh},
		{name: "O7_mode_change_is_not_retroactive", clocks: settable, stage: stageMaintenance, run: orderingModeLater},
		{name: "O7_D6_deleted_dead_head_unblocks", clocks: settable, stage: stageMaintenance, run: orderingRetained},
		{name: "O7_E7_expired_parked_message_is_not_delivered", clocks: settable, stage: stageMaintenance, run: orderingExpiredFollower},
		{name: "O7_E7_swept_parked_message_does_not_block", clocks: settable, stage: stageMaintenance, run: orderingSweptFollower},
		{name: "O7_O4_blocked_key_does_not_affect_others", clocks: settable, run: orderingBlockedKeys},
	}
	for _, d := range deadCauses {
		tests = append(tests,
			testCase{name: "O7_" + d.rules + "_skip_dead_advances_after_" + d.name, clocks: d.clocks, stage: stageMaintenance, run: func(t *testing.T, e *env) { orderingSkips(t, e, d) }},
			testCase{name: "O7_" + d.rules + "_block_on_dead_waits_after_" + d.name, clocks: d.clocks, stage: stageMaintenance, run: func(t *testing.T, e *env) { orderingBlocks(t, e, d) }})
	}
	return tests
}

// deadCause is one way for the first message of an ordering key to become a dead letter. The
// trigger function dead-letters that message. Its result is true if the store reported that another
// message in the queue may have become claimable.
type deadCause struct {
	name, rules string
	clocks      clock
	mods        func(e *env, now time.Time) []func(*storage.NewMessage)
	trigger     func(t *testing.T, e *env, ref storage.Ref) bool
	reason      storage.DeadReason
}

var deadCauses = []deadCause{
	{
		name: "dead_letter", rules: "S3", clocks: bothClocks, reason: storage.DeadReasonRejected,
		trigger: func(t *testing.T, e *env, _ storage.Ref) bool {
			t.Helper()
			return e.settleReady(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
		},
	},
	{
		name: "last_attempt", rules: "S4", clocks: bothClocks, reason: storage.DeadReasonAttemptsExhausted,
		mods: func(*env, time.Time) []func(*storage.NewMessage) {
			return []func(*storage.NewMessage){maxAttempts(1)}
		},
		trigger: func(t *testing.T, e *env, _ storage.Ref) bool {
			t.Helper()
			return e.settleReady(t, settlement(e.claimOne(t), storage.ActionRetry))
		},
	},
	{
		name: "last_lease_expiry", rules: "C18", clocks: bothClocks, reason: storage.DeadReasonLeaseExpired,
		mods: func(*env, time.Time) []func(*storage.NewMessage) {
			return []func(*storage.NewMessage){maxAttempts(1)}
		},
		trigger: func(t *testing.T, e *env, ref storage.Ref) bool {
			t.Helper()
			c := e.claimOneAs(t, "A", shortLease)
			e.waitClock(t, c.Message.LeaseEnd)
			e.requireEmptyClaim(t)
			return slices.Contains(e.sweep(t, ref).Ready, e.queue.ID)
		},
	},
	{
		name: "its_expire_time", rules: "E7", clocks: settable, reason: storage.DeadReasonExpired,
		mods: func(_ *env, now time.Time) []func(*storage.NewMessage) {
			return []func(*storage.NewMessage){expires(now.Add(time.Second))}
		},
		trigger: func(t *testing.T, e *env, ref storage.Ref) bool {
			t.Helper()
			e.advance(t, time.Second)
			e.requireEmptyClaim(t)
			return slices.Contains(e.sweep(t, ref).Ready, e.queue.ID)
		},
	},
	{
		name: "expiry_on_retry", rules: "E7_S3", clocks: settable, reason: storage.DeadReasonExpired,
		mods: func(_ *env, now time.Time) []func(*storage.NewMessage) {
			return []func(*storage.NewMessage){expires(now.Add(time.Second))}
		},
		trigger: func(t *testing.T, e *env, _ storage.Ref) bool {
			t.Helper()
			c := e.claimOne(t)
			e.advance(t, time.Second)
			return e.settleReady(t, settlement(c, storage.ActionRetry))
		},
	},
	{
		name: "expiry_on_release", rules: "E7_S3", clocks: settable, reason: storage.DeadReasonExpired,
		mods: func(_ *env, now time.Time) []func(*storage.NewMessage) {
			return []func(*storage.NewMessage){expires(now.Add(time.Second))}
		},
		trigger: func(t *testing.T, e *env, _ storage.Ref) bool {
			t.Helper()
			c := e.claimOne(t)
			e.advance(t, time.Second)
			return e.settleReady(t, settlement(c, storage.ActionRelease))
		},
	},
}

// withBlockOnDead returns a copy of e that uses a new queue in OrderingBlockOnDead mode.
func (e *env) withBlockOnDead(t *testing.T) *env {
	t.Helper()
	s := settings()
	s.Ordering = storage.OrderingBlockOnDead
	return e.withQueue(e.newQueue(t, s))
}

// killHead enqueues three messages with the same ordering key and dead-letters the first with
// d.trigger.
func (e *env) killHead(t *testing.T, d deadCause) (refs []storage.Ref, ready bool) {
	t.Helper()
	var mods []func(*storage.NewMessage)
	if d.mods != nil {
		mods = d.mods(e, e.clockNow(t))
	}
	refs = e.enqueue(t, e.message(append(mods, ordered("a"))...), e.message(ordered("a")), e.message(ordered("a")))
	ready = d.trigger(t, e, refs[0])
	m := e.get(t, refs[0])
	require.Equal(t, storage.StateDead, m.State)
	require.Equal(t, d.reason, m.DeadReason)
	require.Equal(t, "a", m.OrderingKey)
	return refs, ready
}

func orderingSkips(t *testing.T, e *env, d deadCause) {
	t.Helper()
	refs, ready := e.killHead(t, d)
	require.True(t, ready, "the queue must be reported ready")
	e.checkKeys(t)
	e.completeHead(t, e.claimExactly(t, refs[1])[0])
	e.claimExactly(t, refs[2])
}

func orderingBlocks(t *testing.T, e *env, d deadCause) {
	t.Helper()
	e = e.withBlockOnDead(t)
	refs, _ := e.killHead(t, d)
	e.requireEmptyClaim(t)
	e.checkKeys(t, "a")
	late := e.enqueueOne(t, ordered("a"))
	free, other := e.enqueueOne(t), e.enqueueOne(t, ordered("b"))
	e.claimExactly(t, free, other)
	if e.settable() {
		e.advance(t, time.Hour)
	}
	e.sweepAll(t, 100)
	e.sweepKeys(t, 100)
	e.checkKeys(t, "a")
	// Cancelling a message that waits behind the dead letter does not unblock the ordering key.
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[1]))
	for _, c := range e.claimN(t, 10) {
		require.NotEqual(t, "a", c.Message.OrderingKey, "blocked")
	}
	for _, ref := range []storage.Ref{refs[2], late} {
		require.Equal(t, storage.StatePending, e.get(t, ref).State)
	}
}

func orderingCancelledHead(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	refs := e.enqueueN(t, 5, ordered("a"))
	res, err := e.store.Cancel(t.Context(), refs[0])
	require.NoError(t, err)
	require.Equal(t, storage.StateCancelled, res.State)
	require.True(t, res.Ready, "cancelling a pending head advances the key")
	res, err = e.store.Cancel(t.Context(), res.Ref)
	require.NoError(t, err)
	require.False(t, res.Ready, "a repeated cancellation does not advance the key again")
	for _, a := range []storage.Action{storage.ActionRetry, storage.ActionRelease} {
		ref := refs[1]
		refs = refs[1:]
		c := e.claimExactly(t, ref)[0]
		require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
		require.True(t, e.settleReady(t, settlement(c, a)), "settling after a cancel request advances the key")
		require.Equal(t, storage.StateCancelled, e.get(t, ref).State)
	}
	e.claimExactly(t, refs[1])
	require.Equal(t, storage.StateProcessing, e.cancel(t, refs[1]))
	e.advance(t, lease)
	require.Contains(t, e.sweep(t, refs[1]).Ready, e.queue.ID, "sweeping a cancelled head advances the key")
	e.complete(t, e.claimExactly(t, refs[2])[0])
	e.requireEmptyClaim(t)
}

// setMode updates the test queue's ordering mode.
func (e *env) setMode(t *testing.T, mode storage.OrderingMode) {
	t.Helper()
	q, err := e.store.GetQueue(t.Context(), e.queue.Name)
	require.NoError(t, err)
	q.Ordering = mode
	_, err = e.store.UpdateQueue(t.Context(), q.Name, q.QueueSettings, 0)
	require.NoError(t, err)
}

func orderingModeChange(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	refs := e.enqueueN(t, 3, ordered("a"))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	e.sweepKeys(t, 100)
	e.requireEmptyClaim(t)
	e.setMode(t, storage.OrderingSkipDead)
	sum, _ := e.sweepKeys(t, 100)
	require.Contains(t, sum.Ready, e.queue.ID)
	e.checkKeys(t)
	c := e.claimExactly(t, refs[1])
	// Switching back to OrderingBlockOnDead does not make the old dead letter block the ordering
	// key again.
	e.setMode(t, storage.OrderingBlockOnDead)
	e.completeHead(t, c[0])
	e.claimExactly(t, refs[2])
	e.checkKeys(t)
}

func orderingModeFresh(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	e.settle(t, settlement(e.claimExactly(t, e.enqueueOne(t, ordered("a")))[0], storage.ActionDeadLetter))
	e.setMode(t, storage.OrderingSkipDead)
	refs := e.enqueueN(t, 2, ordered("a"))
	e.checkKeys(t)
	e.completeHead(t, e.claimExactly(t, refs[0])[0])
	e.claimExactly(t, refs[1])
}

func orderingModeLater(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("a"))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	e.setMode(t, storage.OrderingBlockOnDead)
	e.sweepKeys(t, 100)
	e.completeHead(t, e.claimExactly(t, refs[1])[0])
	// A message that is dead-lettered after the mode change does block its ordering key.
	e.settle(t, settlement(e.claimExactly(t, refs[2])[0], storage.ActionDeadLetter))
	e.enqueueOne(t, ordered("a"))
	e.requireEmptyClaim(t)
	e.checkKeys(t, "a")
}

func orderingRetained(t *testing.T, e *env) {
	s := settings()
	s.Ordering, s.DeadRetention = storage.OrderingBlockOnDead, time.Hour
	e = e.withQueue(e.newQueue(t, s))
	refs := e.enqueueN(t, 2, ordered("a"))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	e.advance(t, 3*time.Hour)
	for more := true; more; {
		res, err := e.store.Retain(t.Context(), storage.RetainParams{Limit: 1000})
		require.NoError(t, err)
		more = res.More
	}
	_, err := e.store.GetMessage(t.Context(), refs[0], false)
	require.ErrorIs(t, err, storage.ErrMessageNotFound)
	e.sweepKeys(t, 100)
	e.claimExactly(t, refs[1])
	e.checkKeys(t)
}

func orderingExpiredFollower(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("a"), expires(e.now.Add(time.Second))), e.message(ordered("a")))
	c := e.claimExactly(t, refs[0])
	e.advance(t, time.Second)
	e.settle(t, settlement(c[0], storage.ActionComplete))
	for _, c := range e.claimN(t, 10) {
		require.NotEqual(t, refs[1], c.Message.Ref, "expired")
	}
	require.Equal(t, 1, e.sweep(t, refs[1]).Expired)
	e.requireDead(t, refs[1], storage.DeadReasonExpired, 0)
	e.checkKeys(t)
	e.claimExactly(t, refs[2])
}

func orderingSweptFollower(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("a"), expires(e.now.Add(time.Second))), e.message(ordered("a")))
	c := e.claimExactly(t, refs[0])
	e.advance(t, time.Second)
	require.Equal(t, 1, e.sweep(t, refs...).Expired)
	e.requireDead(t, refs[1], storage.DeadReasonExpired, 0)
	e.checkKeys(t)
	e.requireEmptyClaim(t)
	e.completeHead(t, c[0])
	e.claimExactly(t, refs[2])
}

func orderingBlockedKeys(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	a, b := e.enqueueN(t, 3, ordered("a")), e.enqueueN(t, 3, ordered("b"))
	cs := e.claimExactly(t, a[0], b[0])
	require.True(t, e.settleReady(t, settlement(cs[0], storage.ActionDeadLetter), settlement(cs[1], storage.ActionComplete)))
	e.checkKeys(t, "a")
	require.Equal(t, b[1:], e.drain(t, a[1:]...))
}
