package core

import (
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxSharedMessages limits the total number of messages that the claims sharing one statement may
	// request. A claim that would exceed it runs its own statement.
	maxSharedMessages = 4000
	// maxShareWait limits how long a batch of claims (a [sharedClaim]) waits for the previous
	// batch's statement to finish, so that a slow scan of one queue does not hold up later claims
	// on other queues.
	maxShareWait = 10 * time.Millisecond
	// Shared statements pass no gate, so at most maxRunningShared run at once. If a shared claim
	// has waited maxSlotWait for one of them to end, its claims run alone.
	maxRunningShared, maxSlotWait = 2, 100 * time.Millisecond
	// MaxSharedBytes limits the total encoded size of the messages that one shared claim statement
	// leases, because all of them stay in memory until the statement ends. Each of its claims
	// gets an equal share.
	MaxSharedBytes = 32 << 20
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
// statement is running share the next one. Otherwise a claim starts at once. C is a
// backend's state for one claim. The zero value is ready to use.
type SharedClaims[C any] struct {
	mu   sync.Mutex
	open *sharedClaim[C] // the one that accepts claims, if any
	last <-chan struct{} // the done channel of the one that started most recently
	// running is a semaphore for maxRunningShared.
	running chan struct{}
}

// Do adds c, a claim for wanted messages of p's queue, to a shared claim and waits for its
// statement. The goroutine that adds the first claim calls run for all of them. If the shared claim
// is full or already has a claim on the same queue, or too many statements are running, Do calls run
// for c alone.
func (s *SharedClaims[C]) Do(p storage.ClaimParams, wanted int, c C, run func(...C) error) error {
	alone := func() error { return p.Alone(func() error { return run(c) }) }

	s.mu.Lock()
	if s.running == nil {
		s.running = make(chan struct{}, maxRunningShared)
	}
	shared := s.open
	previous := s.last
	if shared == nil {
		shared = &sharedClaim[C]{done: make(chan struct{})}
		s.open = shared
	}

	first := len(shared.claims) == 0
	full := shared.messages+wanted > maxSharedMessages
	if !first && (full || slices.Contains(shared.queues, p.QueueID)) {
		s.mu.Unlock()
		return alone()
	}

	shared.claims = append(shared.claims, c)
	shared.queues = append(shared.queues, p.QueueID)
	shared.messages += wanted
	s.mu.Unlock()

	if first {
		s.lead(shared, previous, run)
	}
	<-shared.done
	if shared.dissolved {
		return alone()
	}
	return shared.err
}

// lead waits for the shared claim's turn, and then runs its statement or dissolves it.
func (s *SharedClaims[C]) lead(shared *sharedClaim[C], previous <-chan struct{}, run func(...C) error) {
	defer close(shared.done)

	// Later claims can still join while it waits here and for a slot.
	if previous != nil {
		select {
		case <-previous:
		case <-time.After(maxShareWait):
		}
	}

	select {
	case s.running <- struct{}{}:
		defer func() { <-s.running }()
	case <-time.After(maxSlotWait):
		shared.dissolved = true
	}

	s.mu.Lock()
	s.open = nil
	s.last = shared.done
	s.mu.Unlock()

	if !shared.dissolved {
		shared.err = storage.ErrOutcomeUnknown // if run panics, the other claims get this error
		shared.err = run(shared.claims...)
	}
}
