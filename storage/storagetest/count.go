package storagetest

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// countTests covers queue statistics (L3).
func countTests() []testCase {
	return []testCase{
		{name: "L3_counting_writes_nothing", clocks: settable, run: countsWithoutWrites},
		{name: "L3_large_queue", clocks: settable, run: countsOfMany, slow: true},
		{name: "L3_each_count_is_the_number_of_messages_with_that_status", clocks: settable, run: countsByStatus},
		{name: "L3_G3_delayed_members_of_a_full_group_are_not_blocked", clocks: settable, run: countsOfMembers},
		{name: "L4_small_classes_and_ages_are_exact_beside_an_estimate", clocks: settable, run: countsBesideFlood},
		{name: "L4_estimate_includes_older_messages_behind_the_front", clocks: settable, run: countsBehindFront},
		{name: "L4_leases_at_the_end_of_a_page_are_counted", clocks: settable, run: countsOfCutLeases},
		{name: "L4_a_few_blocked_messages_show_in_a_flood", clocks: settable, run: countsOfFewBlocked},
		{name: "L4_finished_messages_are_estimated", clocks: settable, run: countsOfFinished},
		{name: "L4_messages_that_fall_due_are_estimated", clocks: settable, run: countsOfDue},
		{name: "L4_age_includes_members_that_wait_for_a_slot", clocks: settable, run: ageOfMembers},
		{name: "L4_age_includes_the_wait_for_an_ordering_key", clocks: settable, run: ageOfKeys},
		{name: "L4_age_includes_rows_that_await_ingestion", clocks: settable, run: ageOfIncoming, needs: capEnqueueTx, stage: stageClientTx},
		{name: "L3_unknown_queue", clocks: bothClocks, run: countsUnknown},
	}
}

// counts returns the queue's statistics and checks that a narrower count agrees with them.
func (e *env) counts(t *testing.T) storage.QueueStats {
	t.Helper()
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	live, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{})
	require.NoError(t, err)
	require.Equal(t, [3]int64{st.Live(), st.Ready, st.Dead}, [3]int64{live.Live(), live.Ready, live.Dead})
	return st
}

func countsWithoutWrites(t *testing.T, e *env) {
	require.Zero(t, e.counts(t).Live())
	e.withQueue(e.newQueue(t, settings())).seedFinished(t, "other queue")
	e.seedFinished(t, "counted")
	e.enqueueN(t, 4)
	e.enqueueOne(t, delay(time.Minute))
	e.claimOne(t)
	e.advance(t, time.Second)
	e.requireUnchanged(t, func() {
		st := e.withStore(e.replica).counts(t)
		sameTime(t, e.now, st.AsOf, "as of")
		sameTime(t, e.now.Add(-time.Second), st.OldestReady, "oldest ready")
		st.AsOf, st.OldestReady, st.OldestClaim = time.Time{}, time.Time{}, time.Time{}
		require.Equal(t, storage.QueueStats{Ready: 3, Scheduled: 1, Running: 1, Completed: 1, Dead: 1}, st)
	})
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{})
	require.NoError(t, err)
	require.Equal(t, [3]int64{5, 0, 1}, [3]int64{st.Live(), st.Completed, st.Dead}, "QueueStats must skip the completed messages")
}

// countsOfMany checks that counts stay exact with over 1,000 ready, completed and dead messages.
func countsOfMany(t *testing.T, e *env) {
	const batch = 550
	for range 6 {
		e.enqueueN(t, batch)
	}
	for _, a := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter} {
		for range 2 {
			items := make([]storage.Settlement, 0, batch)
			for _, c := range e.claimN(t, batch) {
				items = append(items, settlement(c, a))
			}
			e.settle(t, items...)
		}
	}
	e.claimN(t, 50)
	small := e.withQueue(e.newQueue(t, settings()))
	small.enqueueN(t, 3)
	st := e.counts(t)
	st.AsOf, st.OldestReady, st.OldestClaim = time.Time{}, time.Time{}, time.Time{}
	require.Equal(t, storage.QueueStats{Ready: 2*batch - 50, Running: 50, Completed: 2 * batch, Dead: 2 * batch}, st)
	require.EqualValues(t, 3, small.counts(t).Ready)
}

// requireCountsMatchStatuses compares each count with the messages that a list by status returns.
func (e *env) requireCountsMatchStatuses(t *testing.T, want storage.QueueStats) {
	t.Helper()
	listed := func(status storage.Status) int64 {
		return int64(len(e.list(t, storage.ListMessagesParams{Statuses: []storage.Status{status}, Limit: 100})))
	}
	require.Equal(t, want, storage.QueueStats{
		Ready:        listed(storage.StatusReady),
		Scheduled:    listed(storage.StatusScheduled),
		Retrying:     listed(storage.StatusRetrying),
		Blocked:      listed(storage.StatusBlocked),
		Running:      listed(storage.StatusRunning),
		LeaseExpired: listed(storage.StatusLeaseExpired),
		Completed:    listed(storage.StatusCompleted),
		Dead:         listed(storage.StatusDead),
	}, "listed")
	st := e.counts(t)
	st.AsOf = time.Time{}
	st.OldestReady = time.Time{}
	st.OldestMember = time.Time{}
	st.OldestClaim = time.Time{}
	require.Equal(t, want, st, "counted")
}

func countsOfMembers(t *testing.T, e *env) {
	for _, group := range []string{"a", ""} {
		e := e.withQueue(e.newQueue(t, settings()))
		member := func(m *storage.NewMessage) {
			m.GroupKey = group
			m.DefaultGroup = group == ""
		}
		e.limitGroups(t, 1, 0)
		e.enqueueN(t, 4, member)
		for _, wait := range []time.Duration{time.Second, time.Minute} {
			e.settle(t, retryAfter(e.claimOne(t), wait))
		}
		e.claimAs(t, "A", 1, time.Hour)
		e.enqueueOne(t, member, delay(time.Second))
		e.enqueueN(t, 2, member, delay(time.Minute))
		e.requireCountsMatchStatuses(t, storage.QueueStats{Scheduled: 3, Retrying: 2, Blocked: 1, Running: 1})
		e.elapse(t, time.Second)
		e.requireCountsMatchStatuses(t, storage.QueueStats{Scheduled: 2, Retrying: 1, Blocked: 3, Running: 1})
	}

	// A callback is blocked whatever its ready time.
	e.enqueueOne(t, e.member("a"))
	e.enqueueOne(t, after("a"), delay(time.Minute))
	e.requireCountsMatchStatuses(t, storage.QueueStats{Ready: 1, Blocked: 1})

	// The members that a rate holds back are due.
	e = e.withQueue(e.newQueue(t, settings()))
	e.limitGroups(t, 0, 0.2)
	e.enqueueN(t, 3, grouped("a"))
	e.settle(t, settlement(e.claimOne(t), storage.ActionComplete))
	e.requireCountsMatchStatuses(t, storage.QueueStats{Blocked: 2, Completed: 1})
}

func countsByStatus(t *testing.T, e *env) {
	e.enqueueN(t, 7)
	held := e.claimAs(t, "A", 6, time.Hour)
	e.claimAs(t, "A", 1, time.Second)
	for i, wait := range []time.Duration{time.Second, time.Minute} {
		retry := settlement(held[i], storage.ActionRetry)
		retry.Delay = wait
		e.settle(t, retry)
	}
	release := settlement(held[2], storage.ActionRelease) // refunds the only attempt
	release.Delay = time.Minute
	e.settle(t, release, settlement(held[3], storage.ActionComplete), settlement(held[4], storage.ActionDeadLetter))
	e.enqueueOne(t, delay(time.Second))
	e.enqueueN(t, 3, ordered("k"), delay(time.Minute))
	e.requireCountsMatchStatuses(t, storage.QueueStats{Scheduled: 3, Retrying: 2, Blocked: 2, Running: 2, Completed: 1, Dead: 1})
	e.advance(t, time.Second)
	e.requireCountsMatchStatuses(t, storage.QueueStats{
		Ready: 2, Scheduled: 2, Retrying: 1, Blocked: 2, Running: 1, LeaseExpired: 1, Completed: 1, Dead: 1,
	})

	// An expired message keeps its status until it is swept, but it does not wait for a worker.
	e = e.withQueue(e.newQueue(t, settings()))
	expiring := e.message()
	expiring.ExpireTime = e.now.Add(time.Second)
	e.enqueue(t, expiring)
	e.advance(t, time.Second)
	e.requireCountsMatchStatuses(t, storage.QueueStats{Ready: 1})
	require.Zero(t, e.counts(t).OldestReady)
}

func countsUnknown(t *testing.T, e *env) {
	_, err := e.store.QueueStats(t.Context(), 1<<30, storage.CountOptions{Completed: true})
	require.ErrorIs(t, err, storage.ErrQueueNotFound)
}

// smallLimit makes a few hundred messages a large queue.
const smallLimit = 50

// estimate returns the queue's statistics under smallLimit.
func (e *env) estimate(t *testing.T) storage.QueueStats {
	t.Helper()
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true, Limit: smallLimit})
	require.NoError(t, err)
	return st
}

// requireAbout checks that a number is exact, or else close and marked as an estimate.
func requireAbout(t *testing.T, st *storage.QueueStats, status storage.Status, want, got int64) {
	t.Helper()
	if st.Estimated.Has(status) {
		require.InEpsilon(t, want, got, 0.3, status.String())
	} else {
		require.Equal(t, want, got, status.String())
	}
}

func countsBesideFlood(t *testing.T, e *env) {
	urgent := func(m *storage.NewMessage) { m.Priority = 5 }
	e.enqueueN(t, 3)
	e.claimAs(t, "A", 2, time.Hour)
	began := e.now
	e.advance(t, time.Minute)
	other := e.withQueue(e.newQueue(t, settings()))
	for range 4 {
		other.enqueueN(t, 20)
		e.enqueueN(t, 200, urgent)
	}
	e.enqueueN(t, 4, delay(time.Hour))
	e.claimAs(t, "A", 3, time.Hour)

	st := e.estimate(t)
	requireAbout(t, &st, storage.StatusReady, 798, st.Ready)
	require.Equal(t, [2]int64{5, 4}, [2]int64{st.Running, st.Scheduled})
	require.False(t, st.Estimated.Has(storage.StatusScheduled))
	require.LessOrEqual(t, st.Live()-st.Margin, int64(807), "the low end")
	sameTime(t, began, st.OldestReady, "the oldest message has the lowest priority")
	sameTime(t, began, st.OldestClaim, "oldest claim")

	// With this limit, leases fill the page of the lowest priority.
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Limit: 10})
	require.NoError(t, err)
	if !e.in.Indexed { // such a backend keeps counters
		require.True(t, st.Estimated.Has(storage.StatusReady), "the flood must not be read in full")
	}
	sameTime(t, began, st.OldestReady, "the age does not depend on the limit")
}

func countsBehindFront(t *testing.T, e *env) {
	e.enqueueN(t, 300)
	e.enqueueN(t, 60, func(m *storage.NewMessage) { m.Priority = 5 })
	st := e.estimate(t)
	requireAbout(t, &st, storage.StatusReady, 360, st.Ready)

	e = e.withQueue(e.newQueue(t, settings()))
	e.enqueueN(t, 300, delay(time.Hour))
	e.enqueueN(t, 60, delay(time.Minute))
	st = e.estimate(t)
	requireAbout(t, &st, storage.StatusScheduled, 360, st.Scheduled)
}

// The urgent messages leave room in the first page for only one of the leases.
func countsOfCutLeases(t *testing.T, e *env) {
	e.enqueueN(t, smallLimit, priority(-1)) // keeps the leases out of the first page by position
	e.enqueueN(t, 300)
	e.claimAs(t, "A", 3, time.Hour)
	e.enqueueN(t, smallLimit-1, priority(5))
	require.EqualValues(t, 3, e.estimate(t).Running)
}

func countsOfFewBlocked(t *testing.T, e *env) {
	for _, otherKeys := range []int{0, smallLimit} {
		e := e.withQueue(e.newQueue(t, settings()))
		e.enqueueN(t, 400)
		for i := range otherKeys {
			e.enqueueOne(t, ordered(strconv.Itoa(i)))
		}
		e.enqueueN(t, 3, ordered("last"))
		e.enqueueN(t, 400)
		st := e.estimate(t)
		require.Positive(t, st.Blocked)
		require.True(t, st.Blocked == 2 || st.Estimated.Has(storage.StatusBlocked))
	}
}

func countsOfFinished(t *testing.T, e *env) {
	const each = 200
	for _, a := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter} {
		e.enqueueN(t, each)
		var items []storage.Settlement
		for _, c := range e.claimN(t, each) {
			items = append(items, settlement(c, a))
		}
		e.settle(t, items...)
	}
	st := e.estimate(t)
	requireAbout(t, &st, storage.StatusCompleted, each, st.Completed)
	requireAbout(t, &st, storage.StatusDead, each, st.Dead)
	require.Zero(t, st.Margin)
}

func countsOfDue(t *testing.T, e *env) {
	e.enqueueN(t, 200, delay(time.Minute))
	e.enqueueN(t, 200, delay(3*time.Minute))
	due := e.now.Add(time.Minute)
	for _, ready := range []int64{200, 400} {
		e.advance(t, 2*time.Minute)
		st := e.estimate(t)
		requireAbout(t, &st, storage.StatusReady, ready, st.Ready)
		require.InEpsilon(t, 400, st.Live(), 0.3)
		sameTime(t, due, st.OldestDue(), "oldest due")
	}
}

func ageOfMembers(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	e.enqueueN(t, 200, grouped("a"))
	began := e.now
	e.advance(t, 20*time.Second)
	for _, c := range e.claimN(t, 2) {
		e.settle(t, settlement(c, storage.ActionComplete))
	}
	for _, st := range []storage.QueueStats{e.counts(t), e.estimate(t)} {
		require.EqualValues(t, 2, st.Ready)
		requireAbout(t, &st, storage.StatusBlocked, 196, st.Blocked)
		sameTime(t, e.now, st.OldestReady, "admission resets the ready time")
		sameTime(t, began, st.OldestDue(), "oldest due")
	}

	// A member that is not due does not count.
	e = e.withQueue(e.newQueue(t, settings()))
	e.limitGroups(t, 1, 0)
	e.enqueueN(t, 2, grouped("a"), delay(time.Hour))
	require.Zero(t, e.counts(t).OldestDue())
}

func ageOfKeys(t *testing.T, e *env) {
	e.enqueueN(t, 200, ordered("k"), grouped("a"))
	began := e.now
	e.advance(t, 20*time.Second)
	e.complete(t, e.claimOne(t))
	for _, st := range []storage.QueueStats{e.counts(t), e.estimate(t)} {
		sameTime(t, e.now, st.OldestReady, "promotion resets the ready time")
		sameTime(t, began, st.OldestDue(), "oldest due")
	}

	// A wait that a producer has asked for does not count.
	e = e.withQueue(e.newQueue(t, settings()))
	e.enqueueOne(t, replacing(0))
	e.claimOne(t)
	e.enqueueOne(t, replacing(0), delay(time.Millisecond))
	e.enqueueOne(t, ordered("scheduled"), delay(time.Hour))
	e.enqueueOne(t, ordered("scheduled"))
	e.advance(t, time.Second)
	require.Zero(t, e.counts(t).OldestDue())
}

func ageOfIncoming(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	e.commitRows(t, other.row("", "other"), e.row("", "first"), e.row("k", "second"))
	st := e.counts(t)
	require.Equal(t, [2]int64{2, 0}, [2]int64{st.Incoming, st.Live()})
	sameTime(t, e.listIncoming(t, storage.IncomingFilter{Queue: e.queue.Name, Limit: 1})[0].CreateTime, st.OldestDue(), "oldest due")
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Limit: 1})
	require.NoError(t, err)
	require.EqualValues(t, 1, st.Incoming, "counting stops at the limit")

	e.ingestPages(t, 10)
	st = e.counts(t)
	require.Equal(t, [2]int64{0, 2}, [2]int64{st.Incoming, st.Live()})
	require.Zero(t, st.OldestIncoming)
}
