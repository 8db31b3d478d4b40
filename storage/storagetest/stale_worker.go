package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// staleWorkerTests checks that a worker that stalls past its lease cannot affect the next worker's
// claim. This is case 1 in docs/reference/contract.md.
func staleWorkerTests() []testCase {
	return []testCase{
		{name: "S1_S2_C3_C4_stale_worker_cannot_settle_new_claim", clocks: settable, run: staleWorker},
		{name: "S1_S2_C3_C4_stale_worker_is_fenced_after_real_expiry", clocks: realClock, run: staleWorkerRealClock},
	}
}

func staleWorker(t *testing.T, e *env) {
	// at(s) is the time s seconds after the start of the test. Worker A's lease lasts 200 seconds.
	start := e.now
	at := func(s int) time.Time { return start.Add(time.Duration(s) * time.Second) }
	ref := e.enqueueOne(t, payload([]byte("E-41")))

	a := e.claimOneAs(t, "A", 200*time.Second)
	require.Equal(t, ref, a.Message.Ref)
	require.EqualValues(t, 1, a.Message.Attempt)
	require.True(t, at(200).Equal(a.Message.LeaseEnd))

	e.advanceTo(t, at(150))
	e.requireEmptyClaim(t)
	e.advanceTo(t, at(200).Add(-e.tick))
	e.requireEmptyClaim(t)

	e.advanceTo(t, at(200))
	b := e.claimOneAs(t, "B", 200*time.Second)
	require.Equal(t, ref, b.Message.Ref)
	require.NotEqual(t, a.Token, b.Token, "C4: the token must be new")
	require.EqualValues(t, 2, b.Message.Attempt)
	require.Equal(t, []byte("E-41"), b.Message.Payload)

	row := e.liveRow(t, ref)
	e.requireUnchanged(t, func() {
		got := e.settle(t, settlement(a, storage.ActionComplete))[0]
		require.Equal(t, storage.ItemLost, got.Status)
		require.Equal(t, storage.LostSuperseded, got.Cause)
		renewed := e.renew(t, renewal(a, lease))[0]
		require.Equal(t, storage.ItemLost, renewed.Status)
		require.Equal(t, storage.LostSuperseded, renewed.Cause)
	})
	require.Equal(t, row, e.liveRow(t, ref), "B's row must not change")

	e.complete(t, b)
	require.Nil(t, e.in.Row(t, ref), "a completed message has no live row")
	done := e.get(t, ref)
	require.Equal(t, storage.StateCompleted, done.State)
	require.EqualValues(t, 2, done.Attempt)

	// Worker A tries again after worker B has completed the message.
	e.requireUnchanged(t, func() {
		got := e.settle(t, settlement(a, storage.ActionComplete))[0]
		require.Equal(t, storage.ItemLost, got.Status)
	})
}

func staleWorkerRealClock(t *testing.T, e *env) {
	ref := e.enqueueOne(t, payload([]byte("E-41")))
	a := e.claimOneAs(t, "A", 300*time.Millisecond)

	// Poll until B gets the message, then check that A's lease has expired by that time.
	var b storage.Claimed
	eventually(t, "B reclaims A's message", func() bool {
		got := e.claimAs(t, "B", 1, time.Minute)
		if len(got) == 0 {
			return false
		}
		b = got[0]
		now, err := e.store.Now(t.Context())
		require.NoError(t, err)
		require.False(t, now.Before(a.Message.LeaseEnd), "C3: reclaimed before A's lease expired")
		return true
	})
	require.Equal(t, ref, b.Message.Ref)
	require.NotEqual(t, a.Token, b.Token)
	require.EqualValues(t, 2, b.Message.Attempt)

	row := e.liveRow(t, ref)
	e.requireUnchanged(t, func() {
		for _, act := range actions {
			got := e.settle(t, settlement(a, act.action))[0]
			require.Equal(t, storage.ItemLost, got.Status, act.name)
			require.Equal(t, storage.LostSuperseded, got.Cause, act.name)
		}
		require.Equal(t, storage.ItemLost, e.renew(t, renewal(a, lease))[0].Status)
	})
	require.Equal(t, row, e.liveRow(t, ref))
	e.complete(t, b)
	require.Equal(t, storage.StateCompleted, e.get(t, ref).State)
}
