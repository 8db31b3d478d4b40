package storagetest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// claimOrderTests checks that messages are claimed by priority, then by ready time, and then in
// enqueue order (C9).
func claimOrderTests() []testCase {
	return []testCase{
		{name: "C9_higher_priority_first", clocks: bothClocks, run: orderPriority},
		{name: "C9_earlier_ready_time_first", clocks: settable, run: orderReadyTime},
		{name: "C9_lower_position_first", clocks: bothClocks, run: orderPosition},
		{name: "C9_requeued_messages_use_new_ready_time", clocks: settable, run: orderRetries},
		{name: "C9_expired_lease_keeps_its_priority", clocks: settable, run: orderExpired},
		{name: "C9_expired_first_attempt_keeps_its_place", clocks: settable, run: orderExpiredFirst},
		{name: "C9_expired_lease_goes_behind_waiting_messages", clocks: settable, run: orderExpiredLast},
		{name: "C9_expired_lease_is_not_starved", clocks: settable, run: orderExpiredNotStarved},
		{name: "S20_S5_only_an_undelayed_release_keeps_its_place", clocks: settable, run: orderReleased},
		{name: "S20_delayed_message_keeps_its_place", clocks: settable, run: orderReleasedDelayed},
		{name: "C9_calls_are_served_in_order", clocks: settable, run: orderCalls},
		{name: "C9_order_is_independent_of_batch_size", clocks: settable, run: orderSingle},
	}
}

func orderPriority(t *testing.T, e *env) {
	priorities := []int32{0, 5, -3, 2147483647, -2147483648, 1}
	refs := map[int32]storage.Ref{}
	for _, p := range priorities {
		refs[p] = e.enqueueOne(t, priority(p))
	}
	var want []storage.Ref
	for _, p := range []int32{2147483647, 5, 1, 0, -3, -2147483648} {
		want = append(want, refs[p])
	}
	require.Equal(t, want, refsOf(e.claimN(t, 10)))
}

func orderReadyTime(t *testing.T, e *env) {
	last := e.enqueueOne(t, delay(3*time.Second))
	third := e.enqueueOne(t, delay(3*time.Second-e.tick))
	second := e.enqueueOne(t, delay(time.Second))
	first := e.enqueueOne(t)
	early := e.enqueueOne(t, delay(5*time.Second), priority(1))
	e.advance(t, 10*time.Second)
	require.Equal(t, []storage.Ref{early, first, second, third, last}, refsOf(e.claimN(t, 10)))
}

func orderPosition(t *testing.T, e *env) {
	// The messages in this batch have the same ready time, so they are claimed in order of
	// Ref.Position.
	refs := e.enqueueN(t, 50)
	for i := 1; i < len(refs); i++ {
		require.Greater(t, refs[i].Position, refs[i-1].Position, "positions must increase within a batch")
	}
	later := e.enqueueN(t, 3)
	require.Greater(t, later[0].Position, refs[49].Position, "positions must increase across batches")
	require.Equal(t, append(refs, later...), refsOf(e.claimN(t, 100)))
}

func orderRetries(t *testing.T, e *env) {
	a, b, c := e.enqueueOne(t), e.enqueueOne(t), e.enqueueOne(t)
	cs := e.claimN(t, 3)
	require.Equal(t, []storage.Ref{a, b, c}, refsOf(cs))
	retry := settlement(cs[0], storage.ActionRetry)
	retry.Delay = 2 * time.Second
	release := settlement(cs[1], storage.ActionRelease)
	release.Delay = time.Second
	now := settlement(cs[2], storage.ActionRetry)
	now.Delay = 0
	for _, got := range e.settle(t, retry, release, now) {
		require.Equal(t, storage.ItemApplied, got.Status)
	}
	e.advance(t, 1500*time.Millisecond)
	fresh := e.enqueueOne(t)
	e.advance(t, time.Second)
	require.Equal(t, []storage.Ref{c, b, fresh, a}, refsOf(e.claimN(t, 10)))
}

func orderReleased(t *testing.T, e *env) {
	for _, c := range []struct {
		name   string
		action storage.Action
		delay  time.Duration
		text   string
		keeps  bool
	}{
		{name: "release", action: storage.ActionRelease, keeps: true},
		{name: "release with the shortest delay", action: storage.ActionRelease, delay: e.tick},
		{name: "release as unhandled", action: storage.ActionRelease, text: "no handler"},
		{name: "retry without a delay", action: storage.ActionRetry, text: "failed"},
	} {
		for _, maxInFlight := range []int32{0, 100} {
			s := settings()
			s.MaxInFlight = maxInFlight
			e := e.withQueue(e.newQueue(t, s))
			first := []storage.Ref{e.enqueueOne(t), e.enqueueOne(t, ordered("key"))}
			e.enqueueOne(t, ordered("key")) // stays parked
			held := e.claimExactly(t, first...)
			e.advance(t, time.Second)
			backlog := e.enqueueN(t, 5)
			e.advance(t, time.Second)

			for _, h := range held {
				it := storage.Settlement{Ref: h.Message.Ref, Token: h.Token, Action: c.action, HasDelay: true, Delay: c.delay, Error: c.text}
				ready := e.now.Add(c.delay)
				if c.keeps {
					ready = h.Message.ReadyTime
				}

				for _, status := range []storage.ItemStatus{storage.ItemApplied, storage.ItemAlreadySettled} {
					got := e.settle(t, it)[0]
					require.Equal(t, status, got.Status, c.name)
					sameTime(t, ready, got.AvailableTime, c.name)
				}
				sameTime(t, ready, e.get(t, it.Ref).ReadyTime, c.name)
			}

			want := slices.Concat(backlog, first)
			if c.keeps {
				want = slices.Concat(first, backlog)
			}
			e.advance(t, c.delay)
			require.Equal(t, want, refsOf(e.claimN(t, 100)), c.name)
		}
	}
}

// orderReleasedDelayed checks the place of a message that was claimed when its delay ended, and that
// it keeps that place more than once.
func orderReleasedDelayed(t *testing.T, e *env) {
	ref := e.enqueueOne(t, delay(time.Second))
	e.advance(t, 2*time.Second)
	backlog := e.enqueueN(t, 3)
	for range 3 {
		c := e.claimOne(t)
		require.Equal(t, ref, c.Message.Ref)
		e.advance(t, time.Second)
		e.settle(t, undelayed(c, storage.ActionRelease))
	}

	urgent := e.enqueueOne(t, priority(1))
	require.Equal(t, append([]storage.Ref{urgent, ref}, backlog...), refsOf(e.claimN(t, 10)))
}

func orderExpired(t *testing.T, e *env) {
	low, high := e.enqueueOne(t), e.enqueueOne(t, priority(9))
	require.Len(t, e.claimAs(t, "A", 2, 10*time.Second), 2)
	e.advance(t, 20*time.Second)
	middle := e.enqueueOne(t, priority(4))
	lowest := e.enqueueOne(t, priority(-1))
	require.Equal(t, []storage.Ref{high, middle, low, lowest}, refsOf(e.claimN(t, 10)))
}

// orderExpiredFirst checks that a crashed worker's messages do not wait for a later backlog.
func orderExpiredFirst(t *testing.T, e *env) {
	for _, maxInFlight := range []int32{0, 100} {
		s := settings()
		s.MaxInFlight = maxInFlight
		e := e.withQueue(e.newQueue(t, s))
		crashed := []storage.Ref{e.enqueueOne(t), e.enqueueOne(t, ordered("key"))}
		e.claimExactly(t, crashed...)
		e.advance(t, time.Second)
		backlog := e.enqueueN(t, 20)
		e.complete(t, e.claimOne(t))
		e.advance(t, lease-time.Second)
		got := slices.Concat(e.claimWithID(t, "A", claimID(1), 1).Messages, e.claimN(t, 100))
		require.Equal(t, slices.Concat(crashed, backlog[1:]), refsOf(got))
		require.EqualValues(t, 2, got[0].Message.Attempt)
	}
}

// orderExpiredLast checks that messages whose leases keep expiring are claimed after messages that
// were already waiting. Otherwise, messages whose handlers hang would delay healthy ones.
func orderExpiredLast(t *testing.T, e *env) {
	for _, maxInFlight := range []int32{0, 100} {
		s := settings()
		s.MaxInFlight = maxInFlight
		e := e.withQueue(e.newQueue(t, s))
		hung := append(e.enqueueN(t, 19), e.enqueueOne(t, ordered("key")))
		e.enqueueOne(t, ordered("key")) // waits behind the hung message with this ordering key
		e.claimExactly(t, hung...)
		e.advance(t, lease)
		e.claimExactly(t, hung...)
		for round := range 2 {
			e.advance(t, lease-e.tick)
			healthy := e.enqueueN(t, 3)
			e.advance(t, e.tick)
			var id storage.ClaimID
			if round > 0 {
				id = claimID(1)
			}
			first := e.claimWithID(t, "A", id, 1).Messages
			got := slices.Concat(first, e.claimN(t, 100))
			require.Equal(t, slices.Concat(healthy, hung), refsOf(got))
			require.EqualValues(t, round+3, got[len(healthy)].Message.Attempt)
			for _, c := range got[:len(healthy)] {
				e.complete(t, c)
			}
		}
	}
}

func orderExpiredNotStarved(t *testing.T, e *env) {
	hung := e.enqueueOne(t)
	e.claimOne(t)
	e.advance(t, lease)
	stale := e.claimOne(t)
	backlog := e.enqueueN(t, 3)
	e.advance(t, lease)
	for _, want := range backlog {
		require.Equal(t, want, e.claimOne(t).Message.Ref)
		require.Equal(t, storage.LostLeaseExpired, e.renew(t, renewal(stale, lease))[0].Cause)
		e.advance(t, time.Second)
		e.enqueueOne(t)
	}
	require.Equal(t, hung, e.claimOne(t).Message.Ref, "later messages do not overtake it")
}

func orderCalls(t *testing.T, e *env) {
	var refs []storage.Ref
	for i := range 8 {
		refs = append(refs, e.enqueueOne(t, priority(int32(-i))))
	}
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		call("A", 1, time.Minute), call("B", 3, time.Hour), call("C", 2, time.Second), call("A", 9, 2*time.Hour), call("D", 5, time.Hour),
	}})
	require.Equal(t, refs[:1], refsOf(res.Calls[0].Messages))
	require.Equal(t, refs[1:4], refsOf(res.Calls[1].Messages))
	require.Equal(t, refs[4:6], refsOf(res.Calls[2].Messages))
	require.Equal(t, refs[6:], refsOf(res.Calls[3].Messages))
	require.Equal(t, storage.ClaimServed, res.Calls[4].Status)
	require.Empty(t, res.Calls[4].Messages)
	// Each message's row stores the worker id and lease of the request that received it.
	for i, want := range []string{"A", "B", "B", "B", "C", "C", "A", "A"} {
		require.Equal(t, want, e.get(t, refs[i]).WorkerID, "row %d", i)
	}
	e.advance(t, time.Second)
	require.Equal(t, refs[4:6], refsOf(e.claimN(t, 10)), "only C's leases have expired")
}

func orderSingle(t *testing.T, e *env) {
	fill := func(e *env) map[storage.Ref]int {
		index := map[storage.Ref]int{}
		for i := range 24 {
			ref := e.enqueueOne(t, priority(int32(i%4)), delay(time.Duration(i%5)*time.Second))
			index[ref] = i
		}
		return index
	}
	other := e.withQueue(e.newQueue(t, settings()))
	indexA, indexB := fill(e), fill(other)
	e.advance(t, 10*time.Second)
	all := e.claimN(t, 24)
	require.Len(t, all, 24)
	for i := range all {
		c := other.claimOne(t)
		require.Equal(t, indexA[all[i].Message.Ref], indexB[c.Message.Ref], "index %d", i)
	}
}
