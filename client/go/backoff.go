package queuebox

import (
	"math/rand/v2"
	"time"
)

// now reads the local monotonic clock. Never compare the result with a server timestamp.
func now() time.Time {
	return time.Now() //nolint:forbidigo // local lease deadlines use the monotonic clock (K2)
}

// jittered returns a random duration between (1-part)*d and d.
func jittered(d time.Duration, part float64) time.Duration {
	return d - time.Duration(float64(d)*part*rand.Float64()) //nolint:gosec // jitter is not security sensitive
}

// retryBackoff produces jittered delays that double from base up to limit.
type retryBackoff struct {
	base, limit time.Duration
	failures    int
}

// next records a failure and returns the delay before the retry. The requested argument is the
// retry delay that the server asked for; the result is never shorter.
func (p *retryBackoff) next(requested time.Duration) time.Duration {
	pause := p.limit
	if p.failures < 30 {
		pause = min(p.base<<p.failures, p.limit)
	}
	p.failures++
	return max(jittered(pause, 0.5), requested)
}
