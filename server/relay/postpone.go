package relay

import (
	"math/rand/v2"
	"time"
)

// A lane's postponed messages return about returnInterval apart. While the whole destination is
// suspended, it postpones only lookAhead's worth of messages faster than that.
const returnInterval, lookAhead = 20 * time.Millisecond, 20 * time.Second

// postponed chooses the delays of a lane's messages that cannot be sent now. The delay grows with
// the backlog, which limits the load on the database. It stays in proportion to the age of the
// message and of the trouble, so that a short failure causes a short delay.
type postponed struct {
	// The lane has had postponed messages from since to until. If they came back at intervals of
	// returnInterval, the last one would do so at horizon.
	since, until, horizon time.Time
}

func (p *postponed) backlog(now time.Time) time.Duration { return max(0, p.horizon.Sub(now)) }

// add returns the delay for t, whose next chance is expected after the given time.
func (p *postponed) add(t *turn, now time.Time, expected time.Duration) time.Duration {
	if now.Sub(p.until) > maxProbeDelay {
		p.since = now
		p.until = now
	}
	backlog := min(p.backlog(now)+returnInterval, maxRetryAfter)
	p.horizon = now.Add(backlog)
	age := min(t.ClaimTime.Sub(t.CreateTime), now.Sub(p.since))
	delay := max(minProbeDelay, min(2*age, max(backlog, expected)))
	// Jitter keeps one message from being the first to return every time.
	delay += rand.N(delay / 10) //nolint:gosec // not a secret
	if now.Add(delay).After(p.until) {
		p.until = now.Add(delay)
	}
	return delay
}
