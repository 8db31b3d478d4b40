package storagetest

import (
	"bytes"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// importTests covers Operator.Import.
func importTests() []testCase {
	return []testCase{
		{name: "keeps_content_past_and_state", clocks: settable, run: importKeepsFields},
		{name: "repeated_import_adds_nothing", clocks: settable, run: importRepeats},
		{name: "E3_refused_batch_or_dry_run_changes_nothing", clocks: settable, run: importChangesNothing},
		{name: "E7_due_and_expire_times", clocks: settable, run: importTimes},
		{name: "S17_inherited_limit", clocks: settable, run: importInheritedLimit},
		{name: "O5_finished_messages_leave_their_key", clocks: settable, run: importOrder},
		{name: "O7_first_dead_message_blocks_its_key", clocks: settable, run: importBlocks},
		{name: "O7_listing_names_the_dead_message_that_blocks", clocks: settable, run: listBlockers},
		{name: "G1_members_wait_for_a_slot", clocks: settable, run: importMembers},
		{name: "DB5_versions_stay_versions", clocks: settable, run: importVersions},
	}
}

// exported returns a message to import, with an idempotency key of its own.
func (e *env) exported(state storage.State, mods ...func(*storage.NewMessage)) storage.Imported {
	m := storage.Imported{NewMessage: e.message(mods...), State: state}
	idempotent(rand.Text(), "content")(&m.NewMessage)
	if state == storage.StateDead {
		m.DeadReason = storage.DeadReasonRejected
	}
	return m
}

// importStatuses calls Import and returns the status of each item.
func (e *env) importStatuses(t *testing.T, p storage.ImportParams) (statuses []storage.EnqueueStatus) {
	t.Helper()
	res, err := e.store.Import(t.Context(), p)
	require.NoError(t, err)
	for _, item := range res.Items {
		statuses = append(statuses, item.Status)
	}
	return statuses
}

// importNew imports messages in one call and asserts that none is a duplicate.
func (e *env) importNew(t *testing.T, ms ...storage.Imported) (refs []storage.Ref) {
	t.Helper()
	res, err := e.store.Import(t.Context(), storage.ImportParams{Messages: ms})
	require.NoError(t, err)
	require.Len(t, res.Items, len(ms))
	e.checkNow(t, res.Now)
	for _, item := range res.Items {
		require.Equal(t, storage.EnqueueInserted, item.Status)
		refs = append(refs, item.Ref)
	}
	return refs
}

// withPast returns a message in which every field that its state allows is set.
func (e *env) withPast(state storage.State) storage.Imported {
	m := e.exported(state, payload(bytes.Repeat([]byte{0, 0xff}, 1000)), priority(-3), maxAttempts(40), ordered("k"))
	m.ContentType = "text/plain"
	m.Attributes = map[string]string{"a": "é"}
	m.Metadata = storage.Metadata{"trace": "1"}
	m.ExpireTime = e.now.Add(time.Hour)
	m.Attempt = 12
	m.WorkerID = "wörker"
	m.ClaimTime = e.now.Add(-48 * time.Hour)
	m.LastError = `said "no" 🙂`
	m.ReasonCode = "code"
	m.Progress = "half"
	for attempt := range int32(10) {
		m.FailedAttempts = append(m.FailedAttempts, storage.FailedAttempt{
			Attempt:   attempt + 3,
			Outcome:   storage.AttemptRetried,
			WorkerID:  m.WorkerID,
			ClaimTime: m.ClaimTime,
			EndTime:   m.ClaimTime.Add(time.Second),
			Error:     strings.Repeat(`<"🙂\`, 64),
		})
	}
	if state == storage.StateCompleted {
		m.Result = []byte{1, 0, 2}
	} else {
		m.Checkpoint = []byte{3, 0, 4}
	}
	return m
}

func importKeepsFields(t *testing.T, e *env) {
	ms := []storage.Imported{
		e.withPast(storage.StateCompleted), e.withPast(storage.StateDead), e.withPast(storage.StateCancelled), e.withPast(storage.StatePending),
	}
	refs := e.importNew(t, ms...)
	for i := range ms {
		m := &ms[i]
		want := storage.Message{
			Ref: refs[i], IdempotencyKey: m.IdempotencyKey, Payload: m.Payload, PayloadBytes: int64(len(m.Payload)),
			ContentType: m.ContentType, Attributes: m.Attributes, Metadata: m.Metadata, OrderingKey: m.OrderingKey,
			Priority: m.Priority, State: m.State, Attempt: m.Attempt, MaxAttempts: m.MaxAttempts,
			CreateTime: e.now, ReadyTime: e.now, ExpireTime: m.ExpireTime, LastError: m.LastError, DeadReason: m.DeadReason,
			ReasonCode: m.ReasonCode, WorkerID: m.WorkerID, ClaimTime: m.ClaimTime, Result: m.Result,
			Checkpoint: m.Checkpoint, Progress: m.Progress, FailedAttempts: m.FailedAttempts,
		}
		if m.State != storage.StatePending {
			want.FinishTime = e.now
		}
		got, err := e.store.GetMessage(t.Context(), refs[i], true)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}

	claim := e.claimExactly(t, refs[3])[0]
	require.Equal(t, int32(13), claim.Message.Attempt)
	require.Equal(t, ms[3].Checkpoint, claim.Message.Checkpoint)
	e.settle(t, settlement(claim, storage.ActionDeadLetter))
	history := e.get(t, refs[3]).FailedAttempts
	require.Len(t, history, 10)
	require.Equal(t, ms[3].FailedAttempts[1:], history[:9], "the history continues")
}

func importRepeats(t *testing.T, e *env) {
	ms := []storage.Imported{e.exported(storage.StatePending), e.exported(storage.StateDead), e.exported(storage.StateCompleted)}
	refs := e.importNew(t, ms...)
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.advance(t, e.queue.CompletedRetention-time.Second)
	e.retainAll(t)

	present := []storage.EnqueueStatus{storage.EnqueueDuplicate, storage.EnqueueDuplicate, storage.EnqueueDuplicate}
	require.Equal(t, present, e.importStatuses(t, storage.ImportParams{Messages: ms}))
	e.requireEmptyClaim(t)

	added := e.exported(storage.StateCancelled)
	want := append(present, storage.EnqueueInserted, storage.EnqueueDuplicate) //nolint:gocritic // present is not used again
	require.Equal(t, want, e.importStatuses(t, storage.ImportParams{Messages: append(ms, added, added)}))
	e.requireEmptyClaim(t)
}

func importChangesNothing(t *testing.T, e *env) {
	old := e.exported(storage.StateDead)
	e.importNew(t, old)
	fresh := e.exported(storage.StatePending, ordered("k"))
	dryRun := storage.ImportParams{Messages: []storage.Imported{fresh, old}, DryRun: true}
	require.Equal(t, []storage.EnqueueStatus{storage.EnqueueInserted, storage.EnqueueDuplicate}, e.importStatuses(t, dryRun))

	idempotent(old.IdempotencyKey, "other content")(&old.NewMessage)
	require.Equal(t, storage.EnqueueKeyReused, e.importStatuses(t, storage.ImportParams{Messages: []storage.Imported{fresh, old}})[1])
	e.requireEmptyClaim(t)
	e.importNew(t, fresh)

	fresh.QueueID++
	_, err := e.store.Import(t.Context(), storage.ImportParams{Messages: []storage.Imported{fresh}})
	require.ErrorIs(t, err, storage.ErrQueueNotFound)
}

func importTimes(t *testing.T, e *env) {
	overdue := e.exported(storage.StatePending)
	overdue.AvailableTime = e.now.Add(-time.Hour)
	later := e.exported(storage.StatePending)
	later.AvailableTime = e.now.Add(time.Minute)
	later.Attempt = 1
	refs := e.importNew(t, overdue, later, e.exported(storage.StatePending, expires(e.now.Add(-time.Hour))))
	e.complete(t, e.claimExactly(t, refs[0])[0])
	e.sweep(t, refs[2])
	e.requireDead(t, refs[2], storage.DeadReasonExpired, 0)
	e.advanceTo(t, later.AvailableTime)
	e.claimExactly(t, refs[1])
}

func importInheritedLimit(t *testing.T, e *env) {
	redriven := e.exported(storage.StatePending)
	redriven.Attempt = 30
	redriven.InheritedLimit = 31
	redriven.LimitBase = 25
	ref := e.importNew(t, redriven)[0]
	require.True(t, e.get(t, ref).InheritsLimit)
	require.Equal(t, 25+e.queue.MaxAttempts, e.claimExactly(t, ref)[0].Message.MaxAttempts)
}

func importOrder(t *testing.T, e *env) {
	key := ordered("k")
	first := e.importNew(t, e.exported(storage.StateDead, key), e.exported(storage.StatePending, key), e.exported(storage.StateCancelled, key))
	second := e.importNew(t, e.exported(storage.StateCompleted, key), e.exported(storage.StatePending, key))
	e.checkKeys(t)
	e.complete(t, e.claimExactly(t, first[1])[0])
	e.complete(t, e.claimExactly(t, second[1])[0])
	e.requireEmptyClaim(t)
}

func importBlocks(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	blocker := func(key func(*storage.NewMessage)) storage.Imported {
		m := e.exported(storage.StateDead, key)
		m.BlocksKey = true
		return m
	}
	free := ordered("free")
	passed := e.importNew(t, e.exported(storage.StateDead, free), e.exported(storage.StatePending, free))
	require.Equal(t, passed[1], e.claimOne(t).Message.Ref, "the dead message did not block its key before")

	key := ordered("k")
	refs := e.importNew(t, e.exported(storage.StateCompleted, key), blocker(key), e.exported(storage.StatePending, key), blocker(key))
	e.requireEmptyClaim(t)
	e.importNew(t, blocker(key), e.exported(storage.StatePending, key))
	e.sweepKeys(t, 100)
	e.requireEmptyClaim(t)
	why, err := e.store.Explain(t.Context(), refs[2])
	require.NoError(t, err)
	require.Equal(t, refs[1], why.Head)

	// The key is blocked even if its later messages arrive in another batch.
	other := ordered("other")
	e.importNew(t, blocker(other))
	e.sweepKeys(t, 100)
	e.importNew(t, e.exported(storage.StatePending, other))
	e.requireEmptyClaim(t)

	e.updateQueue(t, func(s *storage.QueueSettings) { s.Ordering = storage.OrderingSkipDead })
	e.sweepKeys(t, 100)
	require.Len(t, e.claimN(t, 10), 2)
}

func listBlockers(t *testing.T, e *env) {
	e = e.withBlockOnDead(t)
	at := e.clockNow(t).Add(shortLease)
	head := e.enqueueOne(t, ordered("k"), expires(at))
	e.enqueueOne(t, ordered("other"))
	parked := e.enqueueOne(t, ordered("other"), expires(at))
	plain := e.enqueueOne(t, expires(at))
	e.waitClock(t, at)
	e.sweepAll(t, 100)
	blocks := map[storage.Ref]bool{}
	for _, m := range e.list(t, storage.ListMessagesParams{States: []storage.State{storage.StateDead}, Payload: true, Limit: 10}) {
		blocks[m.Ref] = m.BlocksKey
	}
	require.Equal(t, map[storage.Ref]bool{head: true, parked: false, plain: false}, blocks)
}

func importMembers(t *testing.T, e *env) {
	e.limitGroups(t, 1, 0)
	member := grouped("a")
	refs := e.importNew(t,
		e.exported(storage.StateCompleted, member), e.exported(storage.StateDead, member, ordered("k")),
		e.exported(storage.StatePending, member, ordered("k")), e.exported(storage.StateCancelled, member),
		e.exported(storage.StatePending, member))
	for _, ref := range refs {
		require.Equal(t, "a", e.get(t, ref).GroupKey)
	}
	e.complete(t, e.claimExactly(t, refs[2])[0])
	e.claimExactly(t, refs[4])
}

func importVersions(t *testing.T, e *env) {
	earlier := e.enqueueOne(t, ordered("k"))
	refs := e.importNew(t, e.exported(storage.StateDead, replacing(0)), e.exported(storage.StatePending, replacing(0)))
	require.Equal(t, storage.StateDead, e.get(t, refs[0]).State, "an import replaces nothing")
	e.complete(t, e.claimExactly(t, earlier)[0])
	e.reject(t, refs[1])
	e.requireReplaced(t, e.enqueueOne(t, replacing(0)), refs...)
}
