package catalog

import (
	"cmp"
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

// ReserveQuota reserves room for n messages in the quota of c's principal. If the same
// transaction finishes a message, finished names that message's queue.
func (cat *Catalog) ReserveQuota(ctx context.Context, c *access.Caller, held *Reservation, n int64, finished string) error {
	p := c.Payer()
	limits, _ := cat.access.Quotas(p)
	if limits.Messages <= 0 {
		return nil
	}
	patterns := writablePatterns(p)
	limit := int64(limits.Messages)
	if finished != "" && patterns.Match(finished) && n > 0 {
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
	if _, done := held.queues[q.ID]; done || (q.MaxMessages == 0 && held.patterns == "") {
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
		if name == finished && n > 0 {
			n-- // a worker that replaces its message must not wait for room that only it can free
		}
		if err := cat.ReserveIn(ctx, held, &q, n); err != nil {
			return err
		}
	}
	return nil
}

// Admit reserves room for ms in the quota of c's principal, and in those of their queues that exist.
// A message that replaces a pending one needs none. finished is as in ReserveQuota.
func (cat *Catalog) Admit(
	ctx context.Context, c *access.Caller, held *Reservation, queues map[string]storage.Queue, ms []storage.NewMessage, finished string,
) error {
	reserve := func(ms []storage.NewMessage) error {
		if err := cat.ReserveQuota(ctx, c, held, int64(len(ms)), finished); err != nil {
			return err
		}
		return cat.Reserve(ctx, held, queues, ms, finished)
	}
	refusal := reserve(ms)
	if refusal == nil || api.AsError(refusal).Reason != api.ReasonQueueFull {
		return refusal
	}
	// Finding the replacements takes a query for each key, so only a refused request pays for it.
	added, err := cat.withoutReplacements(ctx, ms)
	if err != nil || len(added) == len(ms) {
		return cmp.Or(err, refusal)
	}
	cat.Release(held, nil, nil)
	return reserve(added)
}

// withoutReplacements returns those of ms that would not replace a pending message.
func (cat *Catalog) withoutReplacements(ctx context.Context, ms []storage.NewMessage) (added []storage.NewMessage, _ error) {
	call, cancel := cat.db.Statement(ctx)
	defer cancel()
	pending := map[[2]string]bool{}
	for i := range ms {
		m := &ms[i]
		key := [2]string{m.Queue, m.OrderingKey}
		if m.Replaces() && !pending[key] && m.QueueID != 0 {
			found, err := cat.db.HasPending(call, m.QueueID, m.OrderingKey)
			if err != nil {
				return nil, err
			}
			pending[key] = found
		}
		if !m.Replaces() || !pending[key] {
			added = append(added, *m)
		}
		pending[key] = true
	}
	return added, nil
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
