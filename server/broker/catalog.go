package broker

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// catalogTTL is how long a replica may use outdated queue settings.
const catalogTTL = time.Second

// catalog caches queues by name. It does not cache misses, because any replica may create a queue
// at any time.
//
// A cached queue may have been deleted, or lost in a database restore. Its id then matches no queue
// (I1), and storage rejects calls that use the id. The broker then looks up the queue's name again
// (I2).
type catalog struct {
	env   *env
	store storage.Queues
	// byName stores pointers because storage.Queue is large. Passing it by value through the cache
	// would double the goroutine stack size of every waiting claim request.
	byName *cache[string, *storage.Queue]
	// byID is used only to find queue names. A name never changes, so stale entries are harmless.
	byID *cache[int64, storage.Queue]
}

func newCatalog(e *env, store storage.Queues) *catalog {
	byName := newCache(e.now, catalogTTL, statementTimeout, func(ctx context.Context, name string) (*storage.Queue, error) {
		q, err := store.GetQueue(ctx, name)
		return &q, err
	})
	return &catalog{env: e, store: store, byName: byName, byID: newCache(e.now, time.Minute, statementTimeout, store.GetQueueByID)}
}

func (c *catalog) find(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	found, err = c.findInto(ctx, name, &q)
	return q, found, err
}

func (c *catalog) findInto(ctx context.Context, name string, q *storage.Queue) (found bool, err error) {
	*q = storage.Queue{}
	cached, err := c.byName.get(ctx, name)
	if errors.Is(err, storage.ErrQueueNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	*q = *cached
	return true, nil
}

// confirm saves the lookup that each new long poll on an idle queue would otherwise need.
func (c *catalog) confirm(name string, id, version int64, at time.Time) {
	c.byName.mu.Lock()
	defer c.byName.mu.Unlock()
	if e := c.byName.entries[name]; e.value != nil && e.value.ID == id && e.value.Version == version {
		e.stored = later(e.stored, at)
		c.byName.entries[name] = e
	}
}

// resolver looks up queues on behalf of one caller. Given a queue name, it checks the caller's
// access before it reads the cache or the database (A6). Operations use it for the queues that a
// request names, including those in batch items and stream requests.
type resolver struct {
	catalog *catalog
	caller  Caller
}

func (e *env) resolver(c Caller) resolver { return resolver{e.catalog, c} }

// find returns the named queue, from the cache if possible. It returns the zero Queue if the queue
// does not exist.
func (r resolver) find(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	found, err = r.findInto(ctx, name, &q)
	return q, found, err
}

// findInto is like find, but stores the queue in q. A Queue is large, and returning it by value
// would double the goroutine stack size of a waiting claim request.
func (r resolver) findInto(ctx context.Context, name string, q *storage.Queue) (found bool, err error) {
	if err := r.catalog.env.authorize(ctx, &r.caller, name); err != nil {
		return false, err
	}
	return r.catalog.findInto(ctx, name, q)
}

// refresh is like find, but it reads the queue from the database.
func (r resolver) refresh(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	if err := r.catalog.env.authorize(ctx, &r.caller, name); err != nil {
		return q, false, err
	}
	r.catalog.byName.forget(name)
	return r.catalog.find(ctx, name)
}

// forgetTargets removes the destination queues of ms from the cache.
func (c *catalog) forgetTargets(ms []NewMessage) {
	for i := range ms {
		c.byName.forget(ms[i].Queue)
	}
}

// owner looks up the named queue, which is expected to contain the message that ref identifies. It
// returns the zero Queue if the queue does not exist. If the cached queue's id differs from
// ref.QueueID, the cache may be stale, so owner reads the queue from the database.
func (r resolver) owner(ctx context.Context, name string, ref storage.Ref) (storage.Queue, error) {
	q, found, err := r.find(ctx, name)
	if found && !contains(q, ref) {
		q, _, err = r.refresh(ctx, name)
	}
	return q, err
}

// get reads the named queue from the database, without making other requests wait for the lookup.
func (r resolver) get(ctx context.Context, name string) (storage.Queue, error) {
	return r.direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		return store.GetQueue(ctx, name)
	})
}

// direct runs op, which reads or writes the named queue in storage, and caches the queue that op
// returns.
func (r resolver) direct(ctx context.Context, name string, op func(context.Context, storage.Queues) (storage.Queue, error)) (storage.Queue, error) {
	if err := validateQueue(name); err != nil {
		return storage.Queue{}, err
	}
	if err := r.catalog.env.authorize(ctx, &r.caller, name); err != nil {
		return storage.Queue{}, err
	}
	call, cancel := r.catalog.env.statement(ctx)
	defer cancel()
	q, err := op(call, r.catalog.store)
	switch {
	case err == nil:
		r.catalog.byName.put(name, new(q))
	case errors.Is(err, storage.ErrQueueNotFound):
		r.catalog.byName.forget(name)
		err = queueNotFound(name)
	case errors.Is(err, storage.ErrQueueLimit):
		err = queueLimit(name, r.catalog.env.cfg.MaxQueues)
	}
	return q, err
}

// list returns up to limit queues whose names sort after the given name. It skips the queues that
// the caller may not access.
func (r resolver) list(ctx context.Context, after string, limit int) (out []storage.Queue, _ error) {
	call, cancel := r.catalog.env.statement(ctx)
	defer cancel()
	for size := limit; ; size = maxPageSize {
		page, err := r.catalog.store.ListQueues(call, after, size)
		if err != nil {
			return nil, err
		}
		for _, q := range page {
			if after = q.Name; len(out) < limit && r.catalog.env.permits(&r.caller, q.Name) {
				out = append(out, q)
			}
		}
		if len(out) == limit || len(page) < size {
			return out, nil
		}
	}
}

// queue is like refresh, but a missing queue is an error.
func (r resolver) queue(ctx context.Context, name string) (storage.Queue, error) {
	if err := validateQueue(name); err != nil {
		return storage.Queue{}, err
	}
	q, found, err := r.refresh(ctx, name)
	if err == nil && !found {
		err = queueNotFound(name)
	}
	return q, err
}

// message parses a message id and checks that it belongs to the named queue (S8).
func (r resolver) message(ctx context.Context, queue, id string) (storage.Ref, error) {
	var v validator
	v.queue("queue", queue)
	ref := v.messageID("message_id", id)
	if err := v.err(); err != nil {
		return ref, err
	}
	q, err := r.owner(ctx, queue, ref)
	if err == nil && !contains(q, ref) {
		err = messageNotFound()
	}
	return ref, err
}

// Target identifies a message by exactly one of MessageID and IdempotencyKey.
type Target struct {
	Queue          string
	MessageID      string
	IdempotencyKey string
}

// target resolves a message id or an idempotency key to a storage reference (M1).
func (r resolver) target(ctx context.Context, t Target) (storage.Ref, error) {
	if t.IdempotencyKey == "" {
		return r.message(ctx, t.Queue, t.MessageID)
	}
	var v validator
	v.queue("queue", t.Queue)
	v.name("idempotency_key", t.IdempotencyKey)
	if t.MessageID != "" {
		v.invalid("idempotency_key", "cannot be combined with message_id; set only one")
	}
	if err := v.err(); err != nil {
		return storage.Ref{}, err
	}
	e := r.catalog.env
	call, cancel := e.statement(ctx)
	defer cancel()
	for ingested := false; ; ingested = true {
		q, found, err := r.refresh(ctx, t.Queue)
		if err != nil {
			return storage.Ref{}, err
		}
		if found {
			if ref, err := e.cfg.Store.FindByKey(call, q.ID, t.IdempotencyKey); !errors.Is(err, storage.ErrMessageNotFound) {
				return ref, err
			}
		}
		if ingested {
			return storage.Ref{}, messageNotFound()
		}
		if err := e.ingestReference(call, t.Queue, t.IdempotencyKey); err != nil {
			return storage.Ref{}, err
		}
	}
}

// contains reports whether ref identifies a message of queue q. It is false for the zero Queue.
func contains(q storage.Queue, ref storage.Ref) bool { return q.ID != 0 && q.ID == ref.QueueID }

// findTargets looks up the destination queue of each message. If the queue exists, findTargets sets
// the message's QueueID and adds the queue to the found map. For each queue that does not exist, it
// returns the index of the first message addressed to that queue. It stops once more than
// MaxNewQueues queues are missing.
func (r resolver) findTargets(ctx context.Context, ms []NewMessage, found map[string]storage.Queue) (missing []int, err error) {
	for i := range ms {
		name := ms[i].Queue
		q, ok := found[name]
		if !ok && !slices.ContainsFunc(missing, func(k int) bool { return ms[k].Queue == name }) {
			if q, ok, err = r.find(ctx, name); err != nil {
				return nil, err
			}
			if ok {
				found[name] = q
			} else if missing = append(missing, i); len(missing) > MaxNewQueues {
				break
			}
		}
		ms[i].QueueID, ms[i].DefaultGroup = q.ID, q.HasDefaultGroup()
	}
	return missing, nil
}

// createTargets creates the queues that findTargets reported missing and sets the QueueID of every
// message. *budget is the number of queues that the request may still create. Queue creation cannot
// be rolled back, so createTargets checks *budget and the limits first. On failure it returns the
// index of a message whose queue was not created.
func (r resolver) createTargets(ctx context.Context, ms []NewMessage, missing []int, found map[string]storage.Queue, budget *int) (int, error) {
	cfg := &r.catalog.env.cfg
	if !cfg.CreateQueues || r.caller.ExistingQueuesOnly {
		return missing[0], queueNotFound(ms[missing[0]].Queue)
	}
	for _, i := range missing {
		if limit := cfg.QueueDefaults.MaxMessages; limit > 0 && countFor(ms, ms[i].Queue) > limit {
			return i, queueFull(ms[i].Queue, 0, limit)
		}
	}
	if len(missing) > *budget {
		i := missing[*budget]
		return i, InvalidField(ReasonInvalidArgument, "queue",
			"cannot create queue %q: one request may create at most %d queues; create them first or split the request", ms[i].Queue, MaxNewQueues)
	}
	if len(missing) > 1 && cfg.MaxQueues > 0 {
		if err := r.catalog.checkLimit(ctx, ms, missing); err != nil {
			return missing[0], err
		}
	}
	if len(missing) > 1 {
		if _, err := r.catalog.env.checkQueueQuota(ctx, &r.caller, ms[missing[0]].Queue, len(missing)); err != nil {
			return missing[0], r.catalog.env.overQuota(ctx, &r.caller, ms[missing[0]].Queue, err)
		}
	}
	for _, i := range missing {
		*budget--
		q, err := r.ensure(ctx, ms[i].Queue)
		if err != nil {
			return i, err
		}
		found[q.Name] = q
	}
	for i := range ms {
		q := found[ms[i].Queue]
		ms[i].QueueID, ms[i].DefaultGroup = q.ID, q.HasDefaultGroup()
	}
	return 0, nil
}

// checkLimit returns an error if creating the destination queues of ms would exceed MaxQueues.
// For each queue to be created, missing holds the index in ms of a message addressed to it.
func (c *catalog) checkLimit(ctx context.Context, ms []NewMessage, missing []int) error {
	call, cancel := c.env.statement(ctx)
	defer cancel()
	names, err := c.ids(call)
	if err != nil {
		return err
	}
	for _, i := range missing {
		names[ms[i].Queue] = 0 // another request may have just created the queue, so count each name once
	}
	if len(names) > c.env.cfg.MaxQueues {
		return queueLimit(ms[missing[0]].Queue, c.env.cfg.MaxQueues)
	}
	return nil
}

// ids reads all queues from the database and returns a map from name to id.
func (c *catalog) ids(ctx context.Context) (map[string]int64, error) {
	all, err := c.all(ctx)
	ids := make(map[string]int64, len(all))
	for _, q := range all {
		ids[q.Name] = q.ID
	}
	return ids, err
}

// all reads all queues from the database.
func (c *catalog) all(ctx context.Context) (all []storage.Queue, _ error) {
	for after := ""; ; after = all[len(all)-1].Name {
		page, err := c.store.ListQueues(ctx, after, maxPageSize)
		all = append(all, page...)
		if err != nil || len(page) < maxPageSize {
			return all, err
		}
	}
}

// ensure creates a queue with the default settings. If a concurrent request created the queue
// first, ensure returns that queue.
func (r resolver) ensure(ctx context.Context, name string) (storage.Queue, error) {
	e, created := r.catalog.env, false
	q, err := r.direct(ctx, name, func(ctx context.Context, _ storage.Queues) (storage.Queue, error) {
		q, err := e.createQueue(ctx, &r.caller, name, e.cfg.QueueDefaults)
		if errors.Is(err, storage.ErrQueueExists) {
			existing, err := r.catalog.byName.reload(ctx, name)
			if err != nil {
				return storage.Queue{}, err
			}
			return *existing, nil
		}
		created = err == nil
		return q, err
	})
	if created {
		e.audit(ctx, r.caller.as(actCreateQueue), name, nil, "implicit", true)
		e.dispatch.WakeName(name)
	}
	return q, err
}
