package queuebox

import (
	"context"
	"slices"
	"time"
)

const (
	// allowanceWindow is the period in which returned handlers earn the allowance. It also limits the
	// wait of a claim that uses the allowance.
	allowanceWindow = 250 * time.Millisecond
	// maxTurnWait is how long a prefetched message waits for a handler before it is released.
	maxTurnWait = time.Second
)

// slots decides how many messages of a queue a worker holds, and which of them have a handler (K7,
// K20). run.mu guards it.
type slots struct {
	concurrency, prefetch int

	busy    int    // the jobs that have a slot
	waiting []*job // the jobs that need one, in the order of delivery
	// returns holds when the latest handlers returned, oldest first.
	returns []time.Time
}

// take gives j a slot, or else a turn to wait for.
func (s *slots) take(j *job) {
	if s.busy < s.concurrency {
		s.busy++
		j.hasSlot = true
		return
	}
	j.turn = make(chan struct{})
	s.waiting = append(s.waiting, j)
}

// free passes the slot of j to the next waiting job. If j has none, it stops waiting.
func (s *slots) free(j *job) {
	switch {
	case !j.hasSlot:
		s.waiting = slices.DeleteFunc(s.waiting, func(other *job) bool { return other == j })
	case len(s.waiting) == 0:
		s.busy--
	default:
		s.waiting[0].hasSlot = true
		close(s.waiting[0].turn)
		s.waiting = slices.Delete(s.waiting, 0, 1)
	}
	j.hasSlot = false
}

// recordReturn counts a handler that has returned toward the allowance.
func (s *slots) recordReturn() {
	if s.prefetch > 0 {
		s.dropOldReturns()
		s.returns = append(s.returns, now())
	}
}

// allowance returns how many messages the worker may hold beyond its concurrency. Those are as many
// as it can expect to start soon, so slow handlers prefetch nothing.
func (s *slots) allowance() int {
	s.dropOldReturns()
	return min(max(len(s.returns)-s.concurrency, 0), s.prefetch)
}

func (s *slots) dropOldReturns() {
	for len(s.returns) > 0 && time.Since(s.returns[0]) >= allowanceWindow {
		s.returns = s.returns[1:]
	}
}

// room returns how many messages to claim now, and whether they are more than the idle handlers.
func (r *run) room() (count int, prefetching bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	allowance := r.slots.allowance()
	if allowance > 0 && r.client.suspects.Occupied() {
		allowance = 0 // a crash would cost every held message an attempt
	}

	// Claims overlap with settlements, but stop if the settlements fall behind.
	capacity := r.config.Concurrency + allowance
	held := len(r.handlerCancels) - r.settling
	free := capacity - held - max(r.settling-capacity, 0)

	// While every handler is busy, wait for half of the allowance, so that claims are large.
	idle := r.config.Concurrency - held
	tooFew := idle <= 0 && 2*free < allowance
	if free <= 0 || tooFew {
		return 0, false
	}
	count = min(free, maxClaim)
	return count, count > idle
}

// awaitTurn waits until j has a slot. It returns false if the worker stops, the message is lost or
// cancelled, or another worker would probably start it sooner.
func (r *run) awaitTurn(ctx context.Context, j *job) bool {
	timer := time.NewTimer(maxTurnWait)
	defer timer.Stop()

	select {
	case <-j.turn:
		return ctx.Err() == nil && j.ctx.Err() == nil
	case <-timer.C:
	case <-ctx.Done():
	case <-j.ctx.Done():
	}
	return false
}
