package core

import (
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxGroupMessages limits the total number of messages that the claims sharing one statement may
	// request. A claim that would exceed it runs its own statement.
	maxGroupMessages = 4000
	// maxShareWait limits how long a batch of claims (a [sharedClaim]) waits for the previous
	// batch's statement to finish, so that a slow scan of one queue does not hold up later claims
	// on other queues.
	maxShareWait = 10 * time.Millisecond
	// Shared statements pass no gate, so at most maxRunningGroups run at once. If a group has
	// waited maxSlotWait for one of them to end, its claims run alone.
	maxRunningGroups, maxSlotWait = 2, 100 * time.Millisecond
	// MaxGroupBytes limits the total encoded size of the messages that one shared claim statement
	// leases, because all of them stay in memory until the statement ends. Each claim in the group
	// gets an equal share.
	MaxGroupBytes = 32 << 20
)

// sharedClaim is a set of claims on different queues that share one statement and one commit.
type sharedClaim[C any] struct {
	claims   []C
	queues   []int64
	messages int
	done     chan struct{} // closed when the statement has finished and err is set
	err      error
	// dissolved is set instead of err if the statement did not run.
	dissolved bool
}

// SharedClaims combines concurrent claims into shared statements. Claims that arrive while a
// group's statement is running form the next group. Otherwise a claim starts at once. C is a
// backend's state for one claim. The zero value is ready to use.
type SharedClaims[C any] struct {
	mu   sync.Mutex
	open *sharedClaim[C] // the group that accepts claims, if any
	last <-chan struct{} // the done channel of the group that started most recently
	// running is a semaphore for maxRunningGroups.
	running chan struct{}
}

// Do adds c, a claim for wanted messages of p's queue, to a group and waits for the group's
// statement. The goroutine that adds the first claim calls run for the whole group. If the group is
// full or already has a claim on the same queue, or too many statements are running, Do calls run
// for c alone.
func (gs *SharedClaims[C]) Do(p storage.ClaimParams, wanted int, c C, run func(...C) error) error {
	alone := func() error { return p.Alone(func() error { return run(c) }) }

	gs.mu.Lock()
	if gs.running == nil {
		gs.running = make(chan struct{}, maxRunningGroups)
	}
	g := gs.open
	previous := gs.last
	if g == nil {
		g = &sharedClaim[C]{done: make(chan struct{})}
		gs.open = g
	}

	first := len(g.claims) == 0
	full := g.messages+wanted > maxGroupMessages
	if !first && (full || slices.Contains(g.queues, p.QueueID)) {
		gs.mu.Unlock()
		return alone()
	}

	g.claims = append(g.claims, c)
	g.queues = append(g.queues, p.QueueID)
	g.messages += wanted
	gs.mu.Unlock()

	if first {
		gs.lead(g, previous, run)
	}
	<-g.done
	if g.dissolved {
		return alone()
	}
	return g.err
}

// lead waits for g's turn, and then runs its statement or dissolves it.
func (gs *SharedClaims[C]) lead(g *sharedClaim[C], previous <-chan struct{}, run func(...C) error) {
	defer close(g.done)

	// Later claims can still join the group while it waits here and for a slot.
	if previous != nil {
		select {
		case <-previous:
		case <-time.After(maxShareWait):
		}
	}

	select {
	case gs.running <- struct{}{}:
		defer func() { <-gs.running }()
	case <-time.After(maxSlotWait):
		g.dissolved = true
	}

	gs.mu.Lock()
	gs.open = nil
	gs.last = g.done
	gs.mu.Unlock()

	if !g.dissolved {
		g.err = storage.ErrOutcomeUnknown // if run panics, the group's other claims get this error
		g.err = run(g.claims...)
	}
}
