package retry

import "time"

// Pace limits the load of a repeated task. It is the ratio of the pause after a run to the duration
// of that run, so a Pace of 20 keeps the task to about 5% of the time.
type Pace int64

// After returns the pause after a run that took the given time.
func (p Pace) After(took time.Duration) time.Duration { return time.Duration(p) * took }

// UpTo is like [Pace.After] with a limit, so that one stalled run does not suspend the task.
func (p Pace) UpTo(took, limit time.Duration) time.Duration { return min(p.After(took), limit) }
