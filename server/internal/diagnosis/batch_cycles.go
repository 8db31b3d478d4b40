package diagnosis

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/queuebox/queuebox/storage"
)

// A diagnosis reads the callbacks of at most checkedOuterBatches batches in its search for cycles.
const checkedOuterBatches = 50

// nesting maps a batch to the batches of which its waiting callbacks are members.
type nesting map[storage.BatchRef][]storage.BatchRef

// findCycle follows the callbacks outward from the batch joined, of which a callback of inner is a
// member. If they lead back to inner, it returns the quoted keys of the batches on the way. An enqueue
// cannot refuse such a cycle without locking all of its batches.
func (dg *Diagnoser) findCycle(ctx context.Context, inner, joined storage.BatchRef, known nesting) ([]string, error) {
	if joined.Key == "" {
		return nil, nil
	}
	paths := map[storage.BatchRef][]string{joined: {strconv.Quote(joined.Key)}}
	for work := []storage.BatchRef{joined}; len(work) > 0; work = work[1:] {
		outer, err := dg.outerBatches(ctx, work[0], known)
		if err != nil {
			return nil, err
		}
		path := paths[work[0]]
		for _, next := range outer {
			if next == inner {
				return path, nil
			}
			if paths[next] == nil {
				paths[next] = append(slices.Clip(path), strconv.Quote(next.Key))
				work = append(work, next)
			}
		}
	}
	return nil, nil
}

// outerBatches returns the batches of which the waiting callbacks of ref are members, and adds them to
// known.
func (dg *Diagnoser) outerBatches(ctx context.Context, ref storage.BatchRef, known nesting) ([]storage.BatchRef, error) {
	if outer, ok := known[ref]; ok || len(known) >= checkedOuterBatches {
		return outer, nil
	}

	known[ref] = nil
	b, err := dg.broker.ReadBatch(ctx, ref)
	if errors.Is(err, storage.ErrBatchNotFound) {
		return nil, nil
	}
	if err != nil || b.Callbacks == 0 {
		return nil, err
	}

	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	page, err := dg.db.ListMessages(call, storage.ListMessagesParams{
		QueueID:     ref.QueueID,
		Statuses:    []storage.Status{storage.StatusBlocked},
		AfterBatch:  ref.Key,
		After:       b.Queues[ref.QueueID] - 1,
		OldestFirst: true,
		Limit:       int(min(b.Callbacks, checkedCallbacks)),
		Bounded:     true,
	})

	for i := range page.Messages {
		if flow := page.Messages[i].Flow; flow.Waits() && flow.Batch.Key != "" {
			known[ref] = append(known[ref], flow.Batch)
		}
	}
	return known[ref], err
}
