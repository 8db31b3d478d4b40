package storagetest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/storage"
)

// batchesIncomingTests covers the members and callbacks that client transactions enqueue.
func batchesIncomingTests() []testCase {
	return []testCase{
		{name: "F5_E12_members_that_await_ingestion", clocks: settable, run: batchesWaitingRows, stage: stageClientTx},
		{name: "F5_E12_callback_is_ingested_first", clocks: settable, run: batchesCallbackFirst, stage: stageClientTx},
		{name: "F5_E15_refused_member_is_unfinished", clocks: settable, run: batchesRefusedRow, stage: stageClientTx},
		{name: "F5_E1_E3_duplicate_and_reused_rows", clocks: settable, run: batchesDuplicateRows, stage: stageClientTx},
		{name: "F4_F5_E15_batch_refuses_rows", clocks: settable, run: batchesRefusesRows, stage: stageClientTx},
		{name: "F5_E15_late_row_is_no_member", clocks: settable, run: batchesLateRow, stage: stageClientTx},
		{name: "F7_E12_member_counts_once_during_ingestion", clocks: settable, run: batchesCountedOnce, stage: stageClientTx},
		{name: "F2_rows_of_a_deleted_queue_are_cancelled", clocks: settable, run: batchesDeletedRows, stage: stageClientTx},
		{name: "F5_E15_missing_home_queue", clocks: settable, run: batchesMissingHome, stage: stageClientTx},
		{name: "F7_E15_batch_is_cancelled_before_ingestion", clocks: settable, run: batchesCancelledRows, stage: stageClientTx},
		{name: "F4_F6_closed_batch_accepts_an_inherited_row", clocks: settable, run: batchesInheritedRows, stage: stageClientTx},
		{name: "F6_F7_row_inherits_a_cancellation", clocks: settable, run: batchesRowsInheritCancellation, stage: stageClientTx},
		{name: "F6_F8_inherited_row_outlives_the_home_queue", clocks: settable, run: batchesRowsOfDeletedHome, stage: stageClientTx},
		{name: "F6_E1_inherited_keys_of_a_row_are_not_content", clocks: settable, run: batchesInheritedDuplicates, stage: stageClientTx},
	}
}

// resolveRefused retries or discards the test queue's refused rows.
func (e *env) resolveRefused(t *testing.T, discard bool) {
	t.Helper()
	rows := storage.IncomingFilter{Queue: e.queue.Name, Refused: true, Limit: 100}
	_, err := e.store.ResolveRefused(t.Context(), storage.RefusedParams{Rows: rows, Discard: discard})
	require.NoError(t, err)
}

func batchesWaitingRows(t *testing.T, e *env) {
	e.commitRows(t, e.row("", "member", e.member("a")))
	require.Equal(t, e.batch("a"), e.listIncoming(t, storage.IncomingFilter{})[0].Batch)
	e.requireBatch(t, "a", 1, storage.BatchOutcome{})
	callback := e.enqueueOne(t, after("a"))
	e.requireHeld(t)
	e.ingest(t)
	c := e.claimOne(t)
	e.commitRows(t, e.row("k", "late", e.member("a"), grouped("g")))
	e.requireBatch(t, "a", 2, storage.BatchOutcome{})
	e.complete(t, c)
	e.requireHeld(t)
	e.ingest(t)
	e.complete(t, e.claimOne(t))
	e.claimCallback(t, callback, 2, 0, 0)
}

func batchesCallbackFirst(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	references := e.commitRows(t, e.row("", "callback", after("a"), requireSuccess), other.row("", "member", e.member("a")))
	p := IngestPage(100)
	p.Rows.Queue = e.queue.Name
	require.Equal(t, 1, e.ingestWith(t, p).Inserted)
	e.requireHeld(t)
	e.ingestPages(t, 1)
	other.complete(t, other.claimOne(t))
	require.True(t, e.claimCallback(t, e.byReference(t, references[0]).Ref, 1, 0, 0).Message.Flow.RequireSuccess)

	// A callback of a finished batch is released by its ingestion.
	references = e.commitRows(t, e.row("", "second", after("a")))
	e.ingest(t)
	e.claimCallback(t, e.byReference(t, references[0]).Ref, 1, 0, 0)
}

func batchesRefusedRow(t *testing.T, e *env) {
	for _, discard := range []bool{false, true} {
		e := e.withQueue(e.newQueue(t, settings()))
		references := e.commitRows(t, e.row("", "fits", e.member("a")), e.row("", "too large", e.member("a")), e.row("", "end", after("a")))
		require.Equal(t, 1, e.ingestWith(t, smallPage()).Refused)
		callback := e.byReference(t, references[2]).Ref
		e.complete(t, e.claimOne(t))
		e.requireHeld(t)
		e.requireBatch(t, "a", 1, storage.BatchOutcome{Completed: 1})

		e.resolveRefused(t, discard)
		e.sweepDue(t)
		if discard {
			e.claimCallback(t, callback, 1, 0, 1)
			continue
		}
		e.requireEmptyClaim(t)
		e.ingest(t)
		e.complete(t, e.claimOne(t))
		e.claimCallback(t, callback, 2, 0, 0)
	}

	// A discarded member counts even if the batch had no record.
	e.commitRows(t, e.row("", "too large", e.member("a")))
	e.ingestWith(t, smallPage())
	e.resolveRefused(t, true)
	e.claimCallback(t, e.enqueueOne(t, after("a")), 0, 0, 1)
}

func batchesDuplicateRows(t *testing.T, e *env) {
	member := e.row("", "member", e.member("a"), idempotent("same", ""))
	e.commitRows(t, member)
	e.ingest(t)
	callback := e.enqueueOne(t, after("a"))
	e.commitRows(t, member)
	e.complete(t, e.claimOne(t))
	e.requireHeld(t)
	require.Equal(t, 1, e.ingest(t).Duplicates)
	e.claimCallback(t, callback, 1, 0, 0)
	e.commitRows(t, member)
	require.Equal(t, 1, e.ingest(t).Duplicates, "a closed batch accepts duplicates")

	references := e.commitRows(t, e.row("", "other", e.member("b"), idempotent("same", "")), e.row("", "callback", after("b")))
	require.Equal(t, 1, e.ingest(t).Reused)
	e.claimCallback(t, e.byReference(t, references[1]).Ref, 0, 1, 0)

	// A callback that dies of a reused key has not been released.
	e.commitRows(t, e.row("", "member", e.member("c")), e.row("", "callback", after("c"), idempotent("same", "")))
	require.Equal(t, 1, e.ingest(t).Reused)
	c := e.claimOne(t)
	dead := e.seen(t, storage.ListMessagesParams{AfterBatch: "c"})
	_, err := e.store.Redrive(t.Context(), storage.RedriveParams{QueueID: e.queue.ID, Messages: dead})
	require.NoError(t, err)
	e.requireHeld(t)
	e.complete(t, c)
	e.claimCallback(t, dead[0].Ref, 1, 0, 0)
}

func batchesRefusesRows(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("closed")), e.message(after("closed")))
	e.complete(t, e.claimOne(t))
	e.complete(t, e.claimExactly(t, refs[1])[0])
	references := e.commitRows(t, e.row("", "unknown", after("unknown")), e.row("k", "late", e.member("closed")),
		e.row("", "plain"), e.row("k", "next"))
	res := e.ingest(t)
	require.Equal(t, [2]int{2, 2}, [2]int{res.Inserted, res.Refused})
	e.requireRows(t, nil, references[:2])
	refused := e.listIncoming(t, storage.IncomingFilter{Refused: true})
	require.Contains(t, refused[0].Refusal, "after_batch")
	require.Contains(t, refused[1].Refusal, "batch_key")
	require.ElementsMatch(t, []string{"plain", "next"}, e.delivered(t))

	e.resolveRefused(t, true)
	e.requireBatch(t, "closed", 0, storage.BatchOutcome{Completed: 1})
	e.requireNoBatch(t, "unknown")
}

func batchesInheritedRows(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a")))
	e.complete(t, e.claimOne(t))
	e.complete(t, e.claimExactly(t, refs[1])[0])
	references := e.commitRows(t, e.row("", "member", e.member("b")), e.row("", "callback", e.member("a"), inherited, after("b")))
	require.Equal(t, 2, e.ingest(t).Inserted)
	require.Equal(t, storage.Flow{Batch: e.batch("a"), AfterBatch: "b"}, e.byReference(t, references[1]).Flow)
	e.requireBatch(t, "a", 1, storage.BatchOutcome{Completed: 1})
}

func batchesRowsInheritCancellation(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	e.enqueueOne(t, e.member("a"), idempotent("used", ""))
	e.complete(t, e.claimOne(t))
	e.decideBatch(t, "a", storage.BatchCancelled)

	// They take no slot and hold no key.
	pending := e.enqueueOne(t, ordered("k"), grouped("g"), delay(time.Second))
	references := e.commitRows(t,
		e.row("", "plain", e.member("a"), inherited),
		e.row("k", "behind", e.member("a"), inherited, grouped("g")),
		e.row("other", "head", e.member("a"), inherited, grouped("g")))
	e.commitRows(t, e.row("other", "next", grouped("g")), e.row("", "reused", e.member("a"), inherited, idempotent("used", "")))
	res := e.ingest(t)
	require.Equal(t, [3]int{4, 1, 0}, [3]int{res.Inserted, res.Reused, res.Refused})
	for _, reference := range references {
		require.Equal(t, storage.StateCancelled, e.byReference(t, reference).State)
	}
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 1, Dead: 1, Cancelled: 3})
	require.Equal(t, []string{"next"}, e.delivered(t))
	e.elapse(t, time.Second)
	e.claimExactly(t, pending)
}

func batchesRowsOfDeletedHome(t *testing.T, e *env) {
	home := e.withQueue(e.newQueue(t, settings()))
	e.enqueueOne(t, home.member("a"))
	e.complete(t, e.claimOne(t))
	home.removeQueue(t)
	for _, policy := range []*storage.QueueSettings{nil, new(settings())} {
		e.commitRows(t, e.row("k", "follow-up", home.member("a"), inherited))
		p := IngestPage(100)
		p.NewQueue = policy
		res := e.ingestWith(t, p)
		require.Equal(t, 1, res.Inserted)
		require.Empty(t, res.Created)
		c := e.claimOne(t)
		require.Zero(t, c.Message.Flow)
		e.complete(t, c)
	}
}

func batchesInheritedDuplicates(t *testing.T, e *env) {
	same := idempotent("same", "")
	e.commitRows(t, e.row("", "next", same))
	e.ingest(t)
	e.commitRows(t,
		e.row("", "next", same, grouped("g"), inheritedGroup),
		e.row("", "next", same, e.member("a"), inherited),
		e.row("", "next", same, grouped("h"), inheritedGroup, e.member("b"), inherited))
	require.Equal(t, 3, e.ingest(t).Duplicates)
	e.commitRows(t,
		e.row("", "next", same, grouped("g"), e.member("a"), inherited),
		e.row("", "next", same, grouped("g"), inheritedGroup, e.member("a")))
	require.Equal(t, 2, e.ingest(t).Reused)
}

func batchesLateRow(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a")))
	e.complete(t, e.claimOne(t))
	e.reject(t, refs[1])
	e.commitRows(t, e.row("", "late", e.member("a")), e.row("", "follow-up", e.member("a"), grouped("g"), inheritedGroup))
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 1})
	require.Equal(t, 2, e.ingest(t).Refused)
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 1})
	e.redrive(t, 1, storage.RedriveParams{})
	e.claimCallback(t, refs[1], 1, 0, 0)
	e.claimCallback(t, e.enqueueOne(t, after("a")), 1, 0, 0)

	// A row that has inherited the batch is a member, even if it is refused.
	e.commitRows(t, e.row("", "too large", e.member("a"), inherited))
	require.Equal(t, 1, e.ingestWith(t, smallPage()).Refused)
	e.requireBatch(t, "a", 1, storage.BatchOutcome{Completed: 1})
	last := e.enqueueOne(t, after("a"))
	e.requireHeld(t)
	e.resolveRefused(t, true)
	e.sweepDue(t)
	e.claimCallback(t, last, 1, 0, 1)
}

func batchesCountedOnce(t *testing.T, e *env) {
	const members = 20
	e.commitRows(t, slices.Repeat([]storage.NewMessage{e.row("", "member", e.member("a"))}, members)...)
	var ingestion errgroup.Group
	done := make(chan struct{})
	ingestion.Go(func() (err error) {
		defer close(done)
		for i := 0; i < members && err == nil; i++ {
			_, err = e.store.Ingest(t.Context(), IngestPage(1))
		}
		return err
	})
	defer func() { require.NoError(t, ingestion.Wait()) }()
	for running := true; running; {
		select {
		case <-done:
			running = false
		default:
		}
		e.requireBatch(t, "a", members, storage.BatchOutcome{})
	}
}

func batchesDeletedRows(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	e.commitRows(t, other.row("", "too large", e.member("a")))
	e.ingestWith(t, smallPage())
	e.commitRows(t, other.row("", "waits", e.member("a")))
	callback := e.enqueueOne(t, after("a"))
	other.removeQueue(t)
	e.sweepDue(t)
	e.claimCallback(t, callback, 0, 0, 2)
}

func batchesMissingHome(t *testing.T, e *env) {
	home := e.missingQueue("home")
	references := e.commitRows(t, e.row("k", "member", home.member("a")), e.row("k", "next"))
	res := e.ingestWith(t, IngestPage(100))
	require.Equal(t, [2]int{1, 1}, [2]int{res.Inserted, res.Refused})
	require.False(t, res.Left)
	e.requireRows(t, nil, references[:1])
	require.Contains(t, e.listIncoming(t, storage.IncomingFilter{Refused: true})[0].Refusal, "batch queue")

	e.resolveRefused(t, false)
	p := IngestPage(100)
	p.NewQueue = new(settings())
	created := e.ingestWith(t, p).Created
	require.Len(t, created, 1)
	home = e.withQueue(created[0])
	require.Equal(t, home.batch("a"), e.byReference(t, references[0]).Flow.Batch)
	home.requireBatch(t, "a", 1, storage.BatchOutcome{})
}

func batchesCancelledRows(t *testing.T, e *env) {
	references := e.commitRows(t, e.row("", "member", e.member("a")), e.row("", "callback", after("a")))
	b := e.decideBatch(t, "a", storage.BatchCancelled).Batch
	require.True(t, b.Cancelled)
	require.EqualValues(t, 1, b.Unfinished)
	e.ingest(t)
	e.requireRows(t, nil, references)
	e.requireEmptyClaim(t)
}
