package storagetest

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// check runs the key sweep as a server would, updates the ledger and checks every rule.
func (m *keysModel) check() {
	m.queues[0].sweepDue(m.t)
	var released []*keysEntry
	for _, q := range m.queues {
		released = append(released, m.observe(q)...)
	}
	for _, x := range released {
		m.checkRelease(x)
	}
	for _, b := range m.batches {
		m.checkCounts(b)
	}
	m.checkGroups()
	m.checkVersions()
}

// observe updates the entries of a queue, and returns the callbacks that have been released since.
func (m *keysModel) observe(q *env) (released []*keysEntry) {
	messages := map[string]*storage.Message{}
	for _, message := range q.seen(m.rt, storage.ListMessagesParams{}) {
		messages[message.IdempotencyKey] = &message
	}
	rows := map[string]*storage.Incoming{}
	for _, refused := range []bool{false, true} {
		for _, row := range q.listIncoming(m.t, storage.IncomingFilter{Refused: refused, Limit: 1000}) {
			rows[row.IdempotencyKey] = &row
		}
	}
	found := 0
	for _, x := range m.entries {
		if x.queue != q || x.deleted {
			continue
		}
		x.row = rows[x.sent.IdempotencyKey]
		got := messages[x.sent.IdempotencyKey]
		if got == nil && x.row == nil {
			expired := x.stored != nil && !x.stored.FinishTime.IsZero() && m.now().Sub(x.stored.FinishTime) > keysRetention
			require.True(m.rt, expired, "%v is lost", x)
			x.deleted = true
			continue
		}
		found++
		if got == nil {
			continue
		}
		require.Equal(m.rt, x.sent.Batch, got.Flow.Batch, "batch of %v", x)
		require.Equal(m.rt, x.sent.GroupKey, got.GroupKey, "group of %v", x)
		require.True(m.rt, !x.stillborn || got.State == storage.StateCancelled, "F7: %v inherited a cancelled batch", x)
		require.False(m.rt, x.late, "F5: %v has joined a released batch", x)
		if got.Flow.Outcome != nil && (x.stored == nil || x.stored.Flow.Outcome == nil) {
			released = append(released, x)
		}
		x.stored = got
	}
	require.Equal(m.rt, found, len(messages)+len(rows), "a message exists that was refused or deleted")
	return released
}

func (m *keysModel) entryOf(ref storage.Ref) *keysEntry {
	i := slices.IndexFunc(m.entries, func(x *keysEntry) bool { return x.stored != nil && x.stored.Ref == ref })
	require.GreaterOrEqual(m.rt, i, 0, "unknown message %v", ref)
	return m.entries[i]
}

// is reports whether x is a message that exists and is in one of the states.
func (x *keysEntry) is(states ...storage.State) bool { return !x.deleted && inState(states...)(x) }

func (x *keysEntry) sameKey(o *keysEntry) bool {
	return x.queue == o.queue && x.sent.OrderingKey != "" && x.sent.OrderingKey == o.sent.OrderingKey
}

// replacement returns the entry that has replaced x, or nil.
func (m *keysModel) replacement(x *keysEntry) *keysEntry {
	if x.stored == nil || x.stored.Flow.ReplacedBy == (storage.Ref{}) {
		return nil
	}
	return m.entryOf(x.stored.Flow.ReplacedBy)
}

// count counts the members of a batch in the ledger.
func (m *keysModel) count(b *keysBatch) (unfinished int64, outcome storage.BatchOutcome) {
	for _, x := range m.entries {
		switch {
		case !b.has(x) || x.late:
		case x.row != nil || x.is(storage.StatePending, storage.StateProcessing):
			unfinished++
		case inState(storage.StateCompleted)(x):
			outcome.Completed++
		case inState(storage.StateDead)(x):
			outcome.Dead++
		default:
			outcome.Cancelled++
		}
	}
	return unfinished, outcome
}

// releasable reports whether the batch must release the callback x (F1, F3, F7).
func (m *keysModel) releasable(b *keysBatch, x *keysEntry) bool {
	unfinished, outcome := m.count(b)
	held := x.sent.RequireSuccess && !b.accepted && outcome.Dead+outcome.Cancelled > 0
	return unfinished == 0 && !held && !b.cancelled
}

func (m *keysModel) checkRelease(x *keysEntry) {
	b := m.batchOf(x.sent.QueueID, x.sent.AfterBatch)
	require.True(m.rt, m.releasable(b, x), "F1: %v was released early", x)
	b.released = true
	_, want := m.count(b)
	require.Equal(m.rt, want, *x.stored.Flow.Outcome, "F2: counts do not add up in %v", x)
}

func (m *keysModel) checkCounts(b *keysBatch) {
	got, err := m.queues[0].replica.GetBatch(m.t.Context(), b.ref)
	if !slices.ContainsFunc(m.entries, b.has) {
		require.ErrorIs(m.rt, err, storage.ErrBatchNotFound)
		return
	}
	require.NoError(m.rt, err)
	want := storage.Batch{Released: b.released, Cancelled: b.cancelled, Accepted: b.accepted, Queues: got.Queues, CreateTime: got.CreateTime}
	want.Unfinished, want.Outcome = m.count(b)
	for _, x := range m.entries {
		if x.is(storage.StatePending) && x.stored.Flow.Waits() && m.batchOf(x.sent.QueueID, x.sent.AfterBatch) == b {
			want.Callbacks++
			require.False(m.rt, m.releasable(b, x), "F1: %v is stuck", x)
			require.True(m.rt, x.stored.Blocked, "F1: %v is not blocked", x)
		}
	}
	require.Equal(m.rt, want, got, "F2: counts do not add up in %s", b.ref.Key)
}

func groupOf(message *storage.Message) storage.GroupRef {
	return storage.GroupRef{QueueID: message.Ref.QueueID, Name: message.GroupKey}
}

func (m *keysModel) limitOf(g storage.GroupRef) storage.GroupLimit {
	return m.queueOf(g.QueueID).queue.GroupLimits()(g.Name)
}

// checkDelivery checks a message that a claim has returned.
func (m *keysModel) checkDelivery(x *keysEntry, got *storage.Message) {
	require.False(m.rt, got.Flow.Waits(), "F1: %v was delivered before its release", x)
	require.Nil(m.rt, m.newerVersion(x), "DB1: an older version follows a newer one: %v", x)
	for _, o := range m.entries {
		running := o.is(storage.StateProcessing) && o.stored.LeaseEnd.After(m.now())
		require.False(m.rt, running && o.sameKey(x), "O1: %v runs beside %v", x, o)
	}
	if !got.InGroup() {
		return
	}
	g := groupOf(got)
	require.False(m.rt, m.limitOf(g).Paused, "G7: %v was delivered while its group was paused", x)
	m.deliveries[g] = append(m.deliveries[g], m.now())
	if rate := m.limitOf(g).MaxClaimsPerSecond; rate > 0 {
		requireRate(m.rt, m.deliveries[g], rate)
	}
}

// needsOnlySlot reports whether x is due, and waits for neither its batch nor its ordering key.
func (m *keysModel) needsOnlySlot(x *keysEntry) bool {
	if !x.is(storage.StatePending) || x.stored.Delayed(m.now()) || x.stored.Flow.Waits() {
		return false
	}
	return !slices.ContainsFunc(m.entries, func(o *keysEntry) bool {
		ahead := o.is(storage.StatePending) && o.stored.Ref.Position < x.stored.Ref.Position
		return o.sameKey(x) && (ahead || o.is(storage.StateProcessing, storage.StateDead))
	})
}

// checkGroups checks that no group has too many members admitted, or too few (G1, O9).
func (m *keysModel) checkGroups() {
	admitted := map[storage.GroupRef]int32{}
	for _, x := range m.entries {
		ready := !x.deleted && x.hasStatus(m.now(), storage.StatusReady)
		if (ready || x.is(storage.StateProcessing)) && x.stored.InGroup() {
			admitted[groupOf(x.stored)]++
		}
	}
	for g, n := range admitted {
		limit := m.limitOf(g).MaxInFlight
		require.True(m.rt, limit == 0 || n <= limit, "G1: limit exceeded: group %q has admitted %d members", g.Name, n)
	}
	for _, x := range m.entries {
		if !m.needsOnlySlot(x) || !x.stored.Blocked {
			continue
		}
		g := groupOf(x.stored)
		limit := m.limitOf(g)
		// The bucket of a rate is unknown, because a member uses a token even if it is never delivered.
		full := limit.MaxInFlight > 0 && admitted[g] == limit.MaxInFlight
		require.True(m.rt, x.stored.InGroup() && (full || limit.Paused || limit.MaxClaimsPerSecond > 0), "O9: %v is stuck", x)
	}
}

// newerVersion returns a stored version that supersedes x, or nil.
func (m *keysModel) newerVersion(x *keysEntry) *keysEntry {
	for _, o := range m.entries {
		if x.sent.ReplacePending && o.sent.ReplacePending && o.sameKey(x) && o.age > x.age && o.stored != nil {
			return o
		}
	}
	return nil
}

// checkVersions checks that no repair could make an older version follow a newer one (DB1, DB4, DB5).
func (m *keysModel) checkVersions() {
	for _, x := range m.entries {
		by := m.replacement(x)
		if by != nil {
			require.True(m.rt, by.sameKey(x) && by.sent.ReplacePending, "DB1: %v has replaced %v", by, x)
			require.True(m.rt, by.age > x.age || !x.sent.ReplacePending, "DB1: the older %v has replaced %v", by, x)
		}
		canRun := x.row != nil && !x.row.Replaced || by == nil && x.is(storage.StatePending, storage.StateProcessing, storage.StateDead)
		require.False(m.rt, canRun && m.newerVersion(x) != nil, "DB1: an older version follows a newer one: %v can still run", x)
	}
}
