package storagetest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// groupTests covers the admission of a group's members (G1 to G5, G7).
func groupTests() []testCase {
	return []testCase{
		{name: "G1_D5_limit_holds_across_replicas", clocks: bothClocks, run: groupLimitHolds},
		{name: "G1_without_a_limit_all_are_admitted", clocks: settable, run: groupUnlimited},
		{name: "G1_overrides", clocks: settable, run: groupOverrides},
		{name: "G1_E8_E11_names", clocks: settable, run: groupNames},
		{name: "G1_S10_follow_ups_wait_for_a_slot", clocks: settable, run: groupFollowUps},
		{name: "G1_one_call_frees_slots_of_several_groups", clocks: settable, run: groupSeveralSlots},
		{name: "G2_second_tenant_is_among_the_next_ten", clocks: bothClocks, run: groupFairness},
		{name: "G2_priority_decides_admission", clocks: settable, run: groupPriority},
		{name: "G2_returned_member_goes_to_the_back", clocks: settable, run: groupReturns},
		{name: "G3_delayed_member_has_no_slot", clocks: settable, run: groupDelayed},
		{name: "G3_retrying_member_has_no_slot", clocks: settable, run: groupRetrying},
		{name: "G3_C3_sweep_ends_an_expired_lease", clocks: settable, run: groupExpiredLease},
		{name: "G3_C15_unclaimed_member_frees_its_slot", clocks: settable, run: groupUnclaim},
		{name: "G3_every_ending_frees_the_slot", clocks: settable, run: groupEndings},
		{name: "G3_member_without_a_slot_frees_none", clocks: settable, run: groupEndsWaiting},
		{name: "G3_redriven_member_waits", clocks: settable, run: groupRedrive},
		{name: "G3_rescheduled_member_gives_up_its_slot", clocks: settable, run: groupReschedule},
		{name: "G4_default_group", clocks: settable, run: groupDefault},
		{name: "G4_O5_only_the_head_of_a_key_competes", clocks: settable, run: groupHeads},
		{name: "G4_O6_key_spans_groups", clocks: settable, run: groupKeySpansGroups},
		{name: "G4_O7_displaced_head_frees_its_slot", clocks: settable, run: groupDisplacedHead},
		{name: "G5_changed_limit_applies_to_the_backlog", clocks: settable, run: groupLimitChanges},
		{name: "G7_paused_group_delivers_nothing", clocks: settable, run: groupPaused},
		{name: "G1_groups_are_inspected", clocks: settable, run: groupInspect},
		{name: "G1_G4_E12_transactional_members", clocks: settable, run: groupIngest, stage: stageClientTx, needs: capEnqueueTx},
		{name: "G3_E12_transactional_settlement_frees_the_slot", clocks: settable, run: groupMarks, stage: stageClientTx, needs: capClientTx},
	}
}

func grouped(name string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.GroupKey = name }
}

// updateQueue changes the test queue's settings, and checks that they are stored.
func (e *env) updateQueue(t *testing.T, change func(*storage.QueueSettings)) {
	t.Helper()
	s := e.queue.QueueSettings
	change(&s)
	_, err := e.store.UpdateQueue(t.Context(), e.queue.Name, s, 0)
	require.NoError(t, err)
	e.queue, err = e.store.GetQueue(t.Context(), e.queue.Name)
	require.NoError(t, err)
	require.Equal(t, s, e.queue.QueueSettings)
}

func (e *env) limitGroups(t *testing.T, inFlight int32, rate float64) {
	t.Helper()
	e.updateQueue(t, func(s *storage.QueueSettings) {
		s.PerGroup = storage.GroupLimit{MaxInFlight: inFlight, MaxClaimsPerSecond: rate}
	})
}

// overrideGroup makes limit the test queue's only override, or removes all if it is zero.
func (e *env) overrideGroup(t *testing.T, name string, limit storage.GroupLimit) {
	t.Helper()
	overrides := map[string]storage.GroupLimit{}
	if limit != (storage.GroupLimit{}) {
		overrides[name] = limit
	}
	e.updateQueue(t, func(s *storage.QueueSettings) { s.GroupOverrides = storage.NewGroupOverrides(overrides) })
}

// elapse advances the clock while the key sweep runs, as it does in a server.
func (e *env) elapse(t *testing.T, d time.Duration) {
	t.Helper()
	e.sweepDue(t)
	e.advance(t, d)
	e.sweepDue(t)
}

// claimSet is like claimExactly, in any order.
func (e *env) claimSet(t *testing.T, want ...storage.Ref) []storage.Claimed {
	t.Helper()
	got := e.claimN(t, 100)
	require.ElementsMatch(t, want, refsOf(got), "claimed messages")
	return got
}

func retryAfter(c storage.Claimed, d time.Duration) storage.Settlement {
	s := settlement(c, storage.ActionRetry)
	s.Delay = d
	return s
}

func groupLimitHolds(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	stores := []*env{e, e.withStore(e.replica)}
	refs := append(e.enqueueN(t, 3, grouped("a")), stores[1].enqueueN(t, 3, grouped("a"))...)
	held := e.claimExactly(t, refs[:2]...)
	for i, ref := range refs[2:] {
		stores[i%2].requireEmptyClaim(t)
		// A completion without a result takes a faster path on some engines.
		s := settlement(held[i], storage.ActionComplete)
		if i < 2 {
			s.Result = nil
		}
		require.True(t, stores[i%2].settleReady(t, s))
		held = append(held, stores[(i+1)%2].claimExactly(t, ref)...)
	}
}

func groupUnlimited(t *testing.T, e *env) {
	refs := e.enqueueN(t, 30, grouped("a"))
	late := e.enqueueOne(t, grouped("a"), delay(time.Second))
	got := e.claimExactly(t, refs...)
	e.settle(t, retryAfter(got[0], 0))
	e.claimExactly(t, refs[0])
	e.elapse(t, time.Second)
	e.claimExactly(t, late)
}

func groupOverrides(t *testing.T, e *env) {
	const name = `große "Firma" <1>`
	e.updateQueue(t, func(s *storage.QueueSettings) {
		s.PerGroup.MaxInFlight = 2
		s.GroupOverrides = storage.NewGroupOverrides(map[string]storage.GroupLimit{name: {MaxInFlight: 3}, "small": {MaxInFlight: 1}})
	})
	e.claimSet(t, slices.Concat(
		e.enqueueN(t, 5, grouped(name))[:3], e.enqueueN(t, 5, grouped("small"))[:1], e.enqueueN(t, 5, grouped("Small"))[:2])...)
}

func groupNames(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	names := []string{"a", "A", "a ", storage.GroupPrefix + "a", strings.Repeat("é", 127) + "x"}
	want := []storage.Ref{e.enqueueOne(t, ordered("a"))}
	for _, name := range names {
		want = append(want, e.enqueueN(t, 2, grouped(name))[0])
	}
	for i, c := range e.claimExactly(t, want...)[1:] {
		e.settle(t, settlement(c, []storage.Action{storage.ActionComplete, storage.ActionDeadLetter}[i%2]))
		for _, m := range []storage.Message{c.Message, e.get(t, c.Message.Ref)} {
			require.Equal(t, names[i], m.GroupKey)
			require.Empty(t, m.OrderingKey)
		}
	}
	require.Len(t, e.list(t, storage.ListMessagesParams{GroupKey: "a", Limit: 10}), 2)
	require.Len(t, e.list(t, storage.ListMessagesParams{OrderingKey: "a", Limit: 10}), 1)
}

func groupFollowUps(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.enqueueOne(t, grouped("a"))
	refs, _ := e.completeWith(t, e.claimOne(t), e.message(grouped("a")), e.message(grouped("a")), e.message(grouped("b")))
	e.claimSet(t, refs[0], refs[2])
}

func groupFairness(t *testing.T, e *env) {
	e.limitGroups(t, 8, 0)
	e.enqueueN(t, 200, grouped("flood"))
	if e.settable() {
		e.advance(t, time.Second)
	}
	first := e.enqueueN(t, 10, grouped("second"))[0]
	for range 10 {
		if e.settable() {
			e.advance(t, time.Second)
		}
		c := e.claimOne(t)
		if c.Message.Ref == first {
			return
		}
		e.complete(t, c)
	}
	t.Fatal("the second group's first message was not among the next 10 deliveries")
}

func groupSeveralSlots(t *testing.T, e *env) {
	e.limitGroups(t, 20, 0)
	a := e.enqueueN(t, 30, grouped("a"))
	b := e.enqueueN(t, 30, grouped("b"))
	held := e.claimExactly(t, slices.Concat(a[:20], b[:20])...)
	e.advance(t, time.Second)
	bystander := e.liveRow(t, a[19])
	e.settle(t,
		settlement(held[0], storage.ActionComplete), settlement(held[20], storage.ActionDeadLetter),
		settlement(held[1], storage.ActionRelease), retryAfter(held[21], 0), settlement(held[2], storage.ActionComplete))
	require.Equal(t, bystander, e.liveRow(t, a[19]))
	e.claimSet(t, slices.Concat(a[20:23], b[20:22])...)

	// A repeated settlement frees nothing.
	e.settle(t, settlement(held[0], storage.ActionComplete), settlement(held[1], storage.ActionRelease))
	e.requireEmptyClaim(t)
}

func groupPriority(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	refs := e.enqueue(t, e.message(grouped("a")), e.message(grouped("a"), priority(1)), e.message(grouped("a"), priority(9)))
	held := e.claimExactly(t, refs[2], refs[1])
	later := e.enqueueOne(t, grouped("a"), priority(5), delay(time.Second))
	e.advance(t, time.Second)
	urgent := e.enqueueOne(t, grouped("a"), priority(7))
	c := held[0]
	for _, ref := range []storage.Ref{urgent, later, refs[0]} {
		e.complete(t, c)
		c = e.claimExactly(t, ref)[0]
	}
}

// returns lists the ways in which a claimed message becomes pending, with a new ready time.
func returns() []func(*testing.T, *env, storage.Claimed) {
	return []func(*testing.T, *env, storage.Claimed){
		func(t *testing.T, e *env, c storage.Claimed) { require.True(t, e.settleReady(t, retryAfter(c, 0))) },
		func(t *testing.T, e *env, c storage.Claimed) {
			require.True(t, e.settleReady(t, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionRelease}))
		},
		func(t *testing.T, e *env, c storage.Claimed) { require.True(t, e.mustRevoke(t, c, true).Ready) },
		func(t *testing.T, e *env, c storage.Claimed) {
			e.advanceTo(t, c.Message.LeaseEnd)
			require.Contains(t, e.sweep(t, c.Message.Ref).Ready, e.queue.ID)
		},
	}
}

func groupReturns(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	for _, giveBack := range returns() {
		refs := e.enqueueN(t, 3, grouped("a"))
		c := e.claimExactly(t, refs[0])[0]
		e.advance(t, time.Second)
		giveBack(t, e, c)
		require.True(t, e.get(t, refs[0]).Blocked)
		for _, ref := range []storage.Ref{refs[1], refs[2], refs[0]} {
			e.complete(t, e.claimExactly(t, ref)[0])
		}
	}
}

func groupDelayed(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	late := e.enqueueOne(t, grouped("a"), delay(3*time.Second))
	soon := e.enqueueOne(t, grouped("a"), delay(time.Second))
	require.False(t, e.get(t, soon).Blocked, "a member that is not due waits for no slot")
	e.complete(t, e.claimExactly(t, e.enqueueOne(t, grouped("a")))[0])
	wake := e.sweepStep(t, 100).NextWake
	require.NotZero(t, wake)
	require.False(t, wake.After(e.now.Add(time.Second)), "the key sweep would sleep past the delay")
	e.elapse(t, time.Second-e.tick)
	e.requireEmptyClaim(t)
	e.advance(t, e.tick)
	require.Contains(t, e.sweepDue(t), e.queue.ID)
	e.complete(t, e.claimExactly(t, soon)[0])
	e.elapse(t, time.Second)
	e.requireEmptyClaim(t)
	e.elapse(t, time.Second)
	e.claimExactly(t, late)
}

func groupRetrying(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueueN(t, 3, grouped("a"))
	require.True(t, e.settleReady(t, retryAfter(e.claimOne(t), time.Second)))
	require.True(t, e.settleReady(t, settlement(e.claimExactly(t, refs[1])[0], storage.ActionRelease)))
	c := e.claimExactly(t, refs[2])[0]
	e.advance(t, 3*time.Second)
	e.requireEmptyClaim(t)
	e.complete(t, c)
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.claimExactly(t, refs[1])
}

func groupExpiredLease(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	ref := e.enqueueOne(t, grouped("a"))
	c := e.claimOne(t)
	end := e.renew(t, renewal(c, 2*lease))[0].LeaseEnd
	e.advanceTo(t, end.Add(-e.tick))
	require.Empty(t, e.sweep(t, ref).Swept)
	e.advanceTo(t, end)
	e.requireEmptyClaim(t)
	for _, first := range e.probe(t) {
		require.False(t, first.Found, "the probe found a lease that no claim takes")
	}

	res, err := e.replica.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Contains(t, res.Swept, storage.SweptMessage{Ref: ref, Requeued: true, LeaseExpired: true, WorkerID: "worker"})
	require.Contains(t, res.Ready, e.queue.ID)
	m := e.get(t, ref)
	require.Equal(t, storage.StatePending, m.State)
	require.Len(t, m.FailedAttempts, 1)
	require.Equal(t, storage.AttemptLeaseExpired, m.FailedAttempts[0].Outcome)
	sameTime(t, end, m.FailedAttempts[0].EndTime, "end of the attempt")
	e.requireLost(t, c, storage.LostLeaseExpired)
	require.EqualValues(t, 2, e.claimExactly(t, ref)[0].Message.Attempt)
	require.Len(t, e.get(t, ref).FailedAttempts, 1, "the expiry is recorded once")
}

func groupUnclaim(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.enqueueN(t, 3, grouped("a"))
	for range 3 {
		held := e.claimN(t, 10)
		require.Len(t, held, 1)
		require.EqualValues(t, 1, held[0].Message.Attempt)
		require.Equal(t, 1, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(held...)}))
	}
}

// endings lists the ways in which a queue's one claimable message, which has one attempt, can end.
func endings() []func(*testing.T, *env, storage.Ref) {
	settle := func(a storage.Action) func(*testing.T, *env, storage.Ref) {
		return func(t *testing.T, e *env, ref storage.Ref) {
			require.True(t, e.settleReady(t, settlement(e.claimExactly(t, ref)[0], a)))
		}
	}
	return []func(*testing.T, *env, storage.Ref){
		settle(storage.ActionComplete), settle(storage.ActionDeadLetter), settle(storage.ActionRetry),
		func(t *testing.T, e *env, ref storage.Ref) { e.cancel(t, ref) },
		func(t *testing.T, e *env, ref storage.Ref) { e.mustRevoke(t, e.claimExactly(t, ref)[0], false) },
		func(t *testing.T, e *env, ref storage.Ref) {
			e.advanceTo(t, e.claimExactly(t, ref)[0].Message.LeaseEnd)
			require.Contains(t, e.sweep(t, ref).Ready, e.queue.ID)
		},
		func(t *testing.T, e *env, ref storage.Ref) {
			e.purge(t, 1, storage.ListMessagesParams{Refs: []storage.Ref{ref}})
		},
	}
}

func groupEndings(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.updateQueue(t, func(s *storage.QueueSettings) { s.Ordering = storage.OrderingBlockOnDead })
	refs := e.enqueueN(t, len(endings())+2, grouped("a"), maxAttempts(1))
	for i, end := range endings() {
		end(t, e, refs[i])
	}
	e.claimExactly(t, refs[len(endings())])
}

func groupEndsWaiting(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	member := e.message(grouped("a"))
	refs := e.enqueue(t, member, member, member, e.message(grouped("a"), expires(e.now.Add(time.Second))),
		e.message(grouped("a"), delay(time.Hour)), member)
	c := e.claimExactly(t, refs[0])[0]
	e.cancel(t, refs[1])
	e.purge(t, 1, filterRefs(refs[2]))
	e.advance(t, time.Second)
	require.Equal(t, 1, e.sweep(t, refs[3]).Expired)
	e.cancel(t, refs[4])
	e.requireEmptyClaim(t)
	e.complete(t, c)
	e.claimExactly(t, refs[5])
}

func groupRedrive(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueueN(t, 2, grouped("a"))
	e.settle(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
	c := e.claimExactly(t, refs[1])[0]
	e.redrive(t, 1, storage.RedriveParams{Messages: e.seen(t, storage.ListMessagesParams{GroupKey: "a"})})
	e.requireEmptyClaim(t)
	e.complete(t, c)
	require.Equal(t, "a", e.claimExactly(t, refs[0])[0].Message.GroupKey)
}

func groupReschedule(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueueN(t, 2, grouped("a"))
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, storage.ListMessagesParams{Refs: refs[:1]}), ReadyTime: e.clockNow(t).Add(time.Hour)})
	c := e.claimExactly(t, refs[1])[0]
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filterRefs(refs[0]))})
	e.requireEmptyClaim(t)
	e.complete(t, c)
	e.claimExactly(t, refs[0])
}

func groupDefault(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	join := func(m *storage.NewMessage) { m.DefaultGroup = true }
	plain := e.enqueueN(t, 2, join)
	got := e.claimExactly(t, plain[0], e.enqueueOne(t, ordered("k")), e.enqueueOne(t, join, grouped("a")))
	require.Empty(t, got[0].Message.GroupKey+got[0].Message.OrderingKey)
	require.True(t, got[0].Message.DefaultGroup)
	require.False(t, got[2].Message.DefaultGroup)
	e.complete(t, got[0])
	e.claimExactly(t, plain[1])
}

func groupHeads(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	k := e.enqueueN(t, 3, grouped("a"), ordered("k"))
	l := e.enqueueN(t, 2, grouped("a"), ordered("l"))
	m := e.enqueueN(t, 2, grouped("a"), ordered("m"))
	held := e.claimExactly(t, k[0], l[0])
	require.Equal(t, [2]string{"a", "k"}, [2]string{held[0].Message.GroupKey, held[0].Message.OrderingKey})
	require.Len(t, e.list(t, storage.ListMessagesParams{GroupKey: "a", OrderingKey: "l", Limit: 10}), 2)

	// The next message of a key waits behind the head that was waiting already.
	e.advance(t, time.Second)
	e.completeHead(t, held[0])
	c := e.claimExactly(t, m[0])[0]
	// A retrying head keeps its key, but not its slot.
	e.settle(t, retryAfter(held[1], time.Minute))
	e.claimExactly(t, k[1])
	e.settle(t, retryAfter(c, time.Minute))
	e.requireEmptyClaim(t)
	// The key advances when a head without a slot ends.
	e.cancel(t, l[0])
	e.claimExactly(t, l[1])
}

func groupKeySpansGroups(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	busy := e.claimExactly(t, e.enqueueOne(t, grouped("b")))[0]
	refs := e.enqueue(t, e.message(ordered("k")), e.message(ordered("k"), grouped("a")),
		e.message(ordered("k"), grouped("b")), e.message(ordered("k")))
	e.completeHead(t, e.claimExactly(t, refs[0])[0])
	e.complete(t, e.claimExactly(t, refs[1])[0])
	e.sweepKeys(t, 100)
	e.requireEmptyClaim(t)
	require.True(t, e.settleReady(t, settlement(busy, storage.ActionComplete)))
	e.completeHead(t, e.claimExactly(t, refs[2])[0])
	e.claimExactly(t, refs[3])
}

func groupDisplacedHead(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueue(t, e.message(ordered("k"), grouped("a")), e.message(ordered("k"), grouped("b")))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	other := e.enqueueOne(t, grouped("b"))
	e.redrive(t, 1, storage.RedriveParams{})
	for _, c := range e.claimSet(t, refs[0], other) {
		e.complete(t, c)
	}
	e.claimExactly(t, refs[1])
}

func groupPaused(t *testing.T, e *env) {
	a := e.enqueueN(t, 4, grouped("a"))
	held := e.claimN(t, 2)
	e.overrideGroup(t, "a", storage.GroupLimit{Paused: true})
	e.sweepDue(t)
	e.complete(t, held[0])
	e.settle(t, retryAfter(held[1], 0))
	late := e.enqueueOne(t, grouped("a"), delay(time.Second))
	e.elapse(t, time.Second)
	e.claimExactly(t, e.enqueueOne(t, grouped("b")))
	e.sweepKeys(t, 100)
	e.requireUnchanged(t, func() { e.sweepKeys(t, 100) })

	e.overrideGroup(t, "a", storage.GroupLimit{})
	require.Contains(t, e.sweepDue(t), e.queue.ID)
	e.claimSet(t, a[1], a[2], a[3], late)
}

func groupLimitChanges(t *testing.T, e *env) {
	refs := e.enqueueN(t, 20, grouped("a"))
	held := e.claimN(t, 3)
	e.limitGroups(t, 2, 0)
	e.sweepKeys(t, 100)
	e.requireUnchanged(t, func() { e.sweepKeys(t, 100) })
	e.complete(t, held[0])
	e.requireEmptyClaim(t)
	e.complete(t, held[1])
	e.claimExactly(t, refs[3])

	e.limitGroups(t, 5, 0)
	swept, _ := e.sweepKeys(t, 100)
	require.Contains(t, swept.Ready, e.queue.ID)
	e.claimExactly(t, refs[4:7]...)
	e.limitGroups(t, 0, 0)
	e.sweepKeys(t, 100)
	e.claimExactly(t, refs[7:]...)
}

func groupInspect(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	e.enqueueN(t, 3, grouped("b"))
	a := e.enqueueN(t, 5, grouped("a"))
	e.enqueueOne(t, grouped("c"), e.member("b"))
	callback := e.enqueueOne(t, after("b"))
	e.enqueueN(t, 9, ordered("k"))

	groups, err := e.store.LargestGroups(t.Context(), e.queue.ID, 2)
	require.NoError(t, err)
	require.Equal(t, []storage.GroupStats{{Name: "a", Admitted: 2, Waiting: 3}, {Name: "b", Admitted: 2, Waiting: 1}}, groups)
	for _, ref := range []storage.Ref{a[4], callback} {
		x, err := e.store.Explain(t.Context(), ref)
		require.NoError(t, err)
		require.True(t, x.Parked && x.Message.Blocked)
		require.Zero(t, x.Head)
	}
	sample, err := e.store.SampleQueue(t.Context(), storage.SampleParams{QueueID: e.queue.ID, Rows: 100, Keys: 100})
	require.NoError(t, err)
	require.Len(t, sample.Keys, 1, "groups are not reported as ordering keys")
	stats, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 3+1+1+8, stats.Blocked)
}

func groupIngest(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.commitRows(t, e.row("", "a1", grouped("a")), e.row("", "a2", grouped("a")), e.row("", "p1"), e.row("", "p2"))
	e.ingest(t)
	for _, want := range [][]string{{"a:a1", ":p1"}, {"a:a2", ":p2"}} {
		var got []string
		for _, c := range e.claimN(t, 10) {
			got = append(got, c.Message.GroupKey+":"+string(c.Message.Payload))
			e.complete(t, c)
		}
		require.ElementsMatch(t, want, got)
	}

	// A row can have both keys, and one with only an ordering key stays out of the default group.
	e.commitRows(t, e.row("k", "k", grouped("a")), e.row("l", "l", grouped("a")), e.row("m", "m"), e.row("n", "n"))
	require.Equal(t, "a", e.listIncoming(t, storage.IncomingFilter{})[0].GroupKey)
	e.ingest(t)
	require.Len(t, e.claimN(t, 10), 3)

	// The group and the batch are part of the content, and the default group is not (E3).
	for _, m := range []storage.NewMessage{
		e.row("", "1", grouped("a"), e.member("b")), e.row("", "2", after("b")), e.row("", "3"),
	} {
		m.IdempotencyKey, m.DefaultGroup = string(m.Payload), true
		m.ContentHash = storage.ContentHash(&m)
		e.enqueue(t, m)
		e.commitRows(t, m)
		require.Equal(t, 1, e.ingest(t).Duplicates, "message %s", m.Payload)
	}
}

func groupMarks(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueueN(t, 4, grouped("a"))
	for i, action := range []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter} {
		e.commitMark(t, settlement(e.claimExactly(t, refs[i])[0], action))
		e.finishMarks(t)
	}
	e.claimExactly(t, refs[3])
}
