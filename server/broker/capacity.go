package broker

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// depthTTL is the minimum time for which the max_messages check caches a queue's message count.
const depthTTL = 3 * time.Second

// capacity enforces each queue's max_messages limit on unfinished messages (L3). It estimates a
// queue's size as a cached count, plus the messages that this replica has inserted since the count
// began, minus the messages that this replica has finished since then.
type capacity struct {
	counts *countCache[depthCount]

	mu   sync.Mutex
	byID map[int64]*depth
}

// depth holds this replica's changes to a queue's size.
type depth struct {
	reserved int64 // messages being inserted
	net      int64 // running total of messages inserted minus messages finished
}

// depthCount is a count of a queue's unfinished messages.
type depthCount struct {
	live int64
	net  int64 // the value of depth.net when the count began
}

func newCapacity(e *env, store storage.Inspector) *capacity {
	c := &capacity{byID: map[int64]*depth{}, counts: &countCache[depthCount]{env: e, minTTL: depthTTL, zeroOK: true}}
	c.counts.count = func(ctx context.Context, id int64) (n depthCount, rows int64, err error) {
		c.mu.Lock()
		if d := c.byID[id]; d != nil {
			n.net = d.net
		}
		c.mu.Unlock()
		st, err := store.LiveStats(ctx, id, false)
		if errors.Is(err, storage.ErrQueueNotFound) {
			return n, 0, nil // let the enqueue fail in storage, so that Producer looks up the queue by name again (I2)
		}
		n.live = st.Live()
		return n, n.live, err
	}
	return c
}

// reservation maps a queue id to the number of messages that one request has reserved in it.
type reservation map[int64]int64

// reserve reserves room for the messages ms in each queue that has a max_messages limit. It records
// the number reserved per queue in *held and skips queues that are already recorded there. The
// caller must release the reservation even if reserve fails.
func (c *capacity) reserve(ctx context.Context, held *reservation, queues map[string]storage.Queue, ms []NewMessage) error {
	for name, q := range queues {
		if q.MaxMessages == 0 || (*held)[q.ID] > 0 {
			continue
		}
		n := countFor(ms, name)
		if err := c.reserveIn(ctx, q, n); err != nil {
			return err
		}
		if *held == nil {
			*held = reservation{}
		}
		(*held)[q.ID] = n
	}
	return nil
}

func (c *capacity) reserveIn(ctx context.Context, q storage.Queue, n int64) error {
	count, err := c.counts.get(ctx, q.ID)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.byID[q.ID]
	if d == nil {
		d = &depth{}
		c.byID[q.ID] = d
	}
	have := max(0, count.live+d.net-count.net) + d.reserved
	if have+n > q.MaxMessages {
		return queueFull(q.Name, have, q.MaxMessages)
	}
	d.reserved += n
	return nil
}

// size returns the estimated number of unfinished messages in a queue.
func (c *capacity) size(ctx context.Context, queueID int64) (int64, error) {
	count, err := c.counts.get(ctx, queueID)
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.byID[queueID]; d != nil {
		count.live += d.net - count.net
	}
	return count.live, err
}

// release ends a reservation and records the messages that were inserted.
func (c *capacity) release(held reservation, ms []NewMessage, res EnqueueResult) {
	if len(held) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, n := range held {
		c.byID[id].reserved -= n
	}
	for i := range res.Items {
		if id := ms[i].QueueID; held[id] > 0 && res.Items[i].Status == storage.EnqueueInserted {
			c.byID[id].net++
		}
	}
}

// finished records that n messages reached a final state.
func (c *capacity) finished(queueID, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.byID[queueID]; d != nil {
		d.net -= n
	}
}

// queueIDs returns the ids of the queues whose size c is tracking.
func (c *capacity) queueIDs() map[int64]bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	ids := make(map[int64]bool, len(c.byID))
	for id := range c.byID {
		ids[id] = true
	}
	return ids
}

// forget stops tracking the size of the given queues. It skips a queue in which a request has
// reserved room.
func (c *capacity) forget(ids map[int64]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.byID, func(id int64, d *depth) bool { return ids[id] && d.reserved == 0 })
}

func countFor(ms []NewMessage, queue string) (n int64) {
	for i := range ms {
		if ms[i].Queue == queue {
			n++
		}
	}
	return n
}

func queueFull(name string, have, limit int64) error {
	return errorf(ReasonQueueFull, "queue %q has no room for the request: it holds about %d messages and its limit is %d; "+
		"nothing was enqueued; retry later or raise max_messages", name, have, limit).
		with("queue", name).with("max_messages", strconv.FormatInt(limit, 10)).with("messages", strconv.FormatInt(have, 10))
}
