package storagetest

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// claimReplayTests covers retrying a claim with the same claim id (C14).
func claimReplayTests() []testCase {
	return []testCase{
		{name: "C14_returns_same_leases", clocks: settable, run: replay},
		{name: "C14_on_another_replica", clocks: bothClocks, run: replayOnReplica},
		{name: "C14_returns_only_held_claims", clocks: settable, run: replayPart},
		{name: "C14_shows_renewed_lease", clocks: settable, run: replayRenewed},
		{name: "C14_empty_if_no_claim_is_held", clocks: settable, run: replayNone},
		{name: "C14_empty_claim_is_not_recorded", clocks: settable, run: replayEmpty},
		{name: "C14_empty_claim_batched_with_replay_is_not_recorded", clocks: settable, run: replayWithEmptyClaim, needs: capRowLocks},
		{name: "C14_different_worker_is_rejected", clocks: settable, run: replayOtherWorker},
		{name: "C14_claim_id_is_scoped_to_queue", clocks: bothClocks, run: replayOtherQueue},
		{name: "C14_batched_with_new_claims", clocks: settable, run: replayBatched},
		{name: "C14_old_claim_id_is_kept_only_while_held", clocks: settable, run: replayOld, stage: stageMaintenance},
		{name: "C14_ignores_new_max", clocks: settable, run: replayMax},
		{name: "C14_works_on_paused_queue", clocks: settable, run: replayPaused},
	}
}

// claimID returns a distinct, nonzero claim id for each n.
func claimID(n int) storage.ClaimID {
	var id storage.ClaimID
	id[0] = 0xC1
	binary.BigEndian.PutUint64(id[8:], uint64(n))
	return id
}

func (e *env) claimWithID(t *testing.T, worker string, id storage.ClaimID, n int) storage.ClaimOutcome {
	t.Helper()
	return e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		{Max: n, Lease: lease, WorkerID: worker, ClaimID: id},
	}}).Calls[0]
}

func replay(t *testing.T, e *env) {
	refs := e.enqueueN(t, 5)
	first := e.claimWithID(t, "A", claimID(1), 3)
	require.Equal(t, storage.ClaimServed, first.Status)
	require.Equal(t, refs[:3], refsOf(first.Messages))
	rows := map[storage.Ref]map[string]string{}
	for _, ref := range refs {
		rows[ref] = e.liveRow(t, ref)
	}
	e.advance(t, 10*time.Second)
	for range 3 {
		again := e.claimWithID(t, "A", claimID(1), 3)
		require.Equal(t, storage.ClaimReplayed, again.Status)
		require.Equal(t, first.Messages, again.Messages, "the same messages, tokens, attempts and lease ends, in the same order")
	}
	for _, ref := range refs {
		require.Equal(t, rows[ref], e.liveRow(t, ref), "a replay must not change message rows")
	}
	// The original tokens remain valid.
	e.complete(t, first.Messages[0])
	require.Equal(t, refs[3:], refsOf(e.claimWithID(t, "A", claimID(2), 5).Messages), "a new id starts a new claim")
}

func replayOnReplica(t *testing.T, e *env) {
	e.enqueueN(t, 4)
	first := e.claimWithID(t, "A", claimID(1), 2)
	require.Len(t, first.Messages, 2)
	other := e.withStore(e.replica)
	again := other.claimWithID(t, "A", claimID(1), 2)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages, again.Messages)
	other.complete(t, again.Messages[0])
	e.complete(t, first.Messages[1])
}

func replayPart(t *testing.T, e *env) {
	e.enqueueN(t, 6)
	first := e.claimWithID(t, "A", claimID(1), 6)
	require.Len(t, first.Messages, 6)
	for i, a := range actions {
		require.Equal(t, storage.ItemApplied, e.settle(t, settlement(first.Messages[i], a.action))[0].Status)
	}
	again := e.claimWithID(t, "A", claimID(1), 6)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages[4:], again.Messages, "settled claims are omitted")

	// Of the two unsettled claims, renew one and let the other expire. A retry with the same claim
	// id must omit the expired claim, even after the same worker claims that message again.
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(first.Messages[5], time.Hour))[0].Status)
	e.advance(t, lease)
	again = e.claimWithID(t, "A", claimID(1), 6)
	require.Equal(t, refsOf(first.Messages[5:]), refsOf(again.Messages), "expired claims are omitted")
	require.NotEmpty(t, e.claimAs(t, "A", 10, time.Hour), "the same worker, another claim")
	again = e.claimWithID(t, "A", claimID(1), 6)
	require.Equal(t, refsOf(first.Messages[5:]), refsOf(again.Messages), "a reclaimed message belongs to a different claim")
	require.Equal(t, first.Messages[5].Token, again.Messages[0].Token)
}

func replayRenewed(t *testing.T, e *env) {
	e.enqueueOne(t)
	first := e.claimWithID(t, "A", claimID(1), 1)
	require.Len(t, first.Messages, 1)
	e.advance(t, time.Second)
	require.Equal(t, storage.ItemApplied, e.renew(t, renewal(first.Messages[0], time.Minute))[0].Status)
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Len(t, again.Messages, 1)
	require.Equal(t, first.Messages[0].Token, again.Messages[0].Token)
	require.EqualValues(t, 1, again.Messages[0].Message.Attempt)
	sameTime(t, e.now.Add(time.Minute), again.Messages[0].Message.LeaseEnd, "current lease end")
}

func replayNone(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	first := e.claimWithID(t, "A", claimID(1), 1)
	require.Len(t, first.Messages, 1)
	e.complete(t, first.Messages[0])
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Empty(t, again.Messages, "a replay must not claim new messages")

	second := e.claimWithID(t, "A", claimID(2), 1)
	require.Len(t, second.Messages, 1)
	e.advance(t, lease)
	again = e.claimWithID(t, "A", claimID(2), 1)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Empty(t, again.Messages, "the lease has expired")
}

func replayEmpty(t *testing.T, e *env) {
	require.Empty(t, e.claimWithID(t, "A", claimID(1), 1).Messages)
	ref := e.enqueueOne(t)
	got := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimServed, got.Status)
	require.Equal(t, []storage.Ref{ref}, refsOf(got.Messages))
}

func replayOtherWorker(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	first := e.claimWithID(t, "A", claimID(1), 1)
	require.Len(t, first.Messages, 1)
	e.requireUnchanged(t, func() {
		got := e.claimWithID(t, "B", claimID(1), 1)
		require.Equal(t, storage.ClaimIDReused, got.Status)
		require.Empty(t, got.Messages)
	})
	e.complete(t, first.Messages[0])
}

func replayOtherQueue(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	a, b := e.enqueueOne(t), other.enqueueOne(t)
	require.Equal(t, []storage.Ref{a}, refsOf(e.claimWithID(t, "A", claimID(1), 1).Messages))
	got := other.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimServed, got.Status)
	require.Equal(t, []storage.Ref{b}, refsOf(got.Messages))
	got = other.withQueue(e.newQueue(t, settings())).claimWithID(t, "B", claimID(1), 1)
	require.Equal(t, storage.ClaimServed, got.Status)
}

func replayBatched(t *testing.T, e *env) {
	refs := e.enqueueN(t, 6)
	first := e.claimWithID(t, "A", claimID(1), 2)
	require.Len(t, first.Messages, 2)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		call("X", 1, lease),
		{Max: 2, Lease: lease, WorkerID: "A", ClaimID: claimID(1)},
		{Max: 2, Lease: lease, WorkerID: "B", ClaimID: claimID(1 << 20)},
		{Max: 2, Lease: lease, WorkerID: "B", ClaimID: claimID(2)},
	}})
	require.Equal(t, refs[2:3], refsOf(res.Calls[0].Messages))
	require.Equal(t, storage.ClaimReplayed, res.Calls[1].Status)
	require.Equal(t, first.Messages, res.Calls[1].Messages)
	require.Equal(t, storage.ClaimServed, res.Calls[2].Status)
	require.Equal(t, refs[3:5], refsOf(res.Calls[2].Messages))
	require.Equal(t, storage.ClaimServed, res.Calls[3].Status)
	require.Equal(t, refs[5:], refsOf(res.Calls[3].Messages))

	// A request that reuses another worker's claim id does not affect the other requests in the
	// batch.
	more := e.enqueueN(t, 1)
	res = e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		{Max: 1, Lease: lease, WorkerID: "Z", ClaimID: claimID(1)}, call("Y", 3, lease),
	}})
	require.Equal(t, storage.ClaimIDReused, res.Calls[0].Status)
	require.Equal(t, more, refsOf(res.Calls[1].Messages))
	// Worker B's two requests from the first batch can each be retried separately.
	require.Equal(t, refs[3:5], refsOf(e.claimWithID(t, "B", claimID(1<<20), 2).Messages))
	require.Equal(t, refs[5:], refsOf(e.claimWithID(t, "B", claimID(2), 2).Messages))
}

func replayMax(t *testing.T, e *env) {
	e.enqueueN(t, 5)
	first := e.claimWithID(t, "A", claimID(1), 3)
	require.Len(t, first.Messages, 3)
	again := e.claimWithID(t, "A", claimID(1), 5)
	require.Equal(t, storage.ClaimReplayed, again.Status)
	require.Equal(t, first.Messages, again.Messages, "a larger Max must not add messages")
}

func replayPaused(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	first := e.claimWithID(t, "A", claimID(1), 1)
	require.Len(t, first.Messages, 1)
	_, err := e.store.SetPaused(t.Context(), e.queue.Name, true)
	require.NoError(t, err)
	again := e.claimWithID(t, "A", claimID(1), 1)
	require.Equal(t, storage.ClaimReplayed, again.Status, "what was leased before the pause is still held")
	require.Equal(t, first.Messages, again.Messages)
	got := e.claimWithID(t, "A", claimID(2), 1)
	require.Equal(t, storage.ClaimServed, got.Status)
	require.Empty(t, got.Messages)
}

// replayWithEmptyClaim batches a retry of an earlier claim request with a new request. The new
// request receives nothing, because the only ready row is locked. Its claim id must not be
// recorded, even if the transaction commits on behalf of the retried request.
func replayWithEmptyClaim(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	e.claimWithID(t, "A", claimID(1), 1)
	release := e.in.LockRow(t, refs[1], LockOnly)
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{
		{Max: 1, Lease: lease, WorkerID: "A", ClaimID: claimID(1)},
		{Max: 1, Lease: lease, WorkerID: "B", ClaimID: claimID(2)},
	}})
	release()
	require.Equal(t, storage.ClaimReplayed, res.Calls[0].Status)
	require.Empty(t, res.Calls[1].Messages)

	retry := e.claimWithID(t, "B", claimID(2), 1)
	require.Equal(t, storage.ClaimServed, retry.Status)
	require.Equal(t, refs[1:], refsOf(retry.Messages))
}

func replayOld(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3)
	held := e.claimWithID(t, "A", claimID(1), 1).Messages[0]
	e.complete(t, e.claimWithID(t, "A", claimID(2), 1).Messages[0])
	for range 3 {
		require.Equal(t, storage.ItemApplied, e.renew(t, renewal(held, time.Hour))[0].Status)
		e.advance(t, 50*time.Minute)
	}
	require.NoError(t, e.store.Maintain(t.Context()))
	require.Equal(t, refs[:1], refsOf(e.claimWithID(t, "A", claimID(1), 1).Messages), "a held claim is replayed")
	require.Equal(t, refs[2:], refsOf(e.claimWithID(t, "A", claimID(2), 1).Messages), "a deleted claim id starts a new claim")
}
