package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

type countQueueArgs struct {
	QueueID, CompletedLimit, DeadLimit, IncomingLimit int64
	FromXID                                           string
}

type countQueueRow struct {
	Completed, Dead, Incoming int64
	OldestIncoming, Now       time.Time
}

type countPageArgs struct{ QueueID, Limit int64 }

type countReadyArgs struct {
	countPageArgs

	MaxPriority int32
}

type countExtentArgs struct {
	QueueID int64
	Table   string
}

type countSampleArgs struct {
	QueueID    int64
	Lists, IDs []int64
}

type countSampleRow struct {
	core.Tally

	List int64
}

type countFinishedSampleRow struct{ List, Completed, Dead int64 }

// QueueStats implements storage.Inspector. A small queue without blocked messages takes one round trip.
func (s *Store) QueueStats(ctx context.Context, queueID int64, o storage.CountOptions) (storage.QueueStats, error) {
	var (
		first core.FirstPages
		queue countQueueRow
		found bool
	)
	c := counter{store: s, queueID: queueID}
	limit := o.RowLimit()
	args := c.queueArgs()
	args.DeadLimit = limit
	args.IncomingLimit = limit
	if o.Completed {
		args.CompletedLimit = limit
	}

	err := c.read(ctx, s.sql.CountQueue.optional(args, &queue, &found), s.sql.CountLive.one(countPageArgs{queueID, limit}, &first.Live))
	if err != nil {
		return storage.QueueStats{}, err
	}
	if !found {
		return storage.QueueStats{}, fmt.Errorf("postgres: queue stats: %w", storage.ErrQueueNotFound)
	}

	first.Completed = finishedPage(queue.Completed, 0)
	first.Dead = finishedPage(0, queue.Dead)
	st, err := core.Count(ctx, c, &first, limit)
	if err == nil && st.Blocked > 0 {
		var keys []storage.BlockedKey
		sample := s.sql.SampleKeys.exec(queueLimitArgs{QueueID: queueID, Limit: limit})
		sample.scan = scanEach(nil, func(r pgx.Rows) error { return sqlrows.AddBlockedKey(&keys, queueID, r.Scan) })
		err = c.read(ctx, sample)
		st.OldestBehind = core.OldestBehind(keys, queue.Now)
	}

	st.Incoming = queue.Incoming
	st.OldestIncoming = queue.OldestIncoming
	st.AsOf = queue.Now
	return st, err
}

func finishedPage(completed, dead int64) core.Page {
	return core.Page{Tally: core.Tally{Completed: completed, Dead: dead}, Scanned: completed + dead}
}

// counter implements core.Counter. An id is a quarter of a position.
type counter struct {
	store   *Store
	queueID int64
}

func (c counter) read(ctx context.Context, steps ...step) error {
	return c.store.read(ctx, "queue stats", steps...)
}

// queueArgs returns arguments with which count_queue counts nothing.
func (c counter) queueArgs() countQueueArgs {
	return countQueueArgs{QueueID: c.queueID, FromXID: c.store.incomingCursor.scanStart(c.store.generation.Load())}
}

func (c counter) Page(ctx context.Context, part core.Part, maxPriority int32, limit int64) (page core.Page, err error) {
	s := c.store
	args := countPageArgs{QueueID: c.queueID, Limit: limit}
	switch part {
	case core.PartLive:
		err = c.read(ctx, s.sql.CountLive.one(args, &page))
	case core.PartReady:
		err = c.read(ctx, s.sql.CountReady.one(countReadyArgs{args, maxPriority}, &page))
	case core.PartDelayed:
		err = c.read(ctx, s.sql.CountDelayed.one(args, &page))
		page.NextPriority = core.NoPriority
	case core.PartParked:
		err = c.read(ctx, s.sql.CountParked.one(args, &page))
		page.NextPriority = core.NoPriority
	default:
		return c.finished(ctx, part, limit)
	}
	return page, err
}

func (c counter) finished(ctx context.Context, table core.Part, limit int64) (core.Page, error) {
	var (
		row   countQueueRow
		found bool
	)
	args := c.queueArgs()
	if table == core.PartCompleted {
		args.CompletedLimit = limit
	} else {
		args.DeadLimit = limit
	}
	err := c.read(ctx, c.store.sql.CountQueue.optional(args, &row, &found))
	return finishedPage(row.Completed, row.Dead), err
}

func (c counter) Extent(ctx context.Context, table core.Part) (extent core.Extent, err error) {
	names := map[core.Part]string{core.PartLive: "message", core.PartCompleted: "completed", core.PartDead: "dead"}
	var found bool
	err = c.read(ctx, c.store.sql.CountExtent.optional(countExtentArgs{QueueID: c.queueID, Table: names[table]}, &extent, &found))
	return extent, err
}

func (c counter) Sample(ctx context.Context, table core.Part, ids [][]int64) ([]core.Tally, error) {
	s := c.store
	args := countSampleArgs{QueueID: c.queueID}
	for i, list := range ids {
		for _, id := range list {
			args.Lists = append(args.Lists, int64(i))
			args.IDs = append(args.IDs, id)
		}
	}

	found := make([]core.Tally, len(ids))
	live := func(r *countSampleRow) error {
		found[r.List] = r.Tally
		return nil
	}
	finished := func(r *countFinishedSampleRow) error {
		found[r.List] = core.Tally{Completed: r.Completed, Dead: r.Dead}
		return nil
	}

	var sample step
	switch table {
	case core.PartCompleted:
		sample = s.sql.CountSampleCompleted.each(args, nil, finished)
	case core.PartDead:
		sample = s.sql.CountSampleDead.each(args, nil, finished)
	default:
		sample = s.sql.CountSampleLive.each(args, nil, live)
	}
	err := c.read(ctx, sample)
	return found, err
}
