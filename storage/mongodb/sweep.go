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
	// clockTolerance is how far a stored time may be ahead of the clock before Sweep corrects it.
	clockTolerance = time.Second
)

func stepError(step string, queueID int64, err error) error {
	if err = ignoreDeleted(err); err == nil {
		return nil
	}
	return &storage.StepError{Step: step, QueueID: queueID, Err: err}
}

// batches splits messages into groups that belong to one queue and fit in one transaction.
func batches(messages []*message) (groups [][]storage.Ref) {
	for _, indexes := range byQueue(messages, (*message).ref) {
		for batch := range core.Batches(indexes, maintenanceBatch, func(i *int) int64 { return messages[*i].PayloadBytes }) {
			groups = append(groups, core.Map(batch, func(i int) storage.Ref { return messages[i].ref() }))
		}
	}
	return groups
}

// Sweep implements storage.Maintenance. It needs no cursor, because an index leads directly to the
// undeliverable messages. A non-zero Next in the result only means that more of them may remain.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (res storage.SweepResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	var found []*message
	limit := max(p.Limit, 1)
	if len(p.Refs) == 0 {
		found, _, err = search[message](ctx, s, tasks(taskEnd, limit, "at", doc("$lte", res.Now)))
	}
	for queue, indexes := range byQueue(p.Refs, self) {
		own, readErr := findIDs[message](ctx, s, queue, core.Map(indexes, func(i int) id[int64] { return messageID(p.Refs[i]) }), false)
		found = append(found, slices.DeleteFunc(own, func(m *message) bool { return !m.undeliverable(res.Now) })...)
		err = errors.Join(err, readErr)
	}
	errs := []error{classify("sweep", err)}
	discarded := false
	for _, refs := range batches(found) {
		id := refs[0].QueueID
		err := s.sweep(ctx, id, refs, &res)
		if errors.Is(err, storage.ErrQueueNotFound) {
			err = s.discard(ctx, id, refs, &discarded)
		}
		errs = append(errs, stepError("sweep", id, err))
	}
	if len(p.Refs) == 0 && len(found) == limit && (len(res.Swept) > 0 || discarded) {
		res.Next = found[limit-1].ref()
	}
	if len(p.Refs) == 0 && p.After == (storage.Ref{}) {
		errs = append(errs, s.sweepQueues(ctx, &res))
	}
	return res, errors.Join(errs...)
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
				swept = append(swept, m.terminate(q, t.now))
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

// discard deletes messages of a deleted queue, and sets *progress if it deleted any. Sweep and
// Finish fetch a limited batch of messages from all queues at once. Without discard, a deleted
// queue's messages could fill every batch and delay the other queues until ClearDeleted ran.
func (s *Store) discard(ctx context.Context, queue int64, refs []storage.Ref, progress *bool) error {
	var ids []id[int64]
	err := s.transact(ctx, "discard messages", []int64{queue}, func(t *tx) error {
		if t.queues[queue].exists() {
			return errRollback
		}
		ids = slices.DeleteFunc(core.Map(refs, messageID), func(id id[int64]) bool { return t.locked[id] })
		if len(ids) > 0 {
			t.writes = append(t.writes, deleteAll(queue, ids))
			t.written = ids
		}
		return nil
	})
	*progress = *progress || err == nil && len(ids) > 0
	return err
}

// sweepQueues adds to res the queues that have expired leases (W7). It also corrects stored times
// that lie in the future because the clock was set back (D20).
func (s *Store) sweepQueues(ctx context.Context, res *storage.SweepResult) error {
	queues, _, err := search[queue](ctx, s, tasks(taskQueue, maxQueues, "$or", []bson.D{
		doc("latest", doc("$gt", res.Now.Add(clockTolerance))),
		doc("spans", doc("$elemMatch", doc("stage", stageLeased, "from", doc("$lte", res.Now)))),
	}))
	errs := []error{classify("sweep", err)}
	for _, q := range queues {
		if q.Latest.After(res.Now.Add(clockTolerance)) {
			errs = append(errs, stepError("sweep", q.Queue, s.write(ctx, "correct times", q.Queue, (*tx).correctTimes)))
		}
		for _, e := range q.Spans.of(stageLeased) {
			lapsed := e.query(q.Queue, res.Now).deliverable(res.Now).where("state", storage.StateProcessing)
			lapsed.limit = maintenanceBatch
			err := each(ctx, s, lapsed, func(m *message) bool {
				res.Overdue = core.AddReady(res.Overdue, m.ReadyTime, q.Queue)
				return true
			})
			errs = append(errs, stepError("sweep", q.Queue, classify("find expired leases", err)))
		}
	}
	return errors.Join(errs...)
}

// correctTimes repairs a queue's messages after the clock was set back. It moves the ready time of
// a ready message from the future to now. If a lease starts in the future, correctTimes restarts it
// now with its full duration.
func (t *tx) correctTimes(q *queue) error {
	limit := t.now.Add(clockTolerance)
	done := true
	if !q.Latest.After(limit) {
		return nil // nothing to correct by the shard's clock; the caller used the clock of mongos
	}
	for _, e := range slices.Concat(q.Spans.of(stageLeased), q.Spans.of(stageReady)) {
		e.From = limit.Add(tick)
		ahead := e.query(q.Queue, time.Time{})
		ahead.limit = maxDue
		if e.Stage == stageLeased {
			// Convert the lease duration from nanoseconds to milliseconds, the unit of BSON dates.
			start := doc("$subtract", bson.A{"$due", doc("$divide", bson.A{"$lease", int64(tick)})})
			ahead = ahead.where("state", storage.StateProcessing, "$expr", doc("$gt", bson.A{start, limit}))
		}
		found, err := find[message](t.ctx, t.store, ahead)
		if err != nil {
			return err
		}
		fit := core.Fit(found, maxDue, maxUpdateBytes, func(m **message) int64 { return (*m).PayloadBytes })
		done = done && fit == len(found) && fit < maxDue
		for _, m := range found[:fit] {
			if t.locked[m.ID] {
				done = false
				continue
			}
			m = t.track(m)
			m.ReadyTime = core.Earlier(m.ReadyTime, t.now)
			if m.State == storage.StateProcessing {
				m.LeaseEnd = core.Earlier(m.LeaseEnd, t.now.Add(m.Lease))
			}
		}
	}
	if done {
		q.Latest = t.now
		t.commit = true
	}
	return nil
}
