package storagetest

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// claimTests covers which messages Claim selects and what it writes.
func claimTests() []testCase {
	return []testCase{
		{name: "D5_replicas_share_state", clocks: bothClocks, run: replicaSharesState},
		{name: "C2_ready_time_boundary", clocks: settable, run: claimAtReadyTime},
		{name: "C2_retry_and_release_delay_boundary", clocks: settable, run: claimAtNextReadyTime},
		{name: "C3_lease_end_boundary", clocks: settable, run: claimAtLeaseEnd},
		{name: "C3_renewed_lease_end_boundary", clocks: settable, run: claimAtRenewedLeaseEnd},
		{name: "C4_tokens_are_unique_and_random", clocks: settable, run: claimTokens},
		{name: "C5_lease_end_uses_database_clock", clocks: settable, run: claimLeaseEnd},
		{name: "C6_only_ready_messages_in_the_queue", clocks: bothClocks, run: claimOnlyReady},
		{name: "C6_paused_queue", clocks: bothClocks, run: claimPaused},
		{name: "C7_C19_respects_max", clocks: bothClocks, run: claimAtMost},
		{name: "C10_failed_claim_changes_nothing", clocks: bothClocks, run: claimFails},
		{name: "empty_claim_writes_nothing", clocks: settable, run: claimEmpty},
		{name: "scan_cursor_preserves_results", clocks: settable, run: claimWithCursor},
		{name: "scan_cursor_skips_only_earlier_rows", clocks: settable, run: claimAboveCursor},
		{name: "C13_payload_limit_applies_before_leasing", clocks: settable, run: claimPayloadBytes},
		{name: "C13_wire_limit_applies_before_leasing", clocks: settable, run: claimWireBytes},
		{name: "C13_one_message_is_always_allowed", clocks: settable, run: claimOneAllowed},
		{name: "C18_claim_skips_an_expired_last_attempt", clocks: settable, run: claimSkipsLastAttempt},
		{name: "returns_all_fields", clocks: settable, run: claimedFields},
		{name: "reports_next_ready_time", clocks: settable, run: claimNextReady},
		{name: "reports_more", clocks: settable, run: claimMore},
	}
}

func claimAtReadyTime(t *testing.T, e *env) {
	byDelay := e.enqueueOne(t, delay(5*time.Second))
	ready := e.now.Add(5 * time.Second)
	byTime := e.enqueueOne(t, func(m *storage.NewMessage) { m.AvailableTime = ready })
	e.requireEmptyClaim(t)
	e.advanceTo(t, ready.Add(-e.tick))
	e.requireEmptyClaim(t)
	e.advanceTo(t, ready)
	require.Equal(t, []storage.Ref{byDelay, byTime}, refsOf(e.claimN(t, 10)))
}

func claimAtNextReadyTime(t *testing.T, e *env) {
	for _, a := range []storage.Action{storage.ActionRetry, storage.ActionRelease} {
		ref := e.enqueueOne(t)
		c := e.claimOne(t)
		s := settlement(c, a)
		s.HasDelay, s.Delay = true, 4*time.Second
		got := e.settle(t, s)[0]
		require.Equal(t, storage.ItemApplied, got.Status)
		ready := e.now.Add(4 * time.Second)
		sameTime(t, ready, got.AvailableTime, "the next ready time")
		e.requireEmptyClaim(t)
		e.advanceTo(t, ready.Add(-e.tick))
		e.requireEmptyClaim(t)
		e.advanceTo(t, ready)
		again := e.claimOne(t)
		require.Equal(t, ref, again.Message.Ref)
		require.NotEqual(t, c.Token, again.Token)
		e.complete(t, again)
	}
}

func claimAtLeaseEnd(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3)
	first := e.claimAs(t, "A", 3, 10*time.Second)
	require.Len(t, first, 3)
	e.advance(t, 10*time.Second-e.tick)
	e.requireEmptyClaim(t)
	e.advance(t, e.tick)
	second := e.claimAs(t, "B", 10, 10*time.Second)
	require.ElementsMatch(t, refs, refsOf(second))
	for _, c := range second {
		require.EqualValues(t, 2, c.Message.Attempt)
	}
}

func claimAtRenewedLeaseEnd(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", 10*time.Second)
	e.advance(t, 9*time.Second)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, 10*time.Second))[0].Status)
	e.advance(t, 10*time.Second-e.tick)
	e.requireEmptyClaim(t)
	e.advance(t, e.tick)
	require.Equal(t, []storage.Ref{ref}, refsOf(e.claimN(t, 10)))
}

func claimTokens(t *testing.T, e *env) {
	const n = 40
	e.enqueueN(t, n)
	seen := map[storage.Token]bool{}
	for round := range 3 {
		got := e.claimN(t, n)
		require.Len(t, got, n)
		for _, c := range got {
			require.False(t, seen[c.Token], "round %d: token was reused", round)
			seen[c.Token] = true
			require.EqualValues(t, round+1, c.Message.Attempt)
		}
		e.advance(t, lease)
	}
	// Check that the claim tokens look random. A token based on a counter or the time could be
	// guessed, or reissued after a failover.
	firsts := map[byte]bool{}
	lasts := map[byte]bool{}
	for token := range seen {
		firsts[token[0]], lasts[token[15]] = true, true
	}
	require.Greater(t, len(firsts), n/2, "the tokens are random in their first byte")
	require.Greater(t, len(lasts), n/2, "the tokens are random in their last byte")
}

func claimLeaseEnd(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	leases := []time.Duration{time.Second, 90 * time.Minute, 1500 * time.Millisecond}
	var calls []storage.ClaimCall
	for i, d := range leases {
		calls = append(calls, call(string(rune('A'+i)), 1, d))
	}
	// claimResult checks that each message has the lease duration and worker id of the request that
	// received it.
	res := e.claimResult(t, storage.ClaimParams{Calls: calls})
	for i, out := range res.Calls {
		require.Len(t, out.Messages, 1)
		m := e.get(t, out.Messages[0].Message.Ref)
		sameTime(t, e.now.Add(leases[i]), m.LeaseEnd, "the stored lease end")
		require.Equal(t, calls[i].WorkerID, m.WorkerID)
	}
}

func claimOnlyReady(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	foreign := other.enqueueOne(t)
	e.enqueueN(t, 3)
	cs := e.claimAs(t, "A", 3, time.Hour)
	require.Len(t, cs, 3)
	e.complete(t, cs[0])
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(cs[1], storage.ActionDeadLetter))[0].Status)
	e.enqueueOne(t, delay(time.Hour))
	e.requireEmptyClaim(t)
	require.Equal(t, []storage.Ref{foreign}, refsOf(other.claimN(t, 10)))
}

func claimPaused(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	_, err := e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	e.requireEmptyClaim(t)
	_, err = e.store.SetPaused(t.Context(), e.queue.Name, false)
	require.NoError(t, err)
	c := e.claimOne(t)
	require.Equal(t, ref, c.Message.Ref)

	// Pausing stops only new claims. Existing claims can still be renewed and settled.
	_, err = e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, lease))[0].Status)
	e.complete(t, c)
	e.enqueueOne(t)
	e.requireEmptyClaim(t)
}

func claimAtMost(t *testing.T, e *env) {
	e.enqueueN(t, 30)
	left := 30
	for _, n := range []int{1, 2, 5, 1, 13} {
		require.Len(t, e.claimAs(t, "A", n, time.Hour), n)
		left -= n
		stats, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
		require.NoError(t, err)
		require.EqualValues(t, 30-left, stats.Running, "C19: every leased row must be returned")
	}
	require.Len(t, e.claimAs(t, "A", 100, time.Hour), left)
}

func claimFails(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	e.requireUnchanged(t, func() {
		_, err := e.store.Claim(ctx, storage.ClaimParams{
			QueueID: e.queue.ID, Calls: []storage.ClaimCall{call("A", 3, time.Hour)},
		})
		require.ErrorIs(t, err, storage.ErrUnavailable)
	})
	got := e.claimAs(t, "A", 3, time.Hour)
	require.Equal(t, refs, refsOf(got))
	for _, c := range got {
		require.EqualValues(t, 1, c.Message.Attempt)
	}
}

func claimEmpty(t *testing.T, e *env) {
	e.requireEmptyClaim(t)
	e.enqueueOne(t, delay(time.Minute))
	c := e.claimAs(t, "A", 1, time.Hour)
	require.Empty(t, c)
	e.enqueueOne(t)
	require.Len(t, e.claimAs(t, "A", 1, time.Hour), 1)
	e.requireEmptyClaim(t)
	e.requireUnchanged(t, func() {
		res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
			{Max: 5, Lease: lease, WorkerID: "A", ClaimID: claimID(1)},
			{Max: 5, Lease: lease, WorkerID: "B"},
		}})
		for _, out := range res.Calls {
			require.Equal(t, storage.ClaimServed, out.Status)
			require.Empty(t, out.Messages)
		}
		require.False(t, res.More, "no messages remain")
	})
}

// cursors returns a scan cursor at the given time for each priority.
func cursors(at time.Time, priorities ...int32) []storage.ScanCursor {
	var hs []storage.ScanCursor
	for _, p := range priorities {
		hs = append(hs, storage.ScanCursor{Priority: p, ReadyTime: at})
	}
	return hs
}

func claimWithCursor(t *testing.T, e *env) {
	fill := func(e *env) []storage.Ref {
		var refs []storage.Ref
		for i := range 30 {
			refs = append(refs, e.enqueueOne(t, priority(int32(i%3)-1)))
			e.advance(t, time.Millisecond)
		}
		return refs
	}
	start := e.now
	other := e.withQueue(e.newQueue(t, settings()))
	refs := fill(e)
	others := fill(other)
	index := map[storage.Ref]int{}
	for i := range refs {
		index[refs[i]], index[others[i]] = i, i
	}
	e.advance(t, time.Second)
	for name, scan := range map[string][]storage.ScanCursor{
		"all priorities":  cursors(start, -1, 0, 1),
		"one priority":    cursors(start, 0),
		"unused priority": cursors(start, 7),
	} {
		plain := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 10, 5*time.Second)}})
		withCursor := other.claimResult(t, storage.ClaimParams{
			Calls: []storage.ClaimCall{call("A", 10, 5*time.Second)}, ScanFrom: scan,
		})
		require.Len(t, plain.Calls[0].Messages, 10, name)
		require.Len(t, withCursor.Calls[0].Messages, 10, name)
		for i := range plain.Calls[0].Messages {
			require.Equal(t,
				index[plain.Calls[0].Messages[i].Message.Ref],
				index[withCursor.Calls[0].Messages[i].Message.Ref], "%s: row %d", name, i)
		}
	}
}

func claimAboveCursor(t *testing.T, e *env) {
	below := e.enqueueOne(t)
	highBelow := e.enqueueOne(t, priority(5))
	e.advance(t, time.Minute)
	mark := e.now
	above := e.enqueueOne(t)
	highAbove := e.enqueueOne(t, priority(5))
	e.advance(t, time.Second)
	got := e.claimResult(t, storage.ClaimParams{
		Calls: []storage.ClaimCall{call("A", 10, time.Hour)}, ScanFrom: cursors(mark, 0),
	})
	refs := refsOf(got.Calls[0].Messages)
	// The scan cursor lets Claim skip the older message of priority 0, but a backend may ignore the
	// cursor. Claim must return the other three messages.
	require.Subset(t, refs, []storage.Ref{highBelow, highAbove, above})
	require.Subset(t, []storage.Ref{highBelow, highAbove, below, above}, refs)
	if len(refs) == 3 {
		require.Equal(t, []storage.Ref{highBelow, highAbove, above}, refs)
		require.Equal(t, []storage.Ref{below}, refsOf(e.claimN(t, 10)), "a claim without a cursor finds the skipped message")
	}
}

func claimPayloadBytes(t *testing.T, e *env) {
	var refs []storage.Ref
	for _, n := range []int{100, 100, 600, 100, 10} {
		refs = append(refs, e.enqueueOne(t, payload(bytes.Repeat([]byte{'x'}, n))))
		e.advance(t, e.tick)
	}
	claim := func(limit int64) storage.ClaimResult {
		return e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
			{Max: 10, Lease: time.Hour, WorkerID: "A", MaxPayloadBytes: limit},
		}})
	}
	rows := map[storage.Ref]map[string]string{}
	for _, ref := range refs {
		rows[ref] = e.liveRow(t, ref)
	}
	untouched := func(from int) {
		for _, ref := range refs[from:] {
			require.Equal(t, rows[ref], e.liveRow(t, ref), "a row that did not fit must not change")
		}
	}
	// The claim stops at the first message that would exceed the byte limit, even if a later
	// message would fit (C9).
	res := claim(200)
	require.Equal(t, refs[:2], refsOf(res.Calls[0].Messages), "exactly the limit fits")
	require.True(t, res.More)
	untouched(2)
	res = claim(699)
	require.Equal(t, refs[2:3], refsOf(res.Calls[0].Messages), "the next message exceeds the limit by one byte")
	untouched(3)
	res = claim(0)
	require.Equal(t, refs[3:], refsOf(res.Calls[0].Messages), "0 means no limit")
}

func claimWireBytes(t *testing.T, e *env) {
	var refs []storage.Ref
	for range 6 {
		refs = append(refs, e.enqueueOne(t, func(m *storage.NewMessage) { m.WireBytes = 1000 }))
		e.advance(t, e.tick)
	}
	row := e.liveRow(t, refs[3])
	res := e.claimResult(t, storage.ClaimParams{
		Calls:        []storage.ClaimCall{call("A", 2, time.Hour), call("B", 10, time.Hour)},
		MaxWireBytes: 3999,
	})
	require.Equal(t, refs[:2], refsOf(res.Calls[0].Messages))
	require.Equal(t, refs[2:3], refsOf(res.Calls[1].Messages), "the limit applies across all calls")
	require.True(t, res.More)
	require.Equal(t, row, e.liveRow(t, refs[3]), "a row that did not fit must not change")
	res = e.claimResult(t, storage.ClaimParams{
		Calls: []storage.ClaimCall{call("A", 10, time.Hour)}, MaxWireBytes: 3000,
	})
	require.Equal(t, refs[3:], refsOf(res.Calls[0].Messages), "exactly the bound fits")
}

func claimOneAllowed(t *testing.T, e *env) {
	big := e.enqueueOne(t, payload(bytes.Repeat([]byte{'x'}, 5000)))
	e.advance(t, e.tick)
	second := e.enqueueOne(t, payload(bytes.Repeat([]byte{'x'}, 5000)))
	res := e.claimResult(t, storage.ClaimParams{
		Calls: []storage.ClaimCall{{Max: 5, Lease: time.Hour, WorkerID: "A", MaxPayloadBytes: 1}},
	})
	require.Equal(t, []storage.Ref{big}, refsOf(res.Calls[0].Messages))
	res = e.claimResult(t, storage.ClaimParams{
		Calls: []storage.ClaimCall{call("A", 5, time.Hour)}, MaxWireBytes: 1,
	})
	require.Equal(t, []storage.Ref{second}, refsOf(res.Calls[0].Messages))
}

func claimSkipsLastAttempt(t *testing.T, e *env) {
	last := e.enqueueOne(t, maxAttempts(1))
	e.claimOneAs(t, "A", 10*time.Second)
	again := e.enqueueOne(t, maxAttempts(2))
	e.claimOneAs(t, "A", 10*time.Second)
	e.advance(t, time.Minute)
	row := e.liveRow(t, last)
	require.Equal(t, []storage.Ref{again}, refsOf(e.claimN(t, 10)), "only this message has an attempt left")
	require.Equal(t, row, e.liveRow(t, last))
	e.advance(t, time.Minute)
	e.requireEmptyClaim(t)
}

func claimedFields(t *testing.T, e *env) {
	created := e.now
	ref := e.enqueueOne(t, priority(-7), maxAttempts(9), idempotent("key", "content"), delay(2*time.Second),
		func(m *storage.NewMessage) {
			m.ContentType = "application/json"
			m.Attributes = map[string]string{"traceparent": "00-1", "empty": ""}
			m.Payload = []byte(`{"n":1}`)
		})
	e.advance(t, 3*time.Second)
	c := e.claimOneAs(t, "worker-1", time.Minute)
	m := c.Message
	require.Equal(t, ref, m.Ref)
	require.Equal(t, "key", m.IdempotencyKey)
	require.Equal(t, []byte(`{"n":1}`), m.Payload)
	require.EqualValues(t, 7, m.PayloadBytes)
	require.Equal(t, "application/json", m.ContentType)
	require.Equal(t, map[string]string{"traceparent": "00-1", "empty": ""}, m.Attributes)
	require.EqualValues(t, -7, m.Priority)
	require.Equal(t, storage.StateProcessing, m.State)
	require.EqualValues(t, 1, m.Attempt)
	require.EqualValues(t, 9, m.MaxAttempts)
	sameTime(t, created, m.CreateTime, "create time")
	sameTime(t, created.Add(2*time.Second), m.ReadyTime, "ready time")
	require.Equal(t, "worker-1", m.WorkerID)
	sameTime(t, e.now.Add(time.Minute), m.LeaseEnd, "lease end")
	require.Equal(t, m, e.get(t, ref), "GetMessage must agree")
}

func claimNextReady(t *testing.T, e *env) {
	query := func() storage.ClaimResult {
		return e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1, time.Hour)}})
	}
	require.True(t, query().NextReady.IsZero(), "nothing is delayed")
	e.enqueueOne(t, delay(time.Minute))
	e.enqueueOne(t, delay(20*time.Second), priority(-3))
	e.withQueue(e.newQueue(t, settings())).enqueueOne(t, delay(time.Second))
	res := query()
	sameTime(t, e.now.Add(20*time.Second), res.NextReady, "earliest ready time in this queue")
	require.False(t, res.More)
	e.enqueueOne(t)
	res = e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 2, time.Hour)}})
	require.Len(t, res.Calls[0].Messages, 1)
	require.True(t, res.End, "the only ready message was claimed")
	sameTime(t, e.now.Add(20*time.Second), res.NextReady, "NextReady is also set with End")
}

func claimMore(t *testing.T, e *env) {
	e.enqueueN(t, 5)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 2, time.Hour)}})
	require.Len(t, res.Calls[0].Messages, 2)
	require.True(t, res.More, "three are left")
	require.Len(t, e.claimAs(t, "A", 10, time.Hour), 3)
}

func replicaSharesState(t *testing.T, e *env) {
	other := e.withStore(e.replica)
	require.Equal(t, e.caps.Name, other.store.Capabilities().Name)
	require.NoError(t, other.store.Ready(t.Context()))
	ref := e.enqueueOne(t)
	require.Equal(t, e.get(t, ref), other.get(t, ref))
	c := other.claimOneAs(t, "B", time.Hour)
	require.Equal(t, ref, c.Message.Ref)
	e.requireEmptyClaim(t)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(c, time.Hour))[0].Status, "a claim is valid on every replica")
	e.complete(t, c)
	require.Equal(t, storage.StateCompleted, other.get(t, ref).State)
}
