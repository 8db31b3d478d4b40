package broker

import (
	"context"
	"strconv"

	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/storage"
)

// reservation is the room that one request or settlement holds for the messages that it adds. Its
// owner must call [env.release], even if reserving fails.
type reservation struct {
	// queues maps the id of each queue that a limit covers to the room reserved in it.
	queues map[int64]int64
	// If patterns is not empty, total is the room reserved in the principal's quota.
	patterns counts.Patterns
	total    int64
}

// reserveQuota reserves room for n messages in the quota of c's principal (A17). If the same
// transaction finishes a message, finished names that message's queue.
func (e *env) reserveQuota(ctx context.Context, c *Caller, held *reservation, n int64, finished string) error {
	p := c.payer()
	limits, _ := e.quotas(p)
	if limits.Messages <= 0 {
		return nil
	}
	patterns, limit := writablePatterns(p), int64(limits.Messages)
	if finished != "" && patterns.Match(finished) {
		n--
	}
	have, ok, err := e.counts.ReserveTotal(ctx, patterns, n, limit)
	if ok {
		held.patterns, held.total = patterns, n
	} else if err == nil {
		err = errorf(ReasonQueueFull, "principal %q has no room for the request: its queues hold about %d unfinished messages and its limit is %d; "+
			"nothing was enqueued; retry later, or raise the principal's limit or --principal-messages", p.Name, have, limit).
			with("limit", "messages").with("max_messages", strconv.FormatInt(limit, 10)).with("messages", strconv.FormatInt(have, 10))
	}
	return err
}

// reserveIn reserves room for n messages under q's max_messages (L3), unless held already covers q.
func (e *env) reserveIn(ctx context.Context, held *reservation, q *storage.Queue, n int64) error {
	if _, done := held.queues[q.ID]; done || q.MaxMessages == 0 && held.patterns == "" {
		return nil
	}
	if q.MaxMessages == 0 || n == 0 {
		n = 0 // only record what is inserted
	} else if have, ok, err := e.counts.Reserve(ctx, q.ID, n, q.MaxMessages); err != nil {
		return err
	} else if !ok {
		return queueFull(q.Name, have, q.MaxMessages)
	}
	if held.queues == nil {
		held.queues = map[int64]int64{}
	}
	held.queues[q.ID] = n
	return nil
}

// reserve reserves room for ms in those of their queues that exist. finished is as in reserveQuota.
func (e *env) reserve(ctx context.Context, held *reservation, queues map[string]storage.Queue, ms []NewMessage, finished string) error {
	for name, q := range queues {
		if q.MaxMessages == 0 && held.patterns == "" {
			continue
		}
		n := countFor(ms, name)
		if name == finished {
			n-- // a worker that replaces its message must not wait for room that only it can free
		}
		if err := e.reserveIn(ctx, held, &q, n); err != nil {
			return err
		}
	}
	return nil
}

// release ends a reservation. inserted reports whether ms[i] was inserted.
func (e *env) release(held *reservation, ms []NewMessage, inserted func(i int) bool) {
	e.releaseCounts(held, func(id int64) (n int64) {
		for i := range ms {
			if ms[i].QueueID == id && inserted(i) {
				n++
			}
		}
		return n
	})
}

// releaseCounts is like release. added returns the number of messages that were added to a queue.
func (e *env) releaseCounts(held *reservation, added func(queueID int64) int64) {
	for id, reserved := range held.queues {
		e.counts.Release(id, reserved, added(id))
	}
	if held.patterns != "" {
		e.counts.ReleaseTotal(held.patterns, held.total, held.queues)
	}
	*held = reservation{}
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
