package sqlengine

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qSweepQueues statement = "sweep_queues"
	qSweepPage   statement = "sweep_page"
	qSweepByID   statement = "sweep_by_id"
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

// Sweep implements storage.Maintenance. It looks up, without locking, messages that can never be
// claimed again. It then locks and rechecks them in batches, and moves those that still qualify to
// the dead table. Messages with ordering keys go in separate batches, which lock the keys before
// the messages. Sweep skips rows and keys that another transaction has locked. Batches that
// committed before an error remain in effect.
func (s *Store) Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	var (
		res   storage.SweepResult
		found []sweepCandidate
	)
	err := s.read(ctx, "sweep", func(c *session) (err error) {
		res = storage.SweepResult{}
		found = nil
		if res.Now, err = c.now(ctx); err != nil {
			return err
		}

		now := arg("now", s.engine.Values.Time(res.Now))
		refs := p.Refs[:min(len(p.Refs), max(p.Limit, 1))]
		if len(refs) == 0 {
			refs, res.Next, err = c.findDue(ctx, p, now)
		}
		if err == nil && len(refs) > 0 {
			found, err = c.sweepCandidates(ctx, refs, now)
		}
		return err
	})
	if err != nil {
		return storage.SweepResult{}, err
	}

	pace := s.sweepPacer(ctx)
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
	return res, err
}

// sweep rechecks the messages in refs in one transaction. If a message can never be claimed again,
// sweep moves it to the dead table and counts it in res.
func (s *Store) sweep(ctx context.Context, refs []storage.Ref, withKeys bool, res *storage.SweepResult) error {
	var ended []storage.SweptMessage
	ready, err := s.change(ctx, "sweep", TxBulk, func(c *session) (txAction, error) {
		ended = nil
		var keys lockedKeys
		var err error
		if withKeys {
			if keys, err = c.lockKeys(ctx, refs, skipLocked); err != nil {
				return rollback, err
			}
		}

		if ended, err = c.terminate(ctx, refs, false, keys); err != nil {
			return rollback, err
		}
		if len(ended) == 0 {
			return rollback, nil
		}

		_, err = c.promote(ctx, keys)
		return commit, err
	})
	if err != nil {
		return err
	}

	res.Ready = core.Union(res.Ready, ready...)
	core.AddSwept(res, ended)
	return nil
}

// findDue returns the messages whose turn it is, and the value of SweepResult.Next.
func (c *session) findDue(ctx context.Context, p storage.SweepParams, now Arg) ([]storage.Ref, []storage.SweepCursor, error) {
	var found []storage.SweepCursor
	err := c.each(ctx, qSweepQueues, args(now), func(rows Row) error {
		var first storage.SweepCursor
		err := rows.Scan(&first.Ref.QueueID, &first.Time)
		found = append(found, first)
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	return core.SweepTurn(p, found, func(cursors []storage.SweepCursor, limit int) (due []storage.SweepCursor, _ error) {
		for _, after := range cursors {
			page, err := c.sweepPage(ctx, after, limit, now)
			if err != nil {
				return nil, err
			}
			due = append(due, page...)
		}
		return due, nil
	})
}

// sweepPage returns up to limit due messages of the cursor's queue.
func (c *session) sweepPage(ctx context.Context, after storage.SweepCursor, limit int, now Arg) (due []storage.SweepCursor, err error) {
	list := args(
		arg("queue_id", after.Ref.QueueID),
		arg("after_time", c.store.engine.Values.Time(after.Time)),
		arg("after", core.IDOf(after.Ref.Position)),
		arg("limit", int64(limit)),
		now,
	)

	err = c.each(ctx, qSweepPage, list, func(rows Row) error {
		var (
			id    int64
			keyed bool
			at    time.Time
		)
		err := rows.Scan(&id, &keyed, &at)
		ref := storage.Ref{QueueID: after.Ref.QueueID, Position: core.PositionOf(id, keyed)}
		due = append(due, storage.SweepCursor{Ref: ref, Time: at})
		return err
	})
	return due, err
}

// sweepCandidates returns those of the messages that appear to be cancelled, expired or out of
// attempts.
func (c *session) sweepCandidates(ctx context.Context, refs []storage.Ref, now Arg) (found []sweepCandidate, err error) {
	rows := make([][]any, len(refs))
	wanted := make(map[storage.Ref]bool, len(refs))
	for i, ref := range refs {
		rows[i] = []any{core.IDOf(ref.Position), ref.QueueID}
		wanted[storage.Ref{QueueID: ref.QueueID, Position: ref.Position}] = true
	}

	err = c.each(ctx, qSweepByID, args(c.list(rows), now), func(rows Row) error {
		var (
			f     sweepCandidate
			id    int64
			keyed bool
		)
		err := rows.Scan(&id, &f.ref.QueueID, &keyed, &f.bytes)
		f.ref.Position = core.PositionOf(id, keyed)
		// The query matches only the id and queue, but a Ref also encodes whether the message is
		// keyed. Each Ref counts once.
		if wanted[f.ref] {
			delete(wanted, f.ref)
			found = append(found, f)
		}
		return err
	})

	slices.SortFunc(found, func(a, b sweepCandidate) int { return core.CompareRefs(a.ref, b.ref) })
	return found, err
}
