package mongodb

import (
	"context"
	"math"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Enqueue implements storage.Messages. It inserts the whole batch in one transaction, which spans
// several shards if the batch's queues are on different shards.
func (s *Store) Enqueue(ctx context.Context, p storage.EnqueueParams) (res storage.EnqueueResult, err error) {
	if len(p.Messages) == 0 {
		res.Now, err = s.Now(ctx)
		return res, err
	}
	err = s.transact(ctx, "enqueue", queuesOf(p.Messages), func(t *tx) error {
		plan, refused, err := t.enqueue(p.Messages)
		res = storage.EnqueueResult{Items: plan.Items, Now: t.now}
		if err == nil && refused {
			return errRollback
		}
		return err
	})
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return res, nil
}

// queuesOf returns the queues of the messages, and the home queues of their batches.
func queuesOf(messages []storage.NewMessage) (ids []int64) {
	for i := range messages {
		m := &messages[i]
		ids = core.Union(ids, m.QueueID)
		if m.Batch.Key != "" {
			ids = core.Union(ids, m.Batch.QueueID)
		}
	}
	return ids
}

// enqueue adds the messages that are not duplicates. If any message reuses an idempotency key with
// different content, or a batch refuses it, enqueue adds nothing and sets refused. The transaction
// must have locked the messages' queues.
func (t *tx) enqueue(messages []storage.NewMessage) (plan core.EnqueuePlan, refused bool, err error) {
	owners, err := t.keyOwners(messages)
	if err != nil {
		return plan, false, err
	}
	plan = core.PlanEnqueue(messages, func(_ int, k core.Key) core.KeyOwner { return owners[k] })
	if plan.Reused {
		return plan, true, nil
	}
	if refused, err := t.checkBatches(messages, &plan); refused || err != nil {
		return plan, refused, err
	}
	added := core.Map(plan.New, func(i int) *message { return t.insert(&messages[i]) })
	err = t.replace(added)
	for n, i := range plan.New {
		plan.Inserted(i, added[n].ref(), added[n].ReadyTime)
		plan.Items[i].Replaced = added[n].cancelled
	}
	t.commit = true
	return plan, false, err
}

// checkBatches sets the status of each new message that a batch refuses, and reports whether there
// is one.
func (t *tx) checkBatches(messages []storage.NewMessage, plan *core.EnqueuePlan) (refused bool, _ error) {
	if err := t.loadBatches(namedBatches(messages)); err != nil {
		return false, err
	}
	known := map[core.Key]bool{}
	for _, i := range plan.New {
		if m := &messages[i]; m.Batch.Key != "" {
			known[keyOfBatch(m.Batch)] = true
		}
	}
	for _, i := range plan.New {
		status, err := t.batchRefusal(&messages[i], known)
		if err != nil {
			return false, err
		}
		plan.Items[i].Status = status
		refused = refused || status != 0
	}
	return refused, nil
}

// keyOwners looks up the idempotency keys of the given messages, and returns the newest stored
// message for each key. It returns storage.ErrQueueNotFound if one of the queues does not exist.
func (t *tx) keyOwners(messages []storage.NewMessage) (map[core.Key]core.KeyOwner, error) {
	keys := map[int64][]string{}
	for i := range messages {
		m := &messages[i]
		needsHome := m.Batch.Key != "" && !m.BatchInherited
		if !t.queues[m.QueueID].exists() || (needsHome && !t.queues[m.Batch.QueueID].exists()) {
			return nil, storage.ErrQueueNotFound
		}
		if m.IdempotencyKey != "" {
			keys[m.QueueID] = append(keys[m.QueueID], m.IdempotencyKey)
		}
	}

	owners := map[core.Key]core.KeyOwner{}
	for id, names := range keys {
		q := t.queues[id]
		// The results are sorted by position, so if several messages have the same key, the newest one
		// overwrites the others in owners.
		err := each(t.ctx, t.store, withKeys(id, names...), func(m *message) bool {
			if known := t.messages[m.ID]; known != nil {
				m = known // use this transaction's copy, which it may have just completed
			}
			owners[core.Key{QueueID: id, Name: m.IdempotencyKey}] = m.owner(q)
			return true
		})
		if err != nil {
			return nil, err
		}
	}

	return owners, nil
}

func (m *message) owner(q *queue) core.KeyOwner {
	return core.KeyOwner{
		Exists: m.retained(q, q.Now), Position: m.ID.Key, Created: m.ref().Created, Hash: m.ContentHash, State: m.public(view{q, q.Now}, false).State,
	}
}

// withKeys returns a query for the messages that have the given idempotency keys. Several messages
// can have the same key, because a key can be reused before the previous message is deleted (E5).
// If Ingest dead-lettered a message because its key was already in use, the message has no content
// hash, and the query omits it (E12).
func withKeys(queue int64, keys ...string) query {
	return query{
		index: indexKey, filter: doc("queue", queue, "idempotencyKey", doc("$in", keys), "contentHash", doc("$exists", true)),
		sort: doc("idempotencyKey", 1, "_id.key", 1),
	}
}

// insert adds a new message to the transaction and gives it the queue's next sequence number. The
// record of its batch must be loaded.
func (t *tx) insert(n *storage.NewMessage) *message {
	q := t.queues[n.QueueID]
	columns := column.Encode(n)
	q.Enqueued++
	m := &message{
		// Always assign an even position. core.ClaimWriter takes an odd position to mean that the message is
		// keyed, and settles such messages in separate batches. That is unnecessary on
		// MongoDB, where the queue's lock covers all of its ordering keys.
		ID: id[int64]{q.Queue, kindMessage, core.PositionOf(q.Enqueued, false)}, Queue: q.Queue,
		CreateTime: q.Now, Priority: n.Priority, Flow: flow(n.Flow()), IdempotencyKey: n.IdempotencyKey,
		ContentType: n.ContentType, Attributes: columns.Attributes.String, Metadata: columns.Metadata.String,
		PayloadBytes: int64(len(n.Payload)), WireBytes: n.WireBytes, Payload: n.Payload, Preview: storedPreview(n.Payload),
		MaxAttempts: n.MaxAttempts, ExpireTime: n.ExpireTime.Truncate(tick),
		OrderingKey: n.OrderingKey, GroupKey: n.GroupKey, InGroup: n.InGroup(),
	}

	if n.Replaces() && m.ordered() {
		m.Superseding = true
		m.RefusedBefore = math.MaxInt64
	}
	if n.MaxAttempts == 0 {
		m.InheritsLimit = true
		m.MaxAttempts = q.Settings.MaxAttempts
	}
	if n.IdempotencyKey != "" {
		m.ContentHash = n.ContentHash[:]
	}

	m.schedule(core.Later(q.Now.Add(ceil(n.Delay)), ceilTime(n.AvailableTime)), q.Now)
	if m.ordered() || n.AfterBatch != "" {
		m.park()
	}
	if n.BatchInherited && n.Batch.Key != "" && t.records[keyOfBatch(n.Batch)].Cancelled {
		m.finish(q, storage.StateCancelled, storage.DeadReasonNone, q.Now)
	}

	t.add(m)
	return m
}

func ceilTime(t time.Time) time.Time { return t.Add(tick - 1).Truncate(tick).UTC() }
