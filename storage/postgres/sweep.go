package postgres

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// sweepRows and sweepBytes limit the rows and payload bytes that one sweep statement moves to the
// dead table, so that the statement does not hold its row locks for long.
const (
	sweepRows  = 500
	sweepBytes = 4 << 20
)

// sweepLockTimeout limits how long maintenance waits for a group or a batch.
const sweepLockTimeout = 250 * time.Millisecond

// Sweep implements storage.Maintenance. If no message is due, it runs one statement.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (res storage.SweepResult, err error) {
	refs := slices.Clone(p.Refs[:min(len(p.Refs), max(p.Limit, 1))])
	if len(refs) == 0 {
		found, err := s.sweepQueues(ctx, p.After, &res)
		if err != nil {
			return res, err
		}

		refs, res.Next, err = core.SweepTurn(p, found, func(after []storage.SweepCursor, limit int) ([]storage.SweepCursor, error) {
			return s.sweepPage(ctx, after, limit)
		})
		if err != nil {
			return res, err
		}
	}

	err = s.sweepListed(ctx, refs, &res)
	return res, err
}

type sweepQueuesArgs struct {
	Known    []int64
	WindowUS *int64
	// CheckKeys asks whether SweepKeys has nothing to do.
	CheckKeys bool
	// Where ingest_scan and mark_scan would start, to ask whether they would find no row. If either is
	// nil, the tables are not read.
	IncomingXID, MarkedXID *string
}

type sweepQueuesRow struct {
	Now                time.Time
	QueueIDs           []int64
	Times              []time.Time
	TookUS             int64
	NoKeys, NoClientTx bool
}

// sweepQueues returns a cursor for each queue that has due messages and no cursor in known. It
// sets the fields of res that do not depend on those messages.
func (s *Store) sweepQueues(ctx context.Context, known []storage.SweepCursor, res *storage.SweepResult) ([]storage.SweepCursor, error) {
	g := s.generation.Load()
	search := s.sweepWindow.begin()
	args := sweepQueuesArgs{
		Known:    core.SweptQueues(known),
		WindowUS: search.windowUS,
		// If SweepKeys skips ranges of deleted keys, reading them here would be slow.
		CheckKeys:   s.emptyKeys.toScan(storage.Ref{})[0] == indexRange{successor(storage.Ref{}), maxRef},
		IncomingXID: s.incomingCursor.peek(g),
		MarkedXID:   s.markedCursor.peek(g),
	}

	var row sweepQueuesRow
	err := s.read(ctx, "sweep", s.sql.SweepQueues.one(args, &row))
	s.sweepWindow.end(ctx, search, us(row.TookUS), err)
	if err != nil {
		return nil, err
	}

	res.Now = row.Now
	res.NoKeys = row.NoKeys
	res.NoClientTx = row.NoClientTx
	found := make([]storage.SweepCursor, len(row.QueueIDs))
	for i, id := range row.QueueIDs {
		found[i] = storage.SweepCursor{Ref: storage.Ref{QueueID: id}, Time: row.Times[i]}
	}
	return found, nil
}

type sweepPageArgs struct {
	refsArgs
	Times []time.Time
	Limit int64
}

type sweepPageRow struct {
	QueueID, Position int64
	SweepTime         time.Time
}

// sweepPage implements core.ReadDue.
func (s *Store) sweepPage(ctx context.Context, after []storage.SweepCursor, limit int) ([]storage.SweepCursor, error) {
	args := sweepPageArgs{Limit: int64(limit)}
	for _, c := range after {
		args.add(c.Ref.QueueID, c.Ref.Position)
		args.Times = append(args.Times, c.Time)
	}

	var rows []sweepPageRow
	err := s.read(ctx, "sweep", s.sql.SweepPage.all(args, &rows))
	return core.Map(rows, func(r sweepPageRow) storage.SweepCursor {
		return storage.SweepCursor{Ref: storage.Ref{QueueID: r.QueueID, Position: r.Position}, Time: r.SweepTime}
	}), err
}

// sweepListed moves the undeliverable messages among refs to the dead table. Keyed
// messages are moved in separate transactions, in batches of sweepRows.
func (s *Store) sweepListed(ctx context.Context, refs []storage.Ref, sum *storage.SweepResult) error {
	if len(refs) == 0 {
		return nil
	}

	slices.SortFunc(refs, core.CompareRefs)
	return core.IsolateQueues("sweep", refs, func(r storage.Ref) int64 { return r.QueueID }, func(refs []storage.Ref) error {
		keyed, err := s.sweepRefs(ctx, refs, false, sum)
		if err != nil {
			return err
		}

		slices.SortFunc(keyed, core.CompareRefs)
		for batch := range slices.Chunk(keyed, sweepRows) {
			_, err := s.sweepRefs(ctx, batch, true, sum)
			if errors.Is(err, storage.ErrLocked) {
				// A group or a batch is locked. Leave their messages to a later call.
				_, err = s.sweepRefs(ctx, slices.DeleteFunc(batch, isCounted), true, sum)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// sweepRefs moves the undeliverable messages among refs, which must be sorted, to the dead table
// and adds the counts to sum. If ordered is true, it locks ordering keys and moves the keyed
// messages. Otherwise it moves the messages that are not keyed, and returns the keyed ones that are
// undeliverable.
func (s *Store) sweepRefs(ctx context.Context, refs []storage.Ref, ordered bool, sum *storage.SweepResult) (keyed []storage.Ref, err error) {
	for {
		var row sweepRow
		args := sweepArgs{refsArgs: newRefsArgs(refs), MaxRows: sweepRows, MaxBytes: sweepBytes, Ordered: ordered}
		t, err := s.change(ctx, "sweep", func(t *transaction) []step {
			if ordered {
				return t.withFreeKeys(refs, sweepLockTimeout, s.sql.Sweep.one(args, &row))
			}
			return []step{s.sql.Sweep.one(args, &row)}
		})
		if err != nil {
			return nil, err
		}

		core.AddSwept(sum, row.swept())
		sum.Ready = core.Union(sum.Ready, t.ready...)
		sum.Now = row.Now
		for i, id := range row.LeftQueueIDs {
			keyed = append(keyed, storage.Ref{QueueID: id, Position: row.LeftPositions[i]})
		}
		if row.ResumeQueueID == 0 {
			return keyed, nil
		}

		// The statement stopped at a limit. The next one covers the messages after the last that it
		// reached, so drop those from keyed to avoid listing them twice.
		last := storage.Ref{QueueID: row.ResumeQueueID, Position: row.ResumePosition}
		keyed = slices.DeleteFunc(keyed, func(r storage.Ref) bool { return core.CompareRefs(r, last) > 0 })
		refs = slices.DeleteFunc(slices.Clone(refs), func(r storage.Ref) bool { return core.CompareRefs(r, last) <= 0 })
	}
}

type sweepArgs struct {
	refsArgs
	// The limits on what is moved, so that rows are locked only briefly.
	MaxRows, MaxBytes int64
	// Ordered moves the keyed messages instead of the others.
	Ordered bool
}

type sweepRow struct {
	Now time.Time
	// The messages that were moved.
	QueueIDs, Positions []int64
	CreateTimes         []time.Time
	Reasons             []int16
	Claimed, Requeued   []bool
	Workers             []string
	// The undeliverable messages that were not moved because they are keyed.
	LeftQueueIDs, LeftPositions []int64
	// The message after which the statement stopped at a limit, or zero.
	ResumeQueueID, ResumePosition int64
}

func (r *sweepRow) swept() []storage.SweptMessage {
	swept := make([]storage.SweptMessage, len(r.QueueIDs))
	for i, id := range r.QueueIDs {
		swept[i] = storage.SweptMessage{
			Ref:          storage.Ref{QueueID: id, Position: r.Positions[i], Created: r.CreateTimes[i].UnixMicro()},
			DeadReason:   storage.DeadReason(r.Reasons[i]),
			Requeued:     r.Requeued[i],
			LeaseExpired: r.Claimed[i],
			WorkerID:     r.Workers[i],
		}
	}
	return swept
}
