package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qSweepLast    statement = "sweep_last"
	qSweepPage    statement = "sweep_page"
	qSweepByID    statement = "sweep_by_id"
	qSweepCorrect statement = "sweep_correct"
)

// Values of the kind column of sweep_page, which says why a message was selected:
//
//   - kindOverdue: its lease has expired, but it has not been requeued yet.
//   - kindTerminal: it has no active lease and can never be claimed again.
//   - kindAhead: its ready time or lease end is too far ahead because the clock was set back.
const (
	kindOverdue = iota
	kindTerminal
	kindAhead
)

// sweepPacer returns a function to call before each transaction of a sweep. Every call except the
// first pauses for Limits.Pause.
func (s *Store) sweepPacer(ctx context.Context) func() {
	var pause time.Duration
	return func() {
		if pause > 0 {
			_ = retry.Sleep(ctx, pause) // if ctx is cancelled, the next transaction returns the error
		}
		pause = s.limits.Pause
	}
}

// sweepCandidate is a message that, when Sweep read it without a lock, appeared to be permanently
// unclaimable: cancelled, expired or out of attempts.
type sweepCandidate struct {
	ref   storage.Ref
	bytes int64
}

// Sweep implements storage.Maintenance. It scans, without locking, for messages that can never be
// claimed again. It then locks and rechecks them in batches, and moves those that still qualify to
// the dead table. Messages with ordering keys go in separate batches, which lock the keys before
// the messages (D12). Sweep skips rows and keys that another transaction has locked. Batches that
// committed before an error remain in effect.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	var (
		res   storage.SweepResult
		found []sweepCandidate
		ahead []int64
		limit = max(p.Limit, 1)
	)
	err := s.read(ctx, "sweep", func(c *session) (err error) {
		res, found = storage.SweepResult{}, nil
		if res.Now, err = c.now(ctx); err != nil {
			return err
		}
		now := arg("now", s.engine.Values.Time(res.Now))
		if len(p.Refs) > 0 {
			found, res.Next, err = c.sweepRefs(ctx, p.Refs, limit, now)
		} else {
			found, ahead, err = c.sweepPage(ctx, core.IDOf(p.After.Position), limit, now, &res)
		}
		return err
	})
	if err != nil {
		return storage.SweepResult{}, err
	}
	pace := s.sweepPacer(ctx)
	var correctErr error
	for ids := range slices.Chunk(ahead, s.limits.SweepRows) {
		pace()
		if err := s.correctTimes(ctx, ids); err != nil {
			correctErr = &storage.StepError{Step: "sweep", Err: err}
			break
		}
	}
	err = core.IsolateQueues("sweep", found, func(f sweepCandidate) int64 { return f.ref.QueueID }, func(found []sweepCandidate) error {
		for _, withKeys := range []bool{false, true} {
			group := slices.DeleteFunc(slices.Clone(found), func(f sweepCandidate) bool { return core.Keyed(f.ref) != withKeys })
			for batch := range core.Batches(group, s.limits.SweepRows, func(f *sweepCandidate) int64 { return f.bytes }) {
				pace()
				if err := s.sweep(ctx, core.Map(batch, func(f sweepCandidate) storage.Ref { return f.ref }), withKeys, &res); err != nil {
					return err
				}
			}
		}
		return nil
	})
	return res, errors.Join(correctErr, err)
}

// correctTimes corrects ready times and lease ends that were stored before the clock was set back
// (D20). It leaves locked rows for the next sweep.
func (s *Store) correctTimes(ctx context.Context, ids []int64) error {
	return s.writeBulk(ctx, "sweep: correct times", func(c *session) (txAction, error) {
		locked, now, err := c.tryLockMessages(ctx, ids)
		if err != nil || len(locked) == 0 {
			return rollback, err
		}
		_, err = c.exec(ctx, qSweepCorrect, c.ids(slices.Sorted(maps.Keys(locked))), arg("now", s.engine.Values.Time(now)))
		return commit, err
	})
}

// sweep rechecks the messages in refs in one transaction. If a message can never be claimed again,
// sweep moves it to the dead table and counts it in res.
func (s *Store) sweep(ctx context.Context, refs []storage.Ref, withKeys bool, res *storage.SweepResult) error {
	var (
		ended []storage.SweptMessage
		ready []int64
	)
	err := s.writeBulk(ctx, "sweep", func(c *session) (txAction, error) {
		ended, ready = nil, nil
		var keys lockedKeys
		var err error
		if withKeys {
			if keys, err = c.lockKeys(ctx, refs, skipLocked); err != nil {
				return rollback, err
			}
		}
		if ended, err = c.terminate(ctx, refs, false, keys); err != nil || len(ended) == 0 {
			return rollback, err
		}
		if withKeys {
			ready, _, err = c.promote(ctx, keys)
		}
		return commit, err
	})
	if err != nil {
		return err
	}
	res.Ready = core.Union(res.Ready, ready...)
	core.AddSwept(res, ended)
	return nil
}

// sweepPage scans up to limit messages of all queues in id order and returns those that appear to
// be cancelled, expired or out of attempts. It also records in res.Overdue the queues that have
// claimable messages with expired leases. The ahead result lists the ids of the messages whose
// stored times are too far in the future because the clock was set back.
func (c *session) sweepPage(
	ctx context.Context, after int64, limit int, now Arg, res *storage.SweepResult,
) (found []sweepCandidate, ahead []int64, err error) {
	last := int64(math.MaxInt64)
	err = c.one(ctx, qSweepLast, args(arg("after", after), arg("rows", int64(limit-1))), &res.Next.QueueID, &last)
	switch {
	case err == nil:
		res.Next.Position = core.PositionOf(last, false)
	case !errors.Is(err, sql.ErrNoRows):
		return nil, nil, err
	}
	list := args(arg("after", after), arg("last", last), now)
	err = c.each(ctx, qSweepPage, list, func(rows Row) error {
		var (
			f     sweepCandidate
			id    int64
			key   sql.NullInt64
			ready time.Time
			kind  int64
		)
		err := rows.Scan(&id, &f.ref.QueueID, &key, &f.bytes, &ready, &kind)
		f.ref.Position = core.PositionOf(id, key.Valid)
		switch kind {
		case kindTerminal:
			found = append(found, f)
		case kindAhead:
			ahead = append(ahead, id)
		case kindOverdue:
			res.Overdue = core.AddReady(res.Overdue, ready.UTC(), f.ref.QueueID)
		}
		return err
	})
	return found, ahead, err
}

// sweepRefs checks up to limit of the given messages and returns those that appear to be cancelled,
// expired or out of attempts.
func (c *session) sweepRefs(ctx context.Context, refs []storage.Ref, limit int, now Arg) (found []sweepCandidate, next storage.Ref, err error) {
	if len(refs) > limit {
		refs = refs[:limit]
		next = refs[limit-1]
	}
	rows := make([][]any, len(refs))
	for i, ref := range refs {
		rows[i] = []any{core.IDOf(ref.Position), ref.QueueID}
	}
	found, err = c.querySweepCandidates(ctx, qSweepByID, args(c.list(rows), now))
	// The query matches only the id and queue, but a Ref also encodes whether the message has an
	// ordering key. Drop the rows that match no Ref in full, then remove duplicates.
	found = slices.DeleteFunc(found, func(f sweepCandidate) bool {
		return !slices.ContainsFunc(refs, func(r storage.Ref) bool { return core.CompareRefs(r, f.ref) == 0 })
	})
	slices.SortFunc(found, func(a, b sweepCandidate) int { return core.CompareRefs(a.ref, b.ref) })
	return slices.Compact(found), next, err
}

func (c *session) querySweepCandidates(ctx context.Context, q statement, params []Arg) ([]sweepCandidate, error) {
	var found []sweepCandidate
	err := c.each(ctx, q, params, func(rows Row) error {
		var (
			f   sweepCandidate
			id  int64
			key sql.NullInt64
		)
		err := rows.Scan(&id, &f.ref.QueueID, &key, &f.bytes)
		f.ref.Position = core.PositionOf(id, key.Valid)
		found = append(found, f)
		return err
	})
	return found, err
}
