package storagetest

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// operatorVolumeTests covers operator actions on many messages.
func operatorVolumeTests() []testCase {
	return []testCase{
		{name: "T6_check_claims_batch_of_1000", clocks: settable, run: checkClaimsMany},
		{name: "largest_batch", clocks: settable, run: bulkLargest},
		{name: "byte_limit_leaves_the_rest", clocks: settable, run: bulkBytes},
		{name: "DB1_key_sweep_replaces_the_rest_of_a_backlog", clocks: settable, run: debounceBacklog},
		{name: "DB5_replacement_outlasts_the_newer_version", clocks: settable, run: debounceDeadBacklog},
	}
}

// bulkTests covers the rules that Redrive, Purge, Reschedule and CancelMessages share.
func bulkTests() []testCase {
	return []testCase{
		{name: "dead_letter_that_died_again_is_left", clocks: settable, run: bulkDiedAgain},
		{name: "unfinished_message_that_changed_is_left", clocks: settable, run: bulkChangedLive},
		{name: "messages_of_another_queue_or_none", clocks: settable, run: bulkOtherQueue},
		{name: "S14_cancels_or_asks_to_stop", clocks: bothClocks, run: bulkCancel},
		{name: "S14_O9_cancel_advances_keys_and_groups", clocks: bothClocks, run: bulkCancelKeys},
		{name: "S14_cancel_skips_locked_row", clocks: settable, run: bulkCancelLocked, needs: capRowLocks},
	}
}

// Tally sums the results of a series of bulk calls.
type Tally struct {
	// Count is the number of messages changed. Left is the number of the others, apart from those
	// that were processing.
	Count, Left int
	Ready       bool
}

// Seen returns all messages that match f, oldest first. The result is not nil.
func Seen(ctx context.Context, s storage.Inspector, f storage.ListMessagesParams) ([]storage.Message, error) {
	all := []storage.Message{}
	f.Before = 0
	f.Limit = 1000
	for {
		page, err := s.ListMessages(ctx, f)
		all = append(all, page.Messages...)
		if err != nil || page.Next == 0 {
			slices.Reverse(all)
			return all, err
		}
		f.Before = page.Next
	}
}

// inBatches passes the messages that match f to act, oldest first and in batches of one state. A
// batch has at most f.Limit messages, if that is set. Each is listed just before its turn, because
// changing a batch can change the next message of a key.
func inBatches(
	ctx context.Context, s storage.Inspector, f storage.ListMessagesParams, act func([]storage.Message) (storage.BulkResult, error),
) (sum Tally, _ error) {
	all, err := Seen(ctx, s, f)
	if err != nil {
		return sum, err
	}
	for chunk := range slices.Chunk(all, cmp.Or(f.Limit, storage.MaxChange)) {
		for _, state := range []storage.State{
			storage.StateCompleted, storage.StateCancelled, storage.StateDead, storage.StatePending, storage.StateProcessing,
		} {
			f.States = []storage.State{state}
			f.Refs = messageRefs(slices.DeleteFunc(slices.Clone(chunk), func(m storage.Message) bool { return m.State != state }))
			if len(f.Refs) == 0 {
				continue
			}
			batch, err := Seen(ctx, s, f)
			if err != nil {
				return sum, err
			}
			res, err := act(batch)
			if err != nil {
				return sum, err
			}
			sum.Count += len(res.Changed)
			sum.Ready = sum.Ready || res.Ready
			if state != storage.StateProcessing {
				sum.Left += len(batch) - len(res.Changed)
			}
		}
	}
	return sum, nil
}

// RedriveMatching redrives the dead messages that match f, at most f.Limit per call if that is set.
func RedriveMatching(ctx context.Context, s storage.Store, f storage.ListMessagesParams) (Tally, error) {
	f.States = []storage.State{storage.StateDead}
	return inBatches(ctx, s, f, func(batch []storage.Message) (storage.BulkResult, error) {
		return s.Redrive(ctx, storage.RedriveParams{QueueID: f.QueueID, Messages: batch})
	})
}

// PurgeMatching purges the messages that match f, at most f.Limit per call if that is set.
func PurgeMatching(ctx context.Context, s storage.Store, f storage.ListMessagesParams) (Tally, error) {
	return inBatches(ctx, s, f, func(batch []storage.Message) (storage.BulkResult, error) {
		return s.Purge(ctx, storage.PurgeParams{QueueID: f.QueueID, Messages: batch})
	})
}

// seen returns the messages of the test queue that match f, oldest first.
func (e *env) seen(t require.TestingT, f storage.ListMessagesParams) []storage.Message {
	f.QueueID = e.queue.ID
	all, err := Seen(contextOf(t), e.store, f)
	require.NoError(t, err)
	return all
}

// cancelMessages calls CancelMessages on the test queue.
func (e *env) cancelMessages(t *testing.T, seen []storage.Message) storage.BulkResult {
	t.Helper()
	res, err := e.store.CancelMessages(t.Context(), storage.CancelParams{QueueID: e.queue.ID, Messages: seen})
	require.NoError(t, err)
	e.checkNow(t, res.Now)
	return res
}

// purgeSeen calls Purge on the test queue and returns the messages that it deleted.
func (e *env) purgeSeen(t *testing.T, seen []storage.Message) []storage.Ref {
	t.Helper()
	res, err := e.store.Purge(t.Context(), storage.PurgeParams{QueueID: e.queue.ID, Messages: seen})
	require.NoError(t, err)
	e.checkNow(t, res.Now)
	return res.Changed
}

// requireLeftAlone checks that no bulk operation changes the messages.
func (e *env) requireLeftAlone(t *testing.T, seen ...storage.Message) {
	t.Helper()
	seen = append([]storage.Message{}, seen...)
	e.requireUnchanged(t, func() {
		e.redrive(t, 0, storage.RedriveParams{Messages: seen})
		require.Empty(t, e.purgeSeen(t, seen))
		require.Zero(t, e.reschedule(t, storage.RescheduleParams{Messages: seen, ReadyTime: e.now.Add(time.Hour).Truncate(time.Second)}).Count)
		res := e.cancelMessages(t, seen)
		require.Empty(t, res.Changed)
		require.Empty(t, res.StopRequested)
	})
}

func bulkDiedAgain(t *testing.T, e *env) {
	for _, key := range []string{"", "a"} {
		ref := e.enqueueOne(t, ordered(key))
		e.reject(t, ref)
		first := e.get(t, ref)
		e.redrive(t, 1, storage.RedriveParams{})
		e.requireLeftAlone(t, first)
		e.reject(t, ref)
		e.requireLeftAlone(t, first)

		// A message can also die again without another attempt.
		earlier := e.get(t, ref)
		earlier.FinishTime = earlier.FinishTime.Add(-e.tick)
		e.requireLeftAlone(t, earlier)
		require.Equal(t, []storage.Ref{ref}, e.purgeSeen(t, e.seen(t, filterRefs(ref))))
	}
}

func bulkChangedLive(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	fresh := e.get(t, ref)
	c := e.claimOne(t)
	running := e.get(t, ref)
	e.requireLeftAlone(t, fresh)
	e.settle(t, retryAfter(c, 0))
	e.requireLeftAlone(t, fresh)
	e.requireLeftAlone(t, running)

	retried := e.get(t, ref)
	e.advance(t, time.Second)
	release := settlement(e.claimOne(t), storage.ActionRelease)
	running = e.get(t, ref)
	release.Delay = 0
	e.settle(t, release)
	e.requireLeftAlone(t, retried)
	e.advance(t, time.Second)
	c = e.claimOne(t)
	require.Equal(t, running.Attempt, c.Message.Attempt)
	e.requireLeftAlone(t, running)
	e.complete(t, c)

	ref = e.enqueueOne(t, delay(time.Hour))
	scheduled := e.get(t, ref)
	e.reschedule(t, storage.RescheduleParams{})
	e.requireLeftAlone(t, scheduled)

	refs := e.enqueueN(t, 2, ordered("a"), delay(time.Hour))
	blocked := e.get(t, refs[1])
	e.cancel(t, refs[0])
	e.requireLeftAlone(t, blocked)

	replaced := e.get(t, refs[1])
	replaced.Ref.Created--
	e.requireLeftAlone(t, replaced)
}

func bulkOtherQueue(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	other.enqueueDead(t, 1)
	other.enqueueOne(t, ordered("a"))
	for _, m := range other.seen(t, storage.ListMessagesParams{}) {
		e.requireLeftAlone(t, m)
	}
	e.requireLeftAlone(t)
}

func bulkCancel(t *testing.T, e *env) {
	dead := e.enqueueDead(t, 1)[0]
	held := e.enqueueOne(t)
	running := e.claimOneAs(t, "worker", time.Hour)
	lapsed := e.enqueueOne(t)
	lost := e.claimOneAs(t, "worker", shortLease)
	e.waitClock(t, lost.Message.LeaseEnd)
	ready := e.enqueueOne(t)
	delayed := e.enqueueOne(t, delay(time.Hour))
	seen := e.seen(t, storage.ListMessagesParams{})
	late := e.enqueueOne(t)

	res := e.cancelMessages(t, seen)
	require.Equal(t, []storage.Ref{lapsed, ready, delayed}, res.Changed)
	require.Equal(t, []storage.Ref{held}, res.StopRequested)
	for _, ref := range res.Changed {
		require.Equal(t, storage.StateCancelled, e.get(t, ref).State)
	}
	require.Len(t, e.get(t, lapsed).FailedAttempts, 1, "the expired lease is recorded")
	require.Equal(t, storage.StateDead, e.get(t, dead).State)
	require.True(t, e.renew(t, renewal(running, time.Hour))[0].CancelRequested)

	res = e.cancelMessages(t, seen)
	require.Empty(t, res.Changed)
	require.Equal(t, []storage.Ref{held}, res.StopRequested, "a renewal is not a change")
	e.claimExactly(t, late)
}

func bulkCancelKeys(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	keyed := e.enqueueN(t, 4, ordered("k"))
	members := e.enqueueN(t, 2, grouped("g"))
	awaited := e.enqueueN(t, 2, e.member("a"))
	callback := e.enqueueOne(t, after("a"))
	cancel := []storage.Ref{keyed[0], keyed[1], keyed[3], members[0], awaited[0], awaited[1]}
	res := e.cancelMessages(t, e.seen(t, filterRefs(cancel...)))
	require.ElementsMatch(t, cancel, res.Changed)
	require.True(t, res.Ready)
	e.claimSet(t, keyed[2], members[1], callback)
	require.Equal(t, &storage.BatchOutcome{Cancelled: 2}, e.get(t, callback).Flow.Outcome)
}

func bulkCancelLocked(t *testing.T, e *env) {
	refs := e.enqueueN(t, 2)
	seen := e.seen(t, storage.ListMessagesParams{})
	defer e.in.LockRow(t, refs[0], LockAndUpdate)()
	require.Equal(t, refs[1:], e.cancelMessages(t, seen).Changed)
}

func bulkLargest(t *testing.T, e *env) {
	refs := e.enqueueDead(t, storage.MaxChange)
	e.redrive(t, len(refs), storage.RedriveParams{Delay: time.Hour})
	require.Equal(t, len(refs), e.reschedule(t, storage.RescheduleParams{}).Count)
	require.Equal(t, refs, e.cancelMessages(t, e.seen(t, storage.ListMessagesParams{})).Changed)
	require.Equal(t, refs, e.purgeSeen(t, e.seen(t, storage.ListMessagesParams{})))
}

func bulkBytes(t *testing.T, e *env) {
	var refs []storage.Ref
	for range 6 {
		refs = append(refs, e.enqueueOne(t, payload(make([]byte, 900<<10))))
	}
	seen := e.seen(t, storage.ListMessagesParams{})
	require.Equal(t, refs[:4], e.purgeSeen(t, seen))
	require.Equal(t, refs[4:], e.purgeSeen(t, seen), "messages that are left out do not count toward the limit")
}
