package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// probeTests covers scan cursors, which let Claim start its scan partway through the queue (W7). It
// tests ProbeReady, which finds messages that a cursor skipped, and the claim result fields used to
// advance a cursor.
func probeTests() []testCase {
	return []testCase{
		{name: "W7_finds_first_message_before_each_cursor", clocks: settable, run: probeFinds},
		{name: "W7_C3_finds_expired_lease", clocks: settable, run: probeLease},
		{name: "W7_finds_end_of_hidden_lease", clocks: settable, run: probeLeaseEnd},
		{name: "W7_C6_ignores_unclaimable_messages", clocks: settable, stage: stageMaintenance, run: probeNothing},
		{name: "W7_does_not_wait_for_locked_row", clocks: settable, run: probeLockedRow},
		{name: "W7_finds_skipped_delayed_messages", clocks: settable, run: dueBelow},
		{name: "quiet_queues", clocks: settable, run: quietQueues},
		{name: "W7_claim_reports_due_end", clocks: settable, run: claimDueEnd},
		{name: "W7_claim_resumes_from_cursor", clocks: settable, run: claimResumes},
		{name: "W7_claim_reports_end", clocks: settable, run: claimEnd},
		{name: "W7_C14_replay_does_not_report_end", clocks: settable, run: claimEndReplay},
		{name: "W7_L1_L2_limited_claim_does_not_report_end", clocks: settable, run: claimEndLimited},
	}
}

// probe calls ProbeReady and asserts that it writes nothing.
func (e *env) probe(t *testing.T, below ...storage.ScanCursor) []storage.FirstReady {
	t.Helper()
	var res storage.ProbeReadyResult
	e.requireUnchanged(t, func() {
		var err error
		res, err = e.store.ProbeReady(t.Context(), storage.ProbeReadyParams{QueueID: e.queue.ID, Below: below})
		require.NoError(t, err, "probe ready")
	})
	e.checkNow(t, res.Now)
	return res.Priorities
}

// probeLeaseEnd checks that a replica can learn when to look again for a message that another one
// has leased.
func probeLeaseEnd(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	e.enqueueOne(t, priority(5))
	e.claimAs(t, "worker", 2, time.Hour)
	first := e.claimOneAs(t, "worker", time.Minute).Message
	e.advance(t, time.Second)
	if e.in.Indexed {
		e.advanceTo(t, first.LeaseEnd)
		res, err := e.replica.Claim(t.Context(), storage.ClaimParams{
			QueueID: e.queue.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: lease}}, ScanFrom: cursors(e.now, 0, 5),
		})
		require.NoError(t, err)
		require.Len(t, res.Calls[0].Messages, 1, "no cursor hides an indexed lease")
		return
	}
	for _, below := range [][]storage.ScanCursor{nil, cursors(e.now, 0, 5)} {
		res, err := e.replica.ProbeReady(t.Context(), storage.ProbeReadyParams{QueueID: e.queue.ID, Below: below})
		require.NoError(t, err)
		sameTime(t, first.LeaseEnd, res.NextLeaseEnd, "the earliest of three")
	}
}

func probeFinds(t *testing.T, e *env) {
	require.Empty(t, e.probe(t), "an empty queue")
	require.Equal(t, []storage.FirstReady{{Priority: 3}}, e.probe(t, cursors(e.now, 3)...), "every requested priority is reported")
	start := e.now
	e.enqueueOne(t, priority(5))
	e.advance(t, time.Second)
	later := e.now
	for _, p := range []int32{-2, 5, -2} {
		e.enqueueOne(t, priority(p))
	}
	e.enqueueOne(t, delay(time.Hour), priority(7))
	e.withQueue(e.newQueue(t, settings())).enqueueOne(t, priority(9))
	e.advance(t, time.Second)

	find := func(below ...storage.ScanCursor) []storage.FirstReady {
		t.Helper()
		got := e.probe(t, below...)
		for i := range got {
			got[i].Position = 0 // a backend may report ReadyTime without Position
		}
		return got
	}
	at := func(p int32, ready time.Time) storage.FirstReady {
		return storage.FirstReady{Priority: p, Found: true, ReadyTime: ready}
	}
	require.Equal(t, []storage.FirstReady{at(5, start), at(-2, later)}, find(), "without cursors, the first message of each priority")
	require.Equal(t, []storage.FirstReady{at(5, start), at(-2, later)}, find(cursors(e.now, 5, -2)...))
	require.Equal(t, []storage.FirstReady{at(5, start), {Priority: -2}}, find(cursors(later, 5, -2)...), "the cursor itself is excluded")
	require.Equal(t, []storage.FirstReady{{Priority: 8}, at(5, start), {Priority: -2}}, find(append(cursors(later, 8), cursors(start, -2)...)...))
	require.Equal(t, []storage.FirstReady{{Priority: 5}, at(-2, later)}, find(cursors(start, 5)...))
}

func probeLease(t *testing.T, e *env) {
	start := e.now
	e.enqueueOne(t)
	e.advance(t, time.Second)
	c := e.claimOneAs(t, "A", time.Minute)
	below := cursors(e.now, 0)
	e.advanceTo(t, c.Message.LeaseEnd.Add(-e.tick))
	require.Equal(t, []storage.FirstReady{{}}, e.probe(t, below...), "one tick earlier")
	e.advanceTo(t, c.Message.LeaseEnd)
	got := e.probe(t, below...)
	require.Len(t, got, 1)
	require.True(t, got[0].Found)
	sameTime(t, start, got[0].ReadyTime, "original ready time")
}

func probeNothing(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	e.enqueueOne(t, maxAttempts(1))
	e.enqueueOne(t, expires(e.now.Add(time.Second)))
	cs := e.claimN(t, 5)
	require.Len(t, cs, 5)
	require.Equal(t, storage.StateProcessing, e.cancel(t, cs[0].Message.Ref))
	e.complete(t, cs[1])
	e.renew(t, storage.Renewal{Ref: cs[2].Message.Ref, Token: cs[2].Token, Lease: time.Hour, MaxLease: maxLease})
	e.enqueueOne(t, delay(time.Hour))
	e.advance(t, time.Minute)
	require.Equal(t, []storage.FirstReady{{}}, e.probe(t), "cancelled, completed, leased, exhausted, expired and delayed messages are ignored")
}

func probeLockedRow(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	e.claimOne(t)
	e.advance(t, time.Second)
	release := e.in.LockRow(t, ref, LockAndExtend)
	defer release()
	res, err := e.store.ProbeReady(t.Context(), storage.ProbeReadyParams{QueueID: e.queue.ID, Below: cursors(e.now, 0)})
	require.NoError(t, err)
	require.Len(t, res.Priorities, 1)
}

func dueBelow(t *testing.T, e *env) {
	ref := e.enqueueOne(t, delay(time.Second))
	due := e.now.Add(time.Second)
	e.enqueueOne(t, delay(2*time.Second))
	e.enqueueOne(t, delay(time.Hour))
	e.advance(t, time.Minute)
	query := func(below time.Time) time.Time {
		res, err := e.store.ProbeReady(t.Context(), storage.ProbeReadyParams{QueueID: e.queue.ID, DueBelow: below})
		require.NoError(t, err)
		return res.Due
	}
	found := query(e.now)
	res := e.claimResult(t, storage.ClaimParams{
		Calls: []storage.ClaimCall{call("A", 1, time.Hour)}, ScanFrom: cursors(e.now, 0), DueFrom: e.now,
	})
	if len(res.Calls[0].Messages) == 1 {
		require.Equal(t, ref, res.Calls[0].Messages[0].Message.Ref, "a backend may ignore DueFrom")
		return
	}
	sameTime(t, due, found, "earliest skipped message")
	require.Zero(t, query(due), "DueBelow is exclusive")
	require.Equal(t, ref, e.claimOne(t).Message.Ref)
}

func claimDueEnd(t *testing.T, e *env) {
	e.enqueueN(t, 3, delay(time.Second))
	e.advance(t, time.Minute)
	claim := func(from time.Time) storage.ClaimResult {
		return e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1, time.Hour)}, DueFrom: from})
	}
	_, err := e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	require.False(t, claim(time.Time{}).DueEnd, "a paused queue is not scanned")
	_, err = e.store.SetPaused(t.Context(), e.queue.Name, false)
	require.NoError(t, err)
	var from time.Time
	for range 3 {
		res := claim(from)
		require.Len(t, res.Calls[0].Messages, 1)
		require.True(t, res.DueEnd, "the first claim moves the few due messages to the ready set")
		from = e.now
		e.advance(t, time.Second)
	}
	e.enqueueN(t, 300, delay(time.Second))
	e.advance(t, time.Minute)
	for n := range 300 {
		res := claim(from)
		require.Len(t, res.Calls[0].Messages, 1, "%d", n)
		if res.DueEnd {
			from = e.now
		}
	}
	e.requireEmptyClaim(t)
}

// cursorAfter returns the scan cursor just past m.
func cursorAfter(m storage.Message) storage.ScanCursor {
	return storage.ScanCursor{Priority: m.Priority, ReadyTime: m.ReadyTime, Position: m.Ref.Position + 1}
}

// claimResumes checks that advancing the cursor past the last claimed message skips nothing, even
// if many messages share a ready time.
func claimResumes(t *testing.T, e *env) {
	var want []storage.Ref
	for range 3 {
		want = append(want, e.enqueueN(t, 20)...)
		e.advance(t, time.Second)
	}
	var from []storage.ScanCursor
	var got []storage.Ref
	for range 20 {
		res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 3, time.Hour)}, ScanFrom: from})
		messages := res.Calls[0].Messages
		require.Len(t, messages, 3)
		got = append(got, refsOf(messages)...)
		from = []storage.ScanCursor{cursorAfter(messages[2].Message)}
	}
	require.Equal(t, want, got)
	e.requireEmptyClaim(t)
}

func claimEnd(t *testing.T, e *env) {
	query := func(n int, scan ...storage.ScanCursor) storage.ClaimResult {
		return e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", n, time.Hour)}, ScanFrom: scan})
	}
	require.True(t, query(1).End, "an empty queue")
	e.enqueueN(t, 5)
	e.advance(t, time.Second)
	require.False(t, query(2).End, "three are left")
	require.True(t, query(10).End, "all messages claimed")
	require.True(t, query(1).End)
	e.enqueueOne(t)
	e.advance(t, time.Second)
	require.True(t, query(2, cursors(e.now, 0)...).End, "no messages remain after the cursor")
	e.enqueueOne(t, priority(1))
	_, err := e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	require.False(t, query(1).End, "a paused queue is not scanned")
	_, err = e.store.SetPaused(t.Context(), e.queue.Name, false)
	require.NoError(t, err)
	e.claimN(t, 10)
	e.enqueueN(t, 3)
	e.enqueueN(t, 3, delay(time.Second))
	e.advance(t, time.Minute)
	require.False(t, query(4).End, "due messages remain")
	require.True(t, query(10).End)
	res := query(1)
	require.True(t, res.End)
	require.False(t, res.More)
}

func claimEndReplay(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	e.claimWithID(t, "A", claimID(1), 1)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		{Max: 5, Lease: lease, WorkerID: "A", ClaimID: claimID(1)},
	}})
	require.Equal(t, storage.ClaimReplayed, res.Calls[0].Status)
	require.False(t, res.End)
}

func claimEndLimited(t *testing.T, e *env) {
	e = e.withLimits(t, 2, 0)
	e.enqueueN(t, 3)
	e.advance(t, time.Second)
	cs, res := e.claimLimited(t, 5, 2, storage.LimitInFlight)
	require.False(t, res.End, "one message remains")
	_, res = e.claimLimited(t, 5, 0, storage.LimitInFlight)
	require.False(t, res.End)
	e.complete(t, cs[0])
	e.complete(t, cs[1])
	_, res = e.claimLimited(t, 5, 1, storage.LimitNone)
	require.True(t, res.End, "no messages remain")
}

func quietQueues(t *testing.T, e *env) {
	queue := func() *env { return e.withQueue(e.newQueue(t, settings())) }
	ready, leased, expired, drained, delayed, paused, deleted := queue(), queue(), queue(), queue(), queue(), queue(), queue()
	ids := []int64{e.queue.ID}
	for _, q := range []*env{ready, leased, expired, drained, paused, deleted} {
		q.enqueueOne(t)
		ids = append(ids, q.queue.ID)
	}
	leased.claimOneAs(t, "A", time.Hour)
	expired.claimOneAs(t, "A", time.Second)
	due := e.now.Add(time.Hour)
	drained.complete(t, drained.claimOne(t))
	delayed.enqueueOne(t, delay(2*time.Hour))
	delayed.enqueueOne(t, delay(time.Hour))
	changed, err := e.store.SetPaused(t.Context(), paused.queue.Name, true)
	require.NoError(t, err)
	require.NoError(t, deleted.deleteQueue(t, true))
	queue() // not listed
	e.advance(t, time.Second)

	e.requireUnchanged(t, func() {
		quiet, err := e.store.QuietQueues(t.Context(), append(ids, delayed.queue.ID))
		require.NoError(t, err)
		require.ElementsMatch(t, []storage.QuietQueue{
			{ID: e.queue.ID, Version: e.queue.Version},
			{ID: drained.queue.ID, Version: drained.queue.Version},
			{ID: delayed.queue.ID, Version: delayed.queue.Version, NextReady: due},
			{ID: leased.queue.ID, Version: leased.queue.Version},
			{ID: changed.ID, Version: changed.Version},
		}, quiet)
	})
}
