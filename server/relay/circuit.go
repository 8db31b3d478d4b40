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
// A run of bad messages looks like an outage, so an open circuit lets through the messages
// that its failures say little about ([circuit.stops]), and looks for a healthy one ([earlyProbe]).
type circuit struct {
	// outages counts the consecutive outage errors, and surprises counts those of fresh messages.
	outages, surprises int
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

// stops reports whether t can be sent only as a probe. t is fresh if no earlier failure suggests
// that it will fail.
func (c *circuit) stops(t *turn, fresh bool) bool {
	if !c.open() || fresh && c.surprises < outagesToOpen {
		return false
	}
	// If every message that failed is older than one that got a response, those messages are at
	// fault. Newer ones pass, unless the failures keep moving toward them.
	return min(t.Ref.Position, c.newestAnswered) <= c.newestOutage || c.advances >= 2*outagesToOpen
}

func (c *circuit) probeDue(now time.Time) bool { return c.probe == nil && !now.Before(c.nextProbe) }

func (c *circuit) leave(t *turn) {
	if c.probe == t {
		c.probe = nil
	}
}

func (c *circuit) record(t *turn, outage, fresh bool, now time.Time) {
	if !outage {
		c.outages = 0
		c.surprises = 0
		c.advances = 0
		c.probeDelay = 0
		c.nextProbe = time.Time{}
		c.newestAnswered = max(c.newestAnswered, t.Ref.Position)
		return
	}
	if fresh {
		c.surprises++
	}
	if t.Ref.Position > c.newestOutage {
		c.newestOutage = t.Ref.Position
		c.advances++
	}
	c.outages++
	if c.outages >= outagesToOpen && (!c.open() || c.probe == t) {
		c.probeDelay = min(max(2*c.probeDelay, minProbeDelay), maxProbeDelay)
		c.nextProbe = now.Add(c.probeDelay)
	}
}

// earlyProbe gives an extra probe, at a fixed interval, to the newest untried message.
type earlyProbe struct {
	next   time.Time
	newest int64 // the highest position that has asked for the next turn
}

// passCircuits makes t a probe if a circuit stops it, or returns a delay if it is not time for one.
func (g *gate) passCircuits(t *turn, now time.Time) (delay time.Duration) {
	own, all := &t.lane.circuit, &g.all.circuit
	ownStops := own.stops(t, t.untried)
	allStops := all.stops(t, t.untried && !t.laneFailed)
	t.probe = ownStops || allStops
	switch {
	case ownStops && !own.probeDue(now):
		return g.probeEarly(t, t.lane, now)
	case allStops && !all.probeDue(now):
		return g.probeEarly(t, &g.all, now)
	}
	if ownStops {
		own.probe = t
	}
	if allStops {
		all.probe = t
	}
	return 0
}

// probeEarly gives t the next early probe, or returns the delay with which blocker postpones it.
func (g *gate) probeEarly(t *turn, blocker *lane, now time.Time) (delay time.Duration) {
	early, interval := &g.early, earlyInterval
	if t.laneFailed {
		early, interval = &g.earlyRetry, earlyRetryInterval
	}
	switch {
	case !t.untried || t.Ref.Position < early.newest:
		// If the probe is still in progress, expect it to take as long again.
		return blocker.postponed.add(t, now, blocker.circuit.nextProbe.Sub(now).Abs())
	case now.Before(early.next):
		early.newest = t.Ref.Position
		return blocker.postponed.add(t, now, early.next.Sub(now))
	}
	*early = earlyProbe{next: now.Add(interval)}
	return 0
}
