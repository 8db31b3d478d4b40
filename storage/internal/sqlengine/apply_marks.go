package sqlengine

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qMarkScan       statement = "mark_scan"
	qMarkScanQueues statement = "mark_scan_queues"
	qMarkLock       statement = "mark_lock"
	qMarkDelete     statement = "mark_delete"
	qFinishLock     statement = "finish_lock"
	qFinishExists   statement = "finish_exists"
	qFinishHistory  statement = "finish_history"
	qFinishComplete statement = "finish_complete"
	qFinishDead     statement = "finish_dead"
	qFinishRetry    statement = "finish_retry"
)

// mark is a settlement mark: a row of the table named "marked". A client transaction inserts one
// when it settles a message, that is, records the outcome of an attempt. ApplyMarks later applies the
// outcome and deletes the mark.
type mark struct {
	seq     int64
	queueID int64
	id      int64
	key     sql.NullInt64
}

// ApplyMarks implements storage.ClientTx. It scans the marked table, without locking, for messages
// whose outcome a client transaction has recorded. It then applies those outcomes in small
// transactions.
func (s *Store) ApplyMarks(ctx context.Context, p storage.ApplyMarksParams) (out storage.ApplyMarksResult, err error) {
	marks := core.Marks[mark]{
		List:    func(turn core.Turn[int64], limit int) ([]mark, error) { return s.scanMarks(ctx, turn, limit, &out) },
		QueueID: func(m mark) int64 { return m.queueID },
		Apply:   func(marks []mark) (int, error) { return s.applyMarks(ctx, marks, &out) },
	}
	more, err := marks.ApplyInTurns(ctx, &s.finishTurns, p.Limit)
	out.More = more
	return out, err
}

// scanMarks implements core.Marks.List, and sets out.Now.
func (s *Store) scanMarks(ctx context.Context, turn core.Turn[int64], limit int, out *storage.ApplyMarksResult) (marks []mark, err error) {
	var from int64
	if !turn.ByQueue {
		s.advanceCursor(ctx, "finish", s.markedCursor, qMarkFirst)
		from = s.markedCursor.start()
	}

	add := func(r Row) error {
		var m mark
		err := r.Scan(&m.seq, &m.queueID, &m.id, &m.key)
		marks = append(marks, m)
		return err
	}
	err = s.read(ctx, "finish: scan", func(c *session) (err error) {
		marks = nil
		if turn.ByQueue {
			err = c.each(ctx, qMarkScanQueues, args(arg("queue_id", turn.After), arg("limit", limit)), add)
		} else {
			err = c.each(ctx, qMarkScan, args(arg("from", from), arg("limit", limit)), add)
		}
		if err == nil {
			out.Now, err = c.now(ctx)
		}
		return err
	})

	if turn.ByQueue {
		return marks, err
	}

	s.markedCursor.finish(from, err)
	if err == nil && len(marks) > 0 {
		s.markedCursor.observe(marks[0].seq, marks[len(marks)-1].seq)
	}
	return marks, err
}

// applyMarks implements core.Marks.Apply.
func (s *Store) applyMarks(ctx context.Context, marks []mark, out *storage.ApplyMarksResult) (done int, _ error) {
	for chunk := range slices.Chunk(marks, clientTxRows) {
		n, err := s.finishBatch(ctx, chunk, out)
		done += n
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// finishBatch applies the outcomes that client transactions have recorded for the messages listed
// in marks. It returns the number of rows that it deleted from the marked table. If a message's
// ordering key is locked, finishBatch retries that message a few times.
func (s *Store) finishBatch(ctx context.Context, marks []mark, out *storage.ApplyMarksResult) (done int, err error) {
	for range keyRetry().Attempts(ctx) {
		var n int
		n, marks, err = s.finishOnce(ctx, marks, out)
		done += n
		if err != nil {
			return done, err
		}
		if len(marks) == 0 {
			break
		}
	}
	return done, nil
}

// markedMessage is a locked message that has a row in the marked table (see [mark]).
type markedMessage struct {
	requeued

	created time.Time
	state   storage.State
	outcome storage.Outcome
	reason  storage.DeadReason
	settled time.Time
	delay   time.Duration
}

func (m *markedMessage) ref() storage.Ref {
	return storage.Ref{QueueID: m.queueID, Position: core.PositionOf(m.id, m.keyed()), Created: m.created.UnixMicro()}
}

// finishOnce processes rows of the marked table (see [mark]) in one transaction. It returns the
// number of rows deleted, and the rows that it skipped because their messages' ordering keys were
// locked.
func (s *Store) finishOnce(ctx context.Context, marks []mark, out *storage.ApplyMarksResult) (done int, busy []mark, err error) {
	var res storage.ApplyMarksResult
	ready, err := s.change(ctx, "finish", TxShort, func(c *session) (txAction, error) {
		res = storage.ApplyMarksResult{}
		done = 0
		busy = nil

		locked, err := c.lockMarks(ctx, marks)
		if err != nil {
			return rollback, err
		}
		if len(locked) == 0 {
			return rollback, nil
		}

		var ids []int64
		for _, m := range locked {
			if m.key.Valid && !slices.Contains(ids, m.key.Int64) {
				ids = append(ids, m.key.Int64)
			}
		}
		keys, err := c.lockKeyIDs(ctx, ids, skipLocked)
		if err != nil {
			return rollback, err
		}

		var cleared []int64
		if cleared, busy, err = c.finish(ctx, locked, keys, &res); err != nil {
			return rollback, err
		}
		if len(cleared) == 0 {
			return rollback, nil
		}

		done = len(cleared)
		if err := c.execExpect(ctx, qMarkDelete, len(cleared), c.ids(cleared)); err != nil {
			return rollback, err
		}

		_, err = c.promote(ctx, keys)
		return commit, err
	})
	if err != nil {
		return 0, nil, err
	}

	out.Finished = append(out.Finished, res.Finished...)
	out.Ready = core.MergeReady(out.Ready, core.AddReady(res.Ready, res.Now, ready...))
	out.Now = core.Later(out.Now, res.Now)
	return done, busy, nil
}

// lockMarks locks the given rows of the marked table and returns those that it locked. It skips
// rows that another replica is processing.
func (c *session) lockMarks(ctx context.Context, marks []mark) ([]mark, error) {
	seqs := core.Map(marks, func(m mark) int64 { return m.seq })
	got, err := c.queryIDSet(ctx, qMarkLock, c.ids(seqs))
	return slices.DeleteFunc(slices.Clone(marks), func(m mark) bool { return !got[m.seq] }), err
}

// finish applies the outcomes that client transactions have recorded for the messages listed in
// marks (see [mark]). The cleared result holds the sequence numbers of the marks to delete,
// including marks whose message no longer exists. The busy result holds the marks whose ordering
// key this transaction could not lock. A mark whose message is locked by another transaction is in
// neither list.
func (c *session) finish(
	ctx context.Context, marks []mark, keys lockedKeys, res *storage.ApplyMarksResult,
) (cleared []int64, busy []mark, err error) {
	locked, err := c.lockMarkedMessages(ctx, marks)
	if err != nil {
		return nil, nil, err
	}

	live, err := c.liveMessages(ctx, marks)
	if err != nil {
		return nil, nil, err
	}

	if res.Now, err = c.now(ctx); err != nil {
		return nil, nil, err
	}

	var (
		completed, dead, retried, history, finished [][]any
		pending                                     []requeued
		heads                                       []deadHead
		seen                                        = make(map[int64]bool, len(marks))
	)
	for _, k := range marks {
		m, ok := locked[k.id]
		switch {
		case ok && !keys.has(m.key):
			busy = append(busy, k)
			continue
		case !ok && live[k.id]:
			continue
		}

		cleared = append(cleared, k.seq)
		if !ok || seen[k.id] || m.state != storage.StateSettling {
			continue
		}
		seen[k.id] = true

		// A newer version may have arrived after the mark. A retry and a dead letter then end alike.
		if m.replaced && m.outcome != storage.OutcomeCompleted {
			m.outcome, m.reason = core.Decide(storage.ActionRetry, core.Attempt{Replaced: true})
		}

		id := []any{m.id}
		state := core.StateAfter(m.outcome)
		switch m.outcome {
		case storage.OutcomeCompleted:
			completed = append(completed, id)
		case storage.OutcomeRetried:
			retried = append(retried, id)
			history = append(history, id)
			pending = append(pending, m.requeued)
			ready := res.Now
			if m.delay > 0 {
				ready = core.Later(m.settled.Add(m.delay), ready)
			}
			res.Ready = core.AddReady(res.Ready, ready, m.queueID)
		default:
			dead = append(dead, []any{m.id, state, m.reason})
			history = append(history, id)
			if m.outcome == storage.OutcomeDead && m.isHead() {
				heads = append(heads, deadHead{keyID: m.key.Int64, ref: m.ref()})
			}
		}

		if state != storage.StatePending {
			c.noteEnd(m.queueID, m.ties, state)
			finished = append(finished, id)
		}
		res.Finished = append(res.Finished, storage.AppliedMark{Ref: m.ref(), Outcome: m.outcome, DeadReason: m.reason})
	}

	err = c.pipeline(ctx, slices.Concat(
		c.writeSteps(qFinishHistory, history), c.writeSteps(qFinishComplete, completed), c.writeSteps(qFinishDead, dead),
		c.writeSteps(qMessageDelete, finished), c.writeSteps(qFinishRetry, retried, arg("now", c.store.engine.Values.Time(res.Now))),
	)...)
	if err == nil {
		err = c.awaitSlots(ctx, pending...)
	}
	if err != nil {
		return nil, nil, err
	}
	return cleared, busy, c.blockKeys(ctx, heads)
}

// lockMarkedMessages locks the messages listed in marks and returns them by id. It skips rows that
// another transaction has locked.
func (c *session) lockMarkedMessages(ctx context.Context, marks []mark) (map[int64]markedMessage, error) {
	rows := make([][]any, len(marks))
	for i, m := range marks {
		rows[i] = []any{m.id, m.queueID}
	}

	locked := make(map[int64]markedMessage, len(marks))
	err := c.each(ctx, qFinishLock, args(c.list(rows)), func(rows Row) error {
		var (
			m       markedMessage
			outcome sql.NullInt16
			settled sql.NullTime
			delay   sql.NullInt64
		)
		err := rows.Scan(m.after(&m.id, &m.created, &m.state, &outcome, &settled, &delay, &m.reason)...)
		m.outcome = storage.Outcome(outcome.Int16)
		m.settled = utc(settled)
		m.delay = microseconds(delay.Int64)
		locked[m.id] = m
		return err
	})

	for _, k := range marks {
		if m, ok := locked[k.id]; ok {
			m.queueID = k.queueID
			locked[k.id] = m
		}
	}
	return locked, err
}

// liveMessages returns the ids of the messages listed in marks that are still in the message table,
// including any that another transaction has locked.
func (c *session) liveMessages(ctx context.Context, marks []mark) (map[int64]bool, error) {
	ids := core.Map(marks, func(m mark) int64 { return m.id })
	return c.queryIDSet(ctx, qFinishExists, c.ids(ids))
}
