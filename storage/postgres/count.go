package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// countRows is the maximum number of live messages that one statement counts. A longer statement
// would hold a snapshot that delays VACUUM.
const countRows = 20_000

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64) (storage.QueueStats, error) {
	return s.stats(ctx, queueID, true, true)
}

// LiveStats implements storage.Inspector.
func (s *Store) LiveStats(ctx context.Context, queueID int64, withDead bool) (storage.QueueStats, error) {
	return s.stats(ctx, queueID, false, withDead)
}

func (s *Store) stats(ctx context.Context, queueID int64, withCompleted, withDead bool) (storage.QueueStats, error) {
	st, err := s.countLive(ctx, queueID)
	if err != nil {
		return storage.QueueStats{}, err
	}
	var completed, dead int64
	found := false
	err = s.read(ctx, "queue stats", step{
		sql: s.sql.countFinished, args: []any{queueID, core.CountLimit(withCompleted), core.CountLimit(withDead)},
		scan: scanEach(func() { found = false }, func(r pgx.Rows) error {
			found = true
			return r.Scan(&completed, &dead)
		}),
	})
	if err != nil {
		return storage.QueueStats{}, err
	}
	if !found {
		return storage.QueueStats{}, fmt.Errorf("postgres: queue stats: %w", storage.ErrQueueNotFound)
	}
	st.Completed += completed
	st.Dead += dead
	return st, nil
}

// countLive counts a queue's rows in the message table.
func (s *Store) countLive(ctx context.Context, queueID int64) (st storage.QueueStats, err error) {
	for after, scanned := int64(0), countRows; scanned == countRows; {
		var (
			p               storage.QueueStats
			oldest, claimed *time.Time
		)
		err := s.read(ctx, "queue stats", step{
			sql: s.sql.countLive, args: []any{queueID, after, int64(countRows)},
			scan: scanOne(func(r pgx.Rows) error {
				return r.Scan(&p.AsOf, &scanned, &after, &p.Ready, &p.Delayed, &p.Blocked, &p.Leased, &p.LeaseExpired, &p.Completed, &p.Dead, &oldest, &claimed)
			}),
		})
		if err != nil {
			return storage.QueueStats{}, err
		}
		st.Ready += p.Ready
		st.Delayed += p.Delayed
		st.Blocked += p.Blocked
		st.Leased += p.Leased
		st.LeaseExpired += p.LeaseExpired
		st.Completed += p.Completed
		st.Dead += p.Dead
		st.OldestReady = core.Earlier(st.OldestReady, utc(oldest))
		st.OldestClaim = core.Earlier(st.OldestClaim, utc(claimed))
		st.AsOf = core.Earlier(st.AsOf, p.AsOf.UTC())
	}
	return st, nil
}
