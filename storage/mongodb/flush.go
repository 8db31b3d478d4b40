package mongodb

import (
	"bytes"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// flush writes the transaction's changes, so that its later queries see them. If final is set,
// flush also chooses the next deliverable message of each affected ordering key, updates the
// affected batches and groups, writes the queue documents, and checks that the leases that the
// transaction relies on are still live.
func (t *tx) flush(final bool) error {
	if final {
		for _, update := range []func() error{t.updateHeads, t.updateBatches, t.updateGroups} {
			if err := update(); err != nil {
				return err
			}
		}
	}

	inserts, updates, deletes, err := t.changes()
	if err != nil {
		return err
	}
	t.commit = t.commit || len(inserts)+len(updates)+len(deletes)+len(t.writes) > 0

	checked := core.Map(t.checks, func(m *message) id[int64] { return m.ID })
	// Keep writes of the same type together, because the driver combines only consecutive writes of
	// one type into a single command.
	writes := slices.Concat(deletes, t.writes, insertModels(inserts), touch(checked), updates)
	t.written = append(t.written, checked...)
	t.checks = nil
	t.writes = nil

	if final && t.commit {
		for _, q := range t.queues {
			writes = append(writes, q.update())
		}
		writes = append(writes, t.checkFences()...)
	}

	if len(writes) > 0 {
		_, err = t.store.collection.BulkWrite(t.ctx, writes, options.BulkWrite().SetOrdered(true))
	}
	if hasCode(err, codeImmutableField) {
		return errLeaseEnded
	}
	return err
}

// maxUpserts is the most messages that are inserted by upserts. Those share a command with the
// transaction's updates, but each costs the database more than an insert.
const maxUpserts = 4

func insertModels(messages []*message) []mongo.WriteModel {
	return core.Map(messages, func(m *message) mongo.WriteModel {
		if len(messages) > maxUpserts {
			return mongo.NewInsertOneModel().SetDocument(m)
		}
		// Every message has a stage, so this fails like an insert if the id is taken.
		filter := doc("queue", m.Queue, "_id", m.ID, "stage", doc("$exists", false))
		return mongo.NewUpdateManyModel().SetFilter(filter).SetHint(indexID).SetUpdate(doc("$setOnInsert", m)).SetUpsert(true)
	})
}

// update returns the write that stores the queue's document. It uses the same type of write model
// as the updates of messages, so that the driver can send them all in one command.
func (q *queue) update() mongo.WriteModel {
	set := doc("version", q.Version, "settings", &q.Settings, "latest", q.Latest,
		"enqueued", q.Enqueued, "bucket", &q.Bucket, "spans", q.Spans, "requeued", q.Requeued, "displaced", q.Displaced,
		"retries", q.Retries, "regroup", q.Regroup)
	if q.Task == taskClear {
		set = append(set, doc("task", q.Task, "at", q.At)...)
	}
	return updateAll(q.Queue, []id[int64]{q.ID}, doc("$set", set))
}

// checkFences returns writes that fail if a lease that the transaction relies on has ended (S13).
// They must come last, to read the clock again when the messages are locked: since the first
// reading, the replica may have stalled or a command may have waited for a multi-shard commit.
func (t *tx) checkFences() (writes []mongo.WriteModel) {
	// Fence: the second check of the lease. The shard's clock, read again, must be before the end
	// of the earliest lease that the transaction accepted in the queue.
	for queue, leaseEnd := range t.fences {
		// An update cannot raise an error of its own. Removing _id fails with codeImmutableField.
		ids := []id[int64]{queueID(queue)}
		ended := append(byIDs(queue, ids...), doc("now", doc("$gte", leaseEnd))...)
		writes = append(writes, updateAll(queue, ids, t.store.setNow()),
			mongo.NewUpdateManyModel().SetFilter(ended).SetHint(indexID).SetUpdate(doc("$unset", doc("_id", true))))
	}
	return writes
}

// setNow returns the update that stores the shard's clock in a queue's document.
func setNow() bson.D { return doc("$currentDate", doc("now", true)) }

// update is a change that is the same for several messages of one queue, apart from their tokens.
type update struct {
	queue      int64
	set, unset bson.D
	ids        []id[int64]
	tokens     [][]byte
}

// changes returns the new messages and the writes that store the changed ones, and updates their
// queues' counters. It combines identical updates into one statement, which costs the database much
// less than one statement per message.
func (t *tx) changes() (inserts []*message, updates, deletes []mongo.WriteModel, err error) {
	var groups []*update
	byChange, removed := map[string]*update{}, map[int64][]id[int64]{}
	for _, m := range t.order {
		m.index()
		switch {
		case m.removed && m.stored == nil:
			continue
		case m.removed:
			removed[m.Queue] = append(removed[m.Queue], m.ID)
		case m.stored == nil:
			inserts = append(inserts, m)
		default:
			u, key, err := diff(m.stored, m)
			if err != nil {
				return nil, nil, nil, err
			}
			if key == "" {
				continue
			}
			if byChange[key] == nil {
				byChange[key] = u
				groups = append(groups, u)
			} else {
				byChange[key].ids = append(byChange[key].ids, u.ids...)
				byChange[key].tokens = append(byChange[key].tokens, u.tokens...)
			}
		}
		t.recount(m)
	}

	for queue, ids := range removed {
		deletes = append(deletes, deleteAll(queue, ids))
	}
	return inserts, core.Map(groups, (*update).model), deletes, nil
}

// recount updates the queue's counters for a changed message: it subtracts the old version,
// m.stored, and adds the new one. It then sets m.stored to a copy of m, or to nil if m was removed.
func (t *tx) recount(m *message) {
	q, old := t.queues[m.Queue], m.stored
	t.changed++
	m.stored = nil
	if !m.removed {
		q.Spans.add(m.place(), 1)
		q.countExpired(m, 1)
		q.countRetries(m, 1)
		stored := *m
		m.stored = &stored
	}
	if old != nil {
		q.Spans.remove(old.place())
		q.countExpired(old, -1)
		q.countRetries(old, -1)
		t.written = append(t.written, m.ID)
	}
}

// countExpired updates q's counts of messages whose lease has expired. If m is such a message, it
// adds n to q.Requeued when m is in stageReady, or to q.Displaced when m is blocked.
func (q *queue) countExpired(m *message, n int64) {
	switch {
	case m.State != storage.StateProcessing:
	case m.Stage == stageReady:
		q.Requeued += n
	case m.blocked():
		q.Displaced += n
	}
}

// countRetries adds n to q.Retries if m is a delayed message that has had an attempt.
func (q *queue) countRetries(m *message, n int64) {
	if m.Stage == stageDelayed && m.Attempt > 0 {
		q.Retries += n
	}
}

// diff returns the update that turns old into m, and a key for grouping updates that differ only in
// their claim tokens. If nothing changed, the update is nil and the key is empty.
func diff(old, m *message) (u *update, key string, err error) {
	before, err := fields(*old)
	if err != nil {
		return nil, "", err
	}
	after, err := fields(*m)
	if err != nil {
		return nil, "", err
	}

	u = &update{queue: m.Queue, ids: []id[int64]{m.ID}}
	var changed []byte
	for _, field := range after {
		i := slices.IndexFunc(before, func(e bson.RawElement) bool { return e.Key() == field.Key() })
		switch {
		case i >= 0 && bytes.Equal(before[i], field):
		case field.Key() == "token":
			u.tokens = [][]byte{m.Token}
			changed = append(changed, "token"...)
		default:
			u.set = append(u.set, bson.E{Key: field.Key(), Value: field.Value()})
			changed = append(changed, field...)
		}
		if i >= 0 {
			before = slices.Delete(before, i, i+1)
		}
	}

	for _, field := range before {
		u.unset = append(u.unset, bson.E{Key: field.Key(), Value: true})
		changed = append(changed, field.Key()...)
	}

	if len(changed) == 0 {
		return nil, "", nil
	}
	return u, string(append(changed, positionKey(m.Queue)...)), nil
}

// fields encodes a message without its content, which never changes.
func fields(m message) ([]bson.RawElement, error) {
	m.Payload = nil
	m.Attributes = ""
	m.Metadata = ""
	data, err := bson.Marshal(&m)
	if err != nil {
		return nil, err
	}
	return bson.Raw(data).Elements()
}

func (u *update) model() mongo.WriteModel {
	if u.tokens == nil {
		change := doc("$set", u.set, "$unset", u.unset)
		return updateAll(u.queue, u.ids, slices.DeleteFunc(change, func(e bson.E) bool { return e.Value.(bson.D) == nil }))
	}
	// Use an aggregation pipeline, because an ordinary update cannot set a different claim token on
	// each message.
	positions := core.Map(u.ids, func(id id[int64]) int64 { return id.Key })
	set := doc("token", doc("$arrayElemAt", bson.A{u.tokens, doc("$indexOfArray", bson.A{positions, "$_id.key"})}))
	for _, e := range u.set {
		set = append(set, bson.E{Key: e.Key, Value: doc("$literal", e.Value)})
	}
	for _, e := range u.unset {
		set = append(set, bson.E{Key: e.Key, Value: "$$REMOVE"})
	}
	return updateAll(u.queue, u.ids, []bson.D{doc("$set", set)})
}

func updateAll[K any](queue int64, ids []id[K], change any) mongo.WriteModel {
	return mongo.NewUpdateManyModel().SetFilter(byIDs(queue, ids...)).SetHint(indexID).SetUpdate(change)
}

// upsert returns the write that stores a whole document. Unlike a replacement, it can share a command
// with the transaction's other updates.
func upsert(key id[string], document any) mongo.WriteModel {
	replace := []bson.D{doc("$replaceWith", doc("$literal", document))}
	return mongo.NewUpdateManyModel().SetFilter(doc("queue", key.Queue, "_id", key)).SetHint(indexID).SetUpdate(replace).SetUpsert(true)
}

func deleteAll[K any](queue int64, ids []id[K]) mongo.WriteModel {
	return mongo.NewDeleteManyModel().SetFilter(byIDs(queue, ids...)).SetHint(indexID)
}

// insertRecord schedules a settlement or claim document to be inserted by the next flush. It also
// counts the document in q.Spans, under the stage and due time in p.
func (t *tx) insertRecord(q *queue, p place, record any) {
	q.Spans.add(p, 1)
	t.writes = append(t.writes, mongo.NewInsertOneModel().SetDocument(record))
}

// deleteRecords deletes settlement or claim documents that the transaction has read.
func (t *tx) deleteRecords(q *queue, st stage, ids []id[[]byte]) {
	for range ids {
		q.Spans.remove(place{stage: st})
	}
	if len(ids) > 0 {
		t.writes = append(t.writes, deleteAll(q.Queue, ids))
	}
}
