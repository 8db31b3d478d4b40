package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// SampleQueue implements storage.Inspector.
func (s *Store) SampleQueue(ctx context.Context, p storage.SampleParams) (out storage.QueueSample, err error) {
	err = s.withConn(ctx, "sample queue", false, func(conn *pgxpool.Conn, rerun bool) (err error) {
		// postpone buffers a statement without sending it. query sends the buffered statements and its
		// own statement in one round trip.
		var steps []step
		postpone := func(f sqlrows.RowFunc, sql string, args ...any) {
			steps = append(steps, step{sql: sql, args: args, scan: scanEach(func() {}, func(r pgx.Rows) error { return f(r.Scan) })})
		}
		query := func(f sqlrows.RowFunc, sql string, args ...any) error {
			postpone(f, sql, args...)
			defer func() { steps = nil }()
			return s.sendTransaction(ctx, conn, rerun, steps)
		}
		out, err = sqlrows.Sampler{
			Ready: func(maxPriority int32, f sqlrows.RowFunc) error {
				return query(f, s.sql["sample_ready"], p.QueueID, maxPriority, int64(p.Rows))
			},
			Delayed: func(f sqlrows.RowFunc) error {
				postpone(f, s.sql["sample_delayed"], p.QueueID, int64(p.Rows))
				return nil
			},
			Keys: func(f sqlrows.RowFunc) error {
				postpone(f, s.sql["sample_keys"], p.QueueID, int64(p.Keys))
				return nil
			},
			Now: func() (now time.Time, err error) {
				err = query(func(scan func(...any) error) error { return scan(&now) }, s.sql["now"])
				return now.UTC(), err
			},
		}.Sample(p)
		return err
	})
	return out, err
}
