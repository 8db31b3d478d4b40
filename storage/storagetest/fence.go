package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// fencedWrite is an operation that requires a valid claim.
type fencedWrite struct {
	name string
	// These fields hold contract rule ids for use in test names. fence is the rule that rejects
	// this write for a wrong token, and expiry is the rule that rejects it for an expired lease.
	fence, expiry string
	do            func(t *testing.T, e *env, ref storage.Ref, token storage.Token) (storage.ItemStatus, storage.LostCause)
}

// fencedWrites returns a renewal, the four settlements and a completion with follow-ups.
func fencedWrites() []fencedWrite {
	ws := []fencedWrite{{
		name: "renew", fence: "R3", expiry: "R2",
		do: func(t *testing.T, e *env, ref storage.Ref, token storage.Token) (storage.ItemStatus, storage.LostCause) {
			t.Helper()
			got := e.renew(t, storage.Renewal{Ref: ref, Token: token, Lease: time.Minute, MaxLease: maxLease})[0]
			return got.Status, got.Cause
		},
	}}
	for _, a := range actions {
		ws = append(ws, fencedWrite{
			name: a.name, fence: "S1", expiry: "S2",
			do: func(t *testing.T, e *env, ref storage.Ref, token storage.Token) (storage.ItemStatus, storage.LostCause) {
				t.Helper()
				got := e.settle(t, settlementOf(ref, token, a.action))[0]
				return got.Status, got.Cause
			},
		})
	}
	return append(ws, fencedWrite{
		name: "complete_with_follow_ups", fence: "S10_S1", expiry: "S10_S2",
		do: func(t *testing.T, e *env, ref storage.Ref, token storage.Token) (storage.ItemStatus, storage.LostCause) {
			t.Helper()
			got := e.settle(t, completion(ref, token, e.message(), e.message(ordered("a"), idempotent("k", "k"))))[0]
			require.Empty(t, got.FollowUps, "S10")
			return got.Status, got.Cause
		},
	})
}

// invalidClaim is one way for a claim to be invalid, with the expected response.
type invalidClaim struct {
	name   string
	expiry bool // the claim is invalid because its lease expired
	clocks clock
	// setup prepares a message and returns the reference and token that the store must reject. It
	// also returns the message's valid claim, if there is one.
	setup  func(t *testing.T, e *env) (ref storage.Ref, token storage.Token, holder *storage.Claimed)
	status storage.ItemStatus
	causes []storage.LostCause
}

// unknownToken is a token that was never issued.
var unknownToken = storage.Token{0xde, 0xad, 15: 0xbe}

func invalidClaims() []invalidClaim {
	superseded := []storage.LostCause{storage.LostSuperseded}
	expired := []storage.LostCause{storage.LostLeaseExpired}
	notClaimed := []storage.LostCause{storage.LostNotClaimed}
	// Some cases accept either LostSuperseded or LostNotClaimed, because a backend may be unable to
	// distinguish an old token from one that was never issued.
	either := []storage.LostCause{storage.LostSuperseded, storage.LostNotClaimed}
	live := func(token func(storage.Claimed) storage.Token) func(*testing.T, *env) (storage.Ref, storage.Token, *storage.Claimed) {
		return func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
			t.Helper()
			e.enqueueOne(t)
			c := e.claimOneAs(t, "holder", time.Hour)
			return c.Message.Ref, token(c), &c
		}
	}
	finished := func(a storage.Action, token storage.Token) func(*testing.T, *env) (storage.Ref, storage.Token, *storage.Claimed) {
		return func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
			t.Helper()
			e.enqueueOne(t)
			c := e.claimOneAs(t, "holder", time.Hour)
			require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, a))[0].Status)
			return c.Message.Ref, token, nil
		}
	}
	late := func(by func(e *env) time.Duration) func(*testing.T, *env) (storage.Ref, storage.Token, *storage.Claimed) {
		return func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
			t.Helper()
			e.enqueueOne(t)
			c := e.claimOneAs(t, "A", 10*time.Second)
			e.advance(t, 10*time.Second+by(e))
			return c.Message.Ref, c.Token, nil
		}
	}
	return []invalidClaim{
		{
			name: "wrong_token_on_a_live_claim", clocks: bothClocks, status: storage.ItemLost, causes: superseded,
			setup: live(func(storage.Claimed) storage.Token { return unknownToken }),
		},
		{
			name: "token_wrong_in_its_last_bit", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: live(func(c storage.Claimed) storage.Token { c.Token[15] ^= 1; return c.Token }),
		},
		{
			name: "zero_token_on_a_live_claim", clocks: bothClocks, status: storage.ItemLost, causes: either,
			setup: live(func(storage.Claimed) storage.Token { return storage.Token{} }),
		},
		{
			name: "token_of_another_message", clocks: bothClocks, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueN(t, 2)
				cs := e.claimAs(t, "holder", 2, time.Hour)
				require.Len(t, cs, 2)
				return cs[0].Message.Ref, cs[1].Token, &cs[0]
			},
		},
		{
			name: "old_token_after_a_reclaim", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				c := e.claimOneAs(t, "holder", time.Hour)
				return old.Message.Ref, old.Token, &c
			},
		},
		{
			name: "old_token_after_a_reclaim_that_was_retried", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				c := e.claimOneAs(t, "B", time.Hour)
				require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, storage.ActionRetry))[0].Status)
				return old.Message.Ref, old.Token, nil
			},
		},
		{
			name: "old_token_after_a_reclaim_by_the_same_worker", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				c := e.claimOneAs(t, "A", time.Hour)
				return old.Message.Ref, old.Token, &c
			},
		},
		{
			name: "old_token_after_reclaim_expired", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				e.claimOneAs(t, "B", 10*time.Second)
				e.advance(t, 10*time.Second)
				return old.Message.Ref, old.Token, nil
			},
		},
		{
			name: "old_token_after_the_reclaim_was_retried", clocks: settable, status: storage.ItemLost, causes: either,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				c := e.claimOneAs(t, "B", time.Hour)
				require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, storage.ActionRetry))[0].Status)
				return old.Message.Ref, old.Token, nil
			},
		},
		{
			name: "old_token_after_the_reclaim_was_completed", clocks: settable, status: storage.ItemLost, causes: superseded,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				old := e.claimOneAs(t, "A", 10*time.Second)
				e.advance(t, 10*time.Second)
				e.complete(t, e.claimOneAs(t, "B", time.Hour))
				return old.Message.Ref, old.Token, nil
			},
		},
		{
			name: "at_the_lease_end_exactly", expiry: true, clocks: settable, status: storage.ItemLost, causes: expired,
			setup: late(func(*env) time.Duration { return 0 }),
		},
		{
			name: "one_tick_after_the_lease_end", expiry: true, clocks: settable, status: storage.ItemLost, causes: expired,
			setup: late(func(e *env) time.Duration { return e.tick }),
		},
		{
			name: "long_after_lease_end_without_reclaim", expiry: true, clocks: settable, status: storage.ItemLost, causes: expired,
			setup: late(func(*env) time.Duration { return time.Hour }),
		},
		{
			name: "after_lease_end_without_reclaim", expiry: true, clocks: realClock, status: storage.ItemLost, causes: expired,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				c := e.claimOneAs(t, "A", 30*time.Millisecond)
				e.waitClock(t, c.Message.LeaseEnd)
				return c.Message.Ref, c.Token, nil
			},
		},
		{
			name: "message_that_was_never_claimed", clocks: bothClocks, status: storage.ItemLost, causes: notClaimed,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				return e.enqueueOne(t), unknownToken, nil
			},
		},
		{
			name: "message_that_was_never_claimed_with_a_zero_token", clocks: bothClocks, status: storage.ItemLost, causes: notClaimed,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				return e.enqueueOne(t), storage.Token{}, nil
			},
		},
		{
			name: "retried_message_with_a_zero_token", clocks: settable, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionRetry, storage.Token{}),
		},
		{
			name: "released_message_with_a_wrong_token", clocks: settable, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionRelease, unknownToken),
		},
		{
			name: "completed_message_with_a_wrong_token", clocks: bothClocks, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionComplete, unknownToken),
		},
		{
			name: "completed_message_with_a_zero_token", clocks: settable, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionComplete, storage.Token{}),
		},
		{
			name: "dead_message_with_a_wrong_token", clocks: bothClocks, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionDeadLetter, unknownToken),
		},
		{
			name: "dead_message_with_a_zero_token", clocks: settable, status: storage.ItemLost, causes: either,
			setup: finished(storage.ActionDeadLetter, storage.Token{}),
		},
		{
			name: "S8_unknown_position", clocks: bothClocks, status: storage.ItemNotFound,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				return storage.Ref{QueueID: e.queue.ID, Position: 1 << 60}, unknownToken, nil
			},
		},
		{
			name: "S8_unknown_queue", clocks: bothClocks, status: storage.ItemNotFound,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				c := e.claimOneAs(t, "holder", time.Hour)
				return storage.Ref{QueueID: 1 << 30, Position: c.Message.Ref.Position}, c.Token, &c
			},
		},
		{
			name: "S8_id_of_another_queue", clocks: bothClocks, status: storage.ItemNotFound,
			setup: func(t *testing.T, e *env) (storage.Ref, storage.Token, *storage.Claimed) {
				t.Helper()
				e.enqueueOne(t)
				c := e.claimOneAs(t, "holder", time.Hour)
				other := e.newQueue(t, settings())
				return storage.Ref{QueueID: other.ID, Position: c.Message.Ref.Position}, c.Token, &c
			},
		},
	}
}

// fenceTests tries every kind of settlement and renewal with every kind of invalid claim. The write
// must be rejected, change nothing and leave any valid claim usable.
func fenceTests() []testCase {
	var tests []testCase
	for _, w := range fencedWrites() {
		for _, s := range invalidClaims() {
			id := w.fence
			if s.expiry {
				id = w.expiry
			}
			tests = append(tests, testCase{
				name: id + "_" + w.name + "/" + s.name, clocks: s.clocks,
				run: func(t *testing.T, e *env) { requireFenced(t, e, w, s) },
			})
		}
	}
	return append(tests,
		testCase{name: "E12_S1_S2_settlement_mark_fences_all_writes", clocks: settable, run: fenceSettling, needs: capMark})
}

// fenceSettling checks that a claim cannot be used after a client transaction has settled it. The
// message's row keeps its token and has an infinite lease, so only the check of its state can
// reject further writes.
func fenceSettling(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimWithID(t, "A", claimID(1), 1).Messages[0]
	e.in.Mark(t, ref, e.now)
	at := e.now
	e.advance(t, time.Minute)
	row := e.liveRow(t, ref)
	e.requireUnchanged(t, func() {
		require.Equal(t, storage.ItemSettled, e.renew(t, renewal(c, time.Hour))[0].Status)
		for _, a := range actions {
			got := e.settle(t, settlement(c, a.action))[0]
			require.Equal(t, storage.OutcomeCompleted, got.Outcome, a.name)
			if a.action == storage.ActionComplete {
				require.Equal(t, storage.ItemAlreadySettled, got.Status)
				sameTime(t, at, got.SettleTime, "the time of the mark")
				continue
			}
			require.Equal(t, storage.ItemSettled, got.Status, a.name)
			require.Equal(t, storage.ItemLost, e.settle(t, settlementOf(ref, unknownToken, a.action))[0].Status, a.name)
		}
		require.Empty(t, e.claimN(t, 10))
		require.Zero(t, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(c)}))
	})
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Empty(t, again.Messages, "a marked claim is no longer held")
	require.Equal(t, row, e.liveRow(t, ref))
	require.Equal(t, storage.StateCompleted, e.get(t, ref).State, "the outcome is visible before ApplyMarks")
}

func requireFenced(t *testing.T, e *env, w fencedWrite, s invalidClaim) {
	t.Helper()
	ref, token, holder := s.setup(t, e)
	row := e.in.Row(t, ref)
	e.requireUnchanged(t, func() {
		for range 2 {
			status, cause := w.do(t, e, ref, token)
			require.Equal(t, s.status, status)
			if s.status == storage.ItemLost {
				require.Contains(t, s.causes, cause)
			}
		}
	})
	require.Equal(t, row, e.in.Row(t, ref), "the row must not change")
	if holder == nil {
		return
	}
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(*holder, time.Hour))[0].Status, "the valid claim must still work")
	e.complete(t, *holder)
}
