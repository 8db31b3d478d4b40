// Package unhandled decides what happens to a message for which a worker has no handler (S19).
package unhandled

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

// An unhandled message waits for as long as it has been unhandled, within these bounds.
const (
	minDelay = 5 * time.Second
	maxDelay = time.Minute
	// If many are unhandled, the upper bound is spacing per message, up to maxBacklogDelay. The
	// workers would otherwise do nothing but release, and never reach messages of a lower priority.
	spacing         = 5 * time.Millisecond
	maxBacklogDelay = 10 * time.Minute
	maxJitter       = 0.2
)

// Planner chooses between releasing and retrying unhandled messages.
type Planner struct {
	db *store.DB

	mu sync.Mutex
	// paced holds, by queue id, when the recent releases would end if each took spacing.
	paced map[int64]time.Time
}

// NewPlanner returns a Planner that reads messages from db.
func NewPlanner(db *store.DB) *Planner {
	return &Planner{db: db, paced: map[int64]time.Time{}}
}

// Plan sets the action, the delay and the error of the releases at the given indexes of sent. It
// reads their messages, with one call for each queue.
func (p *Planner) Plan(ctx context.Context, sent []storage.Settlement, indexes []int) error {
	if len(indexes) == 0 {
		return nil
	}

	call, cancel := p.db.Statement(ctx)
	defer cancel()
	refs := map[int64][]storage.Ref{}
	for _, k := range indexes {
		ref := sent[k].Ref
		refs[ref.QueueID] = append(refs[ref.QueueID], ref)
	}

	found := map[storage.Ref]*storage.Message{}
	for id, list := range refs {
		page, err := p.db.ListMessages(call, storage.ListMessagesParams{QueueID: id, Refs: list, Limit: len(list)})
		if err != nil {
			return err
		}
		for i := range page.Messages {
			found[page.Messages[i].Ref] = &page.Messages[i]
		}
	}

	for _, k := range indexes {
		// Without a message, the settlement fails and reports why.
		sent[k].Delay = minDelay
		if m := found[sent[k].Ref]; m != nil {
			p.planOne(&sent[k], m)
		}
	}
	return nil
}

// planOne plans s, which releases m as unhandled.
func (p *Planner) planOne(s *storage.Settlement, m *storage.Message) {
	_, since, ok := api.Unhandled(m)
	if !ok {
		since = m.ClaimTime
	}

	age := m.ClaimTime.Sub(since)
	if age < api.UnhandledGrace {
		s.Error = api.UnhandledError(s.Error, since)
		s.Delay = p.delay(m, age)
		return
	}

	s.Action = storage.ActionRetry
	s.HasDelay = false
	// A dead letter does not need the time, because a redrive starts another grace period.
	if m.MaxAttempts == 0 || m.Attempt < m.MaxAttempts {
		s.Error = api.UnhandledError(s.Error, since)
	}
}

// delay returns the delay for m, which has been unhandled for the given time.
func (p *Planner) delay(m *storage.Message, age time.Duration) time.Duration {
	bound := max(p.pace(m.Ref.QueueID, m.ClaimTime), maxDelay)
	delay := min(max(age, minDelay), bound)
	jitter := maxJitter * rand.Float64() //nolint:gosec // Jitter need not be unpredictable.
	return time.Duration(float64(delay) * (1 - jitter))
}

// pace records a release, and returns how far the queue's releases are ahead of one per spacing.
// That measures the unhandled messages alone, so a healthy backlog lengthens no delay.
func (p *Planner) pace(queueID int64, now time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	end, known := p.paced[queueID]
	if !known { // forget other queues whose releases are over
		maps.DeleteFunc(p.paced, func(_ int64, end time.Time) bool { return end.Before(now) })
	}

	ahead := min(max(end.Sub(now), 0)+spacing, maxBacklogDelay)
	p.paced[queueID] = now.Add(ahead)
	return ahead
}
