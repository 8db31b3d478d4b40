package storage

import (
	"time"
)

// StepError is the failure of one step of a maintenance call. The call continues with its other
// steps and queues, and combines their errors with [errors.Join].
type StepError struct {
	// Step is a short, fixed name such as "completed", for use in logs and metric labels.
	Step string
	// QueueID identifies the affected queue. It is 0 if the step covers all queues.
	QueueID int64
	Err     error
}

func (e *StepError) Error() string { return "step " + e.Step + ": " + e.Err.Error() }

func (e *StepError) Unwrap() error { return e.Err }

// SweepParams is the input to [Maintenance.Sweep].
type SweepParams struct {
	// Refs lists the messages to check. If it is empty, Sweep searches for them.
	Refs []Ref
	// After continues the work of the previous call. Set it to that call's [SweepResult.Next].
	After []SweepCursor
	// Limit is the maximum number of messages to check, even if Refs is set; at least 1.
	Limit int
}

// SweepCursor is a place among the messages of one queue, which Sweep orders by the time at which
// they become undeliverable and then by position.
type SweepCursor struct {
	Ref  Ref
	Time time.Time
}

// SweepResult is the result of [Maintenance.Sweep].
type SweepResult struct {
	Dead      int // messages dead-lettered with DeadReasonLeaseExpired
	Expired   int // messages dead-lettered with DeadReasonExpired
	Cancelled int
	// Swept lists the messages counted in Dead, Expired and Cancelled, and the requeued members of
	// groups, in no particular order.
	Swept []SweptMessage
	// Ready lists the queues in which a message may have become the next to run for its ordering
	// key.
	Ready []int64
	// NoKeys reports that SweepKeys would have found no ordering key, group or woken batch, and NoClientTx that Ingest and
	// ApplyMarks would have found no row, at some time during the call. They let the server skip those
	// calls. A backend may always leave them false.
	NoKeys, NoClientTx bool
	// Next has a cursor for each queue that may have more undeliverable messages, in the order of
	// their turns. It is empty if the work is done.
	Next []SweepCursor
	Now  time.Time
}

// SweptMessage is one message that Sweep dead-lettered, cancelled or requeued.
type SweptMessage struct {
	Ref Ref
	// Requeued reports that the message is a member of a group, and is pending again.
	Requeued bool
	// DeadReason is DeadReasonNone if the message was cancelled or requeued.
	DeadReason DeadReason
	// LeaseExpired reports that the message had an expired lease, rather than being pending.
	// WorkerID then names the worker that held the lease.
	LeaseExpired bool
	WorkerID     string
}

// CorrectTimesParams is the input to [Maintenance.CorrectTimes].
type CorrectTimesParams struct {
	// After resumes the scan. Set it to the previous call's [CorrectTimesResult.Next], or to zero to
	// start from the beginning.
	After Ref
	// Limit is the maximum number of rows to scan; at least 1.
	Limit int
}

// CorrectTimesResult is the result of [Maintenance.CorrectTimes].
type CorrectTimesResult struct {
	// Found reports that a time was too late. It stays wrong if its row was locked, so the caller
	// should scan again.
	Found bool
	// Next is the [CorrectTimesParams.After] value that continues the scan, or zero if it is done.
	Next Ref
}

// SweepKeysParams is the input to [Maintenance.SweepKeys].
type SweepKeysParams struct {
	// Limit is roughly the maximum number of ordering keys for each part of the call; at least 1.
	Limit int
	// Claimed lists groups whose members have been claimed since the previous call. A claim makes
	// room for the members that a rate holds back, but does not lock the group to admit them.
	Claimed []GroupRef
	// SkipScan restricts the call to the work that is due.
	SkipScan bool
	// After resumes the scan. Set it to the previous scan's [SweepKeysResult.Next], or to 0 to
	// start from the beginning.
	After int64
	// IdleFor is roughly how long to keep the row of an unused ordering key. Repeatedly deleting
	// and recreating the row would bloat the indexes of an MVCC database while a long-running
	// transaction prevents cleanup. Backends without that problem may ignore IdleFor. If it is 0,
	// unused ordering keys MUST be deleted immediately.
	IdleFor time.Duration
}

// SweepKeysResult is the result of [Maintenance.SweepKeys].
type SweepKeysResult struct {
	Removed int
	// More reports that due work remains, so the caller should call again at once.
	More bool
	// Retry lists the groups of [SweepKeysParams.Claimed] to pass to the next call too, because
	// another transaction may have locked them.
	Retry []GroupRef
	// Ready lists the queues in which a message became claimable.
	Ready []int64
	// Next is the [SweepKeysParams.After] value that continues the scan, or 0 if the scan is done.
	Next int64
	// NextWake is the earliest time at which more work is known to fall due, or zero. It may have
	// passed, if that work was locked.
	NextWake time.Time
	Now      time.Time
}

// RetainParams is the input to [Maintenance.Retain].
type RetainParams struct {
	// Limit is the maximum number of rows to delete; at least 1.
	Limit int
	// SearchPause limits how often Retain searches for queues that have rows past their retention
	// period. After a search that took time d, Retain does not search again for SearchPause*d.
	// Meanwhile, it keeps deleting from the queues already found. The pause is needed because
	// searches are slow while a long-running transaction keeps deleted rows in the indexes.
	SearchPause int
}

// RetainResult is the result of [Maintenance.Retain]. It is valid even if Retain returns a
// [StepError].
type RetainResult struct {
	// Deleted is the number of messages and settlement records deleted.
	Deleted int
	// More reports that work may remain, so the caller should call again soon.
	More bool
	Now  time.Time
}

// Vacuumer is implemented by backends that vacuum their own tables to remove obsolete row versions.
type Vacuumer interface {
	// Vacuums returns statistics on the vacuums run by this process. It does not query the
	// database.
	Vacuums() VacuumStats
}

// VacuumStats describes the table vacuums run by one process.
type VacuumStats struct {
	// These fields count vacuums by result. A vacuum that finishes counts as Done, unless it is
	// known to have left most of the obsolete row versions in place. It then counts as Ineffective.
	// The usual cause is an open transaction that can still see those versions.
	Done, Ineffective, TimedOut, Failed int64
	// Duration is the total time spent vacuuming.
	Duration time.Duration
	// Last is when the most recent vacuum counted in Done finished, by this process's clock. It is
	// zero if Done is 0.
	Last time.Time
	// Tables is the number of tables that the database role may vacuum. Dead is the number of
	// obsolete row versions in those tables. Both date from the backend's last check for tables
	// that need vacuuming.
	Tables int
	Dead   int64
	// OldestSnapshot is the age, when last measured, of the oldest transaction that prevents the
	// removal of obsolete row versions. It is 0 if there is no such transaction or its age is
	// unknown.
	OldestSnapshot time.Duration
}

// CancelResult is the result of [Operator.Cancel]. State is StateCancelled if the message was
// cancelled, or StateProcessing if its worker was asked to stop. If the message had already
// finished, State is its unchanged final state.
type CancelResult struct {
	Ref   Ref
	State State
	// Ready reports that the next message with the same ordering key may now be claimable.
	Ready bool
	Now   time.Time
}
