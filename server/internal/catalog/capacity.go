package catalog

import (
	"context"
	"strconv"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/storage"
)

// Reservation is the room that one request or settlement holds for the messages that it adds. Its
// owner must call [Catalog.Release], even if reserving fails.
type Reservation struct {
	// queues maps the id of each queue that a limit covers to the room reserved in it.
	queues map[int64]int64
	// If patterns is not empty, total is the room reserved in the principal's quota.
	patterns counts.Patterns
	total    int64
}

// ReserveQuota reserves room for n messages in the quota of c's principal (A17). If the same
// transaction finishes a message, finished names that message's queue.
func (cat *Catalog) ReserveQuota(ctx context.Context, c *access.Caller, held *Reservation, n int64, finished string) error {
	p := c.Payer()
	limits, _ := cat.access.Quotas(p)
	if limits.Messages <= 0 {
		return nil
	}
	patterns := writablePatterns(p)
	limit := int64(limits.Messages)
	if finished != "" && patterns.Match(finished) {
		n--
	}
	have, ok, err := cat.Counts.ReserveTotal(ctx, patterns, n, limit)
	if ok {
		held.patterns = patterns
		held.total = n
	} else if err == nil {
		err = api.Errorf(api.ReasonQueueFull, "principal %q has no room for the request: its queues hold about %d unfinished messages and its limit is %d; "+
			"nothing was enqueued; retry later, or raise the principal's limit or --principal-messages", p.Name, have, limit).
			With("limit", "messages").With("max_messages", strconv.FormatInt(limit, 10)).With("messages", strconv.FormatInt(have, 10))
	}
	return err
}

// ReserveIn reserves room for n messages under q's max_messages (L3), unless held already covers q.
func (cat *Catalog) ReserveIn(ctx context.Context, held *Reservation, q *storage.Queue, n int64) error {
	if _, done := held.queues[q.ID]; done || q.MaxMessages == 0 && held.patterns == "" {
		return nil
	}
	if q.MaxMessages == 0 || n == 0 {
		n = 0 // only record what is inserted
	} else if have, ok, err := cat.Counts.Reserve(ctx, q.ID, n, q.MaxMessages); err != nil {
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

// Reserve reserves room for ms in those of their queues that exist. finished is as in ReserveQuota.
func (cat *Catalog) Reserve(ctx context.Context, held *Reservation, queues map[string]storage.Queue, ms []storage.NewMessage, finished string) error {
	for name, q := range queues {
		if q.MaxMessages == 0 && held.patterns == "" {
			continue
		}
		n := countFor(ms, name)
		if name == finished {
			n-- // a worker that replaces its message must not wait for room that only it can free
		}
		if err := cat.ReserveIn(ctx, held, &q, n); err != nil {
			return err
		}
	}
	return nil
}

// Release ends a reservation. inserted reports whether ms[i] was inserted.
func (cat *Catalog) Release(held *Reservation, ms []storage.NewMessage, inserted func(i int) bool) {
	cat.ReleaseCounts(held, func(id int64) (n int64) {
		for i := range ms {
			if ms[i].QueueID == id && inserted(i) {
				n++
			}
		}
		return n
	})
}

// ReleaseCounts is like Release. added returns the number of messages that were added to a queue.
func (cat *Catalog) ReleaseCounts(held *Reservation, added func(queueID int64) int64) {
	for id, reserved := range held.queues {
		cat.Counts.Release(id, reserved, added(id))
	}
	if held.patterns != "" {
		cat.Counts.ReleaseTotal(held.patterns, held.total, held.queues)
	}
	*held = Reservation{}
}

func countFor(ms []storage.NewMessage, queue string) (n int64) {
	for i := range ms {
		if ms[i].Queue == queue {
			n++
		}
	}
	return n
}

func queueFull(name string, have, limit int64) error {
	return api.Errorf(api.ReasonQueueFull, "queue %q has no room for the request: it holds about %d messages and its limit is %d; "+
		"nothing was enqueued; retry later or raise max_messages", name, have, limit).
		With("queue", name).With("max_messages", strconv.FormatInt(limit, 10)).With("messages", strconv.FormatInt(have, 10))
}

// Room estimates how many more messages the queue's max_messages allows, up to limit.
func (cat *Catalog) Room(ctx context.Context, queue string, limit int) (int, error) {
	q, _, err := cat.Find(ctx, queue)
	if err != nil || q.MaxMessages == 0 {
		return limit, err
	}
	have, _, err := cat.Counts.Reserve(ctx, q.ID, 0, q.MaxMessages)
	return int(max(0, min(q.MaxMessages-have, int64(limit)))), err
}
