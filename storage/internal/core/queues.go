package core

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// NewQueueID returns a random id from 1 to [storage.MaxQueueID]. Ids are random because a
// restore or failover can reset a counter to an earlier value, causing ids to be reused.
func NewQueueID() int64 {
	return 1 + rand.Int64N(storage.MaxQueueID) //nolint:gosec // An id is not a secret.
}

const (
	// TombstonePage is the maximum number of deleted queues that one ClearDeleted call visits.
	TombstonePage = 100
	// tombstoneTTL is the minimum time for which a deleted queue's Tombstone is kept. A settlement
	// or redrive that overlaps the deletion can still write rows for the queue, and a later
	// ClearDeleted call needs the Tombstone to find them.
	tombstoneTTL = 2 * time.Minute
)

// Tombstone records a deleted queue whose rows may still need to be removed. The SQL backends store
// it in the deleted_queue table.
type Tombstone struct {
	QueueID int64
	// Now is the database time at which the row was read.
	DeleteTime, Now time.Time
}

// Clearing remembers which deleted queue was served last, so that they take turns.
type Clearing struct{ last atomic.Int64 }

// ClearDeleted implements [storage.Maintenance]. The clearRows function removes one batch of a
// queue's rows and reports whether it found any. The drop function removes the tombstone. An error
// in one queue does not stop the others.
func (c *Clearing) ClearDeleted(page []Tombstone, clearRows func(id int64) (bool, error), drop func(id int64) error) (more bool, firstErr error) {
	last := c.last.Load()
	start := slices.IndexFunc(page, func(t Tombstone) bool { return t.QueueID == last }) + 1
	for _, t := range slices.Concat(page[start:], page[:start]) {
		found, err := clearRows(t.QueueID)
		switch {
		case err != nil:
		case found:
			c.last.Store(t.QueueID)
			return true, firstErr
		case t.Now.Sub(t.DeleteTime) >= tombstoneTTL:
			more = true
			err = drop(t.QueueID)
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return more, firstErr
}
