package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	qCountLive      statement = "count_live"
	qCountCompleted statement = "count_completed"
	qCountDead      statement = "count_dead"
	qQueueRetention statement = "queue_retention"
)

// queuesPerRead limits the queues that one statement reads.
const queuesPerRead = 500

// queueRetention holds a queue's retention periods.
type queueRetention struct {
	id                                int64
	completedRetention, deadRetention time.Duration
}

// completedCutoff and deadCutoff return the start of the retention period. A message that finished
// at or before that time is no longer retained.
func (q queueRetention) completedCutoff(now time.Time) time.Time {
	return now.Add(-q.completedRetention)
}

func (q queueRetention) deadCutoff(now time.Time) time.Time {
	if q.deadRetention == 0 {
		return earliest
	}
	return now.Add(-q.deadRetention)
}

// readRetentions returns the retention periods of up to limit queues whose ids exceed after. It
// also returns the database time, which is zero if no queue matched.
func (c *session) readRetentions(ctx context.Context, after int64, limit int) (queues []queueRetention, now time.Time, err error) {
	params := args(arg("after", after), arg("limit", int64(limit)))
	err = c.each(ctx, qQueueRetention, params, func(rows Row) error {
		var (
			q               queueRetention
			completed, dead int64
		)
		err := rows.Scan(&q.id, &completed, &dead, &now)
		q.completedRetention, q.deadRetention = microseconds(completed), microseconds(dead)
		queues = append(queues, q)
		return err
	})
	return queues, now.UTC(), err
}

// allQueues reads the retention periods of all queues, ordered by id.
func (c *session) allQueues(ctx context.Context) (queues []queueRetention, now time.Time, err error) {
	for after := int64(0); ; {
		chunk, at, err := c.readRetentions(ctx, after, queuesPerRead)
		if err != nil {
			return nil, now, err
		}
		if queues = append(queues, chunk...); len(chunk) > 0 {
			after, now = chunk[len(chunk)-1].id, at
		}
		if len(chunk) < queuesPerRead {
			return queues, now, nil
		}
	}
}

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (st storage.QueueStats, err error) {
	err = s.read(ctx, "queue stats", func(c *session) error {
		queues, now, err := c.readRetentions(ctx, queueID-1, 1)
		if err != nil {
			return err
		}
		if len(queues) == 0 || queues[0].id != queueID {
			return storage.ErrQueueNotFound
		}
		q := queues[0]
		if st, err = c.liveStats(ctx, queueID, now); err != nil {
			return err
		}
		completed, err := c.countFinished(ctx, qCountCompleted, queueID, q.completedCutoff(now))
		if err != nil {
			return err
		}
		dead, err := c.countFinished(ctx, qCountDead, queueID, q.deadCutoff(now))
		st.Completed += completed
		st.Dead += dead
		return err
	})
	return st, err
}

// CountLive implements storage.Inspector.
func (s *Store) CountLive(ctx context.Context, queueID int64) (n int64, err error) {
	err = s.read(ctx, "count live messages", func(c *session) error {
		now, err := c.now(ctx)
		if err != nil {
			return err
		}
		st, err := c.liveStats(ctx, queueID, now)
		n = st.Live()
		return err
	})
	return n, err
}

// liveStats counts a queue's rows in the message table.
func (c *session) liveStats(ctx context.Context, queueID int64, now time.Time) (st storage.QueueStats, err error) {
	var oldest sql.NullTime
	err = c.one(ctx, qCountLive, args(arg("queue_id", queueID), arg("now", c.s.engine.Values.Time(now))),
		&st.Ready, &st.Delayed, &st.Blocked, &st.Leased, &st.LeaseExpired, &st.Completed, &st.Dead, &oldest)
	st.OldestReady, st.AsOf = utc(oldest), now
	return st, err
}

// countFinished runs q, which counts the queue's messages that finished after the given time.
func (c *session) countFinished(ctx context.Context, q statement, queueID int64, after time.Time) (n int64, err error) {
	params := args(arg("queue_id", queueID), arg("after", c.s.engine.Values.Time(after)), arg("limit", int64(storage.MaxFinishedCount)))
	err = c.one(ctx, q, params, &n)
	return n, err
}
