package mongodb

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// An ordering key has no document of its own. Instead, its messages have a Slot field, which holds
// one of these prefixes followed by the key. slotHead marks the only message of the key that may be
// delivered, and slotParked marks the messages that wait behind it. An index on Slot finds the
// oldest message for a given prefix and key.
const (
	slotBlocker = "b" // the dead message that blocks the key (O7)
	slotHead    = "h"
	slotParked  = "p"
)

// repair is a document that asks SweepKeys to recompute which message of an ordering key is
// delivered next, or to update a group. ID.Key is the ordering key, or storage.GroupPrefix followed
// by the group's name. If it is empty, the request is to apply the queue's changed settings to all of
// its keys and groups.
type repair struct {
	ID    id[string] `bson:"_id"`
	Queue int64      `bson:"queue"`
	Task  string     `bson:"task"`
	// Wake is when the repair is due.
	Wake time.Time `bson:"wake"`
	// At is written empty, and the shard replaces it with its current timestamp. The scan of
	// SweepKeys reads the oldest repairs, due or not, in case the clock was set back. It rewrites one
	// that it cannot complete, which renews At.
	At bson.Timestamp `bson:"at"`
}

func (q *queue) blocksOnDead() bool { return q.Settings.Ordering == storage.OrderingBlockOnDead }

// park makes a message wait for its ordering key or a batch. If the message is not delayed, park
// sets its ready time to its create time. promote can then recognize a delayed message by comparing
// those two times. Comparing the ready time with the clock would give the wrong answer after the
// clock is set back (D20).
func (m *message) park() {
	if m.Stage != stageDelayed && m.Stage != stageDeferred {
		m.ReadyTime = m.CreateTime
	}
	m.Stage = stageParked
	if m.ordered() {
		m.Slot = slotParked + m.OrderingKey
	}
}

// promote ends the wait of a parked message.
func (t *tx) promote(q *queue, m *message) {
	switch {
	case m.keepsPlace && m.InGroup && !m.takesSlot:
		m.Stage = stageWaiting
	case m.keepsPlace:
		m.Stage = stageReady
	case m.ReadyTime.After(m.CreateTime):
		m.schedule(m.ReadyTime, q.Now)
	default:
		m.schedule(q.Now, q.Now)
	}
	t.ready = core.Union(t.ready, q.Queue)
}

type firstInSlot struct {
	Slot     string `bson:"_id"`
	Position int64  `bson:"position"`
}

// firstInSlots returns the oldest message for each value of message.Slot that matches the
// condition. It reads one index entry per value, however many messages share that value.
func (s *Store) firstInSlots(ctx context.Context, queue int64, condition bson.D, limit int) (found []firstInSlot, err error) {
	cursor, err := s.collection.Aggregate(ctx, []bson.D{
		doc("$match", doc("queue", queue, "slot", condition)),
		doc("$sort", doc("slot", 1, "_id.key", 1)),
		doc("$group", doc("_id", "$slot", "position", doc("$first", "$_id.key"))),
		doc("$limit", limit),
	}, options.Aggregate().SetHint(indexSlot).SetBatchSize(int32(limit+1)))
	if err != nil {
		return nil, err
	}
	err = cursor.All(ctx, &found)
	return found, err
}

// slots returns a condition on message.Slot that matches the blocker, head and parked messages of
// the given ordering keys.
func slots(keys ...string) bson.D {
	all := make([]string, 0, 3*len(keys))
	for _, key := range keys {
		all = append(all, slotBlocker+key, slotHead+key, slotParked+key)
	}
	return doc("$in", all)
}

// updateHeads chooses the head of each ordering key whose messages the transaction has changed. The
// head is the key's only message that may be delivered.
func (t *tx) updateHeads() error {
	flush := false
	for _, m := range t.order {
		old := m.stored
		if old != nil && old.Slot != "" && (m.removed || m.Slot != old.Slot) {
			// firstInSlots returns only the oldest waiting message of a key. If m has stopped waiting,
			// write that change first, so that the query finds the message after m.
			flush = flush || old.Stage == stageParked
		} else if m.Slot == "" || (old != nil && old.Slot == m.Slot && (old.State == m.State || m.State != storage.StatePending)) {
			continue
		}
		t.keys[core.Key{QueueID: m.Queue, Name: m.OrderingKey}] = true
	}
	if len(t.keys) == 0 {
		return nil
	}

	if flush {
		if err := t.flush(false); err != nil {
			return err
		}
	}

	keys := slices.SortedFunc(maps.Keys(t.keys), core.CompareKeys)
	names := map[int64][]string{}
	for _, k := range keys {
		names[k.QueueID] = append(names[k.QueueID], k.Name)
	}
	for queue, list := range names {
		first, err := t.store.firstInSlots(t.ctx, queue, slots(list...), 3*len(list))
		if err == nil {
			err = t.load(queue, core.Map(first, func(f firstInSlot) storage.Ref { return storage.Ref{QueueID: queue, Position: f.Position} }), false)
		}
		if err != nil {
			return err
		}
	}

	resumed, err := t.resumeReplacing()
	if err != nil {
		return err
	}
	if resumed {
		return t.updateHeads() // the messages that were just loaded may have been cancelled
	}

	members := map[core.Key][]*message{}
	for _, m := range t.order {
		if m.Slot != "" && !m.removed {
			k := core.Key{QueueID: m.Queue, Name: m.OrderingKey}
			members[k] = append(members[k], m)
		}
	}
	for _, k := range keys {
		if retry := t.updateHead(t.queues[k.QueueID], members[k]); !retry.IsZero() {
			t.requestRepair(k, retry)
		}
	}

	clear(t.keys)
	return nil
}

// updateHead makes the oldest eligible message of one ordering key its head, the only message that
// may be delivered (O5, O7). members must include the key's current head, any dead message that
// blocks the key, and the oldest waiting message. If a message that updateHead must change is locked
// or has a live lease, it returns when to try again.
func (t *tx) updateHead(q *queue, members []*message) (retry time.Time) {
	slices.SortFunc(members, func(a, b *message) int { return core.CompareRefs(b.ref(), a.ref()) })
	var blocker, head, next *message
	for _, m := range members { // newest first
		if m.Superseding {
			retry = q.Now
		}
		switch {
		case m.Stage == stageParked:
			next = m
		case !m.finished():
			head = m
		case blocker == nil && q.blocksOnDead():
			blocker = m
		case t.locked[m.ID]:
			retry = q.Now
		default:
			m.Slot = ""
		}
	}

	switch {
	case next == nil, next.Superseding, head != nil && head.ID.Key < next.ID.Key, head == nil && blocker != nil && blocker.ID.Key < next.ID.Key:
		return retry
	case head != nil && head.Mark != nil:
		return q.Now
	case head != nil && !head.free(q.Now):
		return core.Earlier(retry, core.Earlier(head.LeaseEnd, q.Now.Add(core.HeadWait)))
	case head != nil && t.locked[head.ID]:
		t.delayed = append(t.delayed, head.OrderingKey)
		return q.Now
	case head != nil:
		if head.State == storage.StateProcessing {
			// Replace the token, so that a late write by the worker whose lease expired fails with the
			// cause SUPERSEDED (O7).
			head.Token = make([]byte, len(storage.Token{}))
			_, _ = rand.Read(head.Token) // never fails
		}
		head.park()
	}

	if t.locked[next.ID] {
		return q.Now
	}
	next.Slot = slotHead + next.OrderingKey
	t.promote(q, next)
	return retry
}

func (t *tx) requestRepair(k core.Key, wake time.Time) {
	r := repair{ID: id[string]{k.QueueID, kindRepair, k.Name}, Queue: k.QueueID, Task: taskRepair, Wake: wake}
	delete(t.repairs, k) // keep SweepKeys from deleting the repair document
	t.nextWake = core.Earlier(t.nextWake, wake)
	t.writes = append(t.writes,
		mongo.NewReplaceOneModel().SetFilter(doc("queue", r.Queue, "_id", r.ID)).SetHint(indexID).SetReplacement(r).SetUpsert(true))
}

// withPrefix returns a condition that matches the values of message.Slot that start with prefix.
func withPrefix(prefix string) bson.D { return doc("$gt", prefix, "$lt", string(prefix[0]+1)) }

func inSlots(queue int64, prefix string, limit int) query {
	return query{index: indexSlot, filter: doc("queue", queue, "slot", withPrefix(prefix)), limit: limit}
}
