package sqlite

import (
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "queue stats", func(c *session) (err error) {
		st, err = c.count(ctx, queueID, storage.MaxFinishedCount)
		return err
	})
	return st, err
}

// count computes a queue's statistics in the session's read transaction. It counts at most
// maxFinished completed messages and as many dead ones.
func (c *session) count(ctx context.Context, queueID, maxFinished int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := c.one(ctx, qStatsFinished, args(queueID, maxFinished), &st.Completed, &st.Dead)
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

// CountLive implements storage.Inspector.
func (s *Store) CountLive(ctx context.Context, queueID int64) (n int64, err error) {
	err = s.read(ctx, "count live messages", func(c *session) error {
		st, err := c.count(ctx, queueID, 0)
		n = st.Live()
		return err
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		return 0, nil
	}
	return n, err
}
