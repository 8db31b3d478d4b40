package maintenance

import (
	"sync"
)

// KeyedQueues tracks which queues use ordering keys. On other queues, a claim request that finds
// nothing can skip the query for parked messages (W4). Ordering keys created through another
// replica are discovered by the next pass of sweepKeys. The zero value is ready to use.
type KeyedQueues struct {
	mu                sync.Mutex
	current, previous map[int32]bool
	swept             bool
}

// Add records that the queues have ordering keys.
func (k *KeyedQueues) Add(ids ...int32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current == nil {
		k.current = map[int32]bool{}
	}
	for _, id := range ids {
		k.current[id] = true
	}
}

// Has reports whether a queue may have ordering keys. It returns true for every queue until the
// first pass of sweepKeys has ended.
func (k *KeyedQueues) Has(id int32) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.swept || k.current[id] || k.previous[id]
}

// endPass forgets the queues that were not added during the sweep that just ended.
func (k *KeyedQueues) endPass() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.previous, k.current, k.swept = k.current, nil, true
}
