package core

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/queuebox/queuebox/storage"
)

// Turn selects a page of a table that holds rows of all queues. Q identifies a queue. The zero
// value selects the oldest rows, whatever their queues.
type Turn[Q cmp.Ordered] struct {
	// ByQueue selects the rows of the queues that sort after After, by queue and then oldest first.
	ByQueue bool
	After   Q
}

// Turns remembers between the calls of a job which page comes next (E12).
//
// While all waiting rows fit in one page, a job reads only the oldest rows. A full page starts a
// round, in which each queue gets at most one page. A queue therefore waits for one page of each
// other queue, however many rows they have and whether or not those can be processed.
type Turns[Q cmp.Ordered] struct {
	next atomic.Pointer[Turn[Q]]
}

// line describes a table whose rows R a job processes in turns.
type line[Q cmp.Ordered, R any] struct {
	// limit is the size of a full page.
	limit int
	list  func(Turn[Q]) ([]R, error)
	queue func(R) Q
	// process reports whether it removed any row from the line. If crowded is set, the rows belong
	// to one queue, which may have more. After a [storage.StepError], the other queues continue.
	process func(rows []R, crowded bool) (progress bool, err error)
}

// serve processes pages until one makes progress, or until every queue has had its turn. It reports
// whether it made progress, and whether there may be rows that the last page did not include.
func (l line[Q, R]) serve(ctx context.Context, turns *Turns[Q]) (progress, unread bool, _ error) {
	var (
		turn Turn[Q]
		errs []error
	)
	if saved := turns.next.Load(); saved != nil {
		turn = *saved
	}

	for fromStart := false; ; {
		fromStart = fromStart || !turn.ByQueue
		rows, err := l.list(turn)
		if err != nil {
			turns.next.Store(nil)
			return false, true, errors.Join(append(errs, err)...)
		}

		next := Turn[Q]{ByQueue: len(rows) >= l.limit}
		if turn.ByQueue && next.ByQueue {
			rows, next.After = trimPage(rows, l.queue)
		}
		turns.next.Store(&next) // first, so that a page that times out loses its turn

		progress, err = l.process(rows, turn.ByQueue && len(rows) >= l.limit)
		errs = append(errs, err)
		allHadTurn := fromStart && !next.ByQueue
		if progress || allHadTurn || stopsJob(err) || ctx.Err() != nil {
			return progress, turn.ByQueue || next.ByQueue, errors.Join(errs...)
		}
		turn = next
	}
}

// trimPage takes a full page that was listed in the order of name. The limit may have cut the rows
// of the last name short, so trimPage leaves them for the next page, unless they fill this one. It
// returns the remaining rows and their last name.
func trimPage[R any, N cmp.Ordered](rows []R, name func(R) N) (kept []R, last N) {
	last = slices.Max(Map(rows, name))
	_, kept = partition(rows, func(r R) bool { return name(r) == last })
	if len(kept) == 0 {
		return rows, last
	}
	return kept, slices.Max(Map(kept, name))
}

// stopsJob reports whether err is a failure that is not confined to some queues.
func stopsJob(err error) bool {
	_, confined := errors.AsType[*storage.StepError](err)
	return err != nil && !confined
}

// Marks holds the operations of a backend from which [Marks.ApplyInTurns] is built. M is a settlement
// mark.
type Marks[M any] struct {
	// List returns up to limit committed marks. It must not wait for a lock.
	List    func(turn Turn[int64], limit int) ([]M, error)
	QueueID func(M) int64
	// Apply applies marks, skipping locked ones, and returns how many it removed even if it fails.
	Apply func([]M) (int, error)
}

// ApplyInTurns implements [storage.ClientTx.ApplyMarks], and returns the value of ApplyMarksResult.More.
func (m Marks[M]) ApplyInTurns(ctx context.Context, turns *Turns[int64], limit int) (more bool, err error) {
	limit = max(limit, 1)
	l := line[int64, M]{
		limit: limit,
		list:  func(turn Turn[int64]) ([]M, error) { return m.List(turn, limit) },
		queue: m.QueueID,
		process: func(marks []M, _ bool) (progress bool, err error) {
			if len(marks) == 0 {
				return false, nil
			}
			err = IsolateQueues("finish", marks, m.QueueID, func(marks []M) error {
				n, err := m.Apply(marks)
				progress = progress || n > 0
				return err
			})
			return progress, err
		},
	}

	progress, unread, err := l.serve(ctx, turns)
	return progress && unread && !stopsJob(err), err
}
