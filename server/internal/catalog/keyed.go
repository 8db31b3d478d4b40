package catalog

import (
	"sync"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// KeyedQueues tracks which queues use ordering keys, so that the broker can skip a query for the
// other queues (W4). That query runs after a claim request finds no message, and checks whether an
// ordering key is blocking messages. The periodic sweepKeys job adds the queues whose ordering keys
// were created through other replicas. The zero value is ready to use.
type KeyedQueues struct {
	mu                sync.Mutex
	current, previous map[int64]bool
	swept             bool
}

// Add records that the queues have ordering keys.
func (k *KeyedQueues) Add(ids ...int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current == nil {
		k.current = map[int64]bool{}
	}
	for _, id := range ids {
		k.current[id] = true
	}
}

// Has reports whether a queue may have ordering keys. It returns true for every queue until the
// sweepKeys job has scanned all ordering keys once.
func (k *KeyedQueues) Has(id int64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.swept || k.current[id] || k.previous[id]
}

// EndPass is called after each full scan of the ordering keys. It forgets the queues that have not
// been passed to Add since the previous scan ended.
func (k *KeyedQueues) EndPass() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.previous = k.current
	k.current = nil
	k.swept = true
}

// MayHaveKeys reports whether q may have messages with an ordering key or a group.
func (cat *Catalog) MayHaveKeys(q *storage.Queue) bool {
	return api.LimitsGroups(&q.QueueSettings) || cat.Keyed.Has(q.ID)
}
