package mongodb

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// maintenanceBatch limits the documents that one maintenance or operator transaction changes,
	// because the queue is locked meanwhile.
	maintenanceBatch = 200
	// maxQueues limits the queue documents that one search returns.
	maxQueues = 10_000
	// clockTolerance is how far a stored time may be ahead of the clock before it is corrected.
	clockTolerance = time.Second
)

func stepError(step string, queueID int64, err error) error {
	if err = ignoreDeleted(err); err == nil {
		return nil
	}
	return &storage.StepError{Step: step, QueueID: queueID, Err: err}
}

// batches splits messages into groups that need the same queues and fit in one transaction.
func batches(messages []*message) (groups [][]storage.Ref) {
	for _, ofQueue := range byQueue(messages, (*message).ref) {
		for _, indexes := range byHome(ofQueue, func(i int) *message { return messages[i] }) {
			for batch := range core.Batches(indexes, maintenanceBatch, func(i *int) int64 { return messages[*i].PayloadBytes }) {
				groups = append(groups, core.Map(batch, func(i int) storage.Ref { return messages[i].ref() }))
			}
		}
	}
	return groups
}

// Sweep implements storage.Maintenance.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (res storage.SweepResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	listed := p.Refs[:min(len(p.Refs), max(p.Limit, 1))]
	if len(listed) == 0 {
		listed, res.Next, err = s.findUndeliverable(ctx, p, res.Now)
	}
	var found []*message
	for queue, indexes := range byQueue(listed, self) {
		own, readErr := findIDs[message](ctx, s, queue, core.Map(indexes, func(i int) id[int64] { return messageID(listed[i]) }), false)
		found = append(found, slices.DeleteFunc(own, func(m *message) bool { return !m.undeliverable(res.Now) })...)
		err = errors.Join(err, readErr)
	}
	errs := []error{classify("sweep", err)}
	for _, refs := range batches(found) {
		id := refs[0].QueueID
		err := s.sweep(ctx, id, refs, &res)
		if errors.Is(err, storage.ErrQueueNotFound) {
			err = s.discard(ctx, id, refs, new(bool))
		}
		errs = append(errs, stepError("sweep", id, err))
	}
	return res, errors.Join(errs...)
}

// findUndeliverable returns the messages whose turn it is, and the value of SweepResult.Next.
func (s *Store) findUndeliverable(ctx context.Context, p storage.SweepParams, now time.Time) ([]storage.Ref, []storage.SweepCursor, error) {
	read := func(limit int, conditions ...any) ([]storage.SweepCursor, error) {
		q := query{index: indexEnd, filter: doc("task", taskEnd), sort: doc("queue", 1, "at", 1, "_id.key", 1), limit: limit}
		found, _, err := search[message](ctx, s, q.where(conditions...))
		return core.Map(found, func(m *message) storage.SweepCursor { return storage.SweepCursor{Ref: m.ref(), Time: m.At} }), err
	}
	// The index scan skips from queue to queue, but only if the queue has a bound. A queue that fills
	// this search is known to the next.
	found, err := read(max(p.Limit, 1), "queue", doc("$gt", 0, "$nin", core.SweptQueues(p.After)), "at", doc("$lte", now))
	if err != nil {
		return nil, nil, err
	}
	for i := range found {
		found[i].Ref.Position = 0
	}
	return core.SweepTurn(p, found, func(cursors []storage.SweepCursor, limit int) (due []storage.SweepCursor, _ error) {
		for _, c := range cursors {
			page, err := read(limit, "queue", c.Ref.QueueID, "at", doc("$gte", c.Time, "$lte", now),
				"$nor", []bson.D{doc("at", c.Time, "_id.key", doc("$lte", c.Ref.Position))})
			if err != nil {
				return nil, err
			}
			due = append(due, page...)
		}
		return due, nil
	})
}

func (s *Store) sweep(ctx context.Context, id int64, refs []storage.Ref, res *storage.SweepResult) error {
	var (
		last  *tx
		swept []storage.SweptMessage
	)
	err := s.writeSkipping(ctx, "sweep", id, func(t *tx, q *queue) error {
		last, swept = t, nil
		err := t.load(id, refs, false)
		for _, ref := range refs {
			if m := t.unlocked(ref); m != nil && m.undeliverable(t.now) {
				swept = append(swept, m.sweep(q, t.now))
			}
		}
		return err
	})
	if err == nil {
		core.AddSwept(res, swept)
		res.Ready = core.Union(res.Ready, last.ready...)
	}
	return err
}

// discard deletes messages of a deleted queue, updates their batches, and sets *progress if it
// deleted any. Sweep and ApplyMarks call it too, because they fetch a limited number of messages from all
// queues at once, and a deleted queue's could delay the others until ClearDeleted ran.
func (s *Store) discard(ctx context.Context, queue int64, refs []storage.Ref, progress *bool) error {
	var ids []id[int64]
	err := s.transact(ctx, "discard messages", []int64{queue}, func(t *tx) error {
		if t.queues[queue].exists() {
			return errRollback
		}
		ids = slices.DeleteFunc(core.Map(refs, messageID), func(id id[int64]) bool { return t.locked[id] })
		found, err := findIDs[message](t.ctx, s, queue, ids, false)
		for _, m := range found {
			t.noteDiscarded(m)
		}
		if len(ids) > 0 {
			t.writes = append(t.writes, deleteAll(queue, ids))
			t.written = ids
		}
		return err
	})
	*progress = *progress || (err == nil && len(ids) > 0)
	return err
}

// noteDiscarded records in its batch that a message of a deleted queue is gone. A settlement that an
// application has committed still counts.
func (t *tx) noteDiscarded(m *message) {
	gone := *m
	if gone.Mark != nil {
		gone.applyMark(new(queue), m.Mark.Time)
	}
	gone.removed = true
	t.noteBatches(m, &gone)
}
