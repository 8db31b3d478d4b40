package coalesce

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

type enqueueCall struct {
	messages []storage.NewMessage
	result   storage.EnqueueResult
}

// Enqueue inserts all of ms or none of them (E9), in a batch with other calls.
func (b *Batcher) Enqueue(ctx context.Context, conn any, ms []storage.NewMessage) (storage.EnqueueResult, error) {
	call := &enqueueCall{messages: ms}
	key := flowKey{conn: conn}
	size := weight{items: max(1, len(ms))}
	l := b.enqueue
	for i := range ms {
		m := &ms[i]
		key.queue = m.QueueID
		size.bytes += m.WireBytes
		switch {
		case m.IdempotencyKey != "":
			l = b.enqueueIdempotent
		case l == b.enqueue && m.Keyed():
			l = b.enqueueKeyed
		}
	}

	err := storage.ErrLocked
	if l != b.enqueueIdempotent || !b.lockedKeys.containsAny(ms) {
		err = l.do(ctx, key, size, call)
	}
	if errors.Is(err, storage.ErrLocked) {
		err = b.retryEnqueue(ctx, l, key, size, call)
	}
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return call.result, nil
}

// retryEnqueue retries an enqueue that failed with ErrLocked. Each retry runs outside a batch and
// takes turns with other blocked calls. retryEnqueue gives up after the call has been blocked for
// defaultLockTimeout.
//
// Several calls may be waiting for the same idempotency key. When one of them succeeds, the others
// restart their timeouts and return to lane l, where they can share a transaction. If they kept
// running separately, each would lock the key in turn and block the rest (E2).
func (b *Batcher) retryEnqueue(ctx context.Context, l *lane[*enqueueCall], key flowKey, size weight, call *enqueueCall) error {
	began := b.cfg.Now()
	err := storage.ErrLocked
	deadline := began.Add(defaultLockTimeout)

	for last := false; !last && errors.Is(err, storage.ErrLocked) && ctx.Err() == nil; {
		wasLocked := b.lockedKeys.containsAny(call.messages)
		released := false
		err = b.lockWait.do(ctx, key, size, func() error {
			now := b.cfg.Now()
			released = wasLocked && now.Sub(began) < b.cfg.StatementTimeout && !b.lockedKeys.containsAny(call.messages)
			if released {
				return nil
			}

			timeout := enqueueLockTimeout(b.lockWait.queuedCalls())
			last = timeout == 0 || !now.Add(timeout).Before(deadline)
			return l.doAlone(gate.From(ctx), call, lockPolicy{timeout: timeout})
		})

		if released {
			deadline = b.cfg.Now().Add(defaultLockTimeout)
			err = l.do(ctx, key, size, call)
		}
	}
	return err
}

// enqueueLockTimeout returns the lock timeout for retrying an enqueue that a lock blocked, or zero
// for the backend's default. backlog is the number of other blocked calls waiting for a retry. The
// timeout shrinks as the backlog grows, so that those calls get their turn sooner.
func enqueueLockTimeout(backlog int) storage.LockWait {
	if backlog <= maxLockWaits {
		return 0
	}
	share := maxLockWaits / float64(backlog)
	return max(shortLockTimeout, time.Duration(share*share*float64(defaultLockTimeout)))
}

func (b *Batcher) runEnqueue(ctx context.Context, calls []*enqueueCall, p lockPolicy) ([]disposition, error) {
	ms := concat(calls, func(c *enqueueCall) []storage.NewMessage { return c.messages })
	if err := b.cfg.Precede(ctx, ms, cmp.Or(p.timeout, defaultLockTimeout)); err != nil {
		return nil, err
	}

	res, err := b.cfg.Store.Enqueue(ctx, storage.EnqueueParams{Messages: ms, LockWait: p.timeout, FindLocked: p.findLocked})
	if err != nil {
		if len(ms) == 1 && errors.Is(err, storage.ErrLocked) {
			b.lockedKeys.add(&ms[0])
		}
		return nil, err
	}

	var dispositions []disposition
	refused := false
	rest := res.Items
	for i, c := range calls {
		n := len(c.messages)
		c.result = storage.EnqueueResult{Items: rest[:n:n], Now: res.Now}
		rest = rest[n:]
		for k := range n {
			status := c.result.Items[k].Status
			refused = refused || status == storage.EnqueueKeyReused || refusedByBatch(c.result.Items[k])
			if status == storage.EnqueueLocked {
				b.lockedKeys.add(&c.messages[k])
				dispositions = markLocked(dispositions, len(calls), i, rerun) // nothing was inserted
			}
		}
	}

	if dispositions != nil {
		return dispositions, nil
	}

	b.lockedKeys.remove(ms)
	if refused {
		return afterRefusal(calls), nil
	}
	b.cfg.Enqueued(ms, res)
	return nil, nil
}

func refusedByBatch(e storage.Enqueued) bool {
	return e.Status == storage.EnqueueBatchClosed || e.Status == storage.EnqueueBatchUnknown
}

// afterRefusal decides which calls to rerun after a transaction was rolled back because a call reused
// an idempotency key for different content (E3), or named a closed or unknown batch. Normally that
// call fails and the other calls are rerun.
//
// If an earlier call in the same transaction used the key, the conflicting call is instead rerun
// last. It can still succeed, because the earlier call may fail in its rerun and leave the key unused.
func afterRefusal(calls []*enqueueCall) []disposition {
	firstUser := map[idempotencyKey]int{}
	out := make([]disposition, len(calls))
	for i, c := range calls {
		out[i] = rerun
		for k := range c.messages {
			key := keyOf(&c.messages[k])
			if _, seen := firstUser[key]; !seen {
				firstUser[key] = i
			}
			switch {
			case c.result.Items[k].Status != storage.EnqueueKeyReused:
			case firstUser[key] == i:
				out[i] = done
			case out[i] == rerun:
				out[i] = rerunLast
			}
		}

		if out[i] == rerun && slices.ContainsFunc(c.result.Items, refusedByBatch) {
			out[i] = done
		}
	}
	return out
}
