package broker

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// An unhandled message waits for as long as it has been unhandled, within these bounds (S19).
const (
	minUnhandledDelay = 5 * time.Second
	maxUnhandledDelay = time.Minute
	// In a large queue, the upper bound is unhandledSpacing per message, up to maxBacklogDelay. The
	// workers would otherwise do nothing but release, and never reach messages of a lower priority.
	unhandledSpacing = 5 * time.Millisecond
	maxBacklogDelay  = 10 * time.Minute
	unhandledJitter  = 0.2
)

// planUnhandled decides what the releases at the given indexes of sent do. It reads their messages,
// with one call for each queue.
func (b *Broker) planUnhandled(ctx context.Context, sent []storage.Settlement, indexes []int) error {
	if len(indexes) == 0 {
		return nil
	}
	call, cancel := b.db.Statement(ctx)
	defer cancel()
	refs := map[int64][]storage.Ref{}
	for _, k := range indexes {
		ref := sent[k].Ref
		refs[ref.QueueID] = append(refs[ref.QueueID], ref)
	}
	found := map[storage.Ref]*storage.Message{}
	for id, list := range refs {
		page, err := b.db.ListMessages(call, storage.ListMessagesParams{QueueID: id, Refs: list, Limit: len(list)})
		if err != nil {
			return err
		}
		for i := range page.Messages {
			found[page.Messages[i].Ref] = &page.Messages[i]
		}
	}
	for _, k := range indexes {
		// Without a message, the settlement fails and reports why.
		sent[k].Delay = minUnhandledDelay
		if m := found[sent[k].Ref]; m != nil {
			b.planOneUnhandled(ctx, &sent[k], m)
		}
	}
	return nil
}

// planOneUnhandled sets the action, the delay and the error of s, which releases m as unhandled.
func (b *Broker) planOneUnhandled(ctx context.Context, s *storage.Settlement, m *storage.Message) {
	_, since, ok := api.Unhandled(m)
	if !ok {
		since = m.ClaimTime
	}
	age := m.ClaimTime.Sub(since)
	if age < api.UnhandledGrace {
		s.Error = api.UnhandledError(s.Error, since)
		s.Delay = b.unhandledDelay(ctx, m.Ref.QueueID, age)
		return
	}
	s.Action = storage.ActionRetry
	s.HasDelay = false
	// A dead letter does not keep the time, so that a redrive gives it another grace period.
	if m.MaxAttempts == 0 || m.Attempt < m.MaxAttempts {
		s.Error = api.UnhandledError(s.Error, since)
	}
}

// unhandledDelay returns the delay for a message that has been unhandled for the given time.
func (b *Broker) unhandledDelay(ctx context.Context, queueID int64, age time.Duration) time.Duration {
	delay := max(age, minUnhandledDelay)
	if delay > maxUnhandledDelay {
		size, _ := b.catalog.Counts.RoughSize(ctx, queueID) // without a count, the usual bound applies
		spread := min(time.Duration(size)*unhandledSpacing, maxBacklogDelay)
		delay = min(delay, max(spread, maxUnhandledDelay))
	}
	jitter := unhandledJitter * rand.Float64() //nolint:gosec // Jitter need not be unpredictable.
	return time.Duration(float64(delay) * (1 - jitter))
}

// replayUnhandled corrects the results of repeated requests (S5). The message has changed since the
// first request, so planUnhandled may have chosen a retry instead of a release, or the reverse. The
// claim is settled, so sending the other action only reads the recorded result.
func (b *settleBatch) replayUnhandled(ctx context.Context, sent []storage.Settlement, indexes []int, results []storage.Settled) {
	for _, k := range indexes {
		if results[k].Status != storage.ItemSettled {
			continue
		}
		other := storage.Settlement{Ref: sent[k].Ref, Token: sent[k].Token, Action: storage.ActionRelease}
		if sent[k].Action == storage.ActionRelease {
			other.Action = storage.ActionRetry
		}
		again, _, err := b.batcher.Settle(ctx, b.caller.FairnessKey, []storage.Settlement{other})
		if err != nil {
			results[k] = storage.Settled{Status: storage.ItemUnknown}
			continue
		}
		results[k] = again[0]
	}
}
