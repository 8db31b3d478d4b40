package storagetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// orderingTests covers the basic guarantees of ordering keys (O1 to O6).
func orderingTests() []testCase {
	return []testCase{
		{name: "O1_one_live_lease_per_key", clocks: bothClocks, run: orderingOneLease},
		{name: "O1_D5_across_replicas", clocks: bothClocks, run: orderingTwoStores},
		{name: "O3_one_message_per_key_per_batch", clocks: bothClocks, run: orderingBatch},
		{name: "O3_C19_one_message_per_key_across_batched_calls", clocks: settable, run: orderingCalls},
		{name: "O4_keys_are_independent", clocks: settable, run: orderingIndependent},
		{name: "O4_empty_key_is_unordered", clocks: bothClocks, run: orderingEmptyKey},
		{name: "O4_same_key_in_two_queues", clocks: settable, run: orderingTwoQueues},
		{name: "O4_E11_keys_compare_by_bytes", clocks: settable, run: orderingBytes},
		{name: "O5_key_is_ordered_by_position", clocks: bothClocks, run: orderingPosition},
		{name: "O5_C9_key_has_priority_of_head", clocks: settable, run: orderingPriority},
		{name: "O6_delayed_head_holds_its_key", clocks: bothClocks, run: orderingDelayed},
		{name: "O6_C3_leased_head_holds_its_key", clocks: bothClocks, run: orderingLeased},
		{name: "O6_retried_head_holds_key", clocks: settable, run: func(t *testing.T, e *env) { orderingRequeued(t, e, storage.ActionRetry) }},
		{name: "O6_released_head_holds_key", clocks: settable, run: func(t *testing.T, e *env) { orderingRequeued(t, e, storage.ActionRelease) }},
		{name: "O6_promotion_keeps_remaining_delay", clocks: settable, run: orderingPromoted},
		{name: "O6_C2_promotion_delay_boundary", clocks: settable, run: orderingPromotedTick},
		{name: "E1_duplicate_does_not_occupy_key", clocks: bothClocks, run: orderingDuplicate},
		{name: "E3_E9_rejected_batch_does_not_occupy_key", clocks: settable, run: orderingRefused},
		{name: "E9_batch_of_keyed_and_unkeyed_messages", clocks: bothClocks, run: orderingMixed},
		{name: "E8_key_round_trips", clocks: settable, stage: stageMaintenance, run: orderingRead},
		{name: "R1_R4_renewal_keeps_the_head", clocks: settable, run: orderingRenewed},
	}
}

func orderingOneLease(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("a"))
	c := e.claimExactly(t, refs[0])
	for range 2 {
		e.requireEmptyClaim(t)
	}
	e.checkKeys(t)
	e.completeHead(t, c[0])
	c = e.claimExactly(t, refs[1])
	e.requireEmptyClaim(t)
	e.completeHead(t, c[0])
	c = e.claimExactly(t, refs[2])
	e.complete(t, c[0])
	e.requireEmptyClaim(t)
	// An ordering key can be used again after all of its messages have finished.
	last := e.enqueueN(t, 2, ordered("a"))
	require.Equal(t, last, e.drain(t))
}

func orderingTwoStores(t *testing.T, e *env) {
	stores := []*env{e, e.withStore(e.replica)}
	refs := e.enqueueN(t, 6, ordered("a"))
	for i, ref := range refs {
		c := stores[i%2].claimExactly(t, ref)
		stores[(i+1)%2].requireEmptyClaim(t)
		stores[i%2].complete(t, c[0])
	}
	for i := range 4 {
		refs[i] = stores[i%2].enqueueOne(t, ordered("b"))
	}
	require.Equal(t, refs[:4], stores[1].drain(t))
}

func orderingBatch(t *testing.T, e *env) {
	const keys, n = 4, 100
	var ms []storage.NewMessage
	for i := range n {
		ms = append(ms, e.message(ordered(fmt.Sprint("key ", i%keys))))
	}
	refs := e.enqueue(t, ms...)
	for i := 0; i < n; i += keys {
		cs := e.claimExactly(t, refs[i:i+keys]...)
		var items []storage.Settlement
		for _, c := range cs {
			s := settlement(c, storage.ActionComplete)
			s.Result = nil
			items = append(items, s)
		}
		require.Equal(t, i+keys < n, e.settleReady(t, items...))
	}
	e.requireEmptyClaim(t)
}

func orderingCalls(t *testing.T, e *env) {
	a, b := e.enqueueN(t, 5, ordered("a")), e.enqueueN(t, 5, ordered("b"))
	free := e.enqueueN(t, 3)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1, lease), call("B", 3, lease), call("C", 9, lease)}})
	require.Equal(t, []storage.Ref{a[0]}, refsOf(res.Calls[0].Messages))
	require.Equal(t, []storage.Ref{b[0], free[0], free[1]}, refsOf(res.Calls[1].Messages))
	require.Equal(t, []storage.Ref{free[2]}, refsOf(res.Calls[2].Messages))
	e.checkKeys(t)
}

func orderingIndependent(t *testing.T, e *env) {
	a, b := e.enqueueN(t, 3, ordered("a")), e.enqueueN(t, 3, ordered("b"))
	c := e.claimExactly(t, a[0], b[0])
	e.completeHead(t, c[1])
	c = append(c, e.claimExactly(t, b[1])...)
	e.completeHead(t, c[2])
	e.claimExactly(t, b[2])
	require.Equal(t, storage.StateProcessing, e.get(t, a[0]).State, "the other key must not change")
	e.checkKeys(t)
	require.Equal(t, append([]storage.Ref{a[1]}, a[2]), func() []storage.Ref {
		e.completeHead(t, c[0])
		order := e.drain(t)
		return slices.DeleteFunc(order, func(ref storage.Ref) bool { return ref == b[2] })
	}())
}

func orderingEmptyKey(t *testing.T, e *env) {
	refs := e.enqueueN(t, 5, ordered(""))
	e.claimExactly(t, refs...)
}

func orderingTwoQueues(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	refs := e.enqueue(t, e.message(ordered("a")), other.message(ordered("a")), e.message(ordered("a")), other.message(ordered("a")))
	c := e.claimExactly(t, refs[0])
	other.claimExactly(t, refs[1])
	e.completeHead(t, c[0])
	e.claimExactly(t, refs[2])
	other.requireEmptyClaim(t)
	e.checkKeys(t)
	other.checkKeys(t)
}

func orderingBytes(t *testing.T, e *env) {
	keys := []string{"a", "A", "a ", " a", "á", "a\u0301", "ａ", "ss", "ß", "%", "_", "'", "a\u200b"}
	var ms []storage.NewMessage
	for _, key := range keys {
		ms = append(ms, e.message(ordered(key)), e.message(ordered(key)))
	}
	refs := e.enqueue(t, ms...)
	for i, c := range e.claimN(t, 100) {
		require.Equal(t, refs[2*i], c.Message.Ref, "%q must be a distinct key", keys[i])
		require.Equal(t, keys[i], c.Message.OrderingKey)
	}
	e.checkKeys(t)
}

func orderingPosition(t *testing.T, e *env) {
	refs := e.enqueue(t,
		e.message(ordered("a"), priority(-5)),
		e.message(ordered("a"), priority(9)),
		e.message(ordered("a"), priority(2147483647)),
		e.message(ordered("a"), priority(-2147483648)),
		e.message(ordered("a"), priority(0)))
	for _, ref := range refs {
		c := e.claimExactly(t, ref)
		e.complete(t, c[0])
	}
	// Messages from separate Enqueue calls are also delivered in enqueue order, whatever their
	// priority.
	for i := range refs {
		refs[i] = e.enqueueOne(t, ordered("b"), priority(int32(i*i%3)))
	}
	require.Equal(t, refs, e.drain(t))
}

func orderingPriority(t *testing.T, e *env) {
	low := e.enqueue(t, e.message(ordered("low"), priority(1)), e.message(ordered("low"), priority(100)))
	high := e.enqueue(t, e.message(ordered("high"), priority(5)), e.message(ordered("high"), priority(-100)))
	free := e.enqueueOne(t, priority(3))
	e.advance(t, time.Second)
	cs := e.claimExactly(t, high[0], free, low[0])
	e.completeHead(t, cs[2])
	e.completeHead(t, cs[0])
	e.claimExactly(t, low[1], high[1])
}

func orderingDelayed(t *testing.T, e *env) {
	d := time.Second
	if !e.settable() {
		d = 3 * time.Second // the checks below are slow and must finish within the delay
	}
	head := e.enqueueOne(t, ordered("a"), delay(d))
	behind := e.enqueueOne(t, ordered("a"))
	free := e.enqueueOne(t)
	e.complete(t, e.claimExactly(t, free)[0])
	e.requireEmptyClaim(t)
	e.checkKeys(t)
	if e.settable() {
		res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1, lease)}})
		sameTime(t, e.get(t, head).ReadyTime, res.NextReady, "NextReady is the head's ready time")
	}
	e.waitClock(t, e.get(t, head).ReadyTime)
	c := e.claimExactly(t, head)
	e.requireEmptyClaim(t)
	e.completeHead(t, c[0])
	e.claimExactly(t, behind)
}

func orderingLeased(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2, ordered("a"))
	c, expire := e.claimExpirable(t, "A")
	require.Equal(t, refs[0], c.Message.Ref)
	e.requireEmptyClaim(t)
	if e.settable() {
		e.advanceTo(t, c.Message.LeaseEnd.Add(-e.tick))
		e.requireEmptyClaim(t)
	}
	expire()
	again := e.claimN(t, 10)
	require.Equal(t, refs[:1], refsOf(again), "the head must be redelivered before its successor")
	require.EqualValues(t, 2, again[0].Message.Attempt)
	e.requireLost(t, c, storage.LostSuperseded)
	e.checkKeys(t)
	e.completeHead(t, again[0])
	e.claimExactly(t, refs[1])
}

func orderingRequeued(t *testing.T, e *env, a storage.Action) {
	t.Helper()
	refs := e.enqueueN(t, 3, ordered("a"))
	free := e.enqueueOne(t)
	cs := e.claimExactly(t, refs[0], free)
	s := settlement(cs[0], a)
	e.settle(t, s)
	e.requireEmptyClaim(t)
	e.checkKeys(t)
	e.advance(t, s.Delay-e.tick)
	e.requireEmptyClaim(t)
	e.advance(t, e.tick)
	cs = e.claimExactly(t, refs[0])
	s = settlement(cs[0], a)
	s.Delay = 0
	e.settle(t, s)
	// The message also stays first in its ordering key if it is requeued without a delay.
	cs = e.claimExactly(t, refs[0])
	e.completeHead(t, cs[0])
	cs = e.claimExactly(t, refs[1])
	e.completeHead(t, cs[0])
	e.claimExactly(t, refs[2])
}

func orderingPromoted(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("a")), e.message(ordered("a"), delay(10*time.Second)), e.message(ordered("a"), delay(time.Second)))
	own := e.now.Add(10 * time.Second)
	c := e.claimExactly(t, refs[0])
	e.advance(t, time.Second)
	between := e.enqueueOne(t)
	e.advance(t, time.Second)
	e.completeHead(t, c[0])
	later := e.enqueueOne(t)
	sameTime(t, e.now, e.get(t, refs[1]).ReadyTime, "a past ready time becomes now")
	c = e.claimExactly(t, between, refs[1], later)
	e.settle(t, settlement(c[1], storage.ActionComplete))
	sameTime(t, own, e.get(t, refs[2]).ReadyTime, "a future ready time is kept")
	e.requireEmptyClaim(t)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1, lease)}})
	sameTime(t, own, res.NextReady, "NextReady")
	e.checkKeys(t)
	e.advance(t, 20*time.Second)
	c = e.claimExactly(t, refs[2])
	e.completeHead(t, c[0])
	sameTime(t, e.now, e.get(t, refs[3]).ReadyTime, "delay elapsed while parked")
	e.claimExactly(t, refs[3])
}

func orderingPromotedTick(t *testing.T, e *env) {
	for _, left := range []time.Duration{e.tick, 0} {
		key := fmt.Sprint("key ", left)
		refs := e.enqueue(t, e.message(ordered(key)), e.message(ordered(key), delay(time.Second)))
		at := e.now.Add(time.Second)
		c := e.claimExactly(t, refs[0])
		e.advanceTo(t, at.Add(-left))
		e.settle(t, settlement(c[0], storage.ActionComplete))
		if left > 0 {
			e.requireEmptyClaim(t)
		}
		e.advanceTo(t, at)
		e.complete(t, e.claimExactly(t, refs[1])[0])
	}
}

func orderingDuplicate(t *testing.T, e *env) {
	first := e.message(ordered("a"), idempotent("1", "content"))
	refs := e.enqueue(t, first, e.message(ordered("a")))
	c := e.claimExactly(t, refs[0])
	require.Equal(t, storage.EnqueueDuplicate, e.enqueueResult(t, first)[0].Status)
	e.completeHead(t, c[0])
	c = e.claimExactly(t, refs[1])
	require.Equal(t, storage.EnqueueDuplicate, e.enqueueResult(t, first)[0].Status, "duplicate of a completed message")
	e.complete(t, c[0])
	e.requireEmptyClaim(t)

	// A duplicate is not inserted, so it must not block the next message with its ordering key.
	// This holds whether the original was enqueued earlier or in the same batch.
	second := e.message(ordered("b"), idempotent("2", "content"))
	got := e.enqueueResult(t, first, e.message(ordered("a")), second, second, e.message(ordered("b")))
	require.Equal(t, []storage.EnqueueStatus{
		storage.EnqueueDuplicate, storage.EnqueueInserted, storage.EnqueueInserted, storage.EnqueueDuplicate, storage.EnqueueInserted,
	}, []storage.EnqueueStatus{got[0].Status, got[1].Status, got[2].Status, got[3].Status, got[4].Status})
	e.checkKeys(t)
	require.Equal(t, []storage.Ref{got[1].Ref, got[2].Ref, got[4].Ref}, e.drain(t))
}

func orderingRefused(t *testing.T, e *env) {
	e.enqueue(t, e.message(idempotent("key", "content")))
	e.complete(t, e.claimOne(t))
	got := e.enqueueResult(t, e.message(ordered("a")), e.message(ordered("a"), idempotent("key", "other")), e.message(ordered("b")))
	require.Equal(t, storage.EnqueueKeyReused, got[1].Status)
	e.requireEmptyClaim(t)
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("b")))
	e.claimExactly(t, refs...)
	e.checkKeys(t)
}

func orderingMixed(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	refs := e.enqueue(t,
		e.message(), e.message(ordered("a")), other.message(ordered("a")), e.message(ordered("b")), e.message(),
		e.message(ordered("a")), other.message(), e.message(ordered("b"), idempotent("key", "content")), e.message(idempotent("free", "content")))
	last := map[int64]int64{}
	for _, ref := range refs {
		require.Greater(t, ref.Position, last[ref.QueueID], "a queue's positions must increase within a batch")
		last[ref.QueueID] = ref.Position
	}
	// The messages have the same ready time, so they are claimed in enqueue order.
	cs := e.claimExactly(t, refs[0], refs[1], refs[3], refs[4], refs[8])
	other.claimExactly(t, refs[2], refs[6])
	var items []storage.Settlement
	for _, c := range cs {
		items = append(items, settlement(c, storage.ActionComplete))
	}
	require.True(t, e.settleReady(t, items...))
	e.claimExactly(t, refs[5], refs[7])
	e.checkKeys(t)
}

func orderingRead(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(ordered("a")), e.message(ordered("a")), e.message(ordered("b")), e.message())
	is := func(want ...string) {
		t.Helper()
		for i, ref := range refs {
			require.Equal(t, want[i], e.get(t, ref).OrderingKey)
		}
		require.Equal(t, []storage.Ref{refs[1], refs[0]}, refsOfMessages(e.list(t, storage.ListMessagesParams{OrderingKey: "a", Limit: 100})))
		require.Empty(t, e.list(t, storage.ListMessagesParams{OrderingKey: "A", Limit: 100}))
	}
	is("a", "a", "b", "")
	cs := e.claimExactly(t, refs[0], refs[2], refs[3])
	require.Equal(t, []string{"a", "b", ""}, []string{cs[0].Message.OrderingKey, cs[1].Message.OrderingKey, cs[2].Message.OrderingKey})
	is("a", "a", "b", "")
	e.complete(t, cs[0])
	e.settle(t, settlement(cs[1], storage.ActionDeadLetter))
	e.cancel(t, refs[1])
	is("a", "a", "b", "")
	e.sweepKeys(t, 100)
	is("a", "a", "b", "")
}

func orderingRenewed(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2, ordered("a"))
	c := e.claimExactly(t, refs[0])[0]
	for range 3 {
		e.advance(t, lease-e.tick)
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, lease))[0].Status)
		e.requireEmptyClaim(t)
	}
	e.checkKeys(t)
	e.completeHead(t, c)
	e.claimExactly(t, refs[1])
}
