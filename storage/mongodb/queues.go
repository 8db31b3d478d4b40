package mongodb

import (
	"context"
	"errors"
	"fmt"

	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// CreateQueue implements storage.Queues. All shards must be available, because a queue with the
// same name could be on any of them.
func (s *Store) CreateQueue(ctx context.Context, name string, settings storage.QueueSettings, maxQueues int) (out storage.Queue, err error) {
	id := s.newQueueID(name)
	err = s.transact(ctx, "create queue", []int64{catalogID}, func(t *tx) error {
		if t.queues[catalogID] == nil {
			return storage.ErrNoSchema
		}

		existing, err := findOne[queue](t.ctx, s, tasks(taskQueue, 1, "at", name))
		if err != nil {
			return err
		}
		if existing != nil {
			return storage.ErrQueueExists
		}

		if maxQueues > 0 {
			n, err := s.count(t.ctx, tasks(taskQueue, 0))
			if err != nil {
				return err
			}
			if n >= int64(maxQueues) {
				return storage.ErrQueueLimit
			}
		}

		q := &queue{ID: queueID(id), Queue: id, Task: taskQueue, At: name, Name: name, Version: id, CreateTime: t.now, Settings: settings}
		out = q.public()
		t.writes = append(t.writes, mongo.NewInsertOneModel().SetDocument(q))
		return t.retryRefused(name)
	})
	if err != nil {
		return storage.Queue{}, err
	}

	return out, nil
}

// GetQueue implements storage.Queues. The first lookup of a name searches all shards and caches the
// queue's id. Later lookups use the id to query only the queue's shard.
func (s *Store) GetQueue(ctx context.Context, name string) (storage.Queue, error) {
	if id, ok := s.queueIDs.Load(name); ok {
		if q, err := s.GetQueueByID(ctx, id.(int64)); !errors.Is(err, storage.ErrQueueNotFound) {
			return q, err
		}
		s.queueIDs.Delete(name)
	}
	return s.searchQueue(ctx, name)
}

// searchQueue searches all shards for a queue. It waits at most shardTimeout for one that is down.
func (s *Store) searchQueue(ctx context.Context, name string) (storage.Queue, error) {
	found, complete, err := search[queue](ctx, s, tasks(taskQueue, 1, "at", name))
	switch {
	case err != nil:
		return storage.Queue{}, classify("get queue", err)
	case len(found) > 0:
		s.queueIDs.Store(name, found[0].Queue)
		return found[0].public(), nil
	case complete:
		return storage.Queue{}, storage.ErrQueueNotFound
	}
	return storage.Queue{}, fmt.Errorf("mongodb: get queue: %w", errShardDown)
}

// GetQueueByID implements storage.Queues.
func (s *Store) GetQueueByID(ctx context.Context, id int64) (storage.Queue, error) {
	q, err := s.readQueue(ctx, id)
	if err != nil {
		return storage.Queue{}, classify("get queue", err)
	}
	return q.public(), nil
}

// ListQueues implements storage.Queues.
func (s *Store) ListQueues(ctx context.Context, after string, limit int) ([]storage.Queue, error) {
	found, err := find[queue](ctx, s, tasks(taskQueue, max(limit, 1), "at", doc("$gt", after)))
	return core.Map(found, (*queue).public), classify("list queues", err)
}

// changeQueue calls change in a transaction that has locked the named queue, and returns the
// updated queue.
func (s *Store) changeQueue(ctx context.Context, op, name string, change func(*tx, *queue) error) (storage.Queue, error) {
	out, err := s.GetQueue(ctx, name)
	if err == nil {
		err = s.write(ctx, op, out.ID, func(t *tx, q *queue) error {
			err := change(t, q)
			out = q.public()
			return err
		})
	}
	if err != nil {
		return storage.Queue{}, err
	}
	return out, nil
}

// UpdateQueue implements storage.Queues.
func (s *Store) UpdateQueue(ctx context.Context, name string, settings storage.QueueSettings, version int64) (storage.Queue, error) {
	return s.changeQueue(ctx, "update queue", name, func(t *tx, q *queue) error {
		if version != 0 && version != q.Version {
			return storage.ErrVersionMismatch
		}
		all, groups := core.KeyChanges(q.Queue, &q.Settings, &settings)
		if settings.PerGroup != q.Settings.PerGroup {
			q.Regroup = storage.GroupPrefix
		}
		if all {
			t.requestRepair(core.Key{QueueID: q.Queue}, q.Now)
		}
		for _, k := range groups {
			t.requestRepair(k, q.Now)
		}
		q.Settings = settings
		q.Version++
		t.commit = true
		return nil
	})
}

// SetPaused implements storage.Queues.
func (s *Store) SetPaused(ctx context.Context, name string, paused bool) (storage.Queue, error) {
	return s.changeQueue(ctx, "pause queue", name, func(t *tx, q *queue) error {
		if q.Settings.Paused != paused {
			q.Settings.Paused = paused
			q.Version++
		}
		t.commit = true // commit even if unchanged, to wait until an earlier change is durable
		return nil
	})
}
