package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// mark is a row of the "marked" table. It identifies a message that a client transaction has
// settled.
type mark struct {
	XID                    string
	Seq, QueueID, Position int64
}

func (m mark) ref() storage.Ref { return storage.Ref{QueueID: m.QueueID, Position: m.Position} }

func markIDs(marks []mark) rowIDsArgs {
	return rowIDsArgs{
		XIDs: core.Map(marks, func(m mark) string { return m.XID }),
		Seqs: core.Map(marks, func(m mark) int64 { return m.Seq }),
	}
}

// ApplyMarks implements storage.ClientTx. A client transaction that completes, retries or dead-letters
// a message records the outcome in the message's row and lists the message in the "marked" table.
// ApplyMarks scans that table without locking, then locks its rows and applies the outcomes in batches.
func (s *Store) ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (out storage.ApplyMarksResult, err error) {
	marks := core.Marks[mark]{
		List:    func(turn core.Turn[int64], limit int) ([]mark, error) { return s.scanMarks(ctx, turn, limit, &out) },
		QueueID: func(m mark) int64 { return m.QueueID },
		Apply:   func(marks []mark) (int, error) { return s.applyMarks(ctx, marks, &out) },
	}
	more, err := marks.ApplyInTurns(ctx, &s.finishTurns, p.Limit)
	out.More = more
	return out, err
}

// applyMarks implements core.Marks.Apply.
func (s *Store) applyMarks(ctx context.Context, marks []mark, out *storage.ApplyMarksResult) (done int, _ error) {
	for chunk := range slices.Chunk(marks, clientTxRows) {
		n, err := s.finishOnce(ctx, chunk, false, out)
		if hasCode(err, codeLockNotAvailable) {
			// An ordering key is locked. Retry, skipping the messages of locked keys.
			n, err = s.finishOnce(ctx, chunk, true, out)
		}
		if hasCode(err, codeLockNotAvailable) {
			// A group or a batch is locked. Leave their messages to a later call.
			n, err = s.finishOnce(ctx, slices.DeleteFunc(slices.Clone(chunk), func(m mark) bool { return isCounted(m.ref()) }), true, out)
		}

		done += n
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

type markScanRow struct {
	Now     time.Time
	NextXID string // where the next scan starts
	mark           // zero if there is none
}

// scanMarks returns up to limit committed rows of the "marked" table, each of which identifies a
// message that a client transaction has settled.
func (s *Store) scanMarks(ctx context.Context, turn core.Turn[int64], limit int, out *storage.ApplyMarksResult) (marks []mark, err error) {
	args := xidScanArgs{FromXID: s.markedCursor.scanStart(s.generation.Load()), Limit: int64(limit)}
	if turn.ByQueue {
		scan := s.sql.MarkScanQueues.all(queueScanArgs[int64]{xidScanArgs: args, After: turn.After}, &marks)
		err = s.read(ctx, "finish: scan", scan)
		return marks, err
	}

	var next string
	reset := func() { marks = marks[:0] }
	err = s.read(ctx, "finish: scan", s.sql.MarkScan.each(args, reset, func(row *markScanRow) error {
		out.Now = row.Now
		next = row.NextXID
		if row.XID != "" {
			marks = append(marks, row.mark)
		}
		return nil
	}))
	if err != nil {
		s.markedCursor.reset()
		return nil, err
	}

	s.markedCursor.set(next)
	return marks, nil
}

type finishArgs struct {
	rowIDsArgs
	refsArgs
}

// finishRow is a row of "finish": a summary that every row repeats, and at most one message.
type finishRow struct {
	Now     time.Time
	Cleared int

	QueueID, Position int64 // 0 if the row holds no message
	CreateTime        time.Time
	Decided           storage.Outcome
	Reason            storage.DeadReason
	ReadyTime         time.Time // zero unless the message is retried
}

// finishOnce applies, in one transaction, the settlements that marks identifies, and returns how
// many it applied. It skips the rows of the "marked" table that it cannot lock. If skipLocked is
// set, it also skips messages whose ordering key is locked, instead of waiting for the key.
func (s *Store) finishOnce(ctx context.Context, marks []mark, skipLocked bool, out *storage.ApplyMarksResult) (done int, err error) {
	var (
		taken []mark
		rows  []finishRow
	)
	lock := s.sql.MarkLock.all(markIDs(marks), &taken)
	t, err := s.change(ctx, "finish", func(t *transaction) []step {
		return []step{lock.andThen(func() []step {
			rows = nil
			if len(taken) == 0 {
				return rollback()
			}
			refs := core.Map(taken, mark.ref)
			finish := s.sql.Finish.all(finishArgs{rowIDsArgs: markIDs(taken), refsArgs: newRefsArgs(refs)}, &rows)
			if skipLocked {
				return t.withFreeKeys(refs, clientKeyTimeout, finish)
			}
			return t.withKeys(refs, clientKeyTimeout, finish)
		})}
	})
	if err != nil {
		return 0, err
	}

	var ready []storage.QueueReady
	for _, row := range rows {
		out.Now = row.Now
		done = row.Cleared
		if row.QueueID == 0 {
			continue
		}
		out.Finished = append(out.Finished, storage.AppliedMark{
			Ref:        storage.Ref{QueueID: row.QueueID, Position: row.Position, Created: row.CreateTime.UnixMicro()},
			Outcome:    row.Decided,
			DeadReason: row.Reason,
		})
		if !row.ReadyTime.IsZero() {
			ready = append(ready, storage.QueueReady{QueueID: row.QueueID, ReadyTime: row.ReadyTime})
		}
	}

	out.Ready = core.AddReady(core.MergeReady(out.Ready, ready), out.Now, t.ready...)
	return done, nil
}
