package relay

import (
	"context"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// outagesToOpen is how many consecutive sends must find the destination unreachable or
	// overloaded before the circuit breaker opens (OB6).
	outagesToOpen = 5
	// While the circuit is open, the pause between trial messages (probes) doubles from
	// minProbeDelay to maxProbeDelay.
	minProbeDelay, maxProbeDelay = time.Second, time.Minute
)

// circuit is a circuit breaker. It stops a replica from using up the attempts of many messages
// while their destination is down. While the circuit is open, the replica sends one message at a
// time, called a probe.
type circuit struct {
	now func() time.Time

	mu      sync.Mutex
	outages int // consecutive outage errors
	// probeDelay is the current pause between probes. It is zero while the circuit is closed.
	probeDelay time.Duration
	// nextProbe is the earliest time of the next probe, and holdUntil is the end of the latest
	// Retry-After period.
	nextProbe, holdUntil time.Time
	// probed holds the messages that have been tried as probes and not skipped since (see
	// [circuit.skip]). It is cleared when the circuit closes.
	probed map[storage.Ref]bool
}

// state reports whether the circuit is open, and how long the replica must wait before claiming
// another message.
func (c *circuit) state() (open bool, wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	return c.probeDelay > 0, max(0, c.nextProbe.Sub(now), c.holdUntil.Sub(now))
}

// ready implements [handler]. It blocks until the replica may claim a message or ctx ends. It
// reports whether the circuit is open, in which case the next message is a trial (probe).
func (c *circuit) ready(ctx context.Context) (probe bool) {
	for {
		open, wait := c.state()
		// Check again after a second, because a send that was in progress may close the circuit.
		if wait == 0 || retry.Sleep(ctx, min(wait, time.Second)) != nil {
			return open
		}
	}
}

// skip reports whether the caller should release a message unsent instead of using it as the trial
// message (probe) of an open circuit. After a message has failed as a probe, skip returns true for
// it once, which gives another message a turn.
//
// Without this check, a high-priority message that the destination cannot process would be claimed
// for every probe and keep the circuit open.
func (c *circuit) skip(probe storage.Ref) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.probed[probe] {
		delete(c.probed, probe)
		return true
	}
	if c.probed == nil {
		c.probed = map[storage.Ref]bool{}
	}
	c.probed[probe] = true
	return false
}

// record updates the circuit after a send. It returns true if the send failed because of an outage
// and was already in progress when the circuit opened. The caller then releases the message, so
// that this attempt does not count toward the message's attempt limit (OB6).
func (c *circuit) record(outage, probe bool, retryAfter time.Duration) (redundant bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if until := c.now().Add(retryAfter); retryAfter > 0 && until.After(c.holdUntil) {
		c.holdUntil = until
	}
	switch {
	case !outage:
		c.outages, c.probeDelay, c.nextProbe, c.probed = 0, 0, time.Time{}, nil
	case c.probeDelay > 0 && !probe:
		return true
	case c.outages+1 < outagesToOpen:
		c.outages++
	default:
		c.probeDelay = min(max(2*c.probeDelay, minProbeDelay), maxProbeDelay)
		c.nextProbe = c.now().Add(c.probeDelay)
	}
	return false
}
