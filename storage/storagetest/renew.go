package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// renewTests covers renewing valid claims (R1 to R5, R7). See fenceTests for invalid ones.
func renewTests() []testCase {
	return []testCase{
		{name: "R1_resets_lease_from_current_time", clocks: settable, run: renewSets},
		{name: "R1_can_shorten_lease", clocks: settable, run: renewShortens},
		{name: "R1_zero_reuses_last_duration_up_to_max", clocks: settable, run: renewZero},
		{name: "R2_lease_end_boundary", clocks: settable, run: renewAtEnd},
		{name: "R4_changes_only_lease", clocks: settable, run: renewTouches},
		{name: "R5_batch_items_are_independent", clocks: bothClocks, run: renewBatch},
		{name: "R5_batch_spans_queues", clocks: bothClocks, run: renewQueues},
		{name: "R5_same_claim_twice_in_one_batch", clocks: settable, run: renewTwice},
		{name: "R7_no_cap_on_the_total_lease", clocks: settable, run: renewForever},
		{name: "R5_empty_batch", clocks: bothClocks, run: renewEmpty},
		{name: "renewal_that_changes_no_value_is_applied", clocks: settable, run: renewNoChange},
	}
}

func renewSets(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", time.Minute)
	for _, d := range []time.Duration{time.Minute, time.Hour, 1500 * time.Millisecond} {
		e.advance(t, time.Second)
		got := e.renew(t, renewal(c, d))[0]
		require.Equal(t, storage.ItemApplied, got.Status)
		sameTime(t, e.now.Add(d), got.LeaseEnd, "returned time")
		require.False(t, got.CancelRequested)
		sameTime(t, e.now.Add(d), e.get(t, ref).LeaseEnd, "stored time")
	}
}

func renewShortens(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", time.Hour)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, time.Second))[0].Status)
	e.advance(t, time.Second-e.tick)
	e.requireEmptyClaim(t)
	e.advance(t, e.tick)
	require.Equal(t, ref, e.claimOne(t).Message.Ref)
}

func renewZero(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOneAs(t, "A", 40*time.Second)
	zero := func(limit time.Duration) time.Time {
		t.Helper()
		e.advance(t, time.Second)
		got := e.renew(t, storage.Renewal{Ref: c.Message.Ref, Token: c.Token, MaxLease: limit})[0]
		require.Equal(t, storage.ItemApplied, got.Status)
		return got.LeaseEnd
	}
	sameTime(t, e.now.Add(41*time.Second), zero(maxLease), "original lease duration")
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, 90*time.Second))[0].Status)
	sameTime(t, e.now.Add(91*time.Second), zero(maxLease), "last renewal's duration")
	sameTime(t, e.now.Add(91*time.Second), zero(90*time.Second), "exactly the maximum")
	sameTime(t, e.now.Add(21*time.Second), zero(20*time.Second), "capped at the maximum")
}

func renewAtEnd(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", 10*time.Second)
	e.advance(t, 10*time.Second-e.tick)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, 10*time.Second))[0].Status)
	e.advance(t, 10*time.Second)
	row := e.liveRow(t, ref)
	e.requireUnchanged(t, func() {
		got := e.renew(t, renewal(c, 10*time.Second))[0]
		require.Equal(t, storage.ItemLost, got.Status)
		require.Equal(t, storage.LostLeaseExpired, got.Cause)
	})
	require.Equal(t, row, e.liveRow(t, ref))
}

func renewTouches(t *testing.T, e *env) {
	e.enqueueN(t, 2, priority(3))
	cs := e.claimN(t, 2)
	require.Len(t, cs, 2)
	e.advance(t, time.Second)
	before, other := e.liveRow(t, cs[0].Message.Ref), e.liveRow(t, cs[1].Message.Ref)
	m := e.get(t, cs[0].Message.Ref)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(cs[0], time.Hour))[0].Status)
	after := e.liveRow(t, cs[0].Message.Ref)
	var changed []string
	for column, value := range after {
		if before[column] != value {
			changed = append(changed, column)
		}
	}
	require.NotEmpty(t, changed)
	for _, column := range changed {
		require.Contains(t, column, "lease", "a renewal may change only lease columns, but changed %v", changed)
	}
	require.Equal(t, other, e.liveRow(t, cs[1].Message.Ref))
	m.LeaseEnd = e.now.Add(time.Hour)
	require.Equal(t, m, e.get(t, cs[0].Message.Ref), "token, attempt, state, schedule and order untouched")
	e.complete(t, cs[0])
}

func renewBatch(t *testing.T, e *env) {
	e.enqueueN(t, 100)
	cs := e.claimAs(t, "A", 100, time.Hour)
	require.Len(t, cs, 100)
	items := make([]storage.Renewal, 100)
	for i, c := range cs {
		items[i] = renewal(c, time.Duration(i+3600)*time.Second)
	}
	items[10].Token = storage.Token{1}
	items[20].Ref.Position = 1 << 60
	items[30].Token = storage.Token{}
	items[40].Ref.QueueID = 1 << 30
	e.complete(t, cs[50])
	want := map[int]storage.ItemStatus{
		10: storage.ItemLost, 20: storage.ItemNotFound, 30: storage.ItemLost, 40: storage.ItemNotFound, 50: storage.ItemSettled,
	}
	got := e.renew(t, items...)
	for i := range items {
		if status, ok := want[i]; ok {
			require.Equal(t, status, got[i].Status, "item %d", i)
			continue
		}
		require.Equal(t, storage.ItemApplied, got[i].Status, "item %d", i)
		require.WithinDuration(t, got[i].LeaseEnd, e.get(t, cs[i].Message.Ref).LeaseEnd, 0)
		if e.settable() {
			sameTime(t, e.now.Add(items[i].Lease), got[i].LeaseEnd, "results are in request order")
		}
	}
	require.Equal(t, storage.OutcomeCompleted, got[50].Outcome)
}

func renewQueues(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	e.enqueueOne(t)
	other.enqueueOne(t)
	a, b := e.claimOne(t), other.claimOne(t)
	got := e.renew(t, renewal(b, time.Hour), renewal(a, time.Minute))
	require.Equal(t, storage.ItemApplied, got[0].Status)
	require.Equal(t, storage.ItemApplied, got[1].Status)
	require.True(t, got[0].LeaseEnd.After(got[1].LeaseEnd))
	// A Ref that combines a real message's position with another queue's id matches no message.
	cross := storage.Renewal{
		Ref:   storage.Ref{QueueID: e.newQueue(t, settings()).ID, Position: a.Message.Ref.Position},
		Token: a.Token, Lease: time.Hour, MaxLease: maxLease,
	}
	require.Equal(t, storage.ItemNotFound, e.renew(t, cross)[0].Status)
}

func renewTwice(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	stale := renewal(c, time.Hour)
	stale.Token[3]++
	got := e.renew(t, renewal(c, time.Hour), stale, renewal(c, time.Hour))
	require.Equal(t, storage.ItemApplied, got[0].Status)
	require.Equal(t, storage.ItemLost, got[1].Status)
	require.Equal(t, storage.ItemApplied, got[2].Status)
	sameTime(t, e.now.Add(time.Hour), e.get(t, ref).LeaseEnd, "stored time")
}

func renewForever(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", time.Minute)
	for range 30 {
		e.advance(t, time.Minute-time.Second)
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, time.Minute))[0].Status)
	}
	require.EqualValues(t, 1, e.get(t, ref).Attempt)
	e.complete(t, c)
}

func renewEmpty(t *testing.T, e *env) {
	e.requireUnchanged(t, func() {
		require.Empty(t, e.renew(t))
		require.Empty(t, e.settle(t))
	})
}

// With the clock stopped, the renewal writes the values that the row already has. MySQL counts
// that as zero affected rows by default, which must not be mistaken for a lost claim.
func renewNoChange(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOne(t)
	got := e.renew(t, renewal(c, lease))[0]
	require.Equal(t, storage.ItemApplied, got.Status)
	sameTime(t, c.Message.LeaseEnd, got.LeaseEnd, "lease end")
}
