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
	return s.stats(ctx, queueID, true, true)
}

// LiveStats implements storage.Inspector.
func (s *Store) LiveStats(ctx context.Context, queueID int64, withDead bool) (storage.QueueStats, error) {
	return s.stats(ctx, queueID, false, withDead)
}

func (s *Store) stats(ctx context.Context, queueID int64, withCompleted, withDead bool) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := s.read(ctx, "queue stats", func(c *session) (err error) {
		st, err = c.count(ctx, queueID, core.CountLimit(withCompleted), core.CountLimit(withDead))
		return err
	})
	return st, err
}

// count computes a queue's statistics in the session's read transaction. It counts at most
// maxCompleted rows of the completed table and maxDead rows of the dead table.
func (c *session) count(ctx context.Context, queueID, maxCompleted, maxDead int64) (storage.QueueStats, error) {
	var st storage.QueueStats
	err := c.one(ctx, qStatsFinished, args(queueID, maxCompleted, maxDead), &st.Completed, &st.Dead)
	if errors.Is(err, sql.ErrNoRows) {
		return st, storage.ErrQueueNotFound
	}
	if err != nil {
		return st, err
	}
	var oldest, oldestDue, claimed sql.NullInt64
	var notYet, due, asOf int64
	err = c.one(ctx, qStatsLive, args(queueID), &st.Ready, &notYet, &st.Leased, &st.LeaseExpired, &oldest, &claimed, &asOf)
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
	st.OldestReady, st.OldestClaim, st.AsOf = fromNullMillis(oldest), fromNullMillis(claimed), fromMillis(asOf)
	st.OldestReady = core.Earlier(st.OldestReady, fromNullMillis(oldestDue))
	return st, nil
}
