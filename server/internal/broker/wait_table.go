package broker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// waitTable holds this replica's waiting WaitMessage calls. A settlement or cancellation on this
// replica wakes the affected calls immediately. To detect other changes, the table periodically
// polls the database for all awaited messages together. The zero value is ready for use.
type waitTable struct {
	// size is the number of waiting calls. If it is zero, a settlement need not lock mu.
	size  atomic.Int64
	mu    sync.Mutex
	byRef map[storage.Ref][]*messageWaiter
}

// messageWaiter is one WaitMessage call.
type messageWaiter struct {
	// wake receives nil if the message may have finished, or the error of a failed poll.
	wake chan error
	// state is the message's most recently read storage.State.
	state atomic.Int32
}

func (w *messageWaiter) notify(err error) {
	select {
	case w.wake <- err:
	default:
	}
}

func (t *waitTable) add(ref storage.Ref) *messageWaiter {
	w := &messageWaiter{wake: make(chan error, 1)}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byRef == nil {
		t.byRef = map[storage.Ref][]*messageWaiter{}
	}
	t.byRef[ref] = append(t.byRef[ref], w)
	t.size.Add(1)
	return w
}

func (t *waitTable) remove(ref storage.Ref, w *messageWaiter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byRef[ref] = slices.DeleteFunc(t.byRef[ref], func(other *messageWaiter) bool { return other == w })
	if len(t.byRef[ref]) == 0 {
		delete(t.byRef, ref)
	}
	t.size.Add(-1)
}

// changed wakes the calls that wait for the given messages.
func (t *waitTable) changed(refs []storage.Ref) {
	if t.size.Load() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ref := range refs {
		for _, w := range t.byRef[ref] {
			w.notify(nil)
		}
	}
}

// run calls poll every Config.PollInterval until ctx ends.
func (t *waitTable) run(ctx context.Context, b *Broker) {
	for retry.Sleep(ctx, b.cfg.PollInterval) == nil {
		t.poll(ctx, b)
	}
}

// poll wakes the WaitMessage calls whose messages are no longer pending or processing. It reads the
// message states in batches of MaxBatchItems. If a read fails, every call that is waiting for a
// message in that batch receives the error.
func (t *waitTable) poll(ctx context.Context, b *Broker) {
	t.mu.Lock()
	all := slices.Collect(maps.Keys(t.byRef))
	t.mu.Unlock()

	for refs := range slices.Chunk(all, api.MaxBatchItems) {
		states, err := b.unfinished(ctx, refs)
		t.mu.Lock()
		for _, ref := range refs {
			for _, w := range t.byRef[ref] {
				if state, ok := states[ref]; ok {
					w.state.Store(int32(state))
				} else {
					w.notify(err)
				}
			}
		}
		t.mu.Unlock()
	}
}

// unfinished calls Store.Unfinished and converts a panic to an error.
func (b *Broker) unfinished(ctx context.Context, refs []storage.Ref) (_ map[storage.Ref]storage.State, err error) {
	defer b.metrics.Catch(&err)
	call, cancel := b.db.Statement(ctx)
	defer cancel()
	return b.db.Unfinished(call, refs)
}
