package relay

import (
	"context"
	"crypto/sha256"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// maxLanes limits the lanes, and the failed messages, that a destination remembers.
const maxLanes = 10_000

// gate decides which messages a destination sends, and which it postpones without using up an
// attempt (OB6, OB13). A message must pass three checks, in this order:
//
//  1. No Retry-After period is running.
//  2. Its lane has room for another send (window.go). This contains addresses that hang.
//  3. The circuits of its lane and of the destination are closed, or it is a probe (circuit.go).
//     This saves attempts during an outage.
//
// postpone.go chooses the delay of a message that fails a check. streak.go reports lasting failures
// to the diagnosis and has no effect on sending.
type gate struct {
	now         func() time.Time
	concurrency int

	mu sync.Mutex // guards the fields below and all lanes
	// all stands for the whole destination. It is also the lane of the messages that have a fixed
	// address and no group.
	all   lane
	lanes *simplelru.LRU[[sha256.Size]byte, *lane]
	// blamed is the lane whose failure began the current run of failures. Its further failures say
	// nothing about the other lanes.
	blamed *lane
	// failedMessages holds the messages whose last send was an outage, even if it was refunded.
	failedMessages *simplelru.LRU[storage.Ref, struct{}]
	// suspects counts the suspect sends in progress.
	suspects int
	// responses counts the results that were not outages.
	responses int
	// Lanes that have failed use earlyRetry, so that they cannot take the early probes of the others.
	early, earlyRetry earlyProbe
}

// lane is what a replica knows about the messages with one rendered address and group.
type lane struct {
	circuit   circuit
	window    window
	postponed postponed
	streak    streak
	// holdUntil is the end of the latest Retry-After period.
	holdUntil time.Time
	// unroutableSince is when the peer began to report that the address leads nowhere.
	unroutableSince time.Time
}

// turn is one message's request to be sent.
type turn struct {
	*storage.Message

	lane  *lane
	probe bool
	// laneFailed means that the lane's last send was an outage. suspect means that this is true of the
	// lane or of the message. untried means that the message has never failed.
	laneFailed, suspect, untried bool
}

// result is what a send has shown about the peer.
type result struct {
	// failure is the error of a message that stays in the queue, or "".
	failure    string
	outage     bool
	retryAfter time.Duration
}

// state reports whether the destination's circuit is open, and the time until its next probe or
// the end of its Retry-After period.
func (g *gate) state() (open bool, wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	return g.all.circuit.open(), max(0, g.all.circuit.nextProbe.Sub(now), g.all.holdUntil.Sub(now))
}

// ready implements [handler]. It leaves a large backlog in place while the whole destination is
// suspended.
func (g *gate) ready(ctx context.Context) {
	for {
		g.mu.Lock()
		wait := g.all.holdUntil.Sub(g.now())
		if g.all.circuit.surprises >= outagesToOpen {
			wait = max(wait, g.all.postponed.backlog(g.now())-lookAhead)
		}
		g.mu.Unlock()
		// Check again after a second, because a send that was in progress may close the circuit.
		if wait <= 0 || retry.Sleep(ctx, min(wait, time.Second)) != nil {
			return
		}
	}
}

// turnFor returns a turn in the lane of m, which has the given [Sender.AddressKey].
func (g *gate) turnFor(m *storage.Message, address string) *turn {
	if address == "" && m.GroupKey == "" {
		return &turn{Message: m, lane: &g.all}
	}
	key := sha256.Sum256([]byte(address + "\x00" + m.GroupKey))
	g.mu.Lock()
	defer g.mu.Unlock()
	l, ok := g.lanes.Get(key)
	if !ok {
		l = &lane{window: newWindow(g.concurrency)}
		g.lanes.Add(key, l)
	}
	return &turn{Message: m, lane: l}
}

// enter reports whether the message may be sent, in which case the caller must call leave.
// Otherwise it returns the delay with which to release the message.
func (g *gate) enter(ctx context.Context, t *turn) (ok bool, delay time.Duration) {
	defer t.lane.window.wake() // the lane may have room for another waiting message
	for ctx.Err() == nil {
		delay, wait := g.tryEnter(t)
		if wait == 0 {
			return delay == 0, delay
		}
		select {
		case <-t.lane.window.freed:
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	return false, 0
}

// tryEnter returns a delay by which to postpone the message, or a time to wait for room in its
// lane, or neither.
func (g *gate) tryEnter(t *turn) (delay, wait time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	l := t.lane
	if hold := max(l.holdUntil.Sub(now), g.all.holdUntil.Sub(now)); hold > 0 {
		return max(hold, l.postponed.add(t, now, 0)), 0
	}
	failed := g.failedMessages.Contains(t.Ref)
	t.laneFailed = l != &g.all && l.circuit.outages > 0
	t.suspect = t.laneFailed || failed
	t.untried = t.Attempt == 1 && !failed
	if ok, wait := g.hasRoom(t, now); wait > 0 {
		return 0, wait
	} else if !ok {
		return l.postponed.add(t, now, now.Sub(l.window.progress)), 0
	}
	if delay := g.passCircuits(t, now); delay > 0 {
		return delay, 0
	}
	l.window.start(now, g.responses)
	if t.suspect {
		g.suspects++
	}
	return 0, 0
}

// leave ends a turn for which enter returned true.
func (g *gate) leave(t *turn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	t.lane.circuit.leave(t)
	g.all.circuit.leave(t)
	t.lane.window.finish()
	if t.suspect {
		g.suspects--
	}
}

// record learns from the result of a send. It returns true if the send failed because of an outage
// and was already in progress when a circuit opened. The caller then refunds the attempt (OB6).
func (g *gate) record(t *turn, r result) (redundant bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	l := t.lane
	all := &g.all
	redundant = r.outage && !t.probe && (l.circuit.open() || all.circuit.open())
	if until := now.Add(r.retryAfter); r.retryAfter > 0 && until.After(l.holdUntil) {
		l.holdUntil = until
	}
	if r.outage {
		g.failedMessages.Add(t.Ref, struct{}{})
		l.window.shrink()
	} else {
		g.failedMessages.Remove(t.Ref)
		g.responses++
		l.window.grow(now, g.responses)
		if all.circuit.open() {
			g.early = earlyProbe{}
		}
		if l.circuit.open() {
			g.earlyRetry = earlyProbe{}
		}
	}
	repeated := all.streak.failures > 0 && l == g.blamed && r.failure != ""
	if all.streak.failures == 0 {
		g.blamed = l
	}
	if l != all && (!repeated || all.circuit.open()) {
		all.record(t, r, now, t.untried && l.circuit.outages == 0)
	}
	l.record(t, r, now, t.untried)
	return redundant
}

func (l *lane) record(t *turn, r result, now time.Time, fresh bool) {
	l.circuit.record(t, r.outage, fresh, now)
	l.streak.record(t.Ref, r.failure, now)
}

// unroutableFor notes whether a send found its address unroutable, and returns for how long all the
// sends in its lane have.
func (g *gate) unroutableFor(t *turn, unroutable bool) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !unroutable {
		t.lane.unroutableSince = time.Time{}
		return 0
	}
	if t.lane.unroutableSince.IsZero() {
		t.lane.unroutableSince = g.now()
	}
	return g.now().Sub(t.lane.unroutableSince)
}
