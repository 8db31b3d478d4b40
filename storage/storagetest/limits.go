package storagetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// limitTests covers the in-flight limit (L1) and the rate limit (L2).
func limitTests() []testCase {
	return []testCase{
		{name: "L1_claim_gets_remaining_capacity", clocks: bothClocks, run: inFlightRemaining},
		{name: "L1_claim_at_the_limit_writes_nothing", clocks: bothClocks, run: inFlightUnchanged},
		{name: "L1_every_outcome_frees_slot", clocks: settable, stage: stageMaintenance, run: inFlightEnds},
		{name: "L1_C3_lease_expiry_frees_slot", clocks: settable, run: inFlightExpires},
		{name: "L1_renewed_lease_keeps_slot", clocks: settable, run: inFlightRenewed},
		{name: "L1_E12_settling_message_keeps_slot", clocks: settable, run: inFlightSettling, needs: capMark},
		{name: "L1_existing_leases_count_toward_new_limit", clocks: bothClocks, run: inFlightSetLate},
		{name: "L1_limit_lowered_below_usage", clocks: settable, run: inFlightLowered},
		{name: "L1_limit_toggled", clocks: settable, run: inFlightToggled},
		{name: "L1_C14_replay_needs_no_slot", clocks: settable, run: inFlightReplay},
		{name: "L1_C15_unclaim_frees_slot", clocks: settable, run: inFlightUnclaimed},
		{name: "L1_limit_is_per_queue", clocks: settable, run: inFlightPerQueue},
		{name: "L1_uncommitted_renewal_keeps_slot", clocks: bothClocks, needs: capRowLocks, run: inFlightUncommitted},
		{name: "L1_slots_do_not_leak", clocks: settable, run: inFlightManyRounds},
		{name: "L1_max_in_flight_under_load", clocks: realClock, run: inFlightRace},
		{name: "L1_max_in_flight_set_under_load", clocks: realClock, run: inFlightSetUnderLoad, slow: true},
		{name: "L2_burst_then_steady_rate", clocks: settable, run: rateExact},
		{name: "L2_fractional_rate", clocks: settable, run: rateSlow},
		{name: "L2_C14_replay_costs_no_token", clocks: settable, run: rateReplay},
		{name: "L2_C15_unclaim_does_not_refund_token", clocks: settable, run: rateUnclaimed},
		{name: "L2_rate_change", clocks: settable, run: rateChanged},
		{name: "L2_throttled_claim_writes_nothing", clocks: settable, run: rateUnchanged},
		{name: "L1_L2_stricter_limit_applies", clocks: settable, run: bothLimits},
		{name: "L2_windows_under_load", clocks: realClock, run: rateRace, slow: true},
		{name: "L1_L2_paused_queue", clocks: settable, run: limitPaused},
	}
}

// withLimits returns a copy of e that uses a new queue with the given limits.
func (e *env) withLimits(t *testing.T, inFlight int32, rate float64) *env {
	t.Helper()
	s := settings()
	s.MaxInFlight, s.MaxClaimsPerSecond = inFlight, rate
	return e.withQueue(e.newQueue(t, s))
}

// setLimits updates the test queue's limits.
func (e *env) setLimits(t *testing.T, inFlight int32, rate float64) {
	t.Helper()
	s := e.queue.QueueSettings
	s.MaxInFlight, s.MaxClaimsPerSecond = inFlight, rate
	_, err := e.store.UpdateQueue(t.Context(), e.queue.Name, s, 0)
	require.NoError(t, err)
}

// claimLimited requests n messages. It asserts how many it receives and which queue limit, if any,
// ClaimResult.Limit reports.
func (e *env) claimLimited(t *testing.T, n, want int, limit storage.Limit) ([]storage.Claimed, storage.ClaimResult) {
	t.Helper()
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("worker", n, lease)}})
	require.Len(t, res.Calls[0].Messages, want)
	require.Equal(t, limit, res.Limit, "reported limit")
	if limit == storage.LimitNone {
		require.True(t, res.LimitEnd.IsZero())
	} else {
		require.False(t, res.More, "More must be false at a limit")
	}
	return res.Calls[0].Messages, res
}

func inFlightRemaining(t *testing.T, e *env) {
	e = e.withLimits(t, 5, 0)
	refs := e.enqueueN(t, 20)
	first, res := e.claimLimited(t, 2, 2, storage.LimitNone)
	require.True(t, res.More || len(res.Calls[0].Messages) == 2)
	rest, res := e.claimLimited(t, 100, 3, storage.LimitInFlight)
	require.Equal(t, refs[:5], append(refsOf(first), refsOf(rest)...), "claim order")
	if e.settable() {
		sameTime(t, e.now.Add(lease), res.LimitEnd, "the end of the first lease")
	}
	// The Claim requests in a batch share the remaining in-flight capacity in request order.
	e.complete(t, first[0])
	e.complete(t, rest[0])
	e.complete(t, rest[1])
	res = e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("a", 2, lease), call("b", 2, lease), call("c", 1, lease)}})
	require.Equal(t, refs[5:7], refsOf(res.Calls[0].Messages))
	require.Equal(t, refs[7:8], refsOf(res.Calls[1].Messages))
	require.Empty(t, res.Calls[2].Messages)
	require.Equal(t, storage.LimitInFlight, res.Limit)
	// The limit also applies on the other replica.
	e.withStore(e.replica).claimLimited(t, 1, 0, storage.LimitInFlight)
}

func inFlightUnchanged(t *testing.T, e *env) {
	e = e.withLimits(t, 2, 0)
	e.enqueueN(t, 5)
	done, _ := e.claimLimited(t, 1, 1, storage.LimitNone)
	e.claimLimited(t, 1, 1, storage.LimitNone)
	e.requireUnchanged(t, func() { e.claimLimited(t, 10, 0, storage.LimitInFlight) })
	// Free a slot and raise the limit so that the three remaining messages can be claimed.
	e.complete(t, done[0])
	got := e.claimOne(t)
	e.setLimits(t, 10, 0)
	rest := e.claimN(t, 10)
	require.Len(t, rest, 2)
	// A claim that finds no message writes nothing, even after a completion has freed capacity.
	e.complete(t, got)
	e.requireUnchanged(t, func() { e.claimLimited(t, 10, 0, storage.LimitNone) })
}

func inFlightEnds(t *testing.T, e *env) {
	for _, a := range actions {
		q := e.withLimits(t, 1, 0)
		q.enqueueN(t, 3)
		c := q.claimOne(t)
		q.claimLimited(t, 1, 0, storage.LimitInFlight)
		require.Equal(t, storage.ItemApplied, q.settle(t, settlement(c, a.action))[0].Status)
		q.claimLimited(t, 1, 1, storage.LimitNone)
		q.claimLimited(t, 1, 0, storage.LimitInFlight)
	}
	// A message that Sweep has dead-lettered does not count toward the in-flight limit. A claimed
	// message with a cancellation request still counts until its worker settles it.
	q := e.withLimits(t, 1, 0)
	q.enqueueOne(t, maxAttempts(1))
	q.enqueueN(t, 2)
	last := q.claimOne(t)
	q.advance(t, lease)
	res, err := q.store.Sweep(t.Context(), storage.SweepParams{Refs: []storage.Ref{last.Message.Ref}, Limit: 1})
	require.NoError(t, err)
	require.Equal(t, 1, res.Dead)
	c := q.claimOne(t)
	cancelled, err := q.store.Cancel(t.Context(), c.Message.Ref)
	require.NoError(t, err)
	require.Equal(t, storage.StateProcessing, cancelled.State)
	q.claimLimited(t, 1, 0, storage.LimitInFlight)
	require.Equal(t, storage.ItemApplied, q.settle(t, settlement(c, storage.ActionRelease))[0].Status)
	q.claimLimited(t, 1, 1, storage.LimitNone)
}

func inFlightExpires(t *testing.T, e *env) {
	e = e.withLimits(t, 2, 0)
	refs := e.enqueueN(t, 4)
	e.claimAs(t, "A", 1, 10*time.Second)
	e.claimAs(t, "A", 1, 20*time.Second)
	e.advance(t, 10*time.Second-e.tick)
	_, res := e.claimLimited(t, 1, 0, storage.LimitInFlight)
	sameTime(t, e.now.Add(e.tick), res.LimitEnd, "the end of the first lease")
	e.advance(t, e.tick)
	got, res := e.claimLimited(t, 5, 1, storage.LimitInFlight)
	require.Equal(t, refs[:1], refsOf(got), "C9: a first attempt keeps its place")
	sameTime(t, e.now.Add(10*time.Second), res.LimitEnd, "the end of the second lease")
	e.advance(t, 10*time.Second)
	got, _ = e.claimLimited(t, 5, 1, storage.LimitInFlight)
	require.Equal(t, refs[1:2], refsOf(got))
}

func inFlightRenewed(t *testing.T, e *env) {
	e = e.withLimits(t, 1, 0)
	e.enqueueN(t, 2)
	c := e.claimOneAs(t, "A", 10*time.Second)
	e.advance(t, 9*time.Second)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, 20*time.Second))[0].Status)
	e.advance(t, 2*time.Second)
	_, res := e.claimLimited(t, 1, 0, storage.LimitInFlight)
	sameTime(t, e.now.Add(18*time.Second), res.LimitEnd, "the end of the renewed lease")
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, time.Second))[0].Status)
	e.advance(t, time.Second)
	e.claimLimited(t, 1, 1, storage.LimitNone)
}

func inFlightSettling(t *testing.T, e *env) {
	e = e.withLimits(t, 1, 0)
	e.enqueueN(t, 2)
	c := e.claimOneAs(t, "A", 10*time.Second)
	e.in.Mark(t, c.Message.Ref, e.now)
	e.advance(t, time.Hour)
	e.claimLimited(t, 1, 0, storage.LimitInFlight)
	e.withStore(e.replica).claimLimited(t, 1, 0, storage.LimitInFlight)
}

func inFlightSetLate(t *testing.T, e *env) {
	refs := e.enqueueN(t, 10)
	before := e.claimN(t, 5)
	e.setLimits(t, 3, 0)
	e.claimLimited(t, 10, 0, storage.LimitInFlight)
	for i := range 3 {
		e.claimLimited(t, 10, 0, storage.LimitInFlight)
		e.complete(t, before[i])
	}
	got, _ := e.claimLimited(t, 10, 1, storage.LimitInFlight)
	require.Equal(t, refs[5:6], refsOf(got))
	e.setLimits(t, 0, 0)
	e.claimLimited(t, 2, 2, storage.LimitNone)
	// Leases granted while the queue had no in-flight limit count toward a limit that is set later.
	e.setLimits(t, 6, 0)
	e.claimLimited(t, 10, 1, storage.LimitInFlight)
	if e.settable() {
		// A backend may periodically search for leases granted before the in-flight limit was set.
		// Repeating the search must not count a lease twice.
		for range 3 {
			e.advance(t, 5*time.Second)
			require.Equal(t, storage.ItemApplied, e.renew(t, renewal(got[0], time.Minute))[0].Status)
			e.claimLimited(t, 10, 0, storage.LimitInFlight)
		}
		e.complete(t, got[0])
		e.claimLimited(t, 10, 1, storage.LimitInFlight)
	}
}

func inFlightLowered(t *testing.T, e *env) {
	e = e.withLimits(t, 10, 0)
	e.enqueueN(t, 20)
	held, _ := e.claimLimited(t, 10, 10, storage.LimitNone)
	e.setLimits(t, 3, 0)
	for i := range 7 {
		e.claimLimited(t, 1, 0, storage.LimitInFlight)
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(held[9], lease))[0].Status, "existing claims stay valid")
		e.complete(t, held[i])
	}
	e.claimLimited(t, 1, 0, storage.LimitInFlight)
	e.complete(t, held[7])
	e.claimLimited(t, 5, 1, storage.LimitInFlight)
	e.setLimits(t, 5, 0)
	e.claimLimited(t, 5, 2, storage.LimitInFlight)
}

func inFlightToggled(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 1000)
	e.enqueueN(t, 20)
	e.claimLimited(t, 4, 4, storage.LimitNone)
	e.setLimits(t, 5, 1000)
	e.claimLimited(t, 4, 1, storage.LimitInFlight)
	e.setLimits(t, 0, 1000)
	e.claimLimited(t, 4, 4, storage.LimitNone)
	e.setLimits(t, 10, 0)
	e.claimLimited(t, 4, 1, storage.LimitInFlight)
	e.setLimits(t, 0, 0)
	e.claimLimited(t, 4, 4, storage.LimitNone)
	e.withStore(e.replica).claimLimited(t, 1, 1, storage.LimitNone)
}

func inFlightReplay(t *testing.T, e *env) {
	e = e.withLimits(t, 3, 0)
	e.enqueueN(t, 10)
	first := e.claimWithID(t, "A", claimID(1), 2)
	require.Len(t, first.Messages, 2)
	full := e.claimWithID(t, "A", claimID(2), 5)
	require.Len(t, full.Messages, 1)
	again := e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages, again.Messages)
	require.Equal(t, storage.ClaimIDReused, e.claimWithID(t, "B", claimID(1), 2).Status)
	// Send one batch with a repeat of the first Claim request and two new requests.
	e.complete(t, full.Messages[0])
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		{Max: 2, Lease: lease, WorkerID: "A", ClaimID: claimID(1)},
		{Max: 5, Lease: lease, WorkerID: "A", ClaimID: claimID(3)},
		call("C", 1, lease),
	}})
	require.Equal(t, storage.ClaimReplayed, res.Calls[0].Status)
	require.Len(t, res.Calls[0].Messages, 2)
	require.Len(t, res.Calls[1].Messages, 1)
	require.Empty(t, res.Calls[2].Messages)
	require.Equal(t, storage.LimitInFlight, res.Limit)
}

func inFlightUnclaimed(t *testing.T, e *env) {
	e = e.withLimits(t, 2, 0)
	e.enqueueN(t, 3)
	got, _ := e.claimLimited(t, 2, 2, storage.LimitNone)
	require.Equal(t, 1, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(got[0])}))
	e.claimLimited(t, 2, 1, storage.LimitInFlight)
}

func inFlightPerQueue(t *testing.T, e *env) {
	one, two, free := e.withLimits(t, 1, 0), e.withLimits(t, 2, 0), e
	for _, q := range []*env{one, two, free} {
		q.enqueueN(t, 5)
	}
	one.claimLimited(t, 5, 1, storage.LimitInFlight)
	two.claimLimited(t, 5, 2, storage.LimitInFlight)
	free.claimLimited(t, 5, 5, storage.LimitNone)
}

func inFlightUncommitted(t *testing.T, e *env) {
	e = e.withLimits(t, 1, 0)
	e.enqueueN(t, 2)
	c := e.claimOneAs(t, "A", time.Second)
	release := e.in.LockRow(t, c.Message.Ref, LockAndExtend)
	e.waitClock(t, c.Message.LeaseEnd)
	for range 3 {
		e.claimLimited(t, 1, 0, storage.LimitInFlight)
	}
	release()
	e.claimLimited(t, 1, 0, storage.LimitInFlight)
	// Repeat with a session that locks the row but does not renew the lease. The expired lease
	// stops counting toward the in-flight limit once that session releases the lock.
	q := e.withLimits(t, 1, 0)
	q.enqueueN(t, 2)
	c = q.claimOneAs(t, "A", time.Second)
	release = q.in.LockRow(t, c.Message.Ref, LockOnly)
	q.waitClock(t, c.Message.LeaseEnd)
	q.claimLimited(t, 1, 0, storage.LimitInFlight)
	release()
	q.claimLimited(t, 1, 1, storage.LimitNone)
}

// inFlightManyRounds holds one long claim during hundreds of short ones, and checks that the
// backend's count of in-flight messages does not drift.
func inFlightManyRounds(t *testing.T, e *env) {
	e = e.withLimits(t, 3, 0)
	e.enqueueN(t, 500)
	long := e.claimOneAs(t, "A", maxLease)
	for i := range 600 {
		got := e.claimAs(t, "B", 5, 10*time.Second)
		require.Len(t, got, 2, "round %d", i)
		switch i % 3 {
		case 0:
			e.complete(t, got[0])
			require.Equal(t, storage.ItemApplied, e.settle(t, settlement(got[1], storage.ActionRetry))[0].Status)
		case 1:
			e.advance(t, 10*time.Second)
		default:
			require.Equal(t, 2, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(got...)}))
		}
		if i%100 == 99 {
			require.NoError(t, e.store.Maintain(t.Context()))
		}
	}
	e.complete(t, long)
	e.claimLimited(t, 5, 3, storage.LimitInFlight)
}

func rateExact(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 10)
	e.enqueueN(t, 200)
	_, res := e.claimLimited(t, 100, 10, storage.LimitRate)
	sameTime(t, e.now.Add(100*time.Millisecond), res.LimitEnd, "the next token")
	e.withStore(e.replica).claimLimited(t, 100, 0, storage.LimitRate)
	e.advance(t, 100*time.Millisecond-e.tick)
	_, res = e.claimLimited(t, 100, 0, storage.LimitRate)
	sameTime(t, e.now.Add(e.tick), res.LimitEnd, "the next token")
	e.advance(t, e.tick)
	e.claimLimited(t, 1, 1, storage.LimitNone)
	e.claimLimited(t, 1, 0, storage.LimitRate)
	e.advance(t, 250*time.Millisecond)
	e.claimLimited(t, 100, 2, storage.LimitRate)
	e.advance(t, 50*time.Millisecond)
	e.claimLimited(t, 100, 1, storage.LimitRate)
	e.advance(t, time.Hour)
	e.claimLimited(t, 4, 4, storage.LimitNone)
	e.withStore(e.replica).claimLimited(t, 3, 3, storage.LimitNone)
	e.claimLimited(t, 100, 3, storage.LimitRate)

	fast := e.withLimits(t, 0, 1000)
	fast.enqueueN(t, 1000)
	fast.enqueueN(t, 500)
	fast.claimLimited(t, 1000, 1000, storage.LimitNone)
	fast.advance(t, 40*time.Millisecond)
	fast.claimLimited(t, 1000, 40, storage.LimitRate)
}

func rateSlow(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 0.5)
	e.enqueueN(t, 5)
	_, res := e.claimLimited(t, 5, 1, storage.LimitRate)
	sameTime(t, e.now.Add(2*time.Second), res.LimitEnd, "the next token")
	e.advance(t, 2*time.Second-e.tick)
	e.claimLimited(t, 5, 0, storage.LimitRate)
	e.advance(t, e.tick)
	e.claimLimited(t, 5, 1, storage.LimitRate)
	e.advance(t, time.Hour)
	e.claimLimited(t, 5, 1, storage.LimitRate)
}

func rateReplay(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 2)
	e.enqueueN(t, 5)
	first := e.claimWithID(t, "A", claimID(1), 1)
	for range 5 {
		require.Equal(t, storage.ClaimReplayed, e.claimWithID(t, "A", claimID(1), 1).Status)
	}
	require.Len(t, e.claimWithID(t, "A", claimID(2), 5).Messages, 1)
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, first.Messages, again.Messages, "a replay works with an empty bucket")
}

func rateUnclaimed(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 2)
	e.enqueueN(t, 5)
	got, _ := e.claimLimited(t, 5, 2, storage.LimitRate)
	require.Equal(t, 2, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(got...)}))
	e.claimLimited(t, 5, 0, storage.LimitRate)
}

func rateChanged(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 0.01)
	e.enqueueN(t, 40)
	e.claimLimited(t, 5, 1, storage.LimitRate)
	e.setLimits(t, 0, 10)
	e.claimLimited(t, 40, 9, storage.LimitRate)
	e.setLimits(t, 0, 0.5)
	e.claimLimited(t, 40, 0, storage.LimitRate)
	e.advance(t, 2*time.Second)
	e.claimLimited(t, 40, 1, storage.LimitRate)
	e.setLimits(t, 0, 0)
	e.claimLimited(t, 20, 20, storage.LimitNone)
}

func rateUnchanged(t *testing.T, e *env) {
	e = e.withLimits(t, 0, 1)
	e.enqueueN(t, 5)
	e.claimLimited(t, 1, 1, storage.LimitNone)
	e.requireUnchanged(t, func() { e.claimLimited(t, 5, 0, storage.LimitRate) })
}

func bothLimits(t *testing.T, e *env) {
	e = e.withLimits(t, 3, 5)
	e.enqueueN(t, 20)
	got, _ := e.claimLimited(t, 10, 3, storage.LimitInFlight)
	for _, c := range got {
		e.complete(t, c)
	}
	got, res := e.claimLimited(t, 10, 2, storage.LimitRate)
	sameTime(t, e.now.Add(200*time.Millisecond), res.LimitEnd, "the next token")
	e.advance(t, time.Second)
	e.claimLimited(t, 10, 1, storage.LimitInFlight)
	e.complete(t, got[0])
	e.claimLimited(t, 10, 1, storage.LimitInFlight)
}

func limitPaused(t *testing.T, e *env) {
	e = e.withLimits(t, 3, 5)
	e.enqueueN(t, 5)
	_, err := e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	e.claimLimited(t, 5, 0, storage.LimitNone)
	_, err = e.store.SetPaused(t.Context(), e.queue.Name, false)
	require.NoError(t, err)
	e.claimLimited(t, 5, 3, storage.LimitInFlight)
}

// runLoad calls f repeatedly from n goroutines, split across both replicas, until ctx is done or f
// fails.
func (e *env) runLoad(ctx context.Context, t *testing.T, n int, f func(ctx context.Context, i int, s storage.Store) error) {
	t.Helper()
	failed := make(chan error, n)
	stores := []storage.Store{e.store, e.replica}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for i := range n {
		go func() {
			for ctx.Err() == nil {
				if err := f(context.WithoutCancel(ctx), i, stores[i%2]); err != nil {
					cancel()
					failed <- err
					return
				}
			}
			failed <- nil
		}()
	}
	for range n {
		require.NoError(t, <-failed)
	}
}
