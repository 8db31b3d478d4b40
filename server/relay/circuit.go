package relay

import "time"

const (
	// outagesToOpen is how many consecutive sends must find the peer unreachable or overloaded
	// before a circuit opens (OB6).
	outagesToOpen = 5
	// While a circuit is open, the pause between trial messages (probes) doubles from minProbeDelay
	// to maxProbeDelay.
	minProbeDelay, maxProbeDelay = time.Second, time.Minute
	// An early probe follows the previous one after earlyInterval, or after earlyRetryInterval if
	// its lane has failed.
	earlyInterval, earlyRetryInterval = 3 * time.Second, 10 * time.Second
)

// circuit is a circuit breaker. Consecutive outages open it, and any response closes it. While it
// is open, the messages that it stops are sent only as probes, one at a time.
//
// A run of bad messages looks like an outage, so there are two ways past an open circuit: an
// [earlyProbe] finds a healthy message, and [circuit.stops] then lets newer ones through.
type circuit struct {
	outages int // consecutive outage errors
	// probeDelay is the current pause between probes. It is zero while the circuit is closed.
	probeDelay time.Duration
	nextProbe  time.Time
	probe      *turn // the probe in progress, unless it is an early one
	// newestAnswered and newestOutage are the highest positions of messages with each result.
	newestAnswered, newestOutage int64
	// advances counts the increases of newestOutage since the last response.
	advances int
}

func (c *circuit) open() bool { return c.probeDelay > 0 }

// stops reports whether t can be sent only as a probe. If every message that failed is older than
// one that got a response, those messages are at fault, and newer ones pass until several
// of them fail too.
func (c *circuit) stops(t *turn) bool {
	return c.open() && (min(t.Ref.Position, c.newestAnswered) <= c.newestOutage || c.advances >= 2*outagesToOpen)
}

// suspends reports whether c stops t and it is not time for a probe.
func (c *circuit) suspends(t *turn, now time.Time) bool {
	return c.stops(t) && (c.probe != nil || now.Before(c.nextProbe))
}

func (c *circuit) enter(t *turn) {
	if c.stops(t) {
		c.probe = t
	}
}

func (c *circuit) leave(t *turn) {
	if c.probe == t {
		c.probe = nil
	}
}

func (c *circuit) record(t *turn, outage bool, now time.Time) {
	if !outage {
		c.outages, c.advances, c.probeDelay, c.nextProbe = 0, 0, 0, time.Time{}
		c.newestAnswered = max(c.newestAnswered, t.Ref.Position)
		return
	}
	if t.Ref.Position > c.newestOutage {
		c.newestOutage = t.Ref.Position
		c.advances++
	}
	if c.outages++; c.outages >= outagesToOpen && (!c.open() || c.probe == t) {
		c.probeDelay = min(max(2*c.probeDelay, minProbeDelay), maxProbeDelay)
		c.nextProbe = now.Add(c.probeDelay)
	}
}

// earlyProbe gives an extra probe, at a fixed interval, to the newest message on its first attempt.
type earlyProbe struct {
	next   time.Time
	newest int64 // the highest position that has asked for the next turn
}

// passCircuits makes t a probe if a circuit stops it, or returns a delay if it is not time for one.
func (g *gate) passCircuits(t *turn, now time.Time) (delay time.Duration) {
	t.probe = t.lane.circuit.stops(t) || g.all.circuit.stops(t)
	blocker := t.lane
	if !blocker.circuit.suspends(t, now) {
		blocker = &g.all
	}
	if !blocker.circuit.suspends(t, now) {
		t.lane.circuit.enter(t)
		g.all.circuit.enter(t)
		return 0
	}
	early, interval := &g.early, earlyInterval
	if t.suspect {
		early, interval = &g.earlyRetry, earlyRetryInterval
	}
	switch {
	case t.Attempt > 1 || t.Ref.Position < early.newest:
		// If the probe is still in progress, expect it to take as long again.
		return blocker.postponed.add(t, now, blocker.circuit.nextProbe.Sub(now).Abs())
	case now.Before(early.next):
		early.newest = t.Ref.Position
		return blocker.postponed.add(t, now, early.next.Sub(now))
	}
	*early = earlyProbe{next: now.Add(interval)}
	return 0
}
