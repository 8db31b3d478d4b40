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

// CorrectTimes implements storage.Maintenance. It needs no cursor, because a queue's document shows
// whether the clock was set back since its messages were written.
func (s *Store) CorrectTimes(ctx context.Context, _ storage.CorrectTimesParams) (res storage.CorrectTimesResult, err error) {
	now, err := s.Now(ctx)
	if err != nil {
		return res, err
	}
	queues, _, err := search[queue](ctx, s, tasks(taskQueue, maxQueues, "latest", doc("$gt", now.Add(clockTolerance))))
	res.Found = len(queues) > 0
	errs := []error{classify("correct times", err)}
	for _, q := range queues {
		errs = append(errs, stepError("clock", q.Queue, s.write(ctx, "correct times", q.Queue, (*tx).correctTimes)))
	}
	return res, errors.Join(errs...)
}

// correctTimes repairs a queue's messages after the clock was set back. It moves the ready time of
// a ready or waiting message from the future to now. If a lease starts in the future, correctTimes
// restarts it now with its full duration.
func (t *tx) correctTimes(q *queue) error {
	limit := t.now.Add(clockTolerance)
	done := true
	if !q.Latest.After(limit) {
		return nil // nothing to correct by the shard's clock; the caller used the clock of mongos
	}

	for _, e := range slices.Concat(q.Spans.of(stageWaiting), q.Spans.of(stageLeased), q.Spans.of(stageReady)) {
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
