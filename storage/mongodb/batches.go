package mongodb

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// batchRecord is the document of a batch. It belongs to the home queue, whose lock protects it.
// ID.Key is the batch's name.
type batchRecord struct {
	ID    id[string] `bson:"_id"`
	Queue int64      `bson:"queue"`
	State core.Batch `bson:"state"`
	Wake  time.Time  `bson:"wake,omitempty"` // State.WakeTime, for the indexes
	// Task is taskRepair while a release is due, so that the scan finds it if the clock was set back.
	Task string `bson:"task,omitempty"`
}

func batchID(k core.Key) id[string] { return id[string]{k.QueueID, kindBatch, k.Name} }

func keyOfBatch(ref storage.BatchRef) core.Key { return core.Key{QueueID: ref.QueueID, Name: ref.Key} }

// otherHome returns the home queue of m's batch if that is not m's own queue, and otherwise 0. m may
// be nil.
func (m *message) otherHome() int64 {
	if m == nil || m.Flow.Batch.QueueID == m.Queue {
		return 0
	}
	return m.Flow.Batch.QueueID
}

// byHome splits indexes of one queue's messages by [message.otherHome], so that a home queue that is
// unavailable affects only its own members. The messages that need no other queue come first.
func byHome(indexes []int, at func(int) *message) [][]int {
	parts := map[int64][]int{}
	for _, i := range indexes {
		home := at(i).otherHome()
		parts[home] = append(parts[home], i)
	}
	return core.Map(slices.Sorted(maps.Keys(parts)), func(home int64) []int { return parts[home] })
}

// hasRecord reports whether b is a stored record, rather than the zero value that stands for none.
func hasRecord(b *core.Batch) bool { return !b.CreateTime.IsZero() }

// loadBatches reads records into t.records. A batch whose home queue is gone has none.
func (t *tx) loadBatches(keys []core.Key) error {
	if err := t.requireQueues(core.Map(keys, func(k core.Key) int64 { return k.QueueID })); err != nil {
		return err
	}
	missing := map[int64][]id[string]{}
	for _, k := range keys {
		if t.records[k] == nil && t.queues[k.QueueID].exists() {
			missing[k.QueueID] = append(missing[k.QueueID], batchID(k))
		}
		if t.records[k] == nil {
			t.records[k] = new(core.Batch)
		}
	}
	for queue, ids := range missing {
		found, err := findIDs[batchRecord](t.ctx, t.store, queue, ids, false)
		if err != nil {
			return err
		}
		for _, r := range found {
			t.records[core.Key{QueueID: queue, Name: r.ID.Key}] = &r.State
		}
	}
	return nil
}

func (t *tx) saveBatch(k core.Key) {
	b := t.records[k]
	t.nextWake = core.Earlier(t.nextWake, b.WakeTime)
	r := batchRecord{ID: batchID(k), Queue: k.QueueID, State: *b, Wake: b.WakeTime}
	if b.Due() && !b.WakeTime.IsZero() {
		r.Task = taskRepair
	}
	t.writes = append(t.writes, upsert(r.ID, r))
}

// noteBatches records the change of a message from old, which is nil for a new message, to m.
func (t *tx) noteBatches(old, m *message) {
	if old == nil {
		t.batches.Insert(m.ref(), storage.Flow(m.Flow))
	}
	unfinished := old == nil || !old.finished()
	if old != nil && old.Stage == stageDead && m.Stage != stageDead {
		t.batches.Revive(m.Queue, storage.Flow(old.Flow))
		unfinished = true
	}
	f := storage.Flow(m.Flow)
	switch {
	case unfinished && m.finished():
		t.batches.End(m.Queue, f, m.State)
	case unfinished && m.removed:
		t.batches.End(m.Queue, f, storage.StateCancelled)
	}
	if m.removed && m.Stage == stageDead {
		t.batches.Forget(m.Queue, f)
	}
}

// updateBatches applies the transaction's changes to the records of batches, and lists in t.due
// those that can release a callback. A transaction must call it at most once.
func (t *tx) updateBatches() error {
	for _, m := range t.order {
		t.noteBatches(m.loaded, m)
	}
	keys := t.batches.Keys()
	if err := t.loadBatches(keys); err != nil {
		return err
	}
	for _, k := range keys {
		b := t.records[k]
		home := t.queues[k.QueueID]
		if !home.exists() || (!hasRecord(b) && !t.batches[k].Creates()) {
			continue
		}
		b.Apply(t.batches[k], home.Now)
		t.saveBatch(k)
		if b.Due() {
			t.due = append(t.due, k)
		}
	}
	return nil
}

// namedBatches returns the batches that the messages join or wait for.
func namedBatches(messages []storage.NewMessage) (keys []core.Key) {
	for i := range messages {
		m := &messages[i]
		if m.Batch.Key != "" {
			keys = append(keys, keyOfBatch(m.Batch))
		}
		if m.AfterBatch != "" {
			keys = append(keys, core.Key{QueueID: m.QueueID, Name: m.AfterBatch})
		}
	}
	return core.SortKeys(keys)
}

// batchRefusal returns why a batch refuses the new message m, or 0. The records must be loaded.
// known holds batches that have a member but may lack a record, and gains those that are found.
func (t *tx) batchRefusal(m *storage.NewMessage, known map[core.Key]bool) (storage.EnqueueStatus, error) {
	if m.Batch.Key != "" {
		if status := t.records[keyOfBatch(m.Batch)].Refusal(m, false, true); status != 0 {
			return status, nil
		}
	}
	if m.AfterBatch == "" {
		return 0, nil
	}
	k := core.Key{QueueID: m.QueueID, Name: m.AfterBatch}
	b := t.records[k]
	if _, examined := known[k]; !examined && !hasRecord(b) {
		n, err := t.incomingMembers(k, 1)
		if err != nil {
			return 0, err
		}
		known[k] = n > 0
	}
	return b.Refusal(m, true, known[k] || hasRecord(b)), nil
}

// membersOf returns the query for the incoming messages, waiting or refused, that can join the batch
// b. It goes to all shards, because each of those is stored with its own queue.
func membersOf(home, key string, b *core.Batch, limit int) query {
	q := query{index: indexIncomingBatch, filter: doc("batchQueue", home, "batchKey", key), limit: limit}
	if b.Released {
		return q.where("flow", doc("$regex", `"batch_inherited":true`))
	}
	return q
}

// incomingMembers counts up to limit incoming members of a loaded batch. Only the transaction's
// snapshot is sure to include a member that committed together with a callback or a settlement.
func (t *tx) incomingMembers(k core.Key, limit int) (int64, error) {
	if err := t.requireAllShards(); err != nil {
		return 0, err
	}
	return t.store.count(t.ctx, membersOf(t.queues[k.QueueID].Name, k.Name, t.records[k], limit))
}

// examineBatches releases the callbacks of the batches, or deletes their records, as far as that is
// due. It adds what it has done to res.
func (s *Store) examineBatches(ctx context.Context, keys []core.Key, res *storage.SweepKeysResult) error {
	var errs []error
	for home, indexes := range byQueue(keys, func(k core.Key) storage.Ref { return storage.Ref{QueueID: k.QueueID} }) {
		own := core.Map(indexes, func(i int) core.Key { return keys[i] })
		last, err := s.transactIn(ctx, "release callbacks", scope{queues: []int64{home}, allShards: true},
			withQueue(home, func(t *tx, _ *queue) error { return t.examineBatches(own) }))
		errs = append(errs, stepError("keys", home, err))
		if errors.Is(err, errShardDown) {
			break // every other queue would wait for the shard too
		}
		if err == nil {
			last.report(res)
		}
	}
	return errors.Join(errs...)
}

func (t *tx) examineBatches(keys []core.Key) error {
	if err := t.loadBatches(keys); err != nil {
		return err
	}
	for _, k := range keys {
		b := t.records[k]
		if b.WakeTime.IsZero() {
			continue // another replica has done the work
		}
		n, err := t.incomingMembers(k, 1)
		if err == nil {
			err = t.examineBatch(k, n > 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// examineBatch applies [core.Batch.Examine] to a loaded record, and stores the result.
func (t *tx) examineBatch(k core.Key, incoming bool) error {
	b := t.records[k]
	q := t.queues[k.QueueID]
	var callbacks []*message
	if b.Due() && !incoming {
		roles := []string{roleCallback + k.Name}
		if !b.HoldsStrict() {
			roles = append(roles, roleStrict+k.Name)
		}
		found, err := find[message](t.ctx, t.store, inRoles(q.Queue, doc("$in", roles), maintenanceBatch))
		if err != nil {
			return err
		}
		callbacks = slices.DeleteFunc(core.Map(found, t.track), func(m *message) bool { return !t.mayChange(m) })
		t.more = t.more || len(callbacks) == maintenanceBatch || t.full()
	}
	flows := core.Map(callbacks, func(m *message) *storage.Flow { return (*storage.Flow)(&m.Flow) })
	if expired := b.Examine(flows, incoming, q.Now); expired {
		t.writes = append(t.writes, deleteAll(q.Queue, []id[string]{batchID(k)}))
		return nil
	}
	for _, m := range callbacks {
		if m.Flow.Outcome != nil {
			t.promote(q, m)
		}
	}
	t.saveBatch(k)
	return nil
}

// GetBatch implements storage.Batches. It needs all shards.
func (s *Store) GetBatch(ctx context.Context, ref storage.BatchRef) (storage.Batch, error) {
	b, incoming, err := s.readBatch(ctx, ref)
	switch {
	case err != nil:
		return storage.Batch{}, classify("get batch", err)
	case !hasRecord(&b) && incoming == 0:
		return storage.Batch{}, storage.ErrBatchNotFound
	}
	b.Unfinished += incoming
	return b.Batch, nil
}

// readBatch reads a record and counts the incoming members in one snapshot, so that a member that
// is ingested meanwhile counts once.
func (s *Store) readBatch(ctx context.Context, ref storage.BatchRef) (b core.Batch, incoming int64, err error) {
	session, err := s.client.StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return b, 0, err
	}
	defer session.EndSession(ctx)
	ctx = mongo.NewSessionContext(ctx, session)
	_, err = s.readQueue(ctx, ref.QueueID)
	if err == nil {
		var r *batchRecord
		r, err = findOne[batchRecord](ctx, s, query{index: indexID, filter: byIDs(ref.QueueID, batchID(keyOfBatch(ref)))})
		if r != nil {
			b = r.State
		}
	}
	if err := ignoreDeleted(err); err != nil {
		return b, 0, err
	}
	incoming, err = s.count(ctx, membersOf(ref.Queue, ref.Key, &b, storage.DefaultCountLimit))
	return b, incoming, err
}

// DecideBatch implements storage.Batches. It needs all shards.
func (s *Store) DecideBatch(ctx context.Context, ref storage.BatchRef, decision storage.BatchDecision) (storage.DecideBatchResult, error) {
	var marked *storage.Batch
	k := keyOfBatch(ref)
	change := func(t *tx, q *queue) error {
		marked = nil
		if err := t.loadBatches([]core.Key{k}); err != nil {
			return err
		}
		b := t.records[k]
		incoming, err := t.incomingMembers(k, storage.DefaultCountLimit)
		if err != nil || (!hasRecord(b) && incoming == 0) {
			return err
		}
		b.Decide(decision, q.Now)
		err = t.examineBatch(k, incoming > 0)
		marked = new(b.Batch)
		marked.Unfinished += incoming
		return err
	}
	last, err := s.transactIn(ctx, "decide batch", scope{queues: []int64{ref.QueueID}, allShards: true}, withQueue(ref.QueueID, change))
	switch {
	case ignoreDeleted(err) != nil:
		return storage.DecideBatchResult{}, err
	case err != nil || marked == nil:
		return storage.DecideBatchResult{}, storage.ErrBatchNotFound
	}
	return storage.DecideBatchResult{Batch: *marked, Ready: len(last.ready) > 0, Now: last.now}, nil
}

// discardMembers deletes incoming messages whose batches have existing home queues, and counts them
// as cancelled. It returns how many it deleted.
func (s *Store) discardMembers(ctx context.Context, rows []storage.Incoming) (n int, err error) {
	homes := byQueue(rows, func(r storage.Incoming) storage.Ref { return storage.Ref{QueueID: r.Batch.QueueID} })
	for _, home := range slices.Sorted(maps.Keys(homes)) {
		for indexes := range slices.Chunk(homes[home], maintenanceBatch) {
			page := core.Map(indexes, func(i int) storage.Incoming { return rows[i] })
			var deleted int
			// The rows' own queue need not exist, and zero would name the catalog.
			queues := []int64{home, cmp.Or(page[0].QueueID, home)}
			err := s.transact(ctx, "discard incoming", queues, func(t *tx) (err error) {
				deleted, err = t.discardMembers(page)
				return err
			})
			if err != nil {
				return n, err
			}
			n += deleted
		}
	}
	return n, nil
}

func (t *tx) discardMembers(rows []storage.Incoming) (n int, _ error) {
	for _, r := range rows {
		res, err := t.store.collection.DeleteOne(t.ctx, asListed(r), options.DeleteOne().SetHint(indexID))
		if err != nil {
			return 0, err
		}
		if res.DeletedCount > 0 {
			t.batches.Discard(r.Batch, r.BatchInherited)
			t.commit = true
			n++
		}
	}
	return n, nil
}
