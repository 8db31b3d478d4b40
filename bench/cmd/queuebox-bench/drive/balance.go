package drive

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// balance keeps the backlog constant when producers and workers run independently. Each enqueue
// adds a token that a worker must take, and producers block when they are too far ahead. The
// measured rate is therefore that of the slower side.
type balance struct {
	room, tokens *semaphore.Weighted
}

// maxTokens exceeds any possible number of outstanding tokens.
const maxTokens = 1 << 30

func newBalance(limit int) *balance {
	b := &balance{room: semaphore.NewWeighted(int64(limit)), tokens: semaphore.NewWeighted(maxTokens)}
	b.tokens.TryAcquire(maxTokens)
	return b
}

// reserve waits until n more messages may be enqueued.
func (b *balance) reserve(ctx context.Context, n int) error { return b.room.Acquire(ctx, int64(n)) }

// enqueued adds n tokens.
func (b *balance) enqueued(n int) { b.tokens.Release(int64(n)) }

// start waits until n messages may be handled.
func (b *balance) start(ctx context.Context, n int) error { return b.tokens.Acquire(ctx, int64(n)) }

// completed makes room for n messages.
func (b *balance) completed(n int) { b.room.Release(int64(n)) }
