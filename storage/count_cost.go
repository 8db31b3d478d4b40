package storage

import "time"

// countLap caps the cost attributed to one statement. Each statement reads a bounded number of
// rows, so one that takes longer was stalled.
const countLap = 250 * time.Millisecond

// CountCost accumulates the database time spent counting all queues, to determine the pause before
// the next count. Stalls are excluded: multiplied by [CountPauseFactor], a stall of a few seconds
// would leave statistics stale for minutes (L3).
type CountCost struct {
	last time.Time
	sum  time.Duration
}

// Lap records elapsed time. Call it before the first statement and after each statement or small
// group of statements.
func (c *CountCost) Lap(now time.Time) {
	if !c.last.IsZero() {
		c.sum += min(now.Sub(c.last), countLap)
	}
	c.last = now
}

// Pause returns how long all replicas should wait before the next count.
func (c *CountCost) Pause() time.Duration { return max(CountInterval, CountPauseFactor*c.sum) }
