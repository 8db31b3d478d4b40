package coalesce

import (
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// itemsCall is a settle or renew call, whose items of type I succeed or fail independently.
type itemsCall[I, R any] struct {
	pending []I // items without a final result, in their original order
	results []R // one per original item
	status  func(*R) *storage.ItemStatus
	now     time.Time // database time of the last statement
}

func (c *itemsCall[I, R]) pendingItems() []I { return c.pending }

// finish returns the error for the whole call, given the error of its last statement. If an earlier
// statement produced results for some items, finish marks the remaining items ItemUnknown and
// returns nil. The exception is an unknown commit outcome, which always fails the whole call so
// that the client retries it (D8).
func (c *itemsCall[I, R]) finish(err error) error {
	if err == nil || len(c.pending) == len(c.results) || errors.Is(err, storage.ErrOutcomeUnknown) {
		return err
	}

	for i := range c.results {
		if s := c.status(&c.results[i]); *s == 0 {
			*s = storage.ItemUnknown
		}
	}
	return nil
}

// distribute copies a batch's results to the calls that submitted the items. If an item was blocked
// by another transaction's lock, it gets no result and stays pending for a retry.
func distribute[I, R any](calls []*itemsCall[I, R], results []R, now time.Time) []disposition {
	var dispositions []disposition
	for n, c := range calls {
		sent := c.pending
		c.pending = nil
		c.now = now

		for i := range c.results {
			if *c.status(&c.results[i]) != 0 {
				continue
			}
			if *c.status(&results[0]) == storage.ItemLocked {
				c.pending = append(c.pending, sent[0])
				dispositions = markLocked(dispositions, len(calls), n, done)
			} else {
				c.results[i] = results[0]
			}
			sent = sent[1:]
			results = results[1:]
		}
	}
	return dispositions
}

// markLocked records that a lock blocked call i of a batch of n calls, and returns the updated
// slice. If dispositions is nil, markLocked allocates it and gives the remaining calls the
// disposition in the others argument.
func markLocked(dispositions []disposition, n, i int, others disposition) []disposition {
	if dispositions == nil {
		dispositions = slices.Repeat([]disposition{others}, n)
	}
	dispositions[i] = locked
	return dispositions
}

// concat returns the items of all calls. It does not copy if there is only one call.
func concat[C, T any](calls []C, items func(C) []T) []T {
	if len(calls) == 1 {
		return items(calls[0])
	}
	parts := make([][]T, len(calls))
	for i, c := range calls {
		parts[i] = items(c)
	}
	return slices.Concat(parts...)
}
