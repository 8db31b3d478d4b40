package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// debounceTests covers messages that supersede the older ones of their key (DB1 to DB5).
func debounceTests() []testCase {
	return []testCase{
		{name: "DB1_replaces_pending_messages", clocks: bothClocks, run: debounceReplaces},
		{name: "DB1_claimed_message_without_the_option_is_kept", clocks: settable, run: debounceClaimed},
		{name: "DB1_L3_replacements_are_reported", clocks: settable, run: debounceReported},
		{name: "L3_pending_message_of_a_key_is_found", clocks: settable, run: debounceFindsPending},
		{name: "DB1_O9_locked_version_is_replaced_later", clocks: settable, run: debounceLocked, needs: capRowLocks},
		{name: "DB1_G1_replaced_member_frees_its_slot", clocks: settable, run: debounceSlots},
		{name: "DB1_uncommitted_claim_is_kept", clocks: settable, run: debounceRacingClaim, needs: capRowLocks},
		{name: "DB1_S10_follow_up_replaces", clocks: settable, run: debounceFollowUp},
		{name: "DB1_copy_replaces_nothing", clocks: settable, run: debounceCopy},
		{name: "DB1_copy_does_not_hide_a_version_of_its_request", clocks: settable, run: debounceCopyAfterVersion},
		{name: "DB2_max_delay_caps_the_postponement", clocks: settable, run: debounceMaxDelay},
		{name: "DB2_without_max_delay_the_delay_applies", clocks: settable, run: debounceNoMaxDelay},
		{name: "DB2_ready_replacement_keeps_its_place", clocks: settable, run: debouncePlace},
		{name: "DB2_G2_member_keeps_its_place", clocks: settable, run: debounceMemberPlace},
		{name: "DB2_delivery_ends_the_window", clocks: settable, run: debounceFailingHandler},
		{name: "DB3_repeated_request_replaces_nothing", clocks: settable, run: debounceDuplicate},
		{name: "DB4_running_version_can_complete", clocks: settable, run: debounceRunning},
		{name: "DB4_running_version_that_fails_is_cancelled", clocks: settable, run: debounceRunningFails},
		{name: "DB4_S14_cancelled_version_is_asked_to_stop", clocks: settable, run: debounceRunningCancelled},
		{name: "DB4_E12_transactional_failure_is_cancelled", clocks: settable, run: debounceMarks, stage: stageClientTx, needs: capClientTx},
		{name: "DB4_E12_version_that_is_being_settled", clocks: settable, run: debounceOpenMark, stage: stageClientTx, needs: capClientTx},
		{name: "DB5_O7_dead_version_is_cancelled", clocks: settable, run: debounceDead},
		{name: "DB1_F2_replaced_member_counts_as_cancelled", clocks: settable, run: debounceBatch},
		{name: "DB5_E15_refused_version_is_cancelled", clocks: settable, run: debounceRefused, stage: stageClientTx, needs: capEnqueueTx},
		{name: "DB5_E15_retried_version_keeps_its_age", clocks: settable, run: debounceRetried, stage: stageClientTx, needs: capEnqueueTx},
		{name: "DB3_E15_refused_version_replaces_nothing", clocks: settable, run: debounceRefusedNewest, stage: stageClientTx, needs: capEnqueueTx},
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

func copied(m *storage.NewMessage) { m.Copied = true }

func debounceCopy(t *testing.T, e *env) {
	dead := e.enqueueOne(t, replacing(0))
	e.reject(t, dead)
	running := e.enqueueOne(t, replacing(0), copied)
	require.Equal(t, storage.StateDead, e.get(t, dead).State)
	c := e.claimExactly(t, running)[0]
	pending := e.enqueueOne(t, replacing(0), copied)
	last := e.enqueueOne(t, replacing(0), copied)
	e.settle(t, retryAfter(c, 0))
	e.checkKeys(t)
	require.Equal(t, []storage.Ref{running, pending, last}, e.drain(t))

	// A copy is still a version, so a newer one replaces even its dead letter.
	deadCopy := e.enqueueOne(t, replacing(0), copied)
	e.reject(t, deadCopy)
	e.requireReplaced(t, e.enqueueOne(t, replacing(0)), dead, deadCopy)
}

func debounceCopyAfterVersion(t *testing.T, e *env) {
	old := e.enqueueOne(t, replacing(0))
	refs := e.enqueue(t, e.message(replacing(0)), e.message(replacing(0), copied))
	e.requireReplaced(t, refs[0], old)
	e.checkKeys(t)
	require.Equal(t, refs, e.drain(t))
}

func debounceClaimed(t *testing.T, e *env) {
	first := e.enqueueOne(t, ordered("k"))
	c := e.claimOne(t)
	second := e.enqueueOne(t, replacing(0))
	e.requireEmptyClaim(t)
	e.advanceTo(t, c.Message.LeaseEnd)
	third := e.enqueueOne(t, replacing(0))
	e.requireReplaced(t, third, second)
	require.Equal(t, []storage.Ref{first, third}, e.drain(t))
}

func debounceReported(t *testing.T, e *env) {
	e.enqueueN(t, 2, ordered("k"))
	for _, want := range []int{2, 1, 1} {
		require.Equal(t, want, e.enqueueResult(t, e.message(replacing(0)))[0].Replaced)
		require.EqualValues(t, 1, e.counts(t).Live())
	}
	e.claimOne(t)
	require.Zero(t, e.enqueueResult(t, e.message(replacing(0)))[0].Replaced, "the running version is still unfinished")
}

func debounceLocked(t *testing.T, e *env) {
	old := e.enqueueOne(t, replacing(0), delay(time.Hour))
	release := e.in.LockRow(t, old, LockOnly)
	newest := e.enqueueOne(t, replacing(0))
	e.sweepDue(t)
	release()
	e.withStore(e.replica).sweepDue(t)
	e.requireReplaced(t, newest, old)
	e.claimExactly(t, newest)
}

func debounceBacklog(t *testing.T, e *env) {
	old := e.enqueueN(t, core.MaxReplaced, ordered("k"))
	old = append(old, e.enqueueN(t, 5, ordered("k"))...)
	newest := e.enqueueOne(t, replacing(0))
	e.sweepDue(t)
	e.requireReplaced(t, newest, old[0], old[len(old)-1])
	e.complete(t, e.claimExactly(t, newest)[0])
	require.Zero(t, e.counts(t).Live())
}

// The newer version can finish before the key sweep has replaced the last dead one.
func debounceDeadBacklog(t *testing.T, e *env) {
	var last []storage.Ref
	for _, n := range []int{core.MaxReplaced, core.MaxReplaced, 1} {
		dead := make([]storage.Imported, n)
		for i := range dead {
			dead[i] = e.exported(storage.StateDead, replacing(0))
		}
		last = e.importNew(t, dead...)
	}
	newest := e.enqueueOne(t, replacing(0))
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("newest", 1, lease)}})
	for _, c := range res.Calls[0].Messages {
		e.complete(t, c)
	}
	for range 3 {
		e.sweepDue(t)
	}
	e.requireReplaced(t, newest, last...)
}

func debounceSlots(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	busy := e.claimExactly(t, e.enqueueOne(t, grouped("b")))[0]
	old := e.enqueueOne(t, replacing(0), grouped("a"))
	next := e.enqueueOne(t, grouped("a"))
	// The old version was ready, which must not take the new one past the limit of its own group.
	newest := e.enqueueOne(t, replacing(0), grouped("b"))
	e.requireReplaced(t, newest, old)
	e.claimExactly(t, next)
	e.complete(t, busy)
	e.claimExactly(t, newest)
}

func debounceMemberPlace(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	enqueue := func(mods ...func(*storage.NewMessage)) storage.Ref {
		e.advance(t, time.Second)
		return e.enqueueOne(t, mods...)
	}
	busy := e.claimExactly(t, enqueue(grouped("a")))[0]
	enqueue(replacing(0), grouped("a"))
	waiting := enqueue(grouped("a"))
	enqueue(replacing(0), grouped("a"))
	e.complete(t, busy)
	other := enqueue(grouped("b"))
	newest := enqueue(replacing(0), grouped("a"))
	e.complete(t, e.claimExactly(t, newest, other)[0])
	e.claimExactly(t, waiting)
}

func debounceFailingHandler(t *testing.T, e *env) {
	runs := 0
	for range 15 {
		newest := e.enqueueOne(t, replacing(2*time.Second), delay(time.Second))
		e.advance(t, 400*time.Millisecond)
		for _, c := range e.claimN(t, 10) {
			require.Equal(t, newest, c.Message.Ref)
			e.settle(t, retryAfter(c, time.Minute))
			runs++
		}
	}
	require.Equal(t, 3, runs, "one run in each window of two seconds")
}

func debounceRunning(t *testing.T, e *env) {
	old := e.enqueueOne(t, replacing(0))
	c := e.claimOne(t)
	newest := e.enqueueOne(t, replacing(0))
	e.requireEmptyClaim(t)
	renewed := e.renew(t, renewal(c, lease))[0]
	require.Equal(t, storage.ItemApplied, renewed.Status)
	require.False(t, renewed.CancelRequested)
	require.False(t, e.checkClaims(t, heldClaims(c)...)[0].CancelRequested)
	e.completeHead(t, c)
	require.Equal(t, storage.StateCompleted, e.get(t, old).State)
	e.claimExactly(t, newest)
}

func debounceRunningFails(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	settle := func(a storage.Action) func(storage.Claimed) {
		return func(c storage.Claimed) {
			require.Equal(t, storage.OutcomeCancelled, e.settle(t, settlement(c, a))[0].Outcome)
		}
	}
	failures := []func(storage.Claimed){
		settle(storage.ActionRetry), settle(storage.ActionRelease), settle(storage.ActionDeadLetter),
		func(c storage.Claimed) { e.revoke(t, c.Message.Ref, true) },
		func(c storage.Claimed) {
			e.unclaim(t, storage.UnclaimParams{Claims: heldClaims(c)})
			e.sweep(t, c.Message.Ref)
		},
		func(c storage.Claimed) {
			e.advanceTo(t, c.Message.LeaseEnd)
			e.requireEmptyClaim(t)
			require.Equal(t, 1, e.sweep(t, c.Message.Ref).Cancelled)
		},
	}
	for _, option := range []func(*storage.NewMessage){maxAttempts(0), maxAttempts(1), grouped("a")} {
		for _, fail := range failures {
			old := e.enqueueOne(t, replacing(0), option)
			c := e.claimOne(t)
			newest := e.enqueueOne(t, replacing(0), option)
			fail(c)
			e.requireReplaced(t, newest, old)
			e.complete(t, e.claimExactly(t, newest)[0])
		}
	}

	// The lease may also have expired before the newer version arrives.
	old := e.enqueueOne(t, replacing(0))
	e.advanceTo(t, e.claimOne(t).Message.LeaseEnd)
	newest := e.enqueueOne(t, replacing(0))
	require.Equal(t, []storage.Ref{newest}, e.drain(t))
	e.requireReplaced(t, newest, old)
}

func debounceRunningCancelled(t *testing.T, e *env) {
	for _, cancelFirst := range []bool{false, true} {
		old := e.enqueueOne(t, replacing(0))
		c := e.claimOne(t)
		if cancelFirst {
			e.cancel(t, old)
		}
		newest := e.enqueueOne(t, replacing(0))
		if !cancelFirst {
			e.cancel(t, old)
		}
		require.True(t, e.renew(t, renewal(c, lease))[0].CancelRequested)

		// Whether or not this leaves a dead letter, no redrive may run it after the newer version.
		e.settle(t, settlement(c, storage.ActionDeadLetter))
		e.complete(t, e.claimExactly(t, newest)[0])
		_, err := RedriveMatching(t.Context(), e.store, storage.ListMessagesParams{QueueID: e.queue.ID})
		require.NoError(t, err)
		e.requireEmptyClaim(t)
	}
}

func debounceMarks(t *testing.T, e *env) {
	for _, action := range []storage.Action{storage.ActionRetry, storage.ActionDeadLetter} {
		for _, markFirst := range []bool{false, true} {
			old := e.enqueueOne(t, replacing(0))
			s := settlement(e.claimOne(t), action)
			if markFirst {
				e.commitMark(t, s)
			}
			newest := e.enqueueOne(t, replacing(0))
			if !markFirst {
				e.commitMark(t, s)
			}
			e.finishMarks(t)
			e.sweepDue(t)
			e.requireReplaced(t, newest, old)
			e.complete(t, e.claimExactly(t, newest)[0])
		}
	}
}

func debounceOpenMark(t *testing.T, e *env) {
	e.skipWithout(t, capRowLocks)
	old := e.enqueueOne(t, replacing(0))
	c := e.claimOne(t)
	s := e.begin(t, e.anyLevel())
	_, err := e.mark(s, t, c, storage.ActionDeadLetter)
	require.NoError(t, err)
	newest := e.enqueueOne(t, replacing(0))
	require.NoError(t, s.Commit())
	e.finishMarks(t)
	e.sweepDue(t)
	e.requireReplaced(t, newest, old)
	e.claimExactly(t, newest)
}

func debounceDead(t *testing.T, e *env) {
	plain := e.enqueueOne(t, ordered("k"))
	e.reject(t, plain)
	e.setMode(t, storage.OrderingBlockOnDead)
	old := e.enqueueOne(t, replacing(0))
	e.reject(t, old)
	listed := e.seen(t, filterRefs(old))

	newest := e.enqueueOne(t, replacing(0))
	e.requireReplaced(t, newest, old)
	require.Equal(t, storage.DeadReasonNone, e.get(t, old).DeadReason)
	require.Equal(t, storage.StateDead, e.get(t, plain).State, "a dead letter without the option is no version")
	require.EqualValues(t, 1, e.counts(t).Dead)
	e.complete(t, e.claimExactly(t, newest)[0])
	e.redrive(t, 0, storage.RedriveParams{Messages: listed})
	e.requireEmptyClaim(t)
}

// A version does not do the work of a member that it replaces.
func debounceBatch(t *testing.T, e *env) {
	member := e.enqueueOne(t, ordered("k"), e.member("a"))
	e.requireReplaced(t, e.enqueueOne(t, replacing(0)), member)
	e.requireBatch(t, "a", 0, storage.BatchOutcome{Cancelled: 1})
}

func debounceRefused(t *testing.T, e *env) {
	for _, throughRPC := range []bool{false, true} {
		e := e.withQueue(e.newQueue(t, settings()))
		references := e.commitRows(t, e.row("k", "too large"), e.row("k", "too large", replacing(0)))
		next := e.row("k", "new", replacing(0), idempotent("new", "c"))
		if !throughRPC {
			e.commitRows(t, next)
		}
		require.Equal(t, 2, e.ingestWith(t, smallPage()).Refused)
		if throughRPC {
			e.enqueue(t, next)
		}
		e.ingestWith(t, smallPage())
		e.requireRows(t, nil, references[:1])
		old := e.byReference(t, references[1])
		e.requireReplaced(t, e.byReference(t, "new").Ref, old.Ref)
		require.Empty(t, old.Payload, "the payload exceeds the limit")

		e.resolveRefused(t, false)
		e.ingestPages(t, 100)
		require.Equal(t, []string{"new", "too large"}, e.delivered(t), "only the row without the option follows")
	}
}

// The retry comes after a server has ingested the key's rows, and before it stores the newer version.
func debounceRetried(t *testing.T, e *env) {
	for _, followUp := range []bool{false, true} {
		e := e.withQueue(e.newQueue(t, settings()))
		references := e.commitRows(t, e.row("k", "too large", replacing(0)))
		require.Equal(t, 1, e.ingestWith(t, smallPage()).Refused)
		e.resolveRefused(t, false)
		next := e.message(replacing(0), idempotent("new", "c"))
		if followUp {
			e.enqueueOne(t)
			e.completeWith(t, e.claimOne(t), next)
		} else {
			e.enqueue(t, next)
		}
		e.ingestPages(t, 100)
		newest := e.byReference(t, "new").Ref
		e.requireReplaced(t, newest, e.byReference(t, references[0]).Ref)
		e.claimExactly(t, newest)
	}
}

func debounceRefusedNewest(t *testing.T, e *env) {
	references := e.commitRows(t, e.row("k", "old", replacing(0)), e.row("k", "too large", replacing(0)))
	e.ingestWith(t, smallPage())
	e.requireRows(t, nil, references[1:])
	old := e.byReference(t, references[0])
	require.Equal(t, storage.StatePending, old.State)
	e.resolveRefused(t, false)
	e.ingestPages(t, 100)
	e.requireReplaced(t, e.byReference(t, references[1]).Ref, old.Ref)
	require.Equal(t, []string{"too large"}, e.delivered(t))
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
	got := e.settle(t, completionOf(e.claimOne(t), e.message(replacing(0))))[0]
	require.Equal(t, []int64{e.queue.ID}, got.ReplacedQueues)
	e.requireReplaced(t, got.FollowUps[0], old[1])
	e.claimExactly(t, got.FollowUps[0])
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

func debounceNoMaxDelay(t *testing.T, e *env) {
	var last storage.Ref
	for range 2 {
		last = e.enqueueOne(t, replacing(0), delay(5*time.Second))
		e.advance(t, 4*time.Second)
		e.requireEmptyClaim(t)
	}
	e.advance(t, time.Second)
	e.claimExactly(t, last)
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
	refused := e.message(replacing(0))
	require.Equal(t, storage.EnqueueBatchUnknown, e.enqueueResult(t, refused, e.message(after("unknown")))[1].Status)
	// A duplicate also replaces nothing if its batch inserts another message.
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{e.message(ordered("k")), first}})
	require.NoError(t, err)
	require.Equal(t, []storage.Ref{second, res.Items[0].Ref}, e.drain(t))
}

func debounceIngest(t *testing.T, e *env) {
	old := e.enqueueOne(t, ordered("k"), delay(time.Hour))
	e.advance(t, 2*time.Second)
	references := e.commitRows(t, e.row("k", "1", replacing(0)), e.row("k", "2", replacing(3*time.Second), delay(3*time.Second)))
	require.Equal(t, []int64{e.queue.ID, e.queue.ID}, e.ingestWith(t, IngestPage(100)).ReplacedQueues)
	last := e.byReference(t, references[1]).Ref
	e.requireReplaced(t, last, old, e.byReference(t, references[0]).Ref)
	e.requireEmptyClaim(t)
	e.advance(t, time.Second)
	e.claimExactly(t, last)
}

func debounceFindsPending(t *testing.T, e *env) {
	requirePending := func(e *env, key string, want bool, what string) {
		t.Helper()
		got, err := e.replica.HasPending(t.Context(), e.queue.ID, key)
		require.NoError(t, err)
		require.Equal(t, want, got, what)
	}
	requirePending(e, "k", false, "an unused key")
	e.enqueueOne(t, ordered("k"))
	requirePending(e, "k", true, "the head")
	requirePending(e, "K", false, "another key")
	requirePending(e.withQueue(e.newQueue(t, settings())), "k", false, "another queue")
	e.claimOne(t)
	requirePending(e, "k", false, "a running message")
	e.enqueueOne(t, ordered("k"))
	requirePending(e, "k", true, "a message behind the head")
	e.enqueueOne(t, ordered("member"), grouped("g"), func(m *storage.NewMessage) { m.Delay = time.Hour })
	requirePending(e, "member", true, "a delayed member of a group")
}
