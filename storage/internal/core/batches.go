package core

import (
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Batch is the stored record of a batch (F1 to F8). A transaction locks the records in
// [BatchChanges] after all other changes, calls [Batch.Refusal] for each new message that names one,
// applies the changes, and stores the records. After the commit, it releases the callbacks of those
// that are [Batch.Due]; SweepKeys does so if that fails.
type Batch struct {
	storage.Batch

	// Strict is the number of waiting callbacks that have RequireSuccess.
	Strict int64
	// Holds is the number of members and callbacks that are unfinished or can be redriven.
	Holds int64
	// WakeTime is when SweepKeys must release callbacks or, if Holds is 0, delete the record.
	WakeTime time.Time
}

// BatchChange is what one transaction does to one batch.
type BatchChange struct {
	unfinished, callbacks, strict, holds int64
	outcome                              storage.BatchOutcome
	// joined counts the new members, and discarded those that left the incoming table without a trace.
	// inherited counts those of the latter that had inherited the batch.
	joined, discarded, inherited int64
	queues                       map[int64]int64
	revivesCallback              bool
}

// Creates reports whether the change needs a record, if there is none and the home queue exists. Any
// other change to a batch without a record is ignored.
func (c *BatchChange) Creates() bool { return len(c.queues) > 0 || c.discarded > 0 }

// Joins reports whether the change adds a member.
func (c *BatchChange) Joins() bool { return c.joined > 0 }

// BatchChanges collects the changes of a transaction by batch: the id of its home queue and its name.
// Each method takes the queue and the flow of a message, and ignores a message that is neither a
// member nor a callback. The zero value is ready to use.
type BatchChanges map[Key]*BatchChange

// Keys returns the batches in lock order.
func (c *BatchChanges) Keys() []Key { return slices.SortedFunc(maps.Keys(*c), CompareKeys) }

func (c *BatchChanges) of(queueID int64, name string) *BatchChange {
	if name == "" {
		return &BatchChange{}
	}

	if *c == nil {
		*c = BatchChanges{}
	}
	key := Key{QueueID: queueID, Name: name}
	if (*c)[key] == nil {
		(*c)[key] = &BatchChange{}
	}
	return (*c)[key]
}

// Insert records a new pending message. One that is stored in a final state needs End too.
func (c *BatchChanges) Insert(ref storage.Ref, f storage.Flow) {
	if f.Batch.Key == "" && f.AfterBatch == "" {
		return
	}

	member := c.of(f.Batch.QueueID, f.Batch.Key)
	member.joined++
	member.unfinished++
	member.add(ref)

	awaited := c.of(ref.QueueID, f.AfterBatch)
	awaited.wait(f, 1)
	awaited.add(ref)
}

func (c *BatchChange) add(ref storage.Ref) {
	c.holds++
	c.queues = withQueue(c.queues, ref.QueueID, ref.Position)
}

func withQueue(queues map[int64]int64, queueID, position int64) map[int64]int64 {
	if queues == nil {
		queues = map[int64]int64{}
	}
	if first, ok := queues[queueID]; !ok || position < first {
		queues[queueID] = position
	}
	return queues
}

func (c *BatchChange) wait(f storage.Flow, n int64) {
	c.callbacks += n
	if f.RequireSuccess {
		c.strict += n
	}
}

// End records that an unfinished message has reached a final state. Deleting it counts as
// StateCancelled.
func (c *BatchChanges) End(queueID int64, f storage.Flow, state storage.State) {
	if f.Batch.Key == "" && f.AfterBatch == "" {
		return
	}

	member := c.of(f.Batch.QueueID, f.Batch.Key)
	member.unfinished--
	if f.Waits() {
		c.of(queueID, f.AfterBatch).wait(f, -1)
	}

	switch state {
	case storage.StateDead:
		member.outcome.Dead++
		return
	case storage.StateCompleted:
		member.outcome.Completed++
	default:
		member.outcome.Cancelled++
	}
	c.Forget(queueID, f)
}

// Revive records the redrive of a dead message, whose flow becomes [storage.Flow.Revived].
func (c *BatchChanges) Revive(queueID int64, f storage.Flow) {
	member := c.of(f.Batch.QueueID, f.Batch.Key)
	member.outcome.Dead--
	member.unfinished++

	awaited := c.of(queueID, f.AfterBatch)
	awaited.wait(f, 1)
	awaited.revivesCallback = true
}

// Forget records the deletion of a dead message, which changes no count.
func (c *BatchChanges) Forget(queueID int64, f storage.Flow) {
	c.of(f.Batch.QueueID, f.Batch.Key).holds--
	c.of(queueID, f.AfterBatch).holds--
}

// Drop records that a row of the incoming table was a duplicate. A callback may have waited for it.
func (c *BatchChanges) Drop(batch storage.BatchRef) { c.of(batch.QueueID, batch.Key) }

// Discard records that a row of the incoming table was deleted, and so will never run. inherited
// reports that the row had inherited the batch.
func (c *BatchChanges) Discard(batch storage.BatchRef, inherited bool) {
	change := c.of(batch.QueueID, batch.Key)
	change.discarded++
	if inherited {
		change.inherited++
	}
}

// Refusal returns why the batch refuses a new message that is its member, or its callback if callback
// is set, or else 0. Call it before Apply. known reports that the batch had a record, that the change
// [BatchChange.Joins] it, or that it has a member in the incoming table.
func (b *Batch) Refusal(m *storage.NewMessage, callback, known bool) storage.EnqueueStatus {
	switch {
	case callback && !known:
		return storage.EnqueueBatchUnknown
	case callback && b.Cancelled:
		return storage.EnqueueBatchClosed
	case !callback && b.Closed() && !m.BatchInherited:
		return storage.EnqueueBatchClosed
	default:
		return 0
	}
}

// Strands reports whether c redrives a callback that the batch would never release. The batch was then
// cancelled after the redrive had read it, and the redrive must start again.
func (b *Batch) Strands(c *BatchChange) bool { return b.Cancelled && c.revivesCallback }

// RefusalReason returns the [InvalidRowError] for a result of [Batch.Refusal].
func RefusalReason(status storage.EnqueueStatus) *InvalidRowError {
	if status == storage.EnqueueBatchUnknown {
		return &InvalidRowError{Reason: "after_batch names a batch that has no member; enqueue the members first, or in the same transaction"}
	}
	return &InvalidRowError{Reason: "the batch has released its callback or was cancelled; use a new batch_key"}
}

// Apply changes the record, which is zero for a new batch, at the database time now.
func (b *Batch) Apply(c *BatchChange, now time.Time) {
	if b.CreateTime.IsZero() {
		b.CreateTime = now
	}

	b.Unfinished += c.unfinished
	b.Callbacks += c.callbacks
	b.Strict += c.strict
	b.Holds += c.holds

	b.Outcome.Completed += c.outcome.Completed
	b.Outcome.Dead += c.outcome.Dead
	b.Outcome.Cancelled += c.outcome.Cancelled
	if b.Released {
		b.Outcome.Cancelled += c.inherited // any other row that came later was never a member
	} else {
		b.Outcome.Cancelled += c.discarded
	}

	for queueID, position := range c.queues {
		b.Queues = withQueue(b.Queues, queueID, position)
	}
	b.schedule(now)
}

// Decide implements [storage.Batches.DecideBatch] for a locked record.
func (b *Batch) Decide(decision storage.BatchDecision, now time.Time) {
	b.Cancelled = b.Cancelled || decision == storage.BatchCancelled
	b.Accepted = b.Accepted || decision == storage.BatchAccepted
	b.Apply(&BatchChange{}, now)
}

func (b *Batch) schedule(now time.Time) {
	switch {
	case b.Due():
		b.WakeTime = now
	case b.Holds <= 0:
		b.WakeTime = now.Add(storage.BatchRetention)
	default:
		b.WakeTime = time.Time{}
	}
}

// HoldsStrict reports whether failed members hold the callbacks that have RequireSuccess.
func (b *Batch) HoldsStrict() bool { return !b.Accepted && b.Outcome.Dead+b.Outcome.Cancelled > 0 }

// Held reports whether a waiting callback will not be released even when every member has finished. b
// may be nil.
func (b *Batch) Held() bool {
	if b == nil {
		return false
	}
	heldByCancellation := b.Cancelled && b.Callbacks > 0
	heldByFailure := b.HoldsStrict() && b.Strict > 0
	return heldByCancellation || heldByFailure
}

// AwaitedBatches returns the distinct batches for which the callbacks wait.
func AwaitedBatches(callbacks []storage.SampledCallback) []Key {
	return SortKeys(Map(callbacks, awaitedBy))
}

// MarkHeld sets Held in the callbacks from the records of their batches.
func MarkHeld(callbacks []storage.SampledCallback, records map[Key]*Batch) {
	for i, c := range callbacks {
		callbacks[i].Held = records[awaitedBy(c)].Held()
	}
}

func awaitedBy(c storage.SampledCallback) Key { return Key{QueueID: c.Ref.QueueID, Name: c.Batch} }

// Due reports whether a callback can be released, unless a member is in the incoming table.
func (b *Batch) Due() bool {
	free := b.Callbacks
	if b.HoldsStrict() {
		free -= b.Strict
	}
	return free > 0 && b.Unfinished <= 0 && !b.Cancelled
}

// Examine does what is due for a locked record. callbacks holds the flows of waiting callbacks that
// the backend has locked, and incoming reports that a committed member is in the incoming table.
//
// The backend must release the callbacks in which Examine has set Outcome. It must then delete the
// record if expired is true, and otherwise store it.
func (b *Batch) Examine(callbacks []*storage.Flow, incoming bool, now time.Time) (expired bool) {
	switch {
	case b.Holds <= 0 && b.WakeTime.After(now):
		return false
	case b.Holds <= 0 && !incoming:
		return true
	case b.Due() && incoming:
		b.WakeTime = time.Time{} // the transaction that removes the row wakes the batch again
		return false
	}

	for _, f := range callbacks {
		if !b.Due() || (f.RequireSuccess && b.HoldsStrict()) {
			continue
		}
		f.Outcome = new(b.Outcome)
		b.Released = true
		b.Callbacks--
		if f.RequireSuccess {
			b.Strict--
		}
	}

	b.schedule(now)
	return false
}
