package sqlengine

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qBatchRead           statement = "batch_read"
	qBatchLock           statement = "batch_lock"
	qBatchAdd            statement = "batch_add"
	qBatchSave           statement = "batch_save"
	qBatchIncomingByName statement = "batch_incoming_by_name"
	qBatchIncoming       statement = "batch_incoming"
	qBatchInherited      statement = "batch_incoming_inherited"
)

// batchRecords maps the home queue and the name of batches to their records.
type batchRecords map[core.Key]*core.Batch

func batchKey(ref storage.BatchRef) core.Key { return core.Key{QueueID: ref.QueueID, Name: ref.Key} }

// readStep returns a step that adds the result of q, for the given batches, to r.
func (r batchRecords) readStep(c *session, q statement, keys ...core.Key) step {
	return queryStep(q, args(c.names(keys)), func(rows Row) error {
		var (
			key    core.Key
			wake   sql.NullTime
			queues sql.NullString
		)
		b := &core.Batch{}
		err := rows.Scan(&key.QueueID, &key.Name, &b.CreateTime, &b.Unfinished, &b.Outcome.Completed, &b.Outcome.Dead, &b.Outcome.Cancelled,
			&b.Callbacks, &b.Strict, &b.Holds, &b.Released, &b.Cancelled, &b.Accepted, &wake, &queues)
		if err != nil {
			return err
		}

		b.CreateTime = b.CreateTime.UTC()
		b.WakeTime = utc(wake)
		r[key] = b

		if !queues.Valid {
			return nil
		}
		if err := json.Unmarshal([]byte(queues.String), &b.Queues); err != nil {
			return fmt.Errorf("decode the queues of a batch: %w", err)
		}
		return nil
	})
}

// lockBatches locks the records of the given batches, which must be sorted. It omits those that do
// not exist, and also returns the time after locking.
func (c *session) lockBatches(ctx context.Context, keys ...core.Key) (batchRecords, time.Time, error) {
	var now time.Time
	records := batchRecords{}
	err := c.pipeline(ctx, records.readStep(c, qBatchLock, keys...), clockStep(&now))
	return records, now, err
}

// createBatches adds locked, empty records for those of the batches whose home queues exist.
func (c *session) createBatches(ctx context.Context, records batchRecords, keys ...core.Key) error {
	if len(keys) == 0 {
		return nil
	}

	var (
		homes []int64
		found queueDefaults
	)
	for _, key := range keys {
		homes = core.Union(homes, key.QueueID)
	}
	if err := c.pipeline(ctx, found.readStep(c, homes)); err != nil {
		return err
	}

	keys = slices.DeleteFunc(keys, func(key core.Key) bool { return !found.has(key.QueueID) })
	if len(keys) == 0 {
		return nil
	}

	err := c.pipeline(ctx, expectStep(qBatchAdd, len(keys), c.names(keys)), records.readStep(c, qBatchLock, keys...))
	if err != nil && c.store.runner.Duplicate(err) {
		return ErrConflict
	}
	return err
}

// saveBatches stores locked records.
func (c *session) saveBatches(ctx context.Context, records batchRecords) error {
	rows := make([][]any, 0, len(records))
	for _, key := range slices.SortedFunc(maps.Keys(records), core.CompareKeys) {
		b := records[key]
		queues, err := json.Marshal(b.Queues)
		if err != nil {
			return err
		}
		rows = append(rows, []any{
			key.QueueID, c.store.engine.Values.NameText(key.Name), b.Unfinished, b.Outcome.Completed, b.Outcome.Dead, b.Outcome.Cancelled,
			b.Callbacks, b.Strict, b.Holds, flag(b.Released), flag(b.Cancelled), flag(b.Accepted), optionalTime(b.WakeTime), string(queues),
		})
	}

	return c.pipeline(ctx, c.writeSteps(qBatchSave, rows)...)
}

// flag returns set as an element of a list.
func flag(set bool) int {
	if set {
		return 1
	}
	return 0
}

// incomingMembers counts up to limit committed members of a batch in the incoming table. record is
// nil if the batch has none.
func (c *session) incomingMembers(ctx context.Context, key core.Key, record *core.Batch, limit int64) (n int64, err error) {
	q := qBatchIncoming
	if record != nil && record.Released {
		q = qBatchInherited
	}
	err = c.one(ctx, q, args(arg("queue_id", key.QueueID), arg("name", c.store.engine.Values.Name(key.Name)), arg("limit", limit)), &n)
	return n, err
}

// updateBatches locks the records in c.batches and applies their changes. It returns rollback if
// one of them refuses a message of c.arrivals.
func (c *session) updateBatches(ctx context.Context) (txAction, error) {
	if len(c.batches) == 0 {
		return commit, c.pipeline(ctx, c.removals...)
	}

	keys := c.batches.Keys()
	records, now, err := c.lockBatches(ctx, keys...)
	if err != nil {
		return rollback, err
	}

	created := slices.DeleteFunc(keys, func(key core.Key) bool { return records[key] != nil || !c.batches[key].Creates() })
	if err := c.createBatches(ctx, records, slices.Clone(created)...); err != nil {
		return rollback, err
	}

	for key, b := range records {
		if b.Strands(c.batches[key]) {
			return rollback, ErrConflict
		}
		b.Apply(c.batches[key], now)
		if b.Due() {
			c.due = append(c.due, key)
		}
	}

	if err := c.saveBatches(ctx, records); err != nil {
		return rollback, err
	}

	// Delete the incoming rows last. On SQL Server, a read that skips those rows then waits for the
	// batch records that were just written.
	if err := c.pipeline(ctx, c.removals...); err != nil {
		return rollback, err
	}

	// core.Batch.Apply neither closes nor cancels a batch, so the updated records refuse the same
	// messages as they did before.
	if c.arrivals != nil {
		if err := c.arrivals.checkBatches(ctx, records, created); err != nil {
			return rollback, err
		}
		if c.arrivals.refusal != 0 {
			return rollback, nil
		}
	}
	return commit, nil
}

// checkBatches records which new messages their locked batches refuse. created lists the batches
// that had no record.
func (b *batch) checkBatches(ctx context.Context, records batchRecords, created []core.Key) error {
	unknown := map[core.Key]bool{}
	for _, key := range created {
		if !b.session.batches[key].Joins() {
			n, err := b.session.incomingMembers(ctx, key, nil, 1)
			if err != nil {
				return err
			}
			unknown[key] = n == 0
		}
	}

	refused := map[int]storage.EnqueueStatus{}
	for _, i := range b.New {
		m := &b.messages[i]
		if joined := records[batchKey(m.Batch)]; joined != nil {
			if joined.Cancelled && m.BatchInherited && !b.ended[i] {
				return ErrConflict // the batch was cancelled after cancelInherited read it
			}
			refused[i] = joined.Refusal(m, false, true)
		}

		key := core.Key{QueueID: m.QueueID, Name: m.AfterBatch}
		if awaited := records[key]; awaited != nil && refused[i] == 0 {
			refused[i] = awaited.Refusal(m, true, !unknown[key])
		}

		if b.refusal == 0 {
			b.refusal = refused[i]
		}
	}

	if b.refusal != 0 {
		for _, i := range b.New {
			b.Inserted(i, storage.Ref{}, time.Time{}) // also forgets the refs of its duplicates
			b.Items[i] = storage.Enqueued{Status: refused[i]}
		}
	}
	return nil
}

// cancelInherited cancels the new messages that inherit a cancelled batch.
func (b *batch) cancelInherited(ctx context.Context) error {
	var keys []core.Key
	for _, i := range b.New {
		if m := &b.messages[i]; m.BatchInherited {
			keys = append(keys, batchKey(m.Batch))
		}
	}
	if len(keys) == 0 {
		return nil
	}

	records := batchRecords{}
	if err := b.session.pipeline(ctx, records.readStep(b.session, qBatchRead, core.SortKeys(keys)...)); err != nil {
		return err
	}

	var moves []deadMove
	for _, i := range b.New {
		m := &b.messages[i]
		record := records[batchKey(m.Batch)]
		batchCancelled := record != nil && record.Cancelled
		if m.BatchInherited && !b.ended[i] && batchCancelled {
			b.Items[i].State = storage.StateCancelled
			moves = append(moves, b.end(i, storage.StateCancelled, storage.DeadReasonNone))
		}
	}
	return b.session.moveToDead(ctx, b.now, moves)
}

// GetBatch implements storage.Batches. It takes the record's lock only if the batch changes while it
// counts the incoming table, because a member that is being ingested could then count twice.
func (s *Store) GetBatch(ctx context.Context, ref storage.BatchRef) (out storage.Batch, err error) {
	var exact bool
	err = s.read(ctx, "get batch", func(c *session) (err error) {
		out, exact, err = c.readBatch(ctx, ref)
		return err
	})
	if err != nil {
		return out, err
	}
	if exact {
		return out, nil
	}

	err = s.write(ctx, "get batch", func(c *session) (txAction, error) {
		b, incoming, _, err := c.lockKnownBatch(ctx, batchKey(ref))
		if err == nil {
			out = b.Batch
			out.Unfinished += incoming
		}
		return rollback, err
	})
	return out, err
}

// readBatch reads a batch without locks. exact reports that it has counted each member once.
func (c *session) readBatch(ctx context.Context, ref storage.BatchRef) (out storage.Batch, exact bool, err error) {
	key := batchKey(ref)
	before := batchRecords{}
	var home queueDefaults
	if err := c.pipeline(ctx, before.readStep(c, qBatchRead, key), home.readStep(c, []int64{key.QueueID})); err != nil {
		return out, false, err
	}

	var incoming int64
	if !home.has(key.QueueID) {
		v := c.store.engine.Values
		params := args(arg("queue", v.Name(ref.Queue)), arg("name", v.Name(ref.Key)), arg("limit", storage.DefaultCountLimit))
		err := c.one(ctx, qBatchIncomingByName, params, &incoming)
		if err == nil && incoming == 0 {
			err = storage.ErrBatchNotFound
		}
		return storage.Batch{Unfinished: incoming}, true, err
	}

	if incoming, err = c.incomingMembers(ctx, key, before[key], storage.DefaultCountLimit); err != nil {
		return out, false, err
	}

	after := batchRecords{}
	if err := c.pipeline(ctx, after.readStep(c, qBatchRead, key)); err != nil {
		return out, false, err
	}
	if after[key] == nil && incoming == 0 {
		return out, false, storage.ErrBatchNotFound
	}

	first := before.public(key)
	out = after.public(key)
	unchanged := first.Unfinished == out.Unfinished && first.Outcome == out.Outcome && first.Released == out.Released
	exact = incoming == 0 || unchanged
	out.Unfinished += incoming
	return out, exact, nil
}

// public returns a record, which is zero if there is none.
func (r batchRecords) public(key core.Key) storage.Batch {
	if r[key] == nil {
		return storage.Batch{}
	}
	return r[key].Batch
}

// DecideBatch implements storage.Batches.
func (s *Store) DecideBatch(ctx context.Context, ref storage.BatchRef, decision storage.BatchDecision) (out storage.DecideBatchResult, err error) {
	key := batchKey(ref)
	ready, err := s.change(ctx, "decide batch", TxShort, func(c *session) (txAction, error) {
		b, incoming, now, err := c.lockKnownBatch(ctx, key)
		if err != nil {
			return rollback, err
		}

		b.Decide(decision, now)
		if b.Due() {
			c.due = append(c.due, key)
		}

		out = storage.DecideBatchResult{Batch: b.Batch, Now: now}
		out.Batch.Unfinished += incoming
		return commit, c.saveBatches(ctx, batchRecords{key: b})
	})
	if err != nil {
		return storage.DecideBatchResult{}, err
	}

	out.Ready = len(ready) > 0
	if out.Batch.Callbacks > 0 && decision == storage.BatchAccepted {
		// Read the batch again, because callbacks may have been released since the commit. The
		// decision has committed, so a failure of this read is not an error.
		if current, err := s.GetBatch(ctx, ref); err == nil {
			out.Batch = current
		}
	}
	return out, nil
}

// lockKnownBatch locks the record of a batch, and counts its members in the incoming table. It
// creates the record if there are any.
func (c *session) lockKnownBatch(ctx context.Context, key core.Key) (b *core.Batch, incoming int64, now time.Time, err error) {
	records, now, err := c.lockBatches(ctx, key)
	if err != nil {
		return nil, 0, now, err
	}

	existed := records[key] != nil
	if !existed {
		if err := c.createBatches(ctx, records, key); err != nil {
			return nil, 0, now, err
		}
	}

	if incoming, err = c.incomingMembers(ctx, key, records[key], storage.DefaultCountLimit); err != nil {
		return nil, 0, now, err
	}

	var home queueDefaults
	if err := c.pipeline(ctx, home.readStep(c, []int64{key.QueueID})); err != nil {
		return nil, 0, now, err
	}
	neverUsed := !existed && incoming == 0
	if records[key] == nil || !home.has(key.QueueID) || neverUsed {
		return nil, 0, now, storage.ErrBatchNotFound
	}
	return records[key], incoming, now, nil
}
