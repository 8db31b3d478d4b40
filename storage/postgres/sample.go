package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

type sampleReadyArgs struct {
	QueueID     int64
	MaxPriority int32
	Limit       int64
}

type callbackRefRow struct {
	Position   int64
	CreateTime time.Time
	AfterBatch string
}

// SampleQueue implements storage.Inspector.
func (s *Store) SampleQueue(ctx context.Context, p storage.SampleParams) (out storage.QueueSample, err error) {
	err = s.withConn(ctx, "sample queue", false, func(conn *pgxpool.Conn, rerun bool) (err error) {
		// postpone buffers a statement without sending it. flush sends the buffered statements in one
		// round trip.
		var (
			steps     []step
			callbacks []callbackRefRow
		)
		postpone := func(st step, f sqlrows.RowFunc) {
			st.scan = scanEach(nil, func(r pgx.Rows) error { return f(r.Scan) })
			steps = append(steps, st)
		}
		flush := func() error {
			defer func() { steps = nil }()
			return s.sendTransaction(ctx, conn, rerun, steps)
		}

		out, err = sqlrows.Sampler{
			Ready: func(maxPriority int32, f sqlrows.RowFunc) error {
				args := sampleReadyArgs{QueueID: p.QueueID, MaxPriority: maxPriority, Limit: int64(p.Rows)}
				postpone(s.sql.SampleReady.exec(args), f)
				return flush()
			},
			Delayed: func(f sqlrows.RowFunc) error {
				postpone(s.sql.SampleDelayed.exec(queueLimitArgs{QueueID: p.QueueID, Limit: int64(p.Rows)}), f)
				return nil
			},
			Keys: func(f sqlrows.RowFunc) error {
				args := queueLimitArgs{QueueID: p.QueueID, Limit: int64(p.Keys)}
				postpone(s.sql.SampleKeys.exec(args), f)
				steps = append(steps, s.sql.SampleCallbacks.all(args, &callbacks))
				return nil
			},
			Now: func() (now time.Time, err error) {
				steps = append(steps, s.sql.Now.one(none{}, &now))
				err = flush()
				return now, err
			},
		}.Sample(p)

		for _, c := range callbacks {
			ref := storage.Ref{QueueID: p.QueueID, Position: c.Position, Created: c.CreateTime.UnixMicro()}
			out.Callbacks = append(out.Callbacks, storage.SampledCallback{Ref: ref, Batch: c.AfterBatch})
		}
		return err
	})
	if err != nil {
		return out, err
	}
	if len(out.Callbacks) == 0 {
		return out, nil
	}

	return out, s.markHeld(ctx, out.Callbacks)
}

func (s *Store) markHeld(ctx context.Context, callbacks []storage.SampledCallback) error {
	var found []*batch
	args := batchReadArgs{keyNamesArgs: namedKeys(core.AwaitedBatches(callbacks)).args()}
	err := s.read(ctx, "sample queue", s.readBatches(args, &found))

	records := map[core.Key]*core.Batch{}
	for _, b := range found {
		records[b.key] = &b.Batch
	}
	core.MarkHeld(callbacks, records)
	return err
}
