package mongodb

import (
	"context"
	"errors"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// DeleteQueue implements storage.Queues. The queue's document stays until ClearDeleted has removed
// the queue's other documents.
func (s *Store) DeleteQueue(ctx context.Context, name string, force bool) (storage.Queue, error) {
	if force {
		_, err := s.GetQueue(ctx, name)
		if err == nil {
			err = core.DiscardIncoming(ctx, &ingestDriver{Store: s}, name)
		}
		if err != nil {
			return storage.Queue{}, err
		}
	}

	return s.changeQueue(ctx, "delete queue", name, func(t *tx, q *queue) error {
		if !force {
			for _, st := range []stage{stageDead, stageParked, stageWaiting, stageDeferred, stageDelayed, stageLeased, stageReady} {
				if q.Spans.count(st) > 0 {
					return storage.ErrQueueNotEmpty
				}
			}

			n, err := s.count(t.ctx, incomingOf(name, doc("$in", []string{taskIngest, taskRefused}), 1))
			if err != nil {
				return err
			}
			if n > 0 {
				return storage.ErrQueueNotEmpty
			}
		}

		q.Task = taskClear
		q.At = t.now
		t.commit = true
		return nil
	})
}

// ClearDeleted implements storage.Maintenance.
func (s *Store) ClearDeleted(ctx context.Context, limit int) (more bool, err error) {
	now, err := s.Now(ctx)
	if err != nil {
		return false, err
	}
	deleted, _, err := search[queue](ctx, s, tasks(taskClear, core.TombstonePage))
	page := core.Map(deleted, func(q *queue) core.Tombstone {
		at, _ := q.At.(bson.DateTime)
		return core.Tombstone{QueueID: q.Queue, DeleteTime: at.Time(), Now: now}
	})
	more, clearErr := s.clearing.ClearDeleted(page, func(queue int64) (bool, error) {
		return s.clearPage(ctx, queue, max(limit, 1))
	}, func(queue int64) error {
		_, err := s.collection.DeleteOne(ctx, doc("queue", queue, "_id", queueID(queue)))
		return err
	})
	return more, classify("clear deleted queues", errors.Join(err, clearErr))
}

// clearPage deletes up to limit documents of a deleted queue, but not the queue's own. It reports
// whether it found any.
func (s *Store) clearPage(ctx context.Context, queue int64, limit int) (bool, error) {
	found, err := find[struct {
		ID    id[bson.RawValue] `bson:"_id"`
		Stage stage
		Flow  flow
	}](ctx, s, query{index: indexID, limit: limit, filter: doc(
		"queue", queue, "_id", doc("$gt", id[any]{queue, "", nil}, "$lt", id[any]{queue + 1, "", nil}),
		"_id.kind", doc("$ne", kindQueue))})
	if err != nil {
		return false, err
	}

	var (
		ids      []id[bson.RawValue]
		progress bool
		errs     []error
	)
	// The members of other queues' batches need a transaction with their home queue.
	members := map[int64][]storage.Ref{}
	for _, d := range found {
		home := d.Flow.Batch.QueueID
		if home == 0 || home == queue || d.Stage == stageCompleted || d.Stage == stageCancelled {
			ids = append(ids, d.ID)
			continue
		}
		members[home] = append(members[home], storage.Ref{QueueID: queue, Position: d.ID.Key.Int64()})
	}

	if len(ids) > 0 {
		progress = true
		_, err = s.collection.DeleteMany(ctx, byIDs(queue, ids...))
		errs = append(errs, err)
	}
	for _, refs := range members {
		for page := range slices.Chunk(refs, maintenanceBatch) {
			errs = append(errs, s.discard(ctx, queue, page, &progress))
		}
	}

	if len(found) > 0 && !progress {
		errs = append(errs, errMessageLocked)
	}
	return progress, errors.Join(errs...)
}
