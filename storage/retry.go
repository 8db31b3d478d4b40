package storage

import (
	"math"
	"time"
)

// Backoff returns the retry delay after the given delivery attempt. The first attempt is 1. The
// draw argument is a random number in [0, 1) that selects the jitter. A backend truncates the
// result to its clock resolution.
func (p RetryPolicy) Backoff(attempt int32, draw float64) time.Duration {
	d := float64(p.Min) * math.Pow(p.Multiplier, float64(attempt-1))
	// The negated comparison also catches NaN.
	if !(d <= float64(p.Max)) {
		d = float64(p.Max)
	}
	return time.Duration(d - d*p.Jitter*draw)
}
