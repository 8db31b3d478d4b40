package core

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Key identifies an ordering key or an idempotency key.
type Key struct {
	QueueID int64
	Name    string
}

// CompareKeys defines the order in which transactions lock ordering and idempotency keys. Using one
// order everywhere prevents deadlocks.
func CompareKeys(a, b Key) int {
	return cmp.Or(cmp.Compare(a.QueueID, b.QueueID), strings.Compare(a.Name, b.Name))
}

// SortKeys sorts keys into lock order and removes duplicates, in place.
func SortKeys(keys []Key) []Key {
	slices.SortFunc(keys, CompareKeys)
	return slices.Compact(keys)
}

// OrderingKeys returns the distinct ordering keys of the messages, in lock order.
func OrderingKeys(messages []storage.NewMessage) (keys []Key) {
	for i := range messages {
		if m := &messages[i]; m.OrderingKey != "" {
			keys = append(slices.Grow(keys, len(messages)-i), Key{m.QueueID, m.OrderingKey})
		}
	}
	return SortKeys(keys)
}

// KeyOwner is the message that an idempotency key refers to.
type KeyOwner struct {
	// Exists is false if the message has been deleted or is past its retention period. The
	// idempotency key can then be used again (E5).
	Exists   bool
	Position int64
	Created  int64 // see storage.Ref
	Hash     []byte
	State    storage.State
}

// EnqueuePlan says which messages of a batch to insert.
type EnqueuePlan struct {
	// Items has one result per message. The results for new messages stay zero until
	// [EnqueuePlan.Inserted] sets them.
	Items []storage.Enqueued
	// New lists the indexes of the messages to insert.
	New []int
	// Reused reports that an idempotency key already belongs to a message with different content,
	// so the batch must be rejected (E3).
	Reused bool

	duplicates map[int][]int // maps a new message's index to the indexes of its duplicates in the batch
}

// PlanEnqueue deduplicates a batch by idempotency key (E1, E3). The owner function returns the
// stored message, if any, that uses message i's idempotency key. It is not called if a new message
// earlier in the batch has taken that key. For each message that the plan lists as new, the backend
// must store the idempotency key along with the message.
func PlanEnqueue(messages []storage.NewMessage, owner func(i int, k Key) KeyOwner) EnqueuePlan {
	p := EnqueuePlan{Items: make([]storage.Enqueued, len(messages)), New: make([]int, 0, len(messages)), duplicates: map[int][]int{}}
	taken := make(map[Key]int)
	for i := range messages {
		m := &messages[i]
		k := Key{m.QueueID, m.IdempotencyKey}
		switch first, inBatch := taken[k]; {
		case k.Name == "":
			p.New = append(p.New, i)
		case inBatch && messages[first].ContentHash == m.ContentHash:
			p.duplicates[first] = append(p.duplicates[first], i)
		case inBatch:
			p.Items[i].Status = storage.EnqueueKeyReused
			p.Reused = true
		default:
			o := owner(i, k)
			if !o.Exists {
				taken[k] = i
				p.New = append(p.New, i)
				continue
			}

			p.Items[i] = storage.Enqueued{Status: storage.EnqueueDuplicate, Ref: storage.Ref{QueueID: m.QueueID, Position: o.Position, Created: o.Created}, State: o.State}
			if !bytes.Equal(o.Hash, m.ContentHash[:]) {
				p.Items[i].Status = storage.EnqueueKeyReused
				p.Reused = true
			}
		}
	}
	return p
}

// Inserted records the result for new message i and for its duplicates within the batch.
func (p *EnqueuePlan) Inserted(i int, ref storage.Ref, ready time.Time) {
	p.Items[i] = storage.Enqueued{Status: storage.EnqueueInserted, Ref: ref, State: storage.StatePending, ReadyTime: ready}
	for _, d := range p.duplicates[i] {
		p.Items[d] = storage.Enqueued{Status: storage.EnqueueDuplicate, Ref: ref, State: storage.StatePending}
	}
}

// AddFollowUps records in res the results of enqueuing follow-ups, the new messages that a worker
// submits with a completion. It returns the ids of the queues that gained a message. If a follow-up
// was refused, res.Status says why and the backend must roll the completion back (S10).
func AddFollowUps(res *storage.Settled, items []storage.Enqueued) (ready []int64) {
	for i, e := range items {
		if status := followUpRefusal(e.Status); status != 0 {
			*res = storage.Settled{Status: status, Refused: i}
			return nil
		}

		res.FollowUps = append(res.FollowUps, e.Ref)
		res.ReplacedQueues = AddReplaced(res.ReplacedQueues, e.Ref.QueueID, e.Replaced)
		res.Duplicates = append(res.Duplicates, e.Status == storage.EnqueueDuplicate)
		if e.Status == storage.EnqueueInserted {
			ready = Union(ready, e.Ref.QueueID)
		}
	}
	return ready
}

func followUpRefusal(status storage.EnqueueStatus) storage.ItemStatus {
	switch status {
	case storage.EnqueueKeyReused:
		return storage.ItemKeyReused
	case storage.EnqueueBatchClosed:
		return storage.ItemBatchClosed
	case storage.EnqueueBatchUnknown:
		return storage.ItemBatchUnknown
	default:
		return 0
	}
}
