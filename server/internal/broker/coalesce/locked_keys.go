package coalesce

import (
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	lockedKeyTTL  = 10 * time.Second
	maxLockedKeys = 50_000
)

// lockedKeys caches the idempotency keys that were recently found locked by other transactions
// (E6). An enqueue with such a key skips batching and waits for the lock separately. Otherwise,
// every client retry would stall a whole batch for batchLockTimeout.
type lockedKeys struct {
	now   func() time.Time
	mu    sync.Mutex
	until map[idempotencyKey]time.Time
}

type idempotencyKey struct {
	queue int64
	key   string
}

func keyOf(m *storage.NewMessage) idempotencyKey { return idempotencyKey{m.QueueID, m.IdempotencyKey} }

func (c *lockedKeys) add(m *storage.NewMessage) {
	if m.IdempotencyKey == "" {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.until == nil || len(c.until) >= maxLockedKeys {
		c.until = map[idempotencyKey]time.Time{}
	}
	c.until[keyOf(m)] = c.now().Add(lockedKeyTTL)
}

func (c *lockedKeys) containsAny(ms []storage.NewMessage) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range ms {
		if until, ok := c.until[keyOf(&ms[i])]; ok && c.now().Before(until) {
			return true
		}
	}
	return false
}

func (c *lockedKeys) remove(ms []storage.NewMessage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range ms {
		delete(c.until, keyOf(&ms[i]))
	}
}
