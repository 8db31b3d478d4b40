package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "queue stats", func(c *session) (err error) {
		st, err = c.count(ctx, queueID)
		return err
	})
	return st, err
}

// count computes a queue's statistics in the session's read transaction.
func (c *session) count(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := c.one(ctx, qStatsFinished, args(queueID), &st.Completed, &st.Dead)
	if errors.Is(err, sql.ErrNoRows) {
		return st, storage.ErrQueueNotFound
	}
	if err != nil {
		return st, err
	}
	var oldest, oldestDue sql.NullInt64
	var notYet, due, asOf int64
	err = c.one(ctx, qStatsLive, args(queueID), &st.Ready, &notYet, &st.Leased, &st.LeaseExpired, &oldest, &asOf)
	if err != nil {
		return st, err
	}
	if err := c.one(ctx, qStatsDelayed, args(queueID), &st.Delayed, &due, &oldestDue); err != nil {
		return st, err
	}
	var expired int64
	if err := c.one(ctx, qStatsParked, args(queueID), &st.Blocked, &expired); err != nil {
		return st, err
	}
	var completed, dead, ready, delayed int64
	if err := c.one(ctx, qStatsMarked, args(queueID), &completed, &dead, &ready, &delayed); err != nil {
		return st, err
	}
	st.LeaseExpired += expired
	st.Completed += completed
	st.Dead += dead
	st.Ready += due + ready
	st.Delayed += notYet + delayed
	st.OldestReady, st.AsOf = fromNullMillis(oldest), fromMillis(asOf)
	st.OldestReady = core.Earlier(st.OldestReady, fromNullMillis(oldestDue))
	return st, nil
}

// StoredStats implements storage.Inspector.
func (s *Store) StoredStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "stored stats", func(c *session) (err error) {
		st, err = c.stored(ctx, queueID)
		return err
	})
	return st, err
}

// stored reads a queue's saved statistics. AsOf is zero if there are none.
func (c *session) stored(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var asOf, oldest sql.NullInt64
	var n [7]sql.NullInt64
	err := c.one(ctx, qStatsStored, args(queueID), &asOf, &n[0], &n[1], &n[2], &n[3], &n[4], &n[5], &n[6], &oldest)
	if errors.Is(err, sql.ErrNoRows) {
		return storage.QueueStats{}, storage.ErrQueueNotFound
	}
	return storage.QueueStats{
		AsOf: fromNullMillis(asOf), Ready: n[0].Int64, Delayed: n[1].Int64, Blocked: n[2].Int64, Leased: n[3].Int64,
		LeaseExpired: n[4].Int64, Completed: n[5].Int64, Dead: n[6].Int64, OldestReady: fromNullMillis(oldest),
	}, err
}

// Count implements [storage.Maintenance]. It counts each queue's messages in a separate read
// transaction, which does not block the writer, and then saves the changed statistics in one write.
// The time of the next count is stored in the database so that replicas share one schedule.
func (s *Store) Count(ctx context.Context, p storage.CountParams) (storage.CountResult, error) {
	began := time.Now() //nolint:forbidigo // measures how long the count takes
	ids, all := p.Queues, len(p.Queues) == 0
	if all {
		due, err := s.countDue(ctx)
		if err != nil || !due {
			return storage.CountResult{}, err
		}
		if ids, err = s.queuesToCount(ctx); err != nil {
			return storage.CountResult{}, err
		}
	}
	var res storage.CountResult
	counts := map[int64]storage.QueueStats{}
	for _, id := range ids {
		err := s.read(ctx, "count", func(c *session) error {
			st, err := c.count(ctx, id)
			if err != nil {
				return err
			}
			old, err := c.stored(ctx, id)
			res.Counted++
			age := st.AsOf.Sub(old.AsOf)
			if old.AsOf = st.AsOf; !all || age >= core.CountRefresh || old != st {
				counts[id] = st
			}
			return err
		})
		if err != nil && !errors.Is(err, storage.ErrQueueNotFound) {
			return storage.CountResult{}, err
		}
	}
	pause := core.CountPause(time.Since(began))
	if len(counts) == 0 && pause <= storage.CountInterval {
		// There is nothing to write: the statistics are unchanged, and the next count need not be
		// postponed beyond the normal interval. Return an empty result if another replica has saved
		// a count in the meantime, so that only one replica reports it.
		if all {
			if due, err := s.countDue(ctx); err != nil || !due {
				return storage.CountResult{}, err
			}
		}
		return res, nil
	}
	saved, err := s.saveCounts(ctx, counts, all, pause)
	if err != nil || !saved {
		return storage.CountResult{}, err
	}
	return res, nil
}

// countDue reports whether it is time to recompute the statistics of all queues.
func (s *Store) countDue(ctx context.Context) (due bool, err error) {
	err = s.read(ctx, "count", func(c *session) error { return c.one(ctx, qCountDue, nil, &due) })
	return due, err
}

func (s *Store) queuesToCount(ctx context.Context) (ids []int64, err error) {
	err = s.read(ctx, "count", func(c *session) error {
		return c.each(ctx, qCountQueues, args(0, -1), func(rows *row) error {
			var id int64
			err := rows.Scan(&id)
			ids = append(ids, id)
			return err
		})
	})
	return ids, err
}

// saveCounts stores queue statistics. If they come from a count of all queues, it also schedules
// the next count, and it stores nothing if another replica finished counting first.
func (s *Store) saveCounts(ctx context.Context, counts map[int64]storage.QueueStats, all bool, pause time.Duration) (saved bool, err error) {
	err = s.write(ctx, "count", func(txCtx context.Context, c *session) (txAction, error) {
		if saved = true; all {
			if err := c.one(txCtx, qCountDue, nil, &saved); err != nil || !saved {
				return rollback, err
			}
		}
		for id, st := range counts {
			_, err := c.exec(txCtx, qCountPut, id, toInstant(st.AsOf), st.Ready, st.Delayed, st.Blocked, st.Leased,
				st.LeaseExpired, st.Completed, st.Dead, toInstant(st.OldestReady))
			if err != nil {
				return rollback, err
			}
		}
		if all {
			if _, err := c.exec(txCtx, qCountDone, toMillis(pause)); err != nil {
				return rollback, err
			}
		}
		return commit, nil
	})
	return saved, err
}
