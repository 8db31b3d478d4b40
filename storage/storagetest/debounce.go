package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// debounceTests covers messages that replace the pending ones of their key (DB1 to DB3).
func debounceTests() []testCase {
	return []testCase{
		{name: "DB1_replaces_pending_messages", clocks: bothClocks, run: debounceReplaces},
		{name: "DB1_claimed_message_is_kept", clocks: settable, run: debounceClaimed},
		{name: "DB1_uncommitted_claim_is_kept", clocks: settable, run: debounceRacingClaim, needs: capRowLocks},
		{name: "DB1_S10_follow_up_replaces", clocks: settable, run: debounceFollowUp},
		{name: "DB2_max_delay_caps_the_postponement", clocks: settable, run: debounceMaxDelay},
		{name: "DB2_ready_replacement_keeps_its_place", clocks: settable, run: debouncePlace},
		{name: "DB3_repeated_request_replaces_nothing", clocks: settable, run: debounceDuplicate},
		{name: "DB1_DB2_E12_transactional_replacement", clocks: settable, run: debounceIngest, stage: stageClientTx, needs: capEnqueueTx},
	}
}

func replacing(maxDelay time.Duration) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.OrderingKey, m.ReplacePending, m.MaxDelay = "k", true, maxDelay }
}

func (e *env) requireReplaced(t *testing.T, by storage.Ref, old ...storage.Ref) {
	t.Helper()
	for _, ref := range old {
		m := e.get(t, ref)
		require.Equal(t, storage.StateCancelled, m.State)
		require.Equal(t, by, m.Flow.ReplacedBy)
	}
}

func debounceReplaces(t *testing.T, e *env) {
	old := e.enqueueN(t, 2, ordered("k"), delay(time.Hour))
	other := e.enqueueOne(t, ordered("other"))
	refs := e.enqueue(t, e.message(replacing(0)), e.message(replacing(0)), e.message(ordered("k")))
	e.requireReplaced(t, refs[1], old[0], old[1], refs[0])
	e.checkKeys(t)
	require.Equal(t, []storage.Ref{other, refs[1], refs[2]}, e.drain(t))
}

func debounceClaimed(t *testing.T, e *env) {
	first := e.enqueueOne(t, replacing(0))
	c := e.claimOne(t)
	second := e.enqueueOne(t, replacing(0))
	e.requireEmptyClaim(t)
	e.advanceTo(t, c.Message.LeaseEnd)
	third := e.enqueueOne(t, replacing(0))
	e.requireReplaced(t, third, second)
	require.Equal(t, []storage.Ref{first, third}, e.drain(t))
}

func debounceRacingClaim(t *testing.T, e *env) {
	first, token := e.enqueueOne(t, replacing(0)), storage.Token{1}
	end := e.in.BeginClaim(t, first, token, e.clockNow(t).Add(time.Minute))
	second := e.enqueueOne(t, replacing(0))
	end(true)
	e.requireEmptyClaim(t)
	require.True(t, e.settleReady(t, settlementOf(first, token, storage.ActionComplete)))
	e.claimExactly(t, second)
}

func debounceFollowUp(t *testing.T, e *env) {
	old := e.enqueueN(t, 2, ordered("k"))
	refs, _ := e.completeWith(t, e.claimOne(t), e.message(replacing(0)))
	e.requireReplaced(t, refs[0], old[1])
	e.claimExactly(t, refs[0])
}

func debounceMaxDelay(t *testing.T, e *env) {
	for range 2 { // the second chain starts its own count
		var last storage.Ref
		for range 4 {
			last = e.enqueueOne(t, replacing(9*time.Second), delay(5*time.Second))
			e.advance(t, 2*time.Second)
			e.requireEmptyClaim(t)
		}
		e.advance(t, time.Second)
		e.complete(t, e.claimExactly(t, last)[0])
	}
}

func debouncePlace(t *testing.T, e *env) {
	start := e.clockNow(t)
	e.enqueueOne(t, replacing(0))
	e.advance(t, time.Second)
	other := e.enqueueOne(t)
	e.advance(t, time.Second)
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{e.message(replacing(time.Second), delay(time.Second))}})
	require.NoError(t, err)
	sameTime(t, start, res.Items[0].ReadyTime, "the reported ready time, from which the server resets its scan cursors")
	e.claimExactly(t, res.Items[0].Ref, other)
}

func debounceDuplicate(t *testing.T, e *env) {
	first := e.message(replacing(0), idempotent("1", "c"))
	e.enqueue(t, first)
	second := e.enqueueOne(t, replacing(0), idempotent("2", "c"))
	for m, want := range map[*storage.NewMessage]storage.EnqueueStatus{
		&first: storage.EnqueueDuplicate, new(e.message(replacing(0), idempotent("1", "other"))): storage.EnqueueKeyReused,
	} {
		res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{*m}})
		require.NoError(t, err)
		require.Equal(t, want, res.Items[0].Status)
	}
	// A duplicate also replaces nothing if its batch inserts another message.
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{e.message(ordered("k")), first}})
	require.NoError(t, err)
	require.Equal(t, []storage.Ref{second, res.Items[0].Ref}, e.drain(t))
}

func debounceIngest(t *testing.T, e *env) {
	old := e.enqueueOne(t, ordered("k"), delay(time.Hour))
	e.advance(t, 2*time.Second)
	references := e.commitRows(t, e.row("k", "1", replacing(0)), e.row("k", "2", replacing(3*time.Second), delay(3*time.Second)))
	e.ingest(t)
	last := e.byReference(t, references[1]).Ref
	e.requireReplaced(t, last, old, e.byReference(t, references[0]).Ref)
	e.requireEmptyClaim(t)
	e.advance(t, time.Second)
	e.claimExactly(t, last)
}
