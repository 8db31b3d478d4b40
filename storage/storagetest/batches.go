package storagetest

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// batchesTests covers batches and their callbacks (F1 to F8).
func batchesTests() []testCase {
	return []testCase{
		{name: "F1_F2_last_member_releases_the_callback", clocks: settable, run: batchesReleases},
		{name: "F1_F2_every_ending_counts_and_releases", clocks: settable, run: batchesEndings},
		{name: "F1_finished_batch_releases_at_once", clocks: settable, run: batchesFinished},
		{name: "F1_members_in_other_queues", clocks: settable, run: batchesQueues},
		{name: "F1_G4_member_with_every_key_and_callback_in_a_group", clocks: settable, run: batchesKeys},
		{name: "F1_callback_is_a_member_of_another_batch", clocks: settable, run: batchesNested},
		{name: "F1_O9_locked_callback_is_released_later", clocks: settable, run: batchesLocked, needs: capRowLocks},
		{name: "F1_waiting_callback_is_cancelled_or_rescheduled", clocks: settable, run: batchesOperator},
		{name: "F3_sample_marks_held_batches", clocks: settable, run: batchesSampled},
		{name: "F1_E8_E11_M2_names", clocks: settable, run: batchesNames},
		{name: "F1_F2_E12_transactional_settlements", clocks: settable, run: batchesMarks, stage: stageClientTx, needs: capClientTx},
		{name: "F2_D6_counts_outlast_retention", clocks: settable, run: batchesRetention},
		{name: "F2_F3_purged_members_hold_the_callback", clocks: settable, run: batchesPurged},
		{name: "F2_members_of_a_deleted_queue_are_cancelled", clocks: settable, run: batchesDeletedQueue},
		{name: "F3_dead_members_hold_the_callback", clocks: settable, run: batchesHold},
		{name: "F4_released_batch_refuses_members", clocks: settable, run: batchesClosed},
		{name: "F4_redriven_member_reruns_no_callback", clocks: settable, run: batchesOnce},
		{name: "F4_redriven_callback_waits_again", clocks: settable, run: batchesRedriven},
		{name: "F5_unknown_batch_is_refused", clocks: settable, run: batchesUnknown},
		{name: "F4_F5_S10_refused_follow_up_keeps_the_claim", clocks: settable, run: batchesRefusedFollowUp},
		{name: "F6_S10_follow_ups_keep_the_batch_open", clocks: settable, run: batchesFollowUps},
		{name: "F7_cancelled_batch_releases_nothing", clocks: settable, run: batchesCancelled},
		{name: "F7_callback_of_a_cancelled_batch_is_not_redriven", clocks: settable, run: batchesCancelledRedrive},
		{name: "F8_record_outlasts_its_messages_by_a_week", clocks: settable, run: batchesLifetime},
		{name: "F8_record_is_deleted_with_its_queue", clocks: settable, run: batchesDeletedHome},
	}
}

// batch identifies a batch whose home is the test queue.
func (e *env) batch(key string) storage.BatchRef {
	return storage.BatchRef{QueueID: e.queue.ID, Queue: e.queue.Name, Key: key}
}

func (e *env) member(key string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.Batch = e.batch(key) }
}

func after(key string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.AfterBatch = key }
}

func requireSuccess(m *storage.NewMessage) { m.RequireSuccess = true }

func inherited(m *storage.NewMessage) { m.BatchInherited = true }

func inheritedGroup(m *storage.NewMessage) { m.GroupInherited = true }

// claimCallback asserts that ref is the only claimable message and carries the given counts.
func (e *env) claimCallback(t *testing.T, ref storage.Ref, completed, dead, cancelled int64) storage.Claimed {
	t.Helper()
	c := e.claimExactly(t, ref)[0]
	require.Equal(t, &storage.BatchOutcome{Completed: completed, Dead: dead, Cancelled: cancelled}, c.Message.Flow.Outcome)
	require.NotEmpty(t, c.Message.Flow.AfterBatch)
	return c
}

// requireBatch asserts the counts of a batch, and returns it.
func (e *env) requireBatch(t *testing.T, key string, unfinished int64, outcome storage.BatchOutcome) storage.Batch {
	t.Helper()
	b, err := e.replica.GetBatch(t.Context(), e.batch(key))
	require.NoError(t, err)
	require.Equal(t, outcome, b.Outcome)
	require.Equal(t, unfinished, b.Unfinished, "unfinished members")
	return b
}

func (e *env) requireNoBatch(t *testing.T, key string) {
	t.Helper()
	_, err := e.store.GetBatch(t.Context(), e.batch(key))
	require.ErrorIs(t, err, storage.ErrBatchNotFound)
}

func (e *env) decideBatch(t *testing.T, key string, mark storage.BatchDecision) storage.DecideBatchResult {
	t.Helper()
	res, err := e.store.DecideBatch(t.Context(), e.batch(key), mark)
	require.NoError(t, err)
	e.checkNow(t, res.Now)
	return res
}

// requireHeld asserts that nothing becomes claimable, and that the key sweep has no work left.
func (e *env) requireHeld(t *testing.T) {
	t.Helper()
	e.sweepKeys(t, 100)
	e.requireUnchanged(t, func() {
		e.sweepKeys(t, 100)
		require.Empty(t, e.claimN(t, 10))
	})
}

// requireRefusal asserts that m is refused, and that its request stores nothing.
func (e *env) requireRefusal(t *testing.T, want storage.EnqueueStatus, m storage.NewMessage) {
	t.Helper()
	before := e.seen(t, storage.ListMessagesParams{})
	bystander := e.message(e.member("bystander"), idempotent("bystander", "c"))
	require.Equal(t, want, e.enqueueResult(t, bystander, m)[1].Status)
	require.Equal(t, before, e.seen(t, storage.ListMessagesParams{}))
	e.requireNoBatch(t, "bystander")
}

// removeQueue deletes the test queue and its rows.
func (e *env) removeQueue(t *testing.T) {
	t.Helper()
	require.NoError(t, e.deleteQueue(t, true))
	for more := true; more; {
		var err error
		more, err = e.store.ClearDeleted(t.Context(), 1000)
		require.NoError(t, err)
	}
}

func batchesReleases(t *testing.T, e *env) {
	member := e.message(e.member("a"))
	refs := e.enqueue(t, e.message(after("a")), member, member, member, member)
	e.requireUnchanged(t, func() {
		b := e.requireBatch(t, "a", 4, storage.BatchOutcome{})
		require.EqualValues(t, 1, b.Callbacks)
		require.False(t, b.Closed())
		sameTime(t, e.now, b.CreateTime, "create time")
	})
	for _, ref := range refs {
		require.Equal(t, e.caps.OddKeyed, e.caps.Keyed(ref))
	}
	e.cancel(t, refs[4])
	got := e.claimExactly(t, refs[1:4]...)
	require.Equal(t, e.batch("a"), got[0].Message.Flow.Batch)
	for range 2 { // a repeated settlement counts once
		e.settle(t, settlement(got[0], storage.ActionComplete), settlement(got[1], storage.ActionDeadLetter), retryAfter(got[2], time.Second))
	}
	e.requireHeld(t)
	e.advance(t, time.Second)
	last := settlement(e.claimExactly(t, refs[3])[0], storage.ActionComplete)
	last.Result = nil // takes a faster path on some engines
	require.True(t, e.settleReady(t, last))
	e.complete(t, e.claimCallback(t, refs[0], 2, 1, 1))
	b := e.requireBatch(t, "a", 0, *e.get(t, refs[0]).Flow.Outcome)
	require.True(t, b.Released)
	require.Zero(t, b.Callbacks)
	for _, ref := range refs[1:] {
		require.Equal(t, e.batch("a"), e.get(t, ref).Flow.Batch, "a finished member keeps its batch")
	}
}

func batchesEndings(t *testing.T, e *env) {
	// These are the results of endings.
	outcomes := []storage.BatchOutcome{{Completed: 1}, {Dead: 1}, {Dead: 1}, {Cancelled: 1}, {Dead: 1}, {Dead: 1}, {Cancelled: 1}}
	for i, end := range endings() {
		key := string(rune('a' + i))
		refs := e.enqueue(t, e.message(e.member(key), maxAttempts(1)), e.message(after(key)))
		end(t, e, refs[0])
		want := outcomes[i]
		e.complete(t, e.claimCallback(t, refs[1], want.Completed, want.Dead, want.Cancelled))
	}

	refs := e.enqueue(t, e.message(e.member("z")), e.message(e.member("z")), e.message(after("z")),
		e.message(e.member("z"), delay(time.Hour), expires(e.now.Add(lease))))
	held := e.claimExactly(t, refs[:2]...)
	e.cancelMessages(t, e.seen(t, filterRefs(refs[:2]...)))
	e.requireBatch(t, "z", 3, storage.BatchOutcome{})
	e.settle(t, settlement(held[0], storage.ActionRelease))
	e.advance(t, lease)
	e.sweep(t, refs...)
	e.claimCallback(t, refs[2], 0, 1, 2)
}

func batchesFinished(t *testing.T, e *env) {
	e.complete(t, e.claimExactly(t, e.enqueueOne(t, e.member("a")))[0])
	e.sweepKeys(t, 100)
	e.complete(t, e.claimExactly(t, e.enqueueOne(t, e.member("a"), idempotent("k", "c")))[0])
	e.claimCallback(t, e.enqueueOne(t, after("a"), requireSuccess), 2, 0, 0)
	ref := e.enqueueOne(t, after("a"), delay(time.Second))
	e.requireEmptyClaim(t)
	e.advance(t, time.Second)
	e.claimCallback(t, ref, 2, 0, 0)
}

func batchesQueues(t *testing.T, e *env) {
	first := e.withQueue(e.newQueue(t, settings()))
	second := e.withQueue(e.newQueue(t, settings()))
	refs := e.enqueue(t, first.message(e.member("a")), second.message(e.member("a")), e.message(after("a"), requireSuccess))
	first.enqueueOne(t, first.member("a"), delay(time.Hour)) // a batch with the same name and another home
	b := e.requireBatch(t, "a", 2, storage.BatchOutcome{})
	require.Len(t, b.Queues, 3)
	for _, ref := range refs {
		require.Contains(t, b.Queues, ref.QueueID)
		require.LessOrEqual(t, b.Queues[ref.QueueID], ref.Position)
	}
	first.complete(t, first.claimOne(t))
	e.requireHeld(t)
	require.True(t, e.settleReady(t, settlement(second.claimOne(t), storage.ActionComplete)), "the home queue is reported")
	e.claimCallback(t, refs[2], 2, 0, 0)
}

func batchesKeys(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	member := e.message(e.member("a"), grouped("g"), ordered("k"))
	refs := e.enqueue(t, e.message(after("a"), grouped("g")), member, member)
	e.complete(t, e.claimExactly(t, refs[1])[0])
	c := e.claimExactly(t, refs[2])[0]
	other := e.enqueueOne(t, grouped("g"))
	e.advance(t, time.Second)
	e.complete(t, c)
	e.complete(t, e.claimExactly(t, other)[0])
	require.Equal(t, "g", e.claimCallback(t, refs[0], 2, 0, 0).Message.GroupKey)
}

func batchesNested(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("inner")), e.message(after("inner"), e.member("outer")), e.message(after("outer")))
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.complete(t, e.claimCallback(t, refs[1], 1, 0, 0))
	e.claimCallback(t, refs[2], 1, 0, 0)
}

func batchesLocked(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a")))
	c := e.claimOne(t)
	release := e.in.LockRow(t, refs[1], LockOnly)
	e.complete(t, c)
	e.sweepDue(t)
	release()
	res, err := e.replica.Sweep(t.Context(), storage.SweepParams{Limit: 100})
	require.NoError(t, err)
	require.False(t, res.NoKeys, "the server would skip the key sweep")
	require.Contains(t, e.withStore(e.replica).sweepDue(t), e.queue.ID)
	e.claimCallback(t, refs[1], 1, 0, 0)
}

func batchesOperator(t *testing.T, e *env) {
	callback := e.message(after("a"))
	refs := e.enqueue(t, e.message(e.member("a")), callback, callback, callback)
	c := e.claimOne(t)
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[1]))
	e.purge(t, 1, filterRefs(refs[2]))
	e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filterRefs(refs[3])), ReadyTime: e.now.Add(time.Second)})
	require.EqualValues(t, 1, e.requireBatch(t, "a", 1, storage.BatchOutcome{}).Callbacks)
	e.advance(t, time.Second)
	e.requireHeld(t)
	e.complete(t, c)
	e.claimCallback(t, refs[3], 1, 0, 0)
}

func batchesNames(t *testing.T, e *env) {
	names := []string{"a", "A", "a ", `"\<é>%_😀`, strings.Repeat("é", 127) + "x"}
	var pairs [][]storage.Ref
	for _, name := range names {
		pairs = append(pairs, e.enqueue(t, e.message(e.member(name), delay(time.Hour)), e.message(after(name))))
	}
	for i, name := range names {
		require.Equal(t, pairs[i][:1], messageRefs(e.seen(t, storage.ListMessagesParams{Batch: e.batch(name)})))
		require.Equal(t, pairs[i][1:], messageRefs(e.seen(t, storage.ListMessagesParams{AfterBatch: name})))
		e.cancel(t, pairs[i][0])
		require.Equal(t, name, e.claimCallback(t, pairs[i][1], 0, 0, 1).Message.Flow.AfterBatch)
	}
}

func batchesMarks(t *testing.T, e *env) {
	member := e.message(e.member("a"), maxAttempts(1))
	refs := e.enqueue(t, member, member, member, e.message(after("a")))
	for i, c := range e.claimExactly(t, refs[:3]...) {
		e.commitMark(t, settlement(c, actions[i].action))
	}
	ready := e.finishMarks(t).Ready
	require.NotEmpty(t, ready)
	e.claimCallback(t, refs[3], 1, 2, 0)
}

func batchesRetention(t *testing.T, e *env) {
	e.updateQueue(t, func(s *storage.QueueSettings) {
		s.CompletedRetention = 10 * time.Minute
		s.DeadRetention = 10 * time.Minute
	})
	refs := e.enqueueN(t, 6, e.member("a"))
	e.cancel(t, refs[4])
	held := e.claimAs(t, "worker", 10, time.Hour)
	for _, c := range held[:3] {
		e.complete(t, c)
	}
	e.settle(t, settlement(held[3], storage.ActionDeadLetter))
	e.purge(t, 1, filterRefs(refs[0]))
	e.advance(t, 11*time.Minute)
	e.retainAll(t)
	e.requireGone(t, refs[:5]...)
	callback := e.enqueueOne(t, after("a"))
	e.complete(t, held[4])
	e.claimCallback(t, callback, 4, 1, 1)
}

func batchesPurged(t *testing.T, e *env) {
	e.enqueueN(t, 10, e.member("a"))
	callback := e.enqueueOne(t, after("a"), requireSuccess)
	for _, c := range e.claimN(t, 2) {
		e.complete(t, c)
	}
	e.purge(t, 8, storage.ListMessagesParams{Batch: e.batch("a"), States: []storage.State{storage.StatePending}})
	e.requireHeld(t)
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 2, Cancelled: 8})

	res := e.decideBatch(t, "a", storage.BatchAccepted)
	require.True(t, res.Ready)
	require.True(t, res.Batch.Accepted)
	e.claimCallback(t, callback, 2, 0, 8)
}

func batchesDeletedQueue(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	other.enqueueN(t, 4, e.member("a"))
	other.enqueueN(t, 2, e.member("a"), grouped("g"), ordered("k"), delay(time.Hour))
	callback := e.enqueueOne(t, after("a"))
	held := other.claimN(t, 3)
	other.complete(t, held[0])
	other.settle(t, settlement(held[1], storage.ActionDeadLetter))
	other.removeQueue(t)
	e.sweepDue(t)
	e.complete(t, e.claimCallback(t, callback, 1, 1, 4))

	e.elapse(t, storage.BatchRetention)
	e.requireNoBatch(t, "a")
}

func batchesHold(t *testing.T, e *env) {
	member := e.message(e.member("a"))
	refs := e.enqueue(t, member, member, e.message(after("a"), requireSuccess), e.message(after("a")))
	e.reject(t, refs[:2]...)
	e.claimCallback(t, refs[3], 0, 2, 0)
	e.requireHeld(t)
	e.redrive(t, 1, storage.RedriveParams{Messages: e.seen(t, filterRefs(refs[0]))})
	e.requireBatch(t, "a", 1, storage.BatchOutcome{Dead: 1})
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.requireHeld(t)
	e.redrive(t, 1, storage.RedriveParams{})
	e.complete(t, e.claimExactly(t, refs[1])[0])
	e.claimCallback(t, refs[2], 2, 0, 0)

	// Purging a dead member does not undo its failure, and accepting that does not end the wait.
	member = e.message(e.member("b"))
	refs = e.enqueue(t, member, member, e.message(after("b"), requireSuccess))
	e.reject(t, refs[0])
	e.purge(t, 1, filterRefs(refs[0]))
	e.decideBatch(t, "b", storage.BatchAccepted)
	e.complete(t, e.claimExactly(t, refs[1])[0])
	e.claimCallback(t, refs[2], 1, 1, 0)
}

func batchesClosed(t *testing.T, e *env) {
	member := e.message(e.member("a"), idempotent("member", "c"))
	callback := e.message(after("a"), idempotent("callback", "c"))
	refs := e.enqueue(t, member, callback)
	e.complete(t, e.claimOne(t))
	e.requireRefusal(t, storage.EnqueueBatchClosed, e.message(e.member("a")))
	for _, item := range e.enqueueResult(t, member, callback) {
		require.Equal(t, storage.EnqueueDuplicate, item.Status)
	}
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 1})
	e.claimCallback(t, refs[1], 1, 0, 0)
}

func batchesOnce(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a")))
	e.reject(t, refs[0])
	e.complete(t, e.claimCallback(t, refs[1], 0, 1, 0))
	e.redrive(t, 1, storage.RedriveParams{})
	more, _ := e.completeWith(t, e.claimExactly(t, refs[0])[0], e.message(e.member("a"), inherited))
	e.complete(t, e.claimExactly(t, more...)[0])
	e.requireHeld(t)
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 2})
	require.Equal(t, &storage.BatchOutcome{Dead: 1}, e.get(t, refs[1]).Flow.Outcome)
}

func batchesRedriven(t *testing.T, e *env) {
	e.limitGroups(t, 2, 0)
	callback := e.message(after("a"), grouped("g"))
	member := e.message(e.member("a"), grouped("g"))
	refs := e.enqueue(t, callback, member, member, member, member, member)
	e.reject(t, refs...)
	e.redrive(t, len(refs), storage.RedriveParams{})
	require.Nil(t, e.get(t, refs[0]).Flow.Outcome)
	for _, ref := range refs[1:] {
		c := e.claimOne(t)
		require.Equal(t, ref, c.Message.Ref)
		e.complete(t, c)
	}
	e.settle(t, settlement(e.claimCallback(t, refs[0], 5, 0, 0), storage.ActionDeadLetter))

	e.redrive(t, 1, storage.RedriveParams{})
	e.claimCallback(t, refs[0], 5, 0, 0)
}

func batchesUnknown(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	e.enqueueOne(t, grouped("a"), other.member("a"))
	e.requireRefusal(t, storage.EnqueueBatchUnknown, e.message(after("a")))
	e.requireNoBatch(t, "a")
	for _, mark := range []storage.BatchDecision{storage.BatchAccepted, storage.BatchCancelled} {
		_, err := e.store.DecideBatch(t.Context(), e.batch("a"), mark)
		require.ErrorIs(t, err, storage.ErrBatchNotFound)
	}
	e.requireNoBatch(t, "a")

	// A member of the request whose home is its own queue is no member of this batch.
	items := e.enqueueResult(t, other.message(other.member("b")), e.message(after("b")))
	require.Equal(t, storage.EnqueueBatchUnknown, items[1].Status)
	other.requireNoBatch(t, "b")
}

func batchesRefusedFollowUp(t *testing.T, e *env) {
	e.enqueue(t, e.message(e.member("closed")), e.message(after("closed"), delay(time.Hour)))
	e.complete(t, e.claimOne(t))
	e.enqueueN(t, 3, e.member("a"))
	held := e.claimN(t, 3)
	plain := e.message(e.member("a"), inherited)
	got := e.settle(t,
		completionOf(held[0], plain, e.message(e.member("closed"))),
		completionOf(held[1], plain),
		completionOf(held[2], plain, plain, e.message(after("unknown"))))
	require.Equal(t, storage.Settled{Status: storage.ItemBatchClosed, Refused: 1}, got[0])
	require.Equal(t, storage.ItemApplied, got[1].Status)
	require.Equal(t, storage.Settled{Status: storage.ItemBatchUnknown, Refused: 2}, got[2])
	e.requireBatch(t, "a", 3, storage.BatchOutcome{Completed: 1})
	e.complete(t, held[0])
	e.complete(t, held[2])
	e.claimExactly(t, got[1].FollowUps...)
}

func batchesFollowUps(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	e.enqueueOne(t)
	refs, _ := e.completeWith(t, e.claimOne(t), e.message(e.member("a")), e.message(after("a")))
	more, _ := e.completeWith(t, e.claimExactly(t, refs[0])[0], other.message(e.member("a"), inherited))
	e.requireHeld(t)
	_, ready := other.completeWith(t, other.claimExactly(t, more...)[0], other.message(other.member("b")))
	require.Contains(t, ready, e.queue.ID)
	e.claimCallback(t, refs[1], 2, 0, 0)

	// The last member can enqueue the callback of its own batch.
	last, _ := other.completeWith(t, other.claimOne(t), other.message(after("b"), requireSuccess))
	other.claimCallback(t, last[0], 1, 0, 0)
}

func batchesCancelled(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	refs := e.enqueue(t, e.message(e.member("a")), e.message(after("a")))
	c := e.claimOne(t)
	for range 2 {
		b := e.decideBatch(t, "a", storage.BatchCancelled).Batch
		require.True(t, b.Cancelled)
		require.Equal(t, [2]int64{1, 1}, [2]int64{b.Unfinished, b.Callbacks})
	}
	e.requireRefusal(t, storage.EnqueueBatchClosed, e.message(e.member("a")))
	e.requireRefusal(t, storage.EnqueueBatchClosed, e.message(after("a")))

	// A follow-up that is stored as cancelled takes no slot and holds no key.
	pending := e.enqueueOne(t, ordered("k"), grouped("g"), delay(time.Second))
	more, _ := e.completeWith(t, c, e.message(e.member("a"), inherited, grouped("g"), ordered("k")))
	require.Equal(t, storage.StateCancelled, e.get(t, more[0]).State)
	e.decideBatch(t, "a", storage.BatchAccepted)
	e.requireHeld(t)
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Completed: 1, Cancelled: 1})
	require.Equal(t, storage.StateCancelled, e.cancel(t, refs[1]))
	e.elapse(t, time.Second)
	e.claimExactly(t, pending)
}

func batchesCancelledRedrive(t *testing.T, e *env) {
	members := e.enqueue(t, e.message(e.member("a")), e.message(e.member("b")))
	e.reject(t, members...)
	callbacks := e.enqueue(t, e.message(after("a")), e.message(after("b")))
	e.reject(t, callbacks...)
	e.decideBatch(t, "a", storage.BatchCancelled)

	p := storage.RedriveParams{QueueID: e.queue.ID, Messages: e.seen(t, filterRefs(members[0], callbacks[0], callbacks[1]))}
	res, err := e.store.Redrive(t.Context(), p)
	require.NoError(t, err)
	require.ElementsMatch(t, []storage.Ref{members[0], callbacks[1]}, res.Changed)
	require.Equal(t, storage.StateDead, e.get(t, callbacks[0]).State)
	require.Zero(t, e.requireBatch(t, "a", 1, storage.BatchOutcome{}).Callbacks)
	e.claimSet(t, members[0], callbacks[1])
}

func batchesLifetime(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(e.member("dead member")), e.message(e.member("dead callback")), e.message(e.member("done")),
		e.message(after("dead callback")), e.message(e.member("unfinished"), delay(100*storage.BatchRetention)))
	e.reject(t, refs[0])
	for _, c := range e.claimN(t, 2) {
		e.complete(t, c)
	}
	e.reject(t, refs[3])
	e.elapse(t, storage.BatchRetention-e.tick)
	e.requireBatch(t, "done", 0, storage.BatchOutcome{Completed: 1})
	e.elapse(t, e.tick)
	e.requireNoBatch(t, "done")
	e.requireBatch(t, "dead member", 0, storage.BatchOutcome{Dead: 1})
	e.requireBatch(t, "dead callback", 0, storage.BatchOutcome{Completed: 1})

	e.purge(t, 1, filterRefs(refs[0]))
	e.updateQueue(t, func(s *storage.QueueSettings) { s.DeadRetention = time.Hour })
	e.retainAll(t)
	e.requireGone(t, refs[3])
	e.elapse(t, storage.BatchRetention)
	e.requireNoBatch(t, "dead member")
	e.requireNoBatch(t, "dead callback")
	e.requireBatch(t, "unfinished", 1, storage.BatchOutcome{})

	e.enqueueOne(t, e.member("dead callback"))
	require.False(t, e.requireBatch(t, "dead callback", 1, storage.BatchOutcome{}).Released, "the name is free again")
}

func batchesDeletedHome(t *testing.T, e *env) {
	const key = "batch of a deleted queue"
	home := e.withQueue(e.newQueue(t, settings()))
	e.enqueue(t, e.message(home.member(key)), home.message(after(key)))
	home.removeQueue(t)
	home.requireNoBatch(t, key)

	// The members still run, and belong to no batch of a new queue with the same name.
	again := e.withNewQueue(t, home.queue.Name)
	more, _ := e.completeWith(t, e.claimOne(t), e.message(home.member(key), inherited))
	e.complete(t, e.claimExactly(t, more...)[0])
	home.requireNoBatch(t, key)
	again.requireNoBatch(t, key)
}

func batchesSampled(t *testing.T, e *env) {
	var want []storage.SampledCallback
	for key, held := range map[string]bool{"failed": true, "cancelled": true, "healthy": false, "accepted": false, "lenient": false} {
		members := e.enqueueN(t, 2, e.member(key))
		callback := e.enqueueOne(t, after(key), func(m *storage.NewMessage) { m.RequireSuccess = key != "lenient" })
		want = append(want, storage.SampledCallback{Ref: callback, Batch: key, Held: held})
		if key != "healthy" && key != "cancelled" {
			e.cancel(t, members[0])
		}
	}
	e.decideBatch(t, "cancelled", storage.BatchCancelled)
	e.decideBatch(t, "accepted", storage.BatchAccepted)
	require.ElementsMatch(t, want, e.sample(t, 10).Callbacks)
}
