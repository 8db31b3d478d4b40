package storage

import (
	"time"
)

// SweepParams is the input to [Maintenance.Sweep].
type SweepParams struct {
	// Refs lists the messages to check. If empty, Sweep scans a page of unfinished messages in Ref
	// order.
	Refs []Ref
	// After is Next from the previous page, or zero for the first page.
	After Ref
	// Limit is the maximum number of rows to scan; at least 1.
	Limit int
}

// SweepResult is the result of [Maintenance.Sweep].
type SweepResult struct {
	Dead      int // dead with DeadReasonLeaseExpired
	Expired   int // dead with DeadReasonExpired
	Cancelled int
	// Ready lists the queues in which an ordering key got a new head. It may contain false
	// positives.
	Ready []int32
	// Overdue lists, in no particular order, the queues with claimable messages that a scan cursor
	// may have skipped (W7). Each entry gives the earliest ready time among those messages. A
	// message qualifies if its lease has expired or, on backends that use [ClaimParams.DueFrom],
	// its delay ended several seconds ago. A backend may omit Overdue if SweepParams.Refs is set.
	Overdue []QueueReady
	// Next is the cursor for the next page, or zero after the last page.
	Next Ref
	Now  time.Time
}

// SweepKeysParams is the input to [Maintenance.SweepKeys].
type SweepKeysParams struct {
	// After is Next from the previous page, or 0 for the first page.
	After int64
	// Limit is the maximum number of ordering keys to scan; at least 1.
	Limit int
	// IdleFor is roughly how long to keep the row of an unused ordering key. Repeatedly deleting
	// and recreating the row would bloat the indexes of an MVCC database while an old snapshot is
	// open. Backends without that problem may ignore IdleFor. If it is 0, unused keys MUST be
	// deleted immediately.
	IdleFor time.Duration
}

// SweepKeysResult is the result of [Maintenance.SweepKeys].
type SweepKeysResult struct {
	Removed int
	// Queues lists the queues that the scanned ordering keys belong to.
	Queues []int32
	// Ready lists the queues in which a message became claimable.
	Ready []int32
	// Next is the cursor for the next page, or 0 after the last page.
	Next int64
	Now  time.Time
}

// RetainParams is the input to [Maintenance.Retain].
type RetainParams struct {
	// Limit is the maximum number of rows to delete; at least 1. Rows in dropped partitions do not
	// count toward it.
	Limit int
}

// RetainResult is the result of [Maintenance.Retain].
type RetainResult struct {
	Deleted           int
	PartitionsDropped int
	// More reports that the limit was reached, so the caller should call again soon.
	More bool
	Now  time.Time
}

// Vacuumer is implemented by backends that vacuum their own tables to remove obsolete row versions.
type Vacuumer interface {
	// Vacuums returns this process's statistics without querying the database.
	Vacuums() VacuumStats
}

// VacuumStats describes the table vacuums run by one process.
type VacuumStats struct {
	// These fields count vacuums by result. Done counts those that removed most obsolete row
	// versions. Ineffective counts those that removed few, because an open snapshot could still see
	// them.
	Done, Ineffective, TimedOut, Failed int64
	// Duration is the total time spent vacuuming.
	Duration time.Duration
	// Last is the host time of the last completed vacuum, or zero if there was none.
	Last time.Time
	// Tables is the number of tables that the database role may vacuum. Dead is the number of
	// obsolete row versions in those tables. Both are as of the last check.
	Tables int
	Dead   int64
	// OldestSnapshot is the age, at the last check, of the oldest transaction that prevents the
	// removal of obsolete row versions. It is 0 if there is none or its age is unknown.
	OldestSnapshot time.Duration
}

// CountParams is the input to [Maintenance.Count].
type CountParams struct {
	// Queues lists the queues to count immediately. If it is empty, Count counts all queues,
	// provided that the pause after the previous full count has elapsed.
	Queues []int32
}

// CountResult reports how many queues were counted.
type CountResult struct {
	Counted int
}

// Pacing for [Maintenance.Count].
const (
	// CountInterval is the minimum time between counts of all queues.
	CountInterval = 2 * time.Second
	// CountPauseFactor is the pause after a count, as a multiple of the count's duration.
	CountPauseFactor = 20
)

// CancelParams identifies a message by Ref or, if Ref is zero, by IdempotencyKey.
type CancelParams struct {
	QueueID        int32
	Ref            Ref
	IdempotencyKey string
}

// CancelResult is the result of [Operator.Cancel]. State is StateCancelled if the message was
// cancelled, or StateProcessing if its worker was asked to stop (S14). A message that had already
// finished keeps its state.
type CancelResult struct {
	Ref   Ref
	State State
	// Ready reports that the next message with the same ordering key may now be claimable.
	Ready bool
	Now   time.Time
}
