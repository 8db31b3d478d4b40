package relay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
)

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
	// maxLanes limits the lanes that a destination remembers.
	maxLanes = 10_000
	// stalledAfter is how long messages wait for a full lane that gets no response.
	stalledAfter = time.Second
	// A circuit's postponed messages return about returnInterval apart. While the whole destination
	// is suspended, it postpones only lookAhead's worth of messages faster than that.
	returnInterval, lookAhead = 20 * time.Millisecond, 20 * time.Second
)

// circuits decides which messages a destination sends, and which it postpones without using up an
// attempt (OB6, OB13). It has a circuit for the whole destination and one for each lane, which is a
// pair of a rendered address and a group. For a message with neither, the lane is all.
type circuits struct {
	now         func() time.Time
	concurrency int

	mu    sync.Mutex
	all   circuit
	lanes *simplelru.LRU[[sha256.Size]byte, *circuit]
	// blamed is the lane whose failure began the current run of failures. Its further failures say
	// nothing about the other lanes.
	blamed *circuit
	// suspects counts the sends in progress to lanes whose last result was an outage.
	suspects int
	// responses counts the results that were not outages.
	responses int
	// The failures may be caused by the messages themselves, so an open circuit also tries the newest
	// message that has not failed yet. Lanes that have failed cannot use up the turns of the others.
	early, earlyRetry earlyProbe
}

type earlyProbe struct {
	next   time.Time
	newest int64 // the highest position that has asked for the next turn
}

// circuit is a circuit breaker. While it is open, only probes are sent.
type circuit struct {
	outages int // consecutive outage errors
	// probeDelay is the current pause between probes. It is zero while the circuit is closed.
	probeDelay time.Duration
	// nextProbe is the earliest time of the next probe, and holdUntil is the end of the latest
	// Retry-After period.
	nextProbe, holdUntil time.Time
	probe                *turn // the probe in progress, unless it is an early one
	// newestAnswered and newestOutage are the highest positions of messages with each result.
	newestAnswered, newestOutage int64
	// advances counts the increases of newestOutage since the last response.
	advances int

	streak streak
	// unroutableSince is when the peer began to report that the address leads nowhere.
	unroutableSince time.Time

	// The circuit has had postponed messages from postponing until returned. If they came back at
	// intervals of returnInterval, the last one would do so at horizon.
	postponing, returned, horizon time.Time

	// A lane has at most window sends in progress. The window grows with responses, so that an
	// address that hangs holds few. progress is when the lane last got a response or left idleness,
	// and responsesThen was circuits.responses at that time.
	sending, window int
	progress        time.Time
	responsesThen   int
	freed           chan struct{}
}

// streak describes consecutive failures of any kind that leave their messages in the queue.
type streak struct {
	failures    int
	first, last time.Time
	// message and text belong to the last failure.
	message storage.Ref
	text    string
}

// turn is one message's request to be sent.
type turn struct {
	*storage.Message

	lane           *circuit
	probe, suspect bool
}

func (c *circuit) open() bool { return c.probeDelay > 0 }

// stops reports whether t can be sent only as a probe. If every message that failed is older than
// one that got a response, those messages are at fault, and newer ones pass until several
// of them fail too.
func (c *circuit) stops(t *turn) bool {
	return c.open() && (min(t.Ref.Position, c.newestAnswered) <= c.newestOutage || c.advances >= 2*outagesToOpen)
}

func (c *circuit) suspends(t *turn, now time.Time) bool {
	return c.stops(t) && (c.probe != nil || now.Before(c.nextProbe))
}

// state reports whether the destination's circuit is open, and the time until its next probe or
// the end of its Retry-After period.
func (cs *circuits) state() (open bool, wait time.Duration) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	now := cs.now()
	return cs.all.open(), max(0, cs.all.nextProbe.Sub(now), cs.all.holdUntil.Sub(now))
}

// ready implements [handler]. It leaves a large backlog in place while the whole destination is
// suspended.
func (cs *circuits) ready(ctx context.Context) {
	for {
		cs.mu.Lock()
		wait := cs.all.holdUntil.Sub(cs.now())
		if cs.all.open() {
			wait = max(wait, cs.all.horizon.Sub(cs.now().Add(lookAhead)))
		}
		cs.mu.Unlock()
		// Check again after a second, because a send that was in progress may close the circuit.
		if wait <= 0 || retry.Sleep(ctx, min(wait, time.Second)) != nil {
			return
		}
	}
}

// turnFor returns a turn in the lane of m, which has the given [Sender.AddressKey].
func (cs *circuits) turnFor(m *storage.Message, address string) *turn {
	if address == "" && m.GroupKey == "" {
		return &turn{Message: m, lane: &cs.all}
	}
	key := sha256.Sum256([]byte(address + "\x00" + m.GroupKey))
	cs.mu.Lock()
	defer cs.mu.Unlock()
	lane, ok := cs.lanes.Get(key)
	if !ok {
		lane = &circuit{window: min(2, cs.maxWindow()), freed: make(chan struct{}, 1)}
		cs.lanes.Add(key, lane)
	}
	return &turn{Message: m, lane: lane}
}

func (cs *circuits) maxWindow() int { return max(1, cs.concurrency*3/4) }

// enter reports whether the message may be sent, in which case the caller must call leave.
// Otherwise it returns the delay with which to release the message.
func (cs *circuits) enter(ctx context.Context, t *turn) (ok bool, delay time.Duration) {
	defer t.lane.wake() // the lane may have room for another waiting message
	for ctx.Err() == nil {
		delay, wait := cs.tryEnter(t)
		if wait == 0 {
			return delay == 0, delay
		}
		select {
		case <-t.lane.freed:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	return false, 0
}

func (c *circuit) wake() {
	select {
	case c.freed <- struct{}{}:
	default:
	}
}

// tryEnter returns a delay by which to postpone the message, or a time to wait for room in its
// lane, or neither.
func (cs *circuits) tryEnter(t *turn) (delay, wait time.Duration) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	now, lane := cs.now(), t.lane
	if hold := max(lane.holdUntil.Sub(now), cs.all.holdUntil.Sub(now)); hold > 0 {
		return max(hold, lane.postpone(t, now, now)), 0
	}
	t.suspect = lane != &cs.all && lane.outages > 0
	// Under load, the other lanes show that this one is stalled long before stalledAfter.
	overtaken := lane.sending > 0 && cs.responses-lane.responsesThen > 2*cs.concurrency
	full := lane.sending >= lane.window || overtaken && lane.newestAnswered == 0
	if lane != &cs.all && full || t.suspect && cs.suspects >= max(1, cs.concurrency/2) {
		if wait := stalledAfter - now.Sub(lane.progress); wait > 0 && !t.suspect && !overtaken {
			return 0, wait
		}
		return lane.postpone(t, now, lane.progress), 0
	}
	if delay := cs.passCircuits(t, now); delay > 0 {
		return delay, 0
	}
	if lane.sending++; lane.sending == 1 {
		lane.progress, lane.responsesThen = now, cs.responses
	}
	if t.suspect {
		cs.suspects++
	}
	return 0, 0
}

// passCircuits makes t a probe if a circuit is open, or returns a delay if it is not time for one.
func (cs *circuits) passCircuits(t *turn, now time.Time) (delay time.Duration) {
	t.probe = t.lane.stops(t) || cs.all.stops(t)
	blocker := t.lane
	if !blocker.suspends(t, now) {
		blocker = &cs.all
	}
	if !blocker.suspends(t, now) {
		for _, c := range [...]*circuit{t.lane, &cs.all} {
			if c.stops(t) {
				c.probe = t
			}
		}
		return 0
	}
	early, interval := &cs.early, earlyInterval
	if t.suspect {
		early, interval = &cs.earlyRetry, earlyRetryInterval
	}
	switch {
	case t.Attempt > 1 || t.Ref.Position < early.newest:
		return blocker.postpone(t, now, blocker.nextProbe)
	case now.Before(early.next):
		early.newest = t.Ref.Position
		return blocker.postpone(t, now, early.next)
	}
	*early = earlyProbe{next: now.Add(interval)}
	return 0
}

// postpone returns the delay for a message that cannot be sent now. event is either the time of the
// next chance or the start of the send that is in the way.
//
// The delay grows with the backlog, which limits the load on the database. It stays in proportion
// to the age of the message and of the trouble, so that a short failure causes a short delay.
func (c *circuit) postpone(t *turn, now, event time.Time) time.Duration {
	if now.Sub(c.returned) > maxProbeDelay {
		c.postponing, c.returned = now, now
	}
	backlog := min(max(0, c.horizon.Sub(now))+returnInterval, maxRetryAfter)
	c.horizon = now.Add(backlog)
	age := min(t.ClaimTime.Sub(t.CreateTime), now.Sub(c.postponing))
	delay := max(minProbeDelay, min(2*age, max(backlog, event.Sub(now).Abs())))
	// Jitter keeps one message from being the first to return every time.
	delay += rand.N(delay / 10) //nolint:gosec // not a secret
	if now.Add(delay).After(c.returned) {
		c.returned = now.Add(delay)
	}
	return delay
}

// leave ends a turn for which enter returned true.
func (cs *circuits) leave(t *turn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range [...]*circuit{t.lane, &cs.all} {
		if c.probe == t {
			c.probe = nil
		}
	}
	if t.lane.sending--; t.suspect {
		cs.suspects--
	}
	t.lane.wake()
}

// result is what a send has shown about the peer.
type result struct {
	// failure is the error of a message that stays in the queue, or "".
	failure    string
	outage     bool
	retryAfter time.Duration
}

// record updates the circuits after a send. It returns true if the send failed because of an outage
// and was already in progress when a circuit opened. The caller then refunds the attempt (OB6).
func (cs *circuits) record(t *turn, r result) (redundant bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	now, lane := cs.now(), t.lane
	redundant = r.outage && !t.probe && (lane.open() || cs.all.open())
	if until := now.Add(r.retryAfter); r.retryAfter > 0 && until.After(lane.holdUntil) {
		lane.holdUntil = until
	}
	if r.outage {
		lane.window = max(1, lane.window/2)
	} else {
		cs.responses++
		if lane.progress, lane.responsesThen = now, cs.responses; lane.sending >= lane.window {
			lane.window = min(lane.window+1, cs.maxWindow())
		}
	}
	if !r.outage && cs.all.open() {
		cs.early = earlyProbe{}
	}
	if !r.outage && lane.open() {
		cs.earlyRetry = earlyProbe{}
	}
	first := cs.all.streak.failures == 0
	if repeated := !first && lane == cs.blamed && r.failure != ""; lane != &cs.all && (!repeated || cs.all.open()) {
		cs.all.record(t, r, now)
	}
	if lane.record(t, r, now); first {
		cs.blamed = lane
	}
	return redundant
}

func (c *circuit) record(t *turn, r result, now time.Time) {
	if r.failure == "" {
		c.streak = streak{}
	} else {
		c.streak = streak{c.streak.failures + 1, cmp.Or(c.streak.first, now), now, t.Ref, r.failure}
	}
	if !r.outage {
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

// unroutableFor notes whether a send found its address unroutable, and returns for how long all the
// sends in its lane have.
func (cs *circuits) unroutableFor(t *turn, unroutable bool) time.Duration {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if !unroutable {
		t.lane.unroutableSince = time.Time{}
		return 0
	}
	if t.lane.unroutableSince.IsZero() {
		t.lane.unroutableSince = cs.now()
	}
	return cs.now().Sub(t.lane.unroutableSince)
}

// failing returns the circuits that have failed or throttled every send for too long to be a
// passing problem, with their streaks. The destination's own circuit comes first.
func (cs *circuits) failing() (found []*circuit, streaks []streak) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	now := cs.now()
	for _, c := range append([]*circuit{&cs.all}, cs.lanes.Values()...) {
		grace := broker.FaultGrace
		if c.open() {
			grace /= 2
		}
		if s := c.streak; (s.failures > 1 || s.failures > 0 && now.Before(c.holdUntil)) && now.Sub(s.first) >= grace {
			found, streaks = append(found, c), append(streaks, s)
		}
	}
	return found, streaks
}

// forget ends the streak of c, unless it has changed from s.
func (cs *circuits) forget(c *circuit, s streak) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c.streak == s {
		c.streak = streak{}
	}
}
