package storage

import (
	"cmp"
	"time"
)

// DefaultCountLimit is the default of [CountOptions.Limit].
const DefaultCountLimit = 10_000

// CountOptions controls [Inspector.QueueStats].
type CountOptions struct {
	// Completed asks for the number of completed messages, which can far outnumber the others.
	// Without it, that number is unspecified.
	Completed bool
	// Limit is the number of unfinished, of dead, of completed and of incoming messages below which
	// the counts are exact. Zero means DefaultCountLimit.
	Limit int64
}

// RowLimit returns the limit in effect.
func (o CountOptions) RowLimit() int64 { return cmp.Or(o.Limit, DefaultCountLimit) }

// StatusSet is a set of statuses. The union of two sets is their bitwise OR.
type StatusSet uint16

// SetOf returns the set of the given statuses.
func SetOf(statuses ...Status) (set StatusSet) {
	for _, s := range statuses {
		set |= 1 << s
	}
	return set
}

// Has reports whether the set contains s.
func (set StatusSet) Has(s Status) bool { return set&SetOf(s) != 0 }

// QueueStats holds the number of a queue's messages in each status at database time AsOf, as
// [Message.StatusAt] defines it. Cancelled messages are not counted.
type QueueStats struct {
	Ready        int64
	Scheduled    int64
	Retrying     int64
	Blocked      int64
	Running      int64
	LeaseExpired int64
	Completed    int64 // within the retention period
	Dead         int64 // within the retention period
	// Incoming is the number of committed messages that await ingestion, up to CountOptions.Limit.
	// They have no status yet, and Live does not include them.
	Incoming int64

	// Estimated holds the statuses whose numbers are estimates.
	Estimated StatusSet
	// Margin is the amount by which Live may exceed the true number. It is zero if Live is exact.
	Margin int64

	OldestReady    time.Time // earliest ready time of a ready message that has not expired
	OldestMember   time.Time // likewise, of a member that is due and waits for a slot in its group
	OldestBehind   time.Time // of the next message of an ordering key that has a [BlockedKey.Lag]
	OldestIncoming time.Time // when the first message that awaits ingestion was enqueued
	OldestClaim    time.Time // earliest claim time of a live lease
	AsOf           time.Time
}

// Live returns the number of unfinished messages, which [QueueSettings.MaxMessages] limits.
func (s QueueStats) Live() int64 {
	return s.Ready + s.Delayed() + s.Blocked + s.Running + s.LeaseExpired
}

// Delayed returns the number of messages that wait for their ready time.
func (s QueueStats) Delayed() int64 { return s.Scheduled + s.Retrying }

// OldestDue returns the earliest time since which a message has waited for a worker, for a slot in
// its group, for its ordering key or for ingestion. It returns the zero time if no message does.
func (s QueueStats) OldestDue() (oldest time.Time) {
	for _, t := range []time.Time{s.OldestReady, s.OldestMember, s.OldestBehind, s.OldestIncoming} {
		if !t.IsZero() && (oldest.IsZero() || t.Before(oldest)) {
			oldest = t
		}
	}
	return oldest
}

// Age returns how long before AsOf the time t was. It returns zero if t is zero or later.
func (s QueueStats) Age(t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(0, s.AsOf.Sub(t))
}
