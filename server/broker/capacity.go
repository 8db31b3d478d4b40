package broker

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// deltaResolution is the time resolution at which changes to a queue's message count are
	// recorded. Changes that are closer together share one entry in depth.deltas.
	deltaResolution = 20 * time.Millisecond
	// maxDeltas limits the number of message-count changes recorded per queue. Only enqueues
	// discard old entries, so the list would otherwise keep growing while workers empty the queue.
	maxDeltas = 1 << 14
)

// capacity enforces max_messages (L3). To estimate a queue's message count, it starts from the
// stored statistics. It then adds the messages that this replica has inserted since the statistics
// were collected and subtracts those it has finished.
type capacity struct {
	stats *cache[int64, storage.QueueStats]

	mu   sync.Mutex
	byID map[int64]*depth
}

// depth holds the changes to a queue's message count that its stored statistics do not include yet.
type depth struct {
	reserved int64 // messages being inserted
	deltas   []delta
}

type delta struct {
	at time.Time // database clock
	n  int64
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
	st, err := c.stats.get(ctx, q.ID)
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
	have := max(0, st.Live()+d.since(st.AsOf)) + d.reserved
	if have+n > q.MaxMessages {
		return queueFull(q.Name, have, q.MaxMessages)
	}
	d.reserved += n
	return nil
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
			c.byID[id].add(res.Now, 1)
		}
	}
}

// finished records that n messages reached a final state at the given database time.
func (c *capacity) finished(queueID int64, at time.Time, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.byID[queueID]; d != nil {
		d.add(at, -n)
	}
}

// since returns the net change in the message count after asOf. It discards older deltas.
func (d *depth) since(asOf time.Time) (sum int64) {
	for len(d.deltas) > 0 && !d.deltas[0].at.After(asOf) {
		d.deltas = d.deltas[1:]
	}
	for _, x := range d.deltas {
		sum += x.n
	}
	return sum
}

func (d *depth) add(at time.Time, n int64) {
	if last := len(d.deltas) - 1; last >= 0 && at.Sub(d.deltas[last].at) < deltaResolution {
		d.deltas[last].n += n
	} else if d.deltas = append(d.deltas, delta{at, n}); len(d.deltas) > maxDeltas {
		d.deltas = d.deltas[1:]
	}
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
	return errorf(ReasonQueueFull, "queue %q has no room for the request (%d of %d messages); nothing was enqueued; "+
		"retry later or raise max_messages", name, have, limit).
		with("queue", name).with("max_messages", strconv.FormatInt(limit, 10)).with("messages", strconv.FormatInt(have, 10))
}
