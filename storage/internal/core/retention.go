package core

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// RowKind is a category of rows that has its own retention rule.
type RowKind int

// RowKind values.
const (
	CompletedRows RowKind = iota
	DeadRows
	CancelledRows
	HistoryRows // the settlement table
	// RowKinds is the number of kinds.
	RowKinds
)

func (k RowKind) String() string {
	switch k {
	case CompletedRows:
		return "completed"
	case DeadRows:
		return "dead"
	case CancelledRows:
		return "cancelled"
	case HistoryRows:
		return "history"
	default:
		return "unknown"
	}
}

const (
	// retentionTasks is the maximum number of tasks (see retentionTask) that one Retain call runs.
	retentionTasks = 50
	// searchInterval is how often Retain searches for queues with expired rows while tasks from
	// earlier calls remain. If no tasks remain, Retain schedules a search immediately.
	searchInterval = 10 * time.Second
)

// DeletedBatch is the result of one retention transaction.
type DeletedBatch struct {
	Rows int
	More bool      // the batch reached its row or byte limit
	Last time.Time // timestamp of the batch's newest row; zero if there is none or it is not tracked
}

// Retention implements [storage.Maintenance.Retain] with functions that a backend supplies. It
// deletes expired rows, which are rows past their retention period. It takes one batch from each
// queue in turn, so that a large or failing queue does not hold up the others. Queues without
// expired rows need no statements of their own.
type Retention struct {
	Now func(context.Context) (time.Time, error)
	// Search finds the queues that have expired rows of kind k. It returns the timestamp of each
	// queue's oldest such row, by queue id. It must not write or lock.
	Search func(ctx context.Context, k RowKind) (map[int64]time.Time, error)
	// Delete removes up to limit expired rows, oldest first, starting at timestamp from. It must
	// apply the queue's current retention period and skip locked rows.
	Delete func(ctx context.Context, k RowKind, queueID int64, from time.Time, limit int) (DeletedBatch, error)

	mu       sync.Mutex
	tasks    []retentionTask // first in, first out; kept between calls
	pending  map[retentionTask]bool
	searched time.Time // database time at which searches were last scheduled
	kinds    [RowKinds]retentionState
}

// retentionTask is the deletion of one batch of a queue's expired rows. If queueID is 0, the task
// is instead a search for the queues that have expired rows.
type retentionTask struct {
	kind    RowKind
	queueID int64
}

type retentionState struct {
	// cursors maps a queue id to the timestamp at which the queue's next batch starts. A restore or
	// a clock change can add rows older than that timestamp. Such rows are deleted after the next
	// search, which resets each cursor to the queue's oldest expired row.
	cursors    map[int64]time.Time
	searchEnd  time.Time // local clock
	searchTook time.Duration
}

// Retain deletes up to p.Limit expired rows. It deletes nothing if another call is in progress.
func (r *Retention) Retain(ctx context.Context, p storage.RetainParams) (out storage.RetainResult, err error) {
	if out.Now, err = r.Now(ctx); err != nil {
		return out, err
	}

	if !r.mu.TryLock() {
		return out, nil
	}
	defer r.mu.Unlock()

	if len(r.tasks) == 0 || out.Now.Sub(r.searched).Abs() >= searchInterval {
		r.searched = out.Now
		for k := range RowKinds {
			r.schedule(retentionTask{kind: k})
		}
	}

	var errs []error
	limit := max(p.Limit, 1)
	for n := 0; n < retentionTasks && len(r.tasks) > 0 && out.Deleted < limit && ctx.Err() == nil; n++ {
		t := r.tasks[0]
		r.tasks = r.tasks[1:]
		delete(r.pending, t)

		deleted := 0
		if t.queueID == 0 {
			err = r.search(ctx, t.kind, p.SearchPause)
		} else {
			deleted, err = r.deleteBatch(ctx, t, limit-out.Deleted)
		}
		out.Deleted += deleted
		errs = append(errs, stepError(t.kind.String(), t.queueID, err))
	}

	out.More = len(r.tasks) > 0
	return out, errors.Join(errs...)
}

func (r *Retention) schedule(t retentionTask) {
	if r.pending == nil {
		r.pending = map[retentionTask]bool{}
	}
	if !r.pending[t] {
		r.pending[t] = true
		r.tasks = append(r.tasks, t)
	}
}

// search schedules a batch for each queue with expired rows. After an r.Search call that took time
// d, it does not call r.Search again for pause*d. During that time, or if r.Search fails, it uses
// the queues that it found earlier.
func (r *Retention) search(ctx context.Context, k RowKind, pause int) (err error) {
	st := &r.kinds[k]
	began := time.Now() //nolint:forbidigo // Measures a local duration.
	if began.Sub(st.searchEnd) >= time.Duration(pause)*st.searchTook {
		var found map[int64]time.Time
		if found, err = r.Search(ctx, k); err == nil {
			st.cursors = found
		}
		st.searchTook = time.Since(began)
		st.searchEnd = began.Add(st.searchTook)
	}

	for id := range st.cursors {
		r.schedule(retentionTask{k, id})
	}
	return err
}

func (r *Retention) deleteBatch(ctx context.Context, t retentionTask, limit int) (int, error) {
	cursors := r.kinds[t.kind].cursors
	from, ok := cursors[t.queueID]
	if !ok {
		return 0, nil // a later search found no expired rows in this queue
	}

	b, err := r.Delete(ctx, t.kind, t.queueID, from, limit)
	if err != nil {
		return 0, err
	}
	cursors[t.queueID] = Later(from, b.Last)

	// A batch can reach its limit and still delete nothing, if other transactions have locked the
	// idempotency keys of all its rows. In that case, skip the queue until the next search.
	if b.More && b.Rows > 0 {
		r.schedule(t)
	}
	return b.Rows, nil
}
