package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// countRows is the maximum number of rows that countLive counts in one statement. A long-running
// statement would hold an old snapshot, which prevents VACUUM from removing deleted rows.
const countRows = 20_000

// QueueStats implements storage.Inspector.
func (s *Store) QueueStats(ctx context.Context, queueID int64, scope storage.CountScope) (storage.QueueStats, error) {
	var completed, dead int64
	found := false
	st, err := s.countLive(ctx, queueID, step{
		sql: s.sql["count_finished"], args: []any{queueID, core.CountLimit(scope >= storage.CountAll), core.CountLimit(scope >= storage.CountWithDead)},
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

// countLive counts a queue's rows in the message table. It also runs the steps in extra, in the
// round trip of its first statement.
func (s *Store) countLive(ctx context.Context, queueID int64, extra ...step) (st storage.QueueStats, err error) {
	for after, scanned := int64(0), countRows; scanned == countRows; extra = nil {
		var (
			p               storage.QueueStats
			oldest, claimed *time.Time
		)
		page := step{
			sql: s.sql["count_live"], args: []any{queueID, after, int64(countRows)},
			scan: scanOne(func(r pgx.Rows) error {
				return r.Scan(&p.AsOf, &scanned, &after, &p.Ready, &p.Delayed, &p.Blocked, &p.Leased, &p.LeaseExpired, &p.Completed, &p.Dead, &oldest, &claimed)
			}),
		}
		if err := s.read(ctx, "queue stats", append([]step{page}, extra...)...); err != nil {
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
