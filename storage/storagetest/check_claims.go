package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// checkClaimsTests covers CheckClaims, which the server calls so that it can tell a streaming
// worker when the worker has lost a claim (T6).
func checkClaimsTests() []testCase {
	return []testCase{
		{name: "T6_reports_each_status", clocks: settable, stage: stageOperator, run: checkClaimsStatuses},
		{name: "T6_sees_revocation_by_another_replica", clocks: bothClocks, stage: stageOperator, run: checkClaimsRevoked},
		{name: "T6_R6_reports_cancel_request", clocks: settable, stage: stageMaintenance, run: checkClaimsCancelled},
		{name: "T6_expired_lease_is_held_until_superseded", clocks: settable, run: checkClaimsExpired},
		{name: "T6_does_not_wait_for_locked_row", clocks: settable, run: checkClaimsLockedRow},
	}
}

// checkClaims calls CheckClaims and asserts that it writes nothing.
func (e *env) checkClaims(t *testing.T, claims ...storage.HeldClaim) []storage.Renewed {
	t.Helper()
	var res storage.RenewResult
	e.requireUnchanged(t, func() {
		var err error
		res, err = e.store.CheckClaims(t.Context(), claims)
		require.NoError(t, err, "check claims")
	})
	require.Len(t, res.Items, len(claims))
	e.checkNow(t, res.Now)
	for i, item := range res.Items {
		require.NotZero(t, item.Status, "item %d has no status", i)
	}
	return res.Items
}

var isHeld = storage.Renewed{Status: storage.ItemApplied}

func isLost(cause storage.LostCause) storage.Renewed {
	return storage.Renewed{Status: storage.ItemLost, Cause: cause}
}

func checkClaimsStatuses(t *testing.T, e *env) {
	e.enqueueN(t, 8)
	cs := e.claimN(t, 8)
	var want []storage.Renewed
	for i, act := range actions {
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(cs[i], act.action))[0].Status)
		want = append(want, storage.Renewed{Status: storage.ItemSettled, Outcome: act.outcome})
	}
	e.revoke(t, cs[4].Message.Ref, true)
	e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(cs[5])})
	want = append(want, isLost(storage.LostRevoked), isLost(storage.LostNotClaimed), isHeld, isHeld)
	claims := heldClaims(cs...)
	claims = append(claims,
		storage.HeldClaim{Ref: cs[6].Message.Ref, Token: unknownToken},
		storage.HeldClaim{Ref: cs[6].Message.Ref},
		storage.HeldClaim{Ref: storage.Ref{QueueID: e.queue.ID, Position: 1 << 60}, Token: unknownToken},
		claims[7], // duplicate item
	)
	want = append(want, isLost(storage.LostSuperseded), isLost(storage.LostSuperseded), storage.Renewed{Status: storage.ItemNotFound}, isHeld)
	require.Equal(t, want, e.checkClaims(t, claims...))
	require.Empty(t, e.checkClaims(t))
}

func checkClaimsRevoked(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOneAs(t, "A", time.Minute)
	require.Equal(t, []storage.Renewed{isHeld}, e.checkClaims(t, heldClaims(c)...))
	e.withStore(e.replica).revoke(t, c.Message.Ref, true)
	require.Equal(t, []storage.Renewed{isLost(storage.LostRevoked)}, e.checkClaims(t, heldClaims(c)...))
	fresh := e.claimOneAs(t, "B", time.Minute)
	require.Equal(t, []storage.Renewed{isLost(storage.LostRevoked), isHeld}, e.checkClaims(t, heldClaims(c, fresh)...))
}

func checkClaimsCancelled(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	require.Equal(t, storage.StateProcessing, e.cancel(t, ref))
	require.Equal(t, []storage.Renewed{{Status: storage.ItemApplied, CancelRequested: true}}, e.checkClaims(t, heldClaims(c)...))
	e.advanceTo(t, c.Message.LeaseEnd)
	e.sweep(t, ref)
	require.Equal(t, []storage.Renewed{isLost(storage.LostCancelled)}, e.checkClaims(t, heldClaims(c)...))
}

func checkClaimsExpired(t *testing.T, e *env) {
	e.enqueueOne(t)
	c := e.claimOne(t)
	e.advanceTo(t, c.Message.LeaseEnd)
	require.Equal(t, []storage.Renewed{isHeld}, e.checkClaims(t, heldClaims(c)...), "a renewal may be about to commit")
	fresh := e.claimOneAs(t, "B", lease)
	require.Equal(t, []storage.Renewed{isLost(storage.LostSuperseded), isHeld}, e.checkClaims(t, heldClaims(c, fresh)...))
}

func checkClaimsMany(t *testing.T, e *env) {
	e.enqueueN(t, 1000)
	cs := e.claimN(t, 1000)
	require.Len(t, cs, 1000)
	e.revoke(t, cs[10].Message.Ref, false)
	e.cancel(t, cs[990].Message.Ref)
	got := e.checkClaims(t, heldClaims(cs...)...)
	for i, item := range got {
		switch i {
		case 10:
			require.Equal(t, isLost(storage.LostRevoked), item)
		case 990:
			require.Equal(t, storage.Renewed{Status: storage.ItemApplied, CancelRequested: true}, item)
		default:
			require.Equal(t, isHeld, item, "%d", i)
		}
	}
}

func checkClaimsLockedRow(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	release := e.in.LockRow(t, ref, LockAndExtend)
	defer release()
	res, err := e.store.CheckClaims(t.Context(), heldClaims(c))
	require.NoError(t, err)
	require.Equal(t, []storage.Renewed{isHeld}, res.Items)
}
