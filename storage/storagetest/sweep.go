package storagetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// sweepTests checks that Sweep dead-letters a message whose lease expired on its last attempt (C18)
// or whose expire time has passed (E7).
func sweepTests() []testCase {
	return []testCase{
		{name: "C18_S8_expired_last_attempt_is_dead", clocks: bothClocks, run: sweepLastAttempt},
		{name: "C18_lease_end_boundary", clocks: settable, run: sweepTick},
		{name: "C18_skips_deliverable_messages", clocks: settable, run: sweepLeavesAlone},
		{name: "C18_unlimited_attempts", clocks: settable, run: sweepUnlimited},
		{name: "C18_exactly_max_attempts_deliveries", clocks: bothClocks, run: sweepEveryAttempt},
		{name: "C18_paging_covers_all_messages", clocks: settable, run: sweepPages},
		{name: "C18_E7_S14_backlog_delays_no_timer", clocks: settable, run: sweepBehindBacklog},
		{name: "E7_G3_backlog_delays_no_slot_of_an_expired_member", clocks: settable, run: sweepExpiredMember},
		{name: "C18_E7_queues_take_turns", clocks: settable, run: sweepInTurns},
		{name: "C18_checks_only_given_references", clocks: settable, run: sweepByRefs},
		{name: "C18_unknown_references", clocks: settable, run: sweepUnknown},
		{name: "C18_sweep_that_finds_nothing_writes_nothing", clocks: settable, run: sweepNothing},
		{name: "C18_marked_message_is_not_swept", clocks: settable, run: sweepMarked, needs: capMark},
		{name: "C18_S13_skips_locked_row", clocks: bothClocks, run: sweepLocked, needs: capRowLocks},
		{name: "C18_locked_rows_hold_up_no_others", clocks: settable, run: sweepPastLocked, needs: capRowLocks},
		{name: "C18_E1_idempotency_key_stays_reserved", clocks: settable, run: sweepKey},
		{name: "S5_keeps_settlement_history", clocks: settable, run: sweepHistory},
		{name: "E7_expired_before_it_was_claimed", clocks: bothClocks, run: expirePending},
		{name: "E7_expired_when_it_was_enqueued", clocks: bothClocks, run: expireAtOnce},
		{name: "E7_expired_while_it_was_delayed", clocks: settable, run: expireDelayed},
		{name: "E7_expire_time_boundary", clocks: settable, run: expireTick},
		{name: "E7_live_lease_outlasts_expire_time", clocks: settable, run: expireOutlived},
		{name: "E7_expired_at_the_lease_end_is_not_delivered_again", clocks: bothClocks, run: expireReclaim},
		{name: "E7_S3_retry_of_an_expired_message", clocks: settable, run: func(t *testing.T, e *env) { expireSettled(t, e, storage.ActionRetry) }},
		{name: "E7_S3_release_of_an_expired_message", clocks: settable, run: func(t *testing.T, e *env) { expireSettled(t, e, storage.ActionRelease) }},
		{name: "E7_E8_expire_time_round_trips", clocks: settable, run: expireRead},
		{name: "E7_E3_expire_time_is_not_compared", clocks: settable, run: expireContent},
	}
}

// shortLease is for tests that wait for a lease to expire.
const shortLease = 60 * time.Millisecond

// briefLease is for tests that must act while the lease is live and then wait for it to expire.
const briefLease = time.Second

// claimExpirable claims one message and returns a function that makes the lease expire. On the real
// clock, the lease lasts an hour so that it cannot expire early on a slow machine. The returned
// function then shortens the lease by renewing it (R1) and waits for it to end.
func (e *env) claimExpirable(t *testing.T, worker string) (c storage.Claimed, expire func()) {
	t.Helper()
	if e.settable() {
		c = e.claimOneAs(t, worker, briefLease)
		return c, func() { e.waitClock(t, c.Message.LeaseEnd) }
	}
	c = e.claimOneAs(t, worker, time.Hour)
	return c, func() {
		got := e.renew(t, renewal(c, shortLease))[0]
		require.Equal(t, storage.ItemApplied, got.Status, "shorten the lease")
		e.waitClock(t, got.LeaseEnd)
	}
}

func sweepLastAttempt(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c, expire := e.claimExpirable(t, "worker")
	require.Zero(t, e.sweep(t, ref).Dead, "a live lease")
	expire()
	e.requireEmptyClaim(t)
	res := e.sweep(t, ref)
	require.Equal(t, [3]int{1, 0, 0}, [3]int{res.Dead, res.Expired, res.Cancelled})
	require.Equal(t, []storage.SweptMessage{{Ref: ref, DeadReason: storage.DeadReasonLeaseExpired, LeaseExpired: true, WorkerID: "worker"}}, res.Swept)
	e.requireDead(t, ref, storage.DeadReasonLeaseExpired, 1)
	require.Equal(t, "worker", e.get(t, ref).WorkerID)
	e.requireLost(t, c, storage.LostLeaseExpired)
	stats, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 1, stats.Dead)
	require.Zero(t, stats.Running+stats.LeaseExpired)
	e.requireUnchanged(t, func() { require.Zero(t, e.sweep(t, ref).Dead, "once") })
}

func sweepTick(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	e.advanceTo(t, c.Message.LeaseEnd.Add(-e.tick))
	e.requireUnchanged(t, func() {
		e.sweep(t, ref)
		e.sweepAll(t, 10)
	})
	got := e.renew(t, renewal(c, lease))[0]
	require.Equal(t, storage.ItemApplied, got.Status)
	e.advanceTo(t, c.Message.LeaseEnd)
	e.requireUnchanged(t, func() { e.sweep(t, ref) })
	e.advanceTo(t, got.LeaseEnd)
	require.Equal(t, 1, e.sweep(t, ref).Dead)
	e.requireDead(t, ref, storage.DeadReasonLeaseExpired, 1)
}

func sweepLeavesAlone(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	refs := []storage.Ref{
		e.enqueueOne(t, maxAttempts(2)), e.enqueueOne(t, maxAttempts(1)), e.enqueueOne(t, maxAttempts(1), delay(time.Hour)),
	}
	cs := e.claimN(t, 1)
	e.advanceTo(t, cs[0].Message.LeaseEnd)
	e.requireUnchanged(t, func() {
		e.sweep(t, refs...)
		e.sweepAll(t, 100)
	})
	require.ElementsMatch(t, refs[:2], refsOf(e.claimN(t, 10)), "both are claimable")
}

func sweepUnlimited(t *testing.T, e *env) {
	s := settings()
	s.MaxAttempts = 0
	e = e.withQueue(e.newQueue(t, s))
	ref := e.enqueueOne(t)
	for range 30 {
		c := e.claimOne(t)
		e.advanceTo(t, c.Message.LeaseEnd)
	}
	e.requireUnchanged(t, func() { e.sweep(t, ref) })
	require.EqualValues(t, 31, e.claimOne(t).Message.Attempt)
}

func sweepEveryAttempt(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(3))
	for n := int32(1); n <= 3; n++ {
		require.Zero(t, e.sweep(t, ref).Dead)
		c := e.claimOneAs(t, "worker", shortLease)
		require.Equal(t, n, c.Message.Attempt)
		e.waitClock(t, c.Message.LeaseEnd)
	}
	e.requireEmptyClaim(t)
	require.Equal(t, 1, e.sweep(t, ref).Dead)
	e.requireDead(t, ref, storage.DeadReasonLeaseExpired, 3)
	e.requireEmptyClaim(t)
}

func sweepPages(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	// In two queues, interleave messages on their last attempt with messages that must not be
	// swept.
	other := e.withQueue(e.newQueue(t, settings()))
	var dead, stay []storage.Ref
	for _, q := range []*env{e, other} {
		for range 5 {
			dead = append(dead, q.enqueueOne(t, maxAttempts(1)))
			stay = append(stay, q.enqueueOne(t, maxAttempts(1), delay(time.Hour)))
		}
		require.Len(t, q.claimN(t, 100), 5)
	}
	e.advance(t, lease)
	sum, pages := e.sweepAll(t, 3)
	require.Equal(t, len(dead), sum.Dead)
	require.GreaterOrEqual(t, pages, len(dead)/3, "Limit must bound the page size")
	for _, ref := range dead {
		require.Equal(t, storage.StateDead, e.get(t, ref).State)
	}
	for _, ref := range stay {
		require.Equal(t, storage.StatePending, e.get(t, ref).State)
	}
	sum, _ = e.sweepAll(t, 3)
	require.Zero(t, sum.Dead)
}

// sweepBehindBacklog checks that one call finds every kind of timer, although many more messages
// than its limit wait in the same queue and in another.
func sweepBehindBacklog(t *testing.T, e *env) {
	const limit, backlog = 10, 100
	e.sweepAll(t, 100) // clean up after earlier tests
	own := e.withQueue(e.newQueue(t, settings()))
	for _, q := range []*env{e, own} {
		q.enqueueN(t, backlog, delay(time.Hour))
		q.enqueueN(t, backlog, delay(time.Hour), expires(e.now.Add(2*time.Hour)))
	}
	soon := expires(e.now.Add(time.Second))
	want := []storage.Ref{own.enqueueOne(t, maxAttempts(1)), own.enqueueOne(t), own.enqueueOne(t, soon), own.enqueueOne(t, ordered("key"), soon)}
	for _, c := range own.claimN(t, 3) {
		own.renew(t, renewal(c, time.Second))
	}
	own.cancel(t, want[1])
	want = append(want, own.enqueueOne(t, ordered("key"), soon), own.enqueueOne(t, delay(time.Hour), soon))
	next := own.enqueueOne(t, ordered("key"))
	e.advance(t, time.Second)

	res, err := e.replica.Sweep(t.Context(), storage.SweepParams{Limit: limit})
	require.NoError(t, err)
	require.ElementsMatch(t, want, sweptRefs(res))
	require.Empty(t, res.Next)
	own.claimExactly(t, next)
	for _, q := range []*env{e, own} {
		require.NoError(t, q.deleteQueue(t, true)) // later tests dump the database
	}
}

// sweepExpiredMember checks that one call gives the only slot of a group to the next member, although
// many more messages than its limit wait in the same queue and in another.
func sweepExpiredMember(t *testing.T, e *env) {
	const limit, backlog = 10, 100
	e.sweepAll(t, 100) // clean up after earlier tests
	own := e.withQueue(e.newQueue(t, settings()))
	own.limitGroups(t, 1, 0)
	own.sweepDue(t)
	for _, q := range []*env{e, own} {
		q.enqueueN(t, backlog, delay(time.Hour))
	}
	expired := own.enqueueOne(t, grouped("a"), expires(e.now.Add(time.Second)))
	next := own.enqueueOne(t, grouped("a"))
	e.advance(t, time.Second)
	require.Empty(t, own.claimN(t, 2), "the expired member has the slot")

	res, err := e.replica.Sweep(t.Context(), storage.SweepParams{Limit: limit})
	require.NoError(t, err)
	require.Equal(t, []storage.Ref{expired}, sweptRefs(res))
	require.Contains(t, res.Ready, own.queue.ID)
	own.complete(t, own.claimExactly(t, next)[0])
	for _, q := range []*env{e, own} {
		require.NoError(t, q.deleteQueue(t, true)) // later tests dump the database
	}
}

// sweepInTurns checks that the messages that are due in one queue delay no other queue, even if
// they fell due earlier.
func sweepInTurns(t *testing.T, e *env) {
	const limit = 10
	e.sweepAll(t, 100) // clean up after earlier tests
	other := e.withQueue(e.newQueue(t, settings()))
	e.enqueueN(t, 10*limit, expires(e.now.Add(time.Second)))
	var res storage.SweepResult
	for range 3 {
		ref := other.enqueueOne(t, expires(e.now.Add(time.Minute)))
		e.advance(t, time.Minute)
		var swept []storage.Ref
		for range 2 {
			var err error
			res, err = e.store.Sweep(t.Context(), storage.SweepParams{After: res.Next, Limit: limit})
			require.NoError(t, err)
			swept = append(swept, sweptRefs(res)...)
		}
		require.Contains(t, swept, ref)
		require.Greater(t, len(swept), limit, "the first queue has its turns too")
	}
}

func sweptRefs(res storage.SweepResult) []storage.Ref {
	return core.Map(res.Swept, func(m storage.SweptMessage) storage.Ref { return m.Ref })
}

func sweepByRefs(t *testing.T, e *env) {
	refs := e.enqueueN(t, 6, maxAttempts(1))
	e.claimN(t, 6)
	e.advance(t, lease)
	rows := map[storage.Ref]map[string]string{}
	for _, ref := range refs[3:] {
		rows[ref] = e.liveRow(t, ref)
	}
	res := e.sweep(t, refs[2], refs[0], refs[1], refs[0])
	require.Equal(t, 3, res.Dead, "a duplicate reference counts once")
	require.Zero(t, res.Next)
	for ref, row := range rows {
		require.Equal(t, row, e.liveRow(t, ref))
	}
	require.Equal(t, 3, e.withStore(e.replica).sweep(t, refs...).Dead, "D5: another replica sweeps the rest")
}

func sweepUnknown(t *testing.T, e *env) {
	done := e.enqueueOne(t)
	e.complete(t, e.claimOne(t))
	e.requireUnchanged(t, func() {
		res := e.sweep(t, done, storage.Ref{QueueID: e.queue.ID, Position: 1 << 60}, storage.Ref{QueueID: 1 << 30, Position: done.Position})
		require.Zero(t, res.Dead+res.Expired+res.Cancelled)
	})
}

func sweepNothing(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	e.enqueueN(t, 5)
	e.claimN(t, 2)
	e.requireUnchanged(t, func() { e.sweepAll(t, 2) })
}

func sweepMarked(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	ref := e.enqueueOne(t, maxAttempts(1))
	e.claimOne(t)
	e.in.Mark(t, ref, e.now)
	e.advance(t, 10*lease)
	e.requireUnchanged(t, func() {
		e.sweep(t, ref)
		e.sweepAll(t, 100)
	})
}

func sweepLocked(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, maxAttempts(1))
	cs := e.claimAs(t, "worker", 3, shortLease)
	e.waitClock(t, cs[0].Message.LeaseEnd)
	release := e.in.LockRow(t, refs[1], LockAndUpdate)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	res, err := e.store.Sweep(ctx, storage.SweepParams{Refs: refs, Limit: 3})
	require.NoError(t, err, "Sweep must not wait for the lock")
	require.Equal(t, 2, res.Dead, "the unlocked rows are swept")
	res, err = e.store.Sweep(ctx, storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Zero(t, res.Dead)
	release()
	require.Equal(t, 1, e.sweep(t, refs...).Dead)
	for _, ref := range refs {
		e.requireDead(t, ref, storage.DeadReasonLeaseExpired, 1)
	}
}

// sweepPastLocked locks more messages than one call checks.
func sweepPastLocked(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	refs := e.enqueueN(t, 4, expires(e.now.Add(time.Second)))
	e.advance(t, time.Second)
	var releases []func()
	for _, ref := range refs[:3] {
		releases = append(releases, e.in.LockRow(t, ref, LockOnly))
	}
	sum, _ := e.sweepAll(t, 2)
	for _, release := range releases {
		release()
	}
	require.Equal(t, 1, sum.Expired)
	sum, _ = e.sweepAll(t, 2)
	require.Equal(t, 3, sum.Expired)
}

func sweepKey(t *testing.T, e *env) {
	m := e.message(idempotent("key", "content"), maxAttempts(1))
	ref := e.enqueue(t, m)[0]
	c := e.claimOne(t)
	e.advanceTo(t, c.Message.LeaseEnd)
	require.Equal(t, 1, e.sweep(t, ref).Dead)
	got := e.enqueueResult(t, m)[0]
	require.Equal(t, storage.EnqueueDuplicate, got.Status)
	require.Equal(t, ref, got.Ref)
	require.Equal(t, storage.StateDead, got.State)
}

func sweepHistory(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(2))
	first := e.claimOne(t)
	s := settlement(first, storage.ActionRetry)
	s.Delay = 0
	want := e.settle(t, s)[0]
	last := e.claimOne(t)
	e.advanceTo(t, last.Message.LeaseEnd)
	require.Equal(t, 1, e.sweep(t, ref).Dead)
	got := e.settle(t, s)[0]
	require.Equal(t, storage.ItemAlreadySettled, got.Status)
	require.Equal(t, recorded(want), recorded(got))
	conflict := e.settle(t, settlement(first, storage.ActionComplete))[0]
	require.Equal(t, storage.ItemSettled, conflict.Status)
	require.Equal(t, storage.OutcomeRetried, conflict.Outcome)
	e.requireLost(t, last, storage.LostLeaseExpired)
	require.Equal(t, "try again", e.get(t, ref).LastError, "the last retry's error is kept")
}

func expirePending(t *testing.T, e *env) {
	at := e.clockNow(t).Add(shortLease)
	ref := e.enqueueOne(t, expires(at))
	require.Equal(t, storage.StatePending, e.get(t, ref).State)
	e.waitClock(t, at)
	e.requireEmptyClaim(t)
	res := e.sweep(t, ref)
	require.Equal(t, [3]int{0, 1, 0}, [3]int{res.Dead, res.Expired, res.Cancelled})
	require.Equal(t, []storage.SweptMessage{{Ref: ref, DeadReason: storage.DeadReasonExpired}}, res.Swept)
	e.requireDead(t, ref, storage.DeadReasonExpired, 0)
	e.requireEmptyClaim(t)
}

func expireAtOnce(t *testing.T, e *env) {
	now := e.clockNow(t)
	refs := e.enqueue(t, e.message(expires(now.Add(-time.Hour))), e.message(), e.message(expires(time.Unix(0, 0).UTC())))
	require.Equal(t, refs[1:2], refsOf(e.claimN(t, 10)), "the others are never delivered")
	require.Equal(t, 2, e.sweep(t, refs...).Expired)
	e.requireDead(t, refs[0], storage.DeadReasonExpired, 0)
	e.requireDead(t, refs[2], storage.DeadReasonExpired, 0)
}

func expireDelayed(t *testing.T, e *env) {
	ref := e.enqueueOne(t, delay(time.Hour), expires(e.now.Add(time.Minute)))
	e.advance(t, time.Minute)
	require.Equal(t, 1, e.sweep(t, ref).Expired, "a delayed message can expire")
	e.requireDead(t, ref, storage.DeadReasonExpired, 0)
	// This message's delay ends, and then the message expires, before any Claim call sees it.
	ref = e.enqueueOne(t, delay(time.Second), expires(e.now.Add(time.Minute)))
	e.advance(t, time.Minute)
	require.Empty(t, e.claimN(t, 10))
	require.Equal(t, 1, e.sweep(t, ref).Expired)
	e.requireDead(t, ref, storage.DeadReasonExpired, 0)
}

func expireTick(t *testing.T, e *env) {
	at := e.now.Add(time.Minute)
	refs := e.enqueueN(t, 2, expires(at))
	e.advanceTo(t, at.Add(-e.tick))
	e.requireUnchanged(t, func() { e.sweep(t, refs...) })
	c := e.claimN(t, 1)
	require.Equal(t, refs[:1], refsOf(c), "one tick earlier it is delivered")
	e.advanceTo(t, at)
	e.requireEmptyClaim(t)
	require.Equal(t, 1, e.sweep(t, refs...).Expired)
	e.requireDead(t, refs[1], storage.DeadReasonExpired, 0)
	e.complete(t, c[0])
}

func expireOutlived(t *testing.T, e *env) {
	e.sweepAll(t, 100) // clean up after earlier tests
	refs := e.enqueueN(t, 2, expires(e.now.Add(time.Second)))
	cs := e.claimN(t, 2)
	e.advance(t, 10*time.Second)
	e.requireUnchanged(t, func() {
		e.sweep(t, refs...)
		e.sweepAll(t, 100)
	})
	for _, c := range cs {
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, lease))[0].Status)
	}
	e.complete(t, cs[0])
	got := e.settle(t, settlement(cs[1], storage.ActionDeadLetter))[0]
	require.Equal(t, storage.ItemApplied, got.Status)
	require.Equal(t, storage.DeadReasonRejected, got.DeadReason)
}

func expireReclaim(t *testing.T, e *env) {
	at := e.clockNow(t).Add(shortLease)
	if !e.settable() {
		at = at.Add(time.Second) // leave time to claim before the message expires
	}
	ref := e.enqueueOne(t, expires(at))
	c := e.claimOneAs(t, "worker", 2*shortLease)
	e.waitClock(t, at)
	e.waitClock(t, c.Message.LeaseEnd)
	e.requireEmptyClaim(t)
	require.Equal(t, 1, e.sweep(t, ref).Expired)
	e.requireDead(t, ref, storage.DeadReasonExpired, 1)
	e.requireLost(t, c, storage.LostLeaseExpired)
}

func expireSettled(t *testing.T, e *env, a storage.Action) {
	t.Helper()
	at := e.now.Add(2 * time.Second)
	refs := e.enqueueN(t, 2, expires(at))
	cs := e.claimN(t, 2)
	e.advanceTo(t, at.Add(-e.tick))
	before := e.settle(t, settlement(cs[0], a))[0]
	require.Equal(t, storage.ItemApplied, before.Status)
	require.NotEqual(t, storage.OutcomeDead, before.Outcome, "not expired one tick earlier")
	require.Equal(t, storage.StatePending, e.get(t, refs[0]).State)
	e.advanceTo(t, at)
	s := settlement(cs[1], a)
	got := e.settle(t, s)[0]
	require.Equal(t, storage.ItemApplied, got.Status)
	require.Equal(t, storage.OutcomeDead, got.Outcome)
	require.Equal(t, storage.DeadReasonExpired, got.DeadReason)
	m := e.get(t, refs[1])
	require.Equal(t, storage.StateDead, m.State)
	require.Equal(t, storage.DeadReasonExpired, m.DeadReason)
	again := e.settle(t, s)[0]
	require.Equal(t, storage.ItemAlreadySettled, again.Status, "S5")
	require.Equal(t, recorded(got), recorded(again))
	other := e.settle(t, settlement(cs[1], storage.ActionComplete))[0]
	require.Equal(t, storage.ItemSettled, other.Status, "S6")
	require.Equal(t, storage.OutcomeDead, other.Outcome)
	require.Equal(t, 1, e.sweep(t, refs...).Expired, "the message requeued before expiry")
}

func expireRead(t *testing.T, e *env) {
	at := e.now.Add(time.Hour + 123*time.Millisecond)
	ref := e.enqueueOne(t, expires(at))
	sameTime(t, at, e.get(t, ref).ExpireTime, "pending")
	c := e.claimOne(t)
	sameTime(t, at, c.Message.ExpireTime, "claimed")
	e.complete(t, c)
	sameTime(t, at, e.get(t, ref).ExpireTime, "completed")
	ref = e.enqueueOne(t, expires(at))
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(e.claimOne(t), storage.ActionDeadLetter))[0].Status)
	sameTime(t, at, e.get(t, ref).ExpireTime, "dead")
	require.True(t, e.get(t, e.enqueueOne(t)).ExpireTime.IsZero(), "none")
}

func expireContent(t *testing.T, e *env) {
	ref := e.enqueue(t, e.message(idempotent("key", "content"), expires(e.now.Add(time.Hour))))[0]
	got := e.enqueueResult(t, e.message(idempotent("key", "content"), expires(e.now.Add(time.Minute))))[0]
	require.Equal(t, storage.EnqueueDuplicate, got.Status)
	require.Equal(t, ref, got.Ref)
	sameTime(t, e.now.Add(time.Hour), e.get(t, ref).ExpireTime, "the original expire time is kept")
}
