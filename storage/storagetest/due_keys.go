package storagetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// dueKeysTests checks that SweepKeys finds its work without scanning, however many keys there are.
// The tests count calls.
func dueKeysTests() []testCase {
	return []testCase{
		{name: "G5_flood_is_parked_from_the_back", clocks: settable, run: dueFlood},
		{name: "G5_override_does_not_wait_for_other_groups", clocks: settable, run: dueOverride},
		{name: "G5_claimed_group_does_not_wait_for_other_groups", clocks: settable, run: dueClaimedFirst},
		{name: "G5_changed_queues_take_turns", clocks: settable, run: dueChangedQueues},
		{name: "G5_second_change_starts_again", clocks: settable, run: dueSecondChange},
		{name: "G6_woken_queues_take_turns", clocks: settable, run: dueWokenQueues},
		{name: "G6_woken_keys_are_done_without_a_pause", clocks: settable, run: dueWithoutPause},
		{name: "G6_groups_without_workers_are_not_due", clocks: settable, run: dueWithoutWorkers},
		{name: "keys_without_messages_are_not_due", clocks: settable, run: dueEmptyKeys},
		{name: "O9_locked_message_is_handed_over", clocks: settable, run: dueLockedMessage, needs: capRowLocks},
		{name: "O9_locked_messages_do_not_keep_the_sweep_busy", clocks: settable, run: dueManyLocked, needs: capRowLocks},
		{name: "O7_R1_redriven_message_follows_a_shortened_lease", clocks: settable, run: dueShortenedLease, stage: stageOperator},
		{name: "F3_retention_does_not_release_a_held_callback", clocks: settable, run: dueHeldCallback},
	}
}

// A backlog of manyGroups takes 20 calls of SweepKeys with the limit fewKeys.
const manyGroups, fewKeys = 80, 4

func (e *env) noteClaimed(res storage.ClaimResult) {
	for _, call := range res.Calls {
		for _, c := range call.Messages {
			if m := c.Message; m.InGroup() {
				e.claimed.Store(storage.GroupRef{QueueID: m.Ref.QueueID, Name: m.GroupKey}, true)
			}
		}
	}
}

// sweepStep calls SweepKeys once, without a scan. Like the server, it reports the claimed groups.
func (e *env) sweepStep(t *testing.T, limit int) storage.SweepKeysResult {
	t.Helper()
	p := storage.SweepKeysParams{Limit: limit, SkipScan: true}
	for g := range e.claimed.Range {
		p.Claimed = append(p.Claimed, g.(storage.GroupRef)) //nolint:forcetypeassert // See noteClaimed.
		e.claimed.Delete(g)
	}
	res, err := e.store.SweepKeys(t.Context(), p)
	require.NoError(t, err, "sweep keys")
	e.checkNow(t, res.Now)
	for _, g := range res.Retry {
		e.claimed.Store(g, true)
	}
	return res
}

// sweepDue calls sweepStep while it reports more work, and returns the queues that became ready.
func (e *env) sweepDue(t *testing.T) (ready []int64) {
	t.Helper()
	for range 100 {
		res := e.sweepStep(t, 100)
		ready = core.Union(ready, res.Ready...)
		if !res.More {
			return ready
		}
	}
	t.Fatal("SweepKeys keeps reporting more work")
	return nil
}

// requireSoonReady asserts that one of the next few small calls makes a message of the queue ready.
func (e *env) requireSoonReady(t *testing.T) {
	t.Helper()
	for range 3 {
		if slices.Contains(e.sweepStep(t, fewKeys).Ready, e.queue.ID) {
			return
		}
	}
	t.Fatal("the queue is waiting for the work of another")
}

// enqueueGroups enqueues n members in each of manyGroups groups, whose names sort before "z".
func (e *env) enqueueGroups(t *testing.T, n int, mods ...func(*storage.NewMessage)) {
	t.Helper()
	ms := make([]storage.NewMessage, n*manyGroups)
	for i := range ms {
		ms[i] = e.message(mods...)
		ms[i].GroupKey = fmt.Sprintf("group %03d", i%manyGroups)
	}
	e.enqueue(t, ms...)
}

func (e *env) requireParked(t *testing.T, want int) {
	t.Helper()
	groups, err := e.store.LargestGroups(t.Context(), e.queue.ID, 2*manyGroups)
	require.NoError(t, err)
	parked := 0
	for _, g := range groups {
		parked += int(g.Waiting)
	}
	require.Equal(t, want, parked, "parked members")
}

func dueFlood(t *testing.T, e *env) {
	e.sweepDue(t) // clean up after earlier tests
	refs := slices.Concat(e.enqueueN(t, core.MaxMoved, grouped("a")), e.enqueueN(t, 100, grouped("a")))
	e.limitGroups(t, 2, 0)
	// The replica that changed the settings may have been killed.
	other := e.withStore(e.replica)
	require.True(t, other.sweepStep(t, 100).More)
	held := e.claimN(t, 3)
	require.Equal(t, refs[:3], refsOf(held), "the oldest members run while the rest are parked")
	other.sweepDue(t)
	e.requireParked(t, len(refs)-3)
	e.complete(t, held[0])
	e.complete(t, held[1])
	e.claimExactly(t, refs[3])

	e.limitGroups(t, 0, 0)
	other.sweepDue(t)
	e.requireParked(t, 0)
	e.claimExactly(t, refs[4:104]...)
}

func dueOverride(t *testing.T, e *env) {
	e.enqueueGroups(t, 1)
	e.enqueueN(t, 3, grouped("z"))
	e.sweepDue(t)
	for _, step := range []struct {
		overrides map[string]storage.GroupLimit
		parked    int
	}{{map[string]storage.GroupLimit{"z": {MaxInFlight: 1}}, 2}, {nil, 0}} {
		e.updateQueue(t, func(s *storage.QueueSettings) { s.GroupOverrides = storage.NewGroupOverrides(step.overrides) })
		require.False(t, e.sweepStep(t, fewKeys).More, "the other groups need no examination")
		e.requireParked(t, step.parked)
	}
}

func dueClaimedFirst(t *testing.T, e *env) {
	e.enqueueN(t, 3, grouped("z"))
	e.enqueueGroups(t, 3, priority(-1))
	e.sweepDue(t)
	e.limitGroups(t, 1, 0)
	require.Len(t, e.claimN(t, 1), 1)
	e.sweepStep(t, fewKeys)
	require.NotEqual(t, "z", e.claimOne(t).Message.GroupKey)
	e.sweepDue(t)
	e.requireParked(t, 2*manyGroups+2)
}

func dueChangedQueues(t *testing.T, e *env) {
	large := e.withQueue(e.newQueue(t, settings()))
	large.enqueueGroups(t, 2)
	e = e.withBlockOnDead(t)
	refs := e.seedDeadHead(t)
	e.sweepDue(t)
	large.limitGroups(t, 1, 0)
	e.setMode(t, storage.OrderingSkipDead)
	e.requireSoonReady(t)
	e.claimExactly(t, refs[1])
	e.sweepDue(t)
	large.requireParked(t, manyGroups)
}

func dueSecondChange(t *testing.T, e *env) {
	e.enqueueGroups(t, 3)
	e.sweepDue(t)
	e.limitGroups(t, 1, 0)
	require.True(t, e.sweepStep(t, fewKeys).More)
	e.limitGroups(t, 2, 0)
	e.sweepDue(t)
	e.requireParked(t, manyGroups)
}

func dueWokenQueues(t *testing.T, e *env) {
	large := e.withQueue(e.newQueue(t, settings()))
	large.limitGroups(t, 0, 1)
	large.enqueueGroups(t, 1, delay(3*time.Second))
	e.limitGroups(t, 0, 1)
	ref := e.enqueueOne(t, grouped("a"), delay(4*time.Second))
	e.sweepDue(t)
	e.advance(t, 4*time.Second)
	e.requireSoonReady(t)
	e.claimExactly(t, ref)
	e.sweepDue(t)
	require.Len(t, large.claimN(t, 2*manyGroups), manyGroups)
}

// sweepRound calls sweepStep while it reports more work, as time passes. It returns the number of
// calls, and gives up after 100.
func (e *env) sweepRound(t *testing.T, limit int) (calls int) {
	t.Helper()
	for more := true; more && calls < 100; calls++ {
		e.advance(t, e.tick)
		more = e.sweepStep(t, limit).More
	}
	return calls
}

func dueWithoutPause(t *testing.T, e *env) {
	e.limitGroups(t, 0, 1)
	e.enqueueGroups(t, 1, delay(3*time.Second))
	e.sweepDue(t)
	e.advance(t, 3*time.Second)
	e.sweepRound(t, manyGroups/5)
	require.Len(t, e.claimN(t, 2*manyGroups), manyGroups)
}

func dueWithoutWorkers(t *testing.T, e *env) {
	e.limitGroups(t, 0, 0.2)
	e.enqueueGroups(t, 2)
	for range 2 {
		e.advance(t, 10*time.Second)
		e.sweepDue(t)
	}
	e.requireParked(t, manyGroups)
	e.requireUnchanged(t, func() { require.False(t, e.sweepStep(t, fewKeys).More) })
}

func dueEmptyKeys(t *testing.T, e *env) {
	for _, a := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter} {
		e.sweepDue(t)
		e.enqueueOne(t, ordered("k"))
		e.settle(t, settlement(e.claimOne(t), a))
		e.advance(t, e.tick)
		e.requireUnchanged(t, func() { require.False(t, e.sweepStep(t, 1).More, "a key is due") })
	}
}

func dueLockedMessage(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.sweepDue(t)
	for i, next := range []struct {
		first, second func(*storage.NewMessage)
		result        []byte // a completion without one takes a faster path on some engines
	}{
		{ordered("a"), ordered("a"), nil},
		{ordered("b"), ordered("b"), []byte("result")},
		{grouped("c"), grouped("c"), nil},
		{e.member("d"), after("d"), nil},
	} {
		refs := e.enqueue(t, e.message(next.first), e.message(next.second))
		s := settlement(e.claimExactly(t, refs[0])[0], storage.ActionComplete)
		s.Result = next.result
		release := e.in.LockRow(t, refs[1], LockOnly)
		e.settle(t, s)
		e.sweepDue(t)
		require.True(t, e.get(t, refs[1]).Blocked, "case %d", i)
		release()
		require.Contains(t, e.withStore(e.replica).sweepDue(t), e.queue.ID, "case %d", i)
		e.complete(t, e.claimExactly(t, refs[1])[0])
	}
}

// dueManyLocked locks the next message of as many keys as one call reads.
func dueManyLocked(t *testing.T, e *env) {
	e.sweepDue(t) // clean up after earlier tests
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("b")), e.message(ordered("a")), e.message(ordered("b")))
	var releases []func()
	for i, c := range e.claimExactly(t, refs[:2]...) {
		releases = append(releases, e.in.LockRow(t, refs[2+i], LockOnly))
		e.complete(t, c)
	}
	calls := e.sweepRound(t, len(releases))
	for _, release := range releases {
		release()
	}
	require.LessOrEqual(t, calls, 3)
	e.sweepDue(t)
	e.claimSet(t, refs[2:]...)
}

func dueShortenedLease(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(ordered("k")), e.message(ordered("k")))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	head := e.claimExactly(t, refs[1])[0]
	e.redrive(t, 1, storage.RedriveParams{})
	e.renew(t, renewal(head, 2*time.Second))
	e.advance(t, time.Second)
	require.NotContains(t, e.sweepDue(t), e.queue.ID, "the head's lease is live")
	e.advance(t, time.Second)
	require.Contains(t, e.sweepDue(t), e.queue.ID)
	e.claimExactly(t, refs[0])
}

func dueHeldCallback(t *testing.T, e *env) {
	e.updateQueue(t, func(s *storage.QueueSettings) { s.DeadRetention = time.Hour })
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a"), requireSuccess))
	e.settle(t, settlement(e.claimExactly(t, refs[0])[0], storage.ActionDeadLetter))
	e.advance(t, 2*time.Hour)
	e.sweepDue(t)
	e.requireEmptyClaim(t)
	e.retainAll(t)
	e.requireGone(t, refs[0])
	e.sweepDue(t)
	e.requireEmptyClaim(t)
}
