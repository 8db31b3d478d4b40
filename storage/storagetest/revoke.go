package storagetest

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// revokeTests covers Revoke and the LostRevoked cause (S8).
func revokeTests() []testCase {
	return []testCase{
		{name: "S8_invalidates_token_and_requeues", clocks: bothClocks, run: revokeClaimed},
		{name: "S8_REVOKED_after_another_worker_has_completed_the_message", clocks: bothClocks, run: revokeThenCompleted},
		{name: "S8_REVOKED_while_another_worker_holds_the_message", clocks: settable, run: revokeThenClaimed},
		{name: "S8_repeated_request_spares_a_later_claim", clocks: settable, run: revokeLaterClaim},
		{name: "S8_successive_claims", clocks: settable, run: revokeTwice},
		{name: "S8_attempt_counts_without_refund", clocks: settable, run: revokeCounted},
		{name: "S8_S4_on_the_last_attempt", clocks: settable, run: revokeLastAttempt},
		{name: "S8_S14_after_cancel_request", clocks: settable, run: revokeCancelled},
		{name: "S8_E7_expired_message", clocks: settable, run: revokeExpired},
		{name: "S8_unclaimed_message", clocks: settable, run: revokeUnheld},
		{name: "S8_C3_lease_end_boundary", clocks: settable, run: revokeTick},
		{name: "S8_no_such_message", clocks: settable, run: revokeNotFound},
		{name: "S8_E12_settling_message_is_unchanged", clocks: settable, run: revokeMarked, needs: capMark},
		{name: "S8_C14_claim_replay_omits_revoked_claim", clocks: settable, run: revokeReplay},
		{name: "S8_C15_later_unclaim_changes_nothing", clocks: settable, run: revokeUnclaimed},
		{name: "S8_C9_requeues_at_current_time", clocks: settable, run: revokeReady},
		{name: "S8_D6_cause_is_reported_after_history_expires", clocks: settable, run: revokeRemembered},
		{name: "S8_S13_locked_row_times_out", clocks: settable, run: revokeLockedRow, needs: capRowLocks},
		{name: "S8_S13_lease_expires_during_lock_wait", clocks: settable, run: revokeAcrossLeaseEnd},
		{name: "O6_S8_revoked_head_stays_the_head_of_its_key", clocks: bothClocks, run: revokeOrdered},
		{name: "O7_S8_finished_head_advances_key", clocks: settable, run: revokeOrderedEnds},
		{name: "O7_S8_dead_head_blocks_key", clocks: settable, run: revokeOrderedBlocks},
		{name: "S8_lock_wait_does_not_hold_key", clocks: settable, run: revokeOrderedLocked, needs: capRowLocks},
		{name: "O1_O5_S8_revocations_preserve_key_order", clocks: realClock, run: raceRevokeOrdered},
		{name: "S8_S7_revocation_racing_a_completion_has_one_winner", clocks: realClock, run: raceRevokeComplete},
		{name: "S8_R3_revocation_racing_a_renewal", clocks: realClock, run: raceRevokeRenew},
		{name: "S8_C1_revocations_racing_claimers", clocks: realClock, run: raceRevokeClaim, slow: true},
	}
}

// revokeCurrent reads a message and revokes the claim that it shows. It makes no assertions, so any
// goroutine may call it.
func revokeCurrent(ctx context.Context, s storage.Store, ref storage.Ref, refund bool) (storage.RevokeResult, error) {
	m, err := s.GetMessage(ctx, ref, false)
	if err != nil {
		return storage.RevokeResult{}, err
	}
	return s.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: m.ClaimTime, Refund: refund})
}

// revokeLaterClaim repeats a request after another worker has claimed the message.
func revokeLaterClaim(t *testing.T, e *env) {
	for _, key := range []string{"", "a"} {
		ref := e.enqueueOne(t, ordered(key))
		first := e.claimOneAs(t, "A", time.Hour)
		p := storage.RevokeParams{Ref: ref, ClaimTime: first.Message.ClaimTime, Refund: true}
		res, err := e.store.Revoke(t.Context(), p)
		require.NoError(t, err)
		require.True(t, res.Revoked)
		e.advance(t, e.tick)
		second := e.claimOneAs(t, "B", time.Hour)
		require.Equal(t, first.Message.Attempt, second.Message.Attempt)
		e.requireUnchanged(t, func() {
			for _, p := range []storage.RevokeParams{p, {Ref: ref}} {
				res, err := e.store.Revoke(t.Context(), p)
				require.NoError(t, err)
				require.False(t, res.Revoked)
				require.Empty(t, res.WorkerID)
				require.Equal(t, "B", res.Message.WorkerID)
			}
		})
		e.complete(t, second)
	}
}

// revoke revokes the current claim and asserts that the returned message matches the stored one.
func (e *env) revoke(t *testing.T, ref storage.Ref, refund bool) storage.RevokeResult {
	t.Helper()
	res, err := revokeCurrent(t.Context(), e.store, ref, refund)
	require.NoError(t, err, "revoke")
	e.checkNow(t, res.Now)
	require.Equal(t, ref, res.Message.Ref, "Revoke must return the message")
	got := e.get(t, ref)
	got.Payload, got.Checkpoint = nil, nil
	require.Equal(t, got, res.Message, "Revoke must return the updated message")
	return res
}

// mustRevoke revokes c and asserts that its token is no longer valid.
func (e *env) mustRevoke(t *testing.T, c storage.Claimed, refund bool) storage.RevokeResult {
	t.Helper()
	res := e.revoke(t, c.Message.Ref, refund)
	require.True(t, res.Revoked)
	require.Equal(t, c.Message.WorkerID, res.WorkerID)
	e.requireLost(t, c, storage.LostRevoked)
	return res
}

// requireNotRevoked asserts that Revoke finds no claim on ref and changes nothing.
func (e *env) requireNotRevoked(t *testing.T, ref storage.Ref, state storage.State) {
	t.Helper()
	e.requireUnchanged(t, func() {
		res := e.revoke(t, ref, true)
		require.False(t, res.Revoked)
		require.False(t, res.Ready)
		require.Empty(t, res.WorkerID)
		require.Equal(t, state, res.Message.State)
	})
}

func revokeClaimed(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	cs := e.claimAs(t, "A", 2, lease)
	other := e.liveRow(t, refs[1])
	res := e.withStore(e.replica).mustRevoke(t, cs[0], true)
	require.True(t, res.Ready)
	m := res.Message
	require.Equal(t, storage.StatePending, m.State)
	require.Zero(t, m.Attempt, "the attempt must be refunded")
	require.True(t, m.LeaseEnd.IsZero(), "the lease must be cleared")
	if e.settable() {
		sameTime(t, e.now, m.ReadyTime, "ready now")
	}
	require.Equal(t, other, e.liveRow(t, refs[1]), "the other message must not change")
	e.requireNotRevoked(t, refs[0], storage.StatePending)

	again := e.claimOneAs(t, "B", lease)
	require.Equal(t, refs[0], again.Message.Ref, "claimable immediately")
	require.NotEqual(t, cs[0].Token, again.Token)
	require.EqualValues(t, 1, again.Message.Attempt)
	e.complete(t, again)
	e.complete(t, cs[1])
}

func revokeThenCompleted(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	old := e.claimOneAs(t, "A", lease)
	e.mustRevoke(t, old, true)
	fresh := e.claimOneAs(t, "B", lease)
	e.complete(t, fresh)
	e.requireLost(t, old, storage.LostRevoked)
	require.Equal(t, storage.ItemAlreadySettled, e.settle(t, settlement(fresh, storage.ActionComplete))[0].Status, "S5: the new claim is replayable")
	e.requireNotRevoked(t, ref, storage.StateCompleted)
}

func revokeThenClaimed(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	old := e.claimOneAs(t, "A", lease)
	e.mustRevoke(t, old, false)
	fresh := e.claimOneAs(t, "B", lease)
	row := e.liveRow(t, ref)
	e.requireLost(t, old, storage.LostRevoked)
	require.Equal(t, row, e.liveRow(t, ref), "S1: the new claim's row must not change")
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(fresh, storage.ActionRetry))[0].Status)
	e.requireLost(t, old, storage.LostRevoked)
}

func revokeTwice(t *testing.T, e *env) {
	e.enqueueOne(t)
	first := e.claimOneAs(t, "A", lease)
	e.mustRevoke(t, first, true)
	second := e.claimOneAs(t, "A", lease)
	require.NotEqual(t, first.Token, second.Token)
	e.mustRevoke(t, second, true)
	e.requireLost(t, first, storage.LostRevoked)
}

func revokeCounted(t *testing.T, e *env) {
	e.enqueueOne(t, maxAttempts(2))
	c := e.claimOne(t)
	res := e.mustRevoke(t, c, false)
	require.EqualValues(t, 1, res.Message.Attempt)
	require.EqualValues(t, 2, e.claimOne(t).Message.Attempt)
}

func revokeLastAttempt(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	res := e.mustRevoke(t, c, true)
	require.Equal(t, storage.StatePending, res.Message.State, "a refunded attempt can be made again")
	c = e.claimOne(t)
	res = e.mustRevoke(t, c, false)
	require.False(t, res.Ready)
	e.requireDead(t, ref, storage.DeadReasonAttemptsExhausted, 1)
	e.requireEmptyClaim(t)
}

func revokeCancelled(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	res := e.mustRevoke(t, c, false)
	require.False(t, res.Ready)
	e.requireCancelled(t, ref, 1)
	e.requireEmptyClaim(t)
}

func revokeExpired(t *testing.T, e *env) {
	at := e.now.Add(time.Second)
	ref := e.enqueueOne(t, expires(at))
	c := e.claimOne(t)
	e.advanceTo(t, at)
	e.mustRevoke(t, c, false)
	e.requireDead(t, ref, storage.DeadReasonExpired, 1)
}

func revokeUnheld(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	e.requireNotRevoked(t, ref, storage.StatePending)
	delayed := e.enqueueOne(t, delay(time.Hour))
	e.requireNotRevoked(t, delayed, storage.StatePending)
	c := e.claimOne(t)
	require.Equal(t, ref, c.Message.Ref)
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, storage.ActionDeadLetter))[0].Status)
	e.requireNotRevoked(t, ref, storage.StateDead)
	require.Equal(t, storage.ItemAlreadySettled, e.settle(t, settlement(c, storage.ActionDeadLetter))[0].Status, "settled, not revoked")
	gone := e.enqueueOne(t)
	require.Equal(t, storage.StateCancelled, e.cancel(t, gone))
	e.requireNotRevoked(t, gone, storage.StateCancelled)
}

func revokeTick(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	cs := e.claimN(t, 2)
	e.advanceTo(t, cs[0].Message.LeaseEnd.Add(-e.tick))
	e.mustRevoke(t, cs[0], true)
	e.advanceTo(t, cs[1].Message.LeaseEnd)
	e.requireNotRevoked(t, refs[1], storage.StateProcessing)
	e.requireLost(t, cs[1], storage.LostLeaseExpired)
}

func revokeNotFound(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	e.claimOne(t)
	other := e.newQueue(t, settings())
	e.requireUnchanged(t, func() {
		for _, r := range []storage.Ref{
			{QueueID: e.queue.ID, Position: 1 << 60},
			{QueueID: other.ID, Position: ref.Position},
			{QueueID: 1 << 30, Position: ref.Position},
		} {
			_, err := e.store.Revoke(t.Context(), storage.RevokeParams{Ref: r})
			require.ErrorIs(t, err, storage.ErrMessageNotFound, "%+v", r)
		}
	})
}

func revokeMarked(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	e.in.Mark(t, ref, e.now)
	e.requireNotRevoked(t, ref, storage.StateCompleted)
	got := e.settle(t, settlement(c, storage.ActionComplete))[0]
	require.Equal(t, storage.ItemAlreadySettled, got.Status, "the mark is unaffected")
}

func revokeReplay(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	first := e.claimWithID(t, "A", claimID(1), 2)
	require.Len(t, first.Messages, 2)
	e.mustRevoke(t, first.Messages[0], true)
	again := e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, refs[1:], refsOf(again.Messages), "the other one is still held")
	fresh := e.claimOneAs(t, "B", lease)
	require.Equal(t, refs[0], fresh.Message.Ref)
	again = e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, refs[1:], refsOf(again.Messages), "a replay must not return another worker's claim")
	e.mustRevoke(t, again.Messages[0], true)
	again = e.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Empty(t, again.Messages)
}

func revokeUnclaimed(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOne(t)
	e.mustRevoke(t, c, true)
	e.requireUnchanged(t, func() {
		require.Zero(t, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(c)}))
	})
	fresh := e.claimOneAs(t, "B", lease)
	e.requireUnchanged(t, func() {
		require.Zero(t, e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(c)}))
	})
	e.complete(t, fresh)
}

func revokeReady(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3)
	c := e.claimOne(t)
	e.advance(t, time.Second)
	e.mustRevoke(t, c, true)
	require.Equal(t, []storage.Ref{refs[1], refs[2], refs[0]}, refsOf(e.claimN(t, 10)))
}

func revokeRemembered(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	e.mustRevoke(t, c, false)
	// Let Retain delete the settlement history, which records how each claim ended. The dead
	// letter's own row must still show that its claim was revoked.
	e.advance(t, time.Hour+time.Second)
	for {
		res, err := e.store.Retain(t.Context(), storage.RetainParams{Limit: 1000})
		require.NoError(t, err)
		if !res.More {
			break
		}
	}
	require.Equal(t, storage.StateDead, e.get(t, ref).State)
	e.requireLost(t, c, storage.LostRevoked)
}

func revokeLockedRow(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOneAs(t, "A", time.Hour)
	release := e.in.LockRow(t, ref, LockOnly)
	ctx, stop := context.WithTimeout(t.Context(), hangTimeout)
	defer stop()
	_, err := e.store.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: c.Message.ClaimTime})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NoError(t, ctx.Err(), "the backend must apply its own lock timeout")
	release()
	require.Equal(t, storage.StateProcessing, e.get(t, ref).State, "the failed call must not take effect later")
	e.mustRevoke(t, c, true)
}

// revokeAcrossLeaseEnd checks that Revoke revokes nothing if the lease expires while Revoke is
// waiting for the row lock.
func revokeAcrossLeaseEnd(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	release := e.in.LockRow(t, ref, LockAndUpdate)
	type result struct {
		res storage.RevokeResult
		err error
	}
	done := make(chan result, 1)
	ctx, stop := context.WithTimeout(t.Context(), hangTimeout)
	defer stop()
	go func() {
		res, err := e.store.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: c.Message.ClaimTime, Refund: true})
		done <- result{res, err}
	}()
	if e.in.Waiting != nil {
		eventually(t, "the revocation waits for the row", func() bool { return e.in.Waiting(t) })
	}
	e.advanceTo(t, c.Message.LeaseEnd)
	release()
	got := receive(t, done, "Revoke result")
	require.NoError(t, got.err)
	require.False(t, got.res.Revoked, "the lease expired before the lock was acquired")
	require.Equal(t, storage.StateProcessing, got.res.Message.State)
	e.requireLost(t, c, storage.LostLeaseExpired)
}

func raceRevokeComplete(t *testing.T, e *env) {
	var completed, revoked int
	for round := range 40 {
		ref := e.enqueueOne(t)
		c := e.claimOneAs(t, "A", time.Hour)
		var got storage.Settled
		var revocation storage.RevokeResult
		err := concurrently(2, func(i int) (err error) {
			ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
			defer cancel()
			if i == 0 {
				res, err := e.store.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{settlement(c, storage.ActionComplete)}})
				if err == nil {
					got = res.Items[0]
				}
				return err
			}
			revocation, err = e.replica.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: c.Message.ClaimTime, Refund: round%2 == 0})
			return err
		})
		require.NoError(t, err)
		if got.Status == storage.ItemApplied {
			completed++
			require.False(t, revocation.Revoked, "round %d: both won", round)
			require.Equal(t, storage.StateCompleted, revocation.Message.State)
			continue
		}
		revoked++
		require.True(t, revocation.Revoked, "round %d: neither call won: %+v", round, got)
		require.Equal(t, storage.ItemLost, got.Status)
		require.Equal(t, storage.LostRevoked, got.Cause)
		e.requireLost(t, c, storage.LostRevoked)
		e.complete(t, e.claimOne(t))
	}
	t.Logf("completed %d, revoked %d", completed, revoked)
}

func raceRevokeRenew(t *testing.T, e *env) {
	for range 30 {
		ref := e.enqueueOne(t)
		c := e.claimOneAs(t, "A", time.Minute)
		// One goroutine renews the claim in a loop while another revokes it. Once a renewal is
		// rejected, no later renewal may succeed.
		refused := 0
		err := concurrently(2, func(i int) error {
			ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
			defer cancel()
			if i == 1 {
				res, err := e.replica.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: c.Message.ClaimTime, Refund: true})
				if err == nil && !res.Revoked {
					err = fmt.Errorf("live lease was not revoked: %+v", res)
				}
				return err
			}
			for refused < 5 {
				res, err := e.store.Renew(ctx, storage.RenewParams{Items: []storage.Renewal{renewal(c, time.Minute)}})
				if err != nil {
					return err
				}
				switch got := res.Items[0]; {
				case got.Status == storage.ItemApplied && refused > 0:
					return fmt.Errorf("renewed after it was revoked")
				case got.Status == storage.ItemLost && got.Cause == storage.LostRevoked:
					refused++
				case got.Status != storage.ItemApplied && got.Status != storage.ItemUnknown:
					return fmt.Errorf("unexpected renewal result %+v", got)
				}
			}
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, storage.StatePending, e.get(t, ref).State)
		e.complete(t, e.claimOne(t))
	}
}

// raceRevokeClaim revokes messages while workers on two replicas reclaim them. Every delivery must
// have a unique token, and only a message's latest claim may complete it.
func raceRevokeClaim(t *testing.T, e *env) {
	const n, claimers, revocations = 20, 3, 300
	q := settings()
	q.MaxAttempts = 0
	e = e.withQueue(e.newQueue(t, q))
	refs := e.enqueueN(t, n)
	stores := []storage.Store{e.store, e.replica}
	done := make(chan struct{})
	claims := make([][]storage.Claimed, claimers)
	taken := 0
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	err := concurrently(1+claimers, func(i int) error {
		if i == 0 {
			defer close(done)
			// Revoke finds no claim until the workers have started, which may be late. Continue
			// until at least one call has revoked a claim.
			for k := 0; k < revocations || taken == 0; k++ {
				res, err := revokeCurrent(ctx, stores[k%2], refs[k%n], k%3 > 0)
				if err != nil {
					return err
				}
				if res.Revoked {
					taken++
				}
			}
			return nil
		}
		for {
			out, err := e.rawClaim(ctx, stores[i%2], call(fmt.Sprintf("worker-%d", i), 4, time.Hour))
			if err != nil {
				return err
			}
			claims[i-1] = append(claims[i-1], out.Messages...)
			select {
			case <-done:
				return nil
			default:
			}
		}
	})
	require.NoError(t, err)
	require.Positive(t, taken)
	var all []storage.Claimed
	tokens := map[storage.Token]bool{}
	for _, cs := range claims {
		for _, c := range cs {
			require.False(t, tokens[c.Token], "C4")
			tokens[c.Token] = true
			all = append(all, c)
		}
	}
	completed, revoked := 0, 0
	for _, c := range all {
		switch got := e.settle(t, settlement(c, storage.ActionComplete))[0]; {
		case got.Status == storage.ItemApplied:
			completed++
		case got.Status == storage.ItemLost && got.Cause == storage.LostRevoked:
			revoked++
		default:
			require.Fail(t, "a claim is neither held nor revoked", "%+v", got)
		}
	}
	require.Equal(t, taken, revoked, "each revocation ended one claim")
	require.Equal(t, len(all), completed+revoked)
	t.Logf("%d claims, %d revoked, %d completed", len(all), revoked, completed)
}

func revokeOrdered(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3, ordered("a"))
	other := e.enqueueOne(t, ordered("b"))
	cs := e.claimExactly(t, refs[0], other)
	res := e.mustRevoke(t, cs[0], true)
	require.True(t, res.Ready)
	e.checkKeys(t)
	again := e.claimExactly(t, refs[0])[0]
	e.completeHead(t, again)
	e.requireLost(t, cs[0], storage.LostRevoked)
	e.complete(t, cs[1])
	require.Equal(t, refs[1:], e.drain(t))
}

func revokeOrderedEnds(t *testing.T, e *env) {
	dead := e.enqueueOne(t, ordered("a"), maxAttempts(1))
	cancelled := e.enqueueOne(t, ordered("a"))
	last := e.enqueueOne(t, ordered("a"))
	res := e.mustRevoke(t, e.claimExactly(t, dead)[0], false)
	require.Equal(t, storage.StateDead, res.Message.State)
	require.Equal(t, "a", res.Message.OrderingKey)
	require.True(t, res.Ready, "the key must advance")
	e.checkKeys(t)
	c := e.claimExactly(t, cancelled)[0]
	require.Equal(t, storage.StateProcessing, e.cancel(t, cancelled))
	res = e.mustRevoke(t, c, true)
	require.Equal(t, storage.StateCancelled, res.Message.State)
	require.True(t, res.Ready)
	e.checkKeys(t)
	e.complete(t, e.claimExactly(t, last)[0])
}

func revokeOrderedBlocks(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	dead := e.enqueueOne(t, ordered("a"), maxAttempts(1))
	e.enqueueOne(t, ordered("a"))
	res := e.mustRevoke(t, e.claimExactly(t, dead)[0], false)
	require.Equal(t, storage.StateDead, res.Message.State)
	require.False(t, res.Ready, "O7: the dead head blocks the key")
	e.requireEmptyClaim(t)
	e.checkKeys(t, "a")
}

// revokeOrderedLocked checks that while Revoke waits for a message's row lock, other messages can
// still be enqueued with the same ordering key.
func revokeOrderedLocked(t *testing.T, e *env) {
	ref := e.enqueueOne(t, ordered("a"))
	c := e.claimOneAs(t, "A", time.Hour)
	release := e.in.LockRow(t, ref, LockOnly)
	done := make(chan error, 1)
	go func() {
		_, err := e.store.Revoke(t.Context(), storage.RevokeParams{Ref: ref, ClaimTime: c.Message.ClaimTime})
		done <- err
	}()
	if e.in.Waiting != nil {
		eventually(t, "the revocation waits", func() bool { return e.in.Waiting(t) })
	}
	next := e.enqueueOne(t, ordered("a"))
	require.ErrorIs(t, receive(t, done, "lock timeout"), storage.ErrUnavailable)
	release()
	e.mustRevoke(t, c, true)
	e.completeHead(t, e.claimExactly(t, ref)[0])
	e.complete(t, e.claimExactly(t, next)[0])
}

// raceRevokeOrdered revokes claims while workers on two replicas process messages with ordering
// keys. Every message must complete exactly once, and in order within its key.
func raceRevokeOrdered(t *testing.T, e *env) {
	const keys, each, workers = 4, 12, 3
	q := settings()
	q.MaxAttempts = 0
	e = e.withQueue(e.newQueue(t, q))
	var ms []storage.NewMessage
	for i := range keys * each {
		ms = append(ms, e.message(ordered(fmt.Sprint("key ", i%keys))))
	}
	refs := e.enqueue(t, ms...)
	stores := []storage.Store{e.store, e.replica}
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	var completed, revoked atomic.Int64
	var last atomic.Pointer[storage.Ref] // most recently claimed message
	err := concurrently(workers+1, func(i int) error {
		if i == workers {
			for k := 0; completed.Load() < keys*each; k++ {
				ref := refs[k%len(refs)]
				if taken := last.Load(); taken != nil && k%4 > 0 {
					ref = *taken
				}
				res, err := revokeCurrent(ctx, stores[k%2], ref, k%3 > 0)
				if err != nil {
					return err
				}
				if res.Revoked {
					revoked.Add(1)
				}
			}
			return nil
		}
		for completed.Load() < keys*each {
			out, err := e.rawClaim(ctx, stores[i%2], call(fmt.Sprintf("worker-%d", i), 2, time.Hour))
			if err != nil {
				return err
			}
			for _, c := range out.Messages {
				last.Store(&c.Message.Ref)
				if _, err := stores[i%2].Now(ctx); err != nil { // give Revoke time to run
					return err
				}
				res, err := stores[i%2].Settle(ctx, storage.SettleParams{Items: []storage.Settlement{settlement(c, storage.ActionComplete)}})
				if err != nil {
					return err
				}
				switch got := res.Items[0]; {
				case got.Status == storage.ItemApplied:
					completed.Add(1)
				case got.Status == storage.ItemLost && got.Cause == storage.LostRevoked, got.Status == storage.ItemUnknown:
				default:
					return fmt.Errorf("unexpected completion result %+v", got)
				}
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.EqualValues(t, len(refs), completed.Load())
	before := make([]time.Time, keys)
	for i, ref := range refs {
		m := e.get(t, ref)
		require.Equal(t, storage.StateCompleted, m.State)
		require.False(t, m.FinishTime.Before(before[i%keys]), "O5: %v of %s", ref, m.OrderingKey)
		before[i%keys] = m.FinishTime
	}
	t.Logf("%d completed, %d revoked", completed.Load(), revoked.Load())
}
