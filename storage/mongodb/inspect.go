package mongodb

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// readMessage reads a message and then its queue. A message that is past its retention period is
// reported as not found.
func (s *Store) readMessage(ctx context.Context, ref storage.Ref, payload bool) (*message, view, error) {
	m, err := findOne[message](ctx, s, query{index: indexID, filter: byIDs(ref.QueueID, messageID(ref)), payload: payload, result: true})
	if err != nil {
		return nil, view{}, err
	}
	if m == nil || m.ref() != ref {
		return nil, view{}, storage.ErrMessageNotFound
	}
	v, err := s.view(ctx, ref.QueueID)
	if errors.Is(err, storage.ErrQueueNotFound) || (err == nil && !m.retained(v.queue, v.now)) {
		err = storage.ErrMessageNotFound
	}
	return m, v, err
}

// GetMessage implements storage.Inspector.
func (s *Store) GetMessage(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	m, v, err := s.readMessage(ctx, ref, payload)
	if err != nil {
		return storage.Message{}, classify("get message", err)
	}
	return m.public(v, payload), nil
}

// FindByKey implements storage.Inspector.
func (s *Store) FindByKey(ctx context.Context, queueID int64, key string) (storage.Ref, error) {
	q := withKeys(queueID, key)
	q.sort = doc("idempotencyKey", -1, "_id.key", -1)
	m, err := findOne[message](ctx, s, q)
	if err == nil && m == nil {
		err = storage.ErrMessageNotFound
	}
	if err == nil {
		_, _, err = s.readMessage(ctx, m.ref(), false)
	}
	if err != nil {
		return storage.Ref{}, classify("find by key", err)
	}
	return m.ref(), nil
}

// Unfinished implements storage.Inspector. It needs one command for each queue.
func (s *Store) Unfinished(ctx context.Context, refs []storage.Ref) (map[storage.Ref]storage.State, error) {
	states := map[storage.Ref]storage.State{}
	for queue, indexes := range byQueue(refs, self) {
		ids := append(core.Map(indexes, func(i int) id[int64] { return messageID(refs[i]) }), queueID(queue))
		found, err := findIDs[struct {
			ID         id[int64] `bson:"_id"`
			Task       string
			State      storage.State
			CreateTime time.Time `bson:"createTime"`
		}](ctx, s, queue, ids, false)
		if err != nil {
			return nil, classify("read states", err)
		}
		own, exists := map[storage.Ref]storage.State{}, false
		for _, d := range found {
			exists = exists || d.Task == taskQueue
			if d.ID.Kind == kindMessage && d.State <= storage.StateProcessing {
				own[storage.Ref{QueueID: queue, Position: d.ID.Key, Created: d.CreateTime.UnixMicro()}] = d.State
			}
		}
		for _, i := range indexes {
			if state, ok := own[refs[i]]; ok && exists {
				states[refs[i]] = state
			}
		}
	}
	return states, nil
}

// HasPending implements storage.Inspector.
func (s *Store) HasPending(ctx context.Context, queueID int64, orderingKey string) (bool, error) {
	q := query{index: indexSlot, filter: doc("queue", queueID, "slot", slots(orderingKey), "state", storage.StatePending)}
	m, err := findOne[message](ctx, s, q)
	return m != nil, classify("has pending", err)
}
