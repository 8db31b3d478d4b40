package batch

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
)

type enqueueCall struct {
	messages []storage.NewMessage
	result   storage.EnqueueResult
}

// Enqueue inserts all of ms or none of them (E9), in a batch with other calls.
func (b *Batcher) Enqueue(ctx context.Context, conn any, ms []storage.NewMessage) (storage.EnqueueResult, error) {
	call := &enqueueCall{messages: ms}
	key, size, l := flowKey{conn: conn}, weight{items: max(1, len(ms))}, b.enqueue
	for i := range ms {
		m := &ms[i]
		key.queue = m.QueueID
		size.bytes += m.WireBytes
		switch {
		case m.IdempotencyKey != "":
			l = b.enqueueKeyed
		case m.OrderingKey != "" && l == b.enqueue:
			l = b.enqueueOrdered
		}
	}
	err := storage.ErrLocked
	if l != b.enqueueKeyed || !b.lockedKeys.containsAny(ms) {
		err = l.do(ctx, key, size, call)
	}
	if errors.Is(err, storage.ErrLocked) && ctx.Err() == nil {
		err = b.lockWait.do(ctx, key, size, func() error {
			return l.doAlone(call, lockPolicy{timeout: keyTimeout(b.lockWait.queuedCalls())})
		})
	}
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return call.result, nil
}

// keyTimeout returns the lock timeout for an enqueue in the lock_wait lane. It shrinks as the
// backlog grows, so that every queued call gets a turn within a few seconds.
func keyTimeout(backlog int) storage.LockWait {
	if backlog <= maxLockWaits {
		return 0
	}
	share := maxLockWaits / float64(backlog)
	return max(shortLockTimeout, time.Duration(share*share*float64(defaultLockTimeout)))
}

func (b *Batcher) runEnqueue(ctx context.Context, calls []*enqueueCall, p lockPolicy) ([]disposition, error) {
	ms := concat(calls, func(c *enqueueCall) []storage.NewMessage { return c.messages })
	res, err := b.cfg.Store.Enqueue(ctx, storage.EnqueueParams{Messages: ms, LockWait: p.timeout, FindLocked: p.findLocked})
	if err != nil {
		if len(ms) == 1 && errors.Is(err, storage.ErrLocked) {
			b.lockedKeys.add(&ms[0])
		}
		return nil, err
	}
	var dispositions []disposition
	reused, rest := false, res.Items
	for i, c := range calls {
		n := len(c.messages)
		c.result, rest = storage.EnqueueResult{Items: rest[:n:n], Now: res.Now}, rest[n:]
		for k := range n {
			status := c.result.Items[k].Status
			reused = reused || status == storage.EnqueueKeyReused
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
	if reused {
		return afterKeyReuse(calls), nil
	}
	b.cfg.Enqueued(ms, res)
	return nil, nil
}

// afterKeyReuse handles a batch that was rolled back because an idempotency key was reused (E3).
// The offending call is done, unless it conflicted with an earlier call of the same batch. That
// call was not inserted either and may yet fail, so the later one is rerun after it.
func afterKeyReuse(calls []*enqueueCall) []disposition {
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
	}
	return out
}
