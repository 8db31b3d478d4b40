// Package catalog knows which queues exist and how large they are. It looks queues up on behalf of a
// caller, creates missing ones, and enforces the limits on queues and messages.
package catalog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// catalogTTL is how long a replica may use outdated queue settings.
const catalogTTL = time.Second

// Config holds the options of a Catalog. Package options describes them.
type Config struct {
	CreateQueues  bool
	MaxQueues     int
	QueueDefaults storage.QueueSettings
	QueueLabels   int
	Logger        *slog.Logger
	// Now is the local clock.
	Now func() time.Time
}

// Catalog caches queues by name. It does not cache misses, because any replica may create a queue
// at any time.
//
// A cached queue may have been deleted, or lost in a database restore. Its id then matches no queue,
// and storage rejects calls that use the id. The broker then looks up the queue's name again
// (I2).
type Catalog struct {
	// Counts holds the message counts of each queue.
	Counts *counts.Cache
	// Refused holds the number of refused messages by queue name (E15). The map is shared and must
	// not be modified.
	Refused costcache.Cache[struct{}, map[string]int64]
	// Created, if set, is called with the name of each queue that an enqueue or a schedule creates.
	Created func(name string)

	cfg       Config
	db        *store.DB
	access    *access.Control
	metrics   *telemetry.Metrics
	creations creations
	retention atomic.Pointer[map[string]RetentionNeed]
	defaults  atomic.Pointer[map[string]storage.QueueSettings]
	// byName stores pointers because storage.Queue is large. Passing it by value through the cache
	// would double the goroutine stack size of every waiting claim request.
	byName *store.Cache[string, *storage.Queue]
	// names holds queue names by id. A name never changes, so entries expire only to free memory.
	names *store.Cache[int64, string]
}

// New returns an empty Catalog.
func New(cfg Config, db *store.DB, ac *access.Control, m *telemetry.Metrics) *Catalog {
	cat := &Catalog{cfg: cfg, db: db, access: ac, metrics: m}
	cat.byName = store.NewCache(cfg.Now, catalogTTL, store.StatementTimeout, cat.load)
	cat.names = store.NewCache(cfg.Now, time.Hour, store.StatementTimeout, cat.loadName)
	cat.creations.usage = store.NewCache(cfg.Now, catalogTTL, store.StatementTimeout, cat.countCreated)
	cat.Refused = costcache.Cache[struct{}, map[string]int64]{Load: cat.countRefused, MinTTL: time.Second / 2, Now: cfg.Now, Recovered: m.Recovered}
	counting := counts.Config{Store: db, List: cat.listForGauges, Logger: cfg.Logger, Now: cfg.Now, Recovered: m.Recovered}
	cat.Counts = counts.New(db.Life(), counting)
	return cat
}

// SetDefaults replaces the default settings of the relay's queues, by queue name.
func (cat *Catalog) SetDefaults(byName map[string]storage.QueueSettings) { cat.defaults.Store(&byName) }

// Defaults returns the values to which a queue's settings return when nobody chooses them.
func (cat *Catalog) Defaults(queue string) storage.QueueSettings {
	if byName := cat.defaults.Load(); byName != nil {
		if s, ok := (*byName)[queue]; ok {
			return s
		}
	}
	return cat.cfg.QueueDefaults
}

// keepsRejected reports whether a relay source keeps its rejected events in the queue.
func (cat *Catalog) keepsRejected(queue string) bool {
	byName := cat.defaults.Load()
	if byName == nil || !strings.HasSuffix(queue, api.RejectedSuffix) {
		return false
	}
	_, ok := (*byName)[queue]
	return ok
}

func (cat *Catalog) load(ctx context.Context, name string) (*storage.Queue, error) {
	q, err := cat.db.GetQueue(ctx, name)
	return &q, err
}

func (cat *Catalog) loadName(ctx context.Context, id int64) (string, error) {
	q, err := cat.db.GetQueueByID(ctx, id)
	return q.Name, err
}

// Find returns the named queue, from the cache if possible. It performs no authorization.
func (cat *Catalog) Find(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	found, err = cat.findInto(ctx, name, &q)
	return q, found, err
}

func (cat *Catalog) findInto(ctx context.Context, name string, q *storage.Queue) (found bool, err error) {
	*q = storage.Queue{}
	cached, err := cat.byName.Get(ctx, name)
	if errors.Is(err, storage.ErrQueueNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	*q = *cached
	return true, nil
}

// IsGone reports whether the queue that had this name and id is known to be deleted. The cache can
// show only that it exists, because the queue may be newer than the cached one.
func (cat *Catalog) IsGone(ctx context.Context, name string, id int64) bool {
	cached, err := cat.byName.Get(ctx, name)
	if err == nil && cached.ID != id {
		call, cancel := cat.db.Statement(ctx)
		defer cancel()
		_, err = cat.db.GetQueueByID(call, id)
	}
	return errors.Is(err, storage.ErrQueueNotFound)
}

// Confirm saves the lookup that each new long poll on an idle queue would otherwise need.
func (cat *Catalog) Confirm(name string, id, version int64, at time.Time) {
	cat.byName.Confirm(name, at, func(q *storage.Queue) bool { return q != nil && q.ID == id && q.Version == version })
}

// Forget removes a queue from the cache, so that the next lookup reads the database.
func (cat *Catalog) Forget(name string) { cat.byName.Forget(name) }

// Resolver looks up queues on behalf of one caller. Given a queue name, it checks the caller's
// access before it reads the cache or the database (A6). Operations use it for the queues that a
// request names, including those in batch items and stream requests.
type Resolver struct {
	catalog *Catalog
	caller  access.Caller
}

// For returns a Resolver for c, whose operation has begun.
func (cat *Catalog) For(c access.Caller) Resolver { return Resolver{cat, c} }

// Find returns the named queue, from the cache if possible. It returns the zero Queue if the queue
// does not exist.
func (r Resolver) Find(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	found, err = r.FindInto(ctx, name, &q)
	return q, found, err
}

// FindInto is like Find, but stores the queue in q. A Queue is large, and returning it by value
// would double the goroutine stack size of a waiting claim request.
func (r Resolver) FindInto(ctx context.Context, name string, q *storage.Queue) (found bool, err error) {
	if err := r.catalog.access.Authorize(ctx, &r.caller, name); err != nil {
		return false, err
	}
	return r.catalog.findInto(ctx, name, q)
}

// Refresh is like Find, but it reads the queue from the database.
func (r Resolver) Refresh(ctx context.Context, name string) (q storage.Queue, found bool, err error) {
	if err := r.catalog.access.Authorize(ctx, &r.caller, name); err != nil {
		return q, false, err
	}
	r.catalog.byName.Forget(name)
	return r.catalog.Find(ctx, name)
}

// ForgetTargets removes the destination queues of ms, and their batches' home queues, from the cache.
func (cat *Catalog) ForgetTargets(ms []storage.NewMessage) {
	for i := range ms {
		cat.byName.Forget(ms[i].Queue)
		if namesBatch(&ms[i]) {
			cat.byName.Forget(ms[i].Batch.Queue)
		}
	}
}

// Owner looks up the named queue, which is expected to contain the message that ref identifies. It
// returns the zero Queue if the queue does not exist. If the cached queue's id differs from
// ref.QueueID, the cache may be stale, so Owner reads the queue from the database.
func (r Resolver) Owner(ctx context.Context, name string, ref storage.Ref) (storage.Queue, error) {
	q, found, err := r.Find(ctx, name)
	if found && !api.InQueue(q, ref) {
		q, _, err = r.Refresh(ctx, name)
	}
	return q, err
}

// Get reads the named queue from the database, without making other requests wait for the lookup.
func (r Resolver) Get(ctx context.Context, name string) (storage.Queue, error) {
	return r.Direct(ctx, name, func(ctx context.Context, store storage.Queues) (storage.Queue, error) {
		return store.GetQueue(ctx, name)
	})
}

// Direct runs op, which reads or writes the named queue in storage, and caches the queue that op
// returns.
func (r Resolver) Direct(ctx context.Context, name string, op func(context.Context, storage.Queues) (storage.Queue, error)) (storage.Queue, error) {
	if err := api.ValidateQueue(name); err != nil {
		return storage.Queue{}, err
	}
	if err := r.catalog.access.Authorize(ctx, &r.caller, name); err != nil {
		return storage.Queue{}, err
	}
	call, cancel := r.catalog.db.Statement(ctx)
	defer cancel()
	q, err := op(call, r.catalog.db)
	switch {
	case err == nil:
		r.catalog.byName.Put(name, new(q))
	case errors.Is(err, storage.ErrQueueNotFound):
		r.catalog.byName.Forget(name)
		err = api.QueueNotFound(name)
	case errors.Is(err, storage.ErrQueueLimit):
		err = api.QueueLimit(name, r.catalog.cfg.MaxQueues)
	}
	return q, err
}

// List returns up to limit queues whose names sort after the given name. It skips the queues that
// the caller may not access.
func (r Resolver) List(ctx context.Context, after string, limit int) (out []storage.Queue, _ error) {
	call, cancel := r.catalog.db.Statement(ctx)
	defer cancel()
	for size := limit; ; size = api.MaxPageSize {
		page, err := r.catalog.db.ListQueues(call, after, size)
		if err != nil {
			return nil, err
		}
		for _, q := range page {
			after = q.Name
			if len(out) < limit && r.catalog.access.Permits(&r.caller, q.Name) {
				out = append(out, q)
			}
		}
		if len(out) == limit || len(page) < size {
			return out, nil
		}
	}
}

// Queue is like Refresh, but a missing queue is an error.
func (r Resolver) Queue(ctx context.Context, name string) (storage.Queue, error) {
	if err := api.ValidateQueue(name); err != nil {
		return storage.Queue{}, err
	}
	q, found, err := r.Refresh(ctx, name)
	if err == nil && !found {
		err = api.QueueNotFound(name)
	}
	return q, err
}

// Message parses a message id and checks that it belongs to the named queue (S8).
func (r Resolver) Message(ctx context.Context, queue, id string) (storage.Ref, error) {
	var v api.Validator
	v.Queue("queue", queue)
	ref := v.MessageID("message_id", id)
	if err := v.Err(); err != nil {
		return ref, err
	}
	q, err := r.Owner(ctx, queue, ref)
	if err == nil && !api.InQueue(q, ref) {
		err = api.MessageNotFound()
	}
	return ref, err
}

// Target is a queue that a list of messages needs.
type Target struct {
	Name string
	// Index and Field identify the first message that names the queue, and the field in which it does.
	Index int
	Field string
}

// namesBatch reports whether m needs the home queue of its batch. An inherited batch has been
// resolved and authorized before.
func namesBatch(m *storage.NewMessage) bool { return m.Batch.Key != "" && !m.BatchInherited }

// FindTargets looks up the destination queue of each message, and the home queue of each batch that
// one names. It adds the queues that exist to the found map, sets their ids in ms, and returns the
// others. It stops once more than MaxNewQueues queues are missing.
func (r Resolver) FindTargets(ctx context.Context, ms []storage.NewMessage, found map[string]storage.Queue) (missing []Target, _ error) {
	find := func(t Target) error {
		if _, ok := found[t.Name]; ok || slices.ContainsFunc(missing, func(o Target) bool { return o.Name == t.Name }) {
			return nil
		}
		q, ok, err := r.Find(ctx, t.Name)
		if ok {
			found[t.Name] = q
		} else {
			missing = append(missing, t)
		}
		return err
	}
	for i := 0; i < len(ms) && len(missing) <= api.MaxNewQueues; i++ {
		err := find(Target{Name: ms[i].Queue, Index: i, Field: "queue"})
		if err == nil && namesBatch(&ms[i]) {
			err = find(Target{Name: ms[i].Batch.Queue, Index: i, Field: "batch_queue"})
		}
		if err != nil {
			return nil, err
		}
	}
	setTargets(ms, found)
	return missing, nil
}

// JoinsDefaultGroup reports whether m becomes a member of the default group of q.
func JoinsDefaultGroup(m *storage.NewMessage, q *storage.Queue) bool {
	return m.GroupKey == "" && m.OrderingKey == "" && q.HasDefaultGroup()
}

func setTargets(ms []storage.NewMessage, found map[string]storage.Queue) {
	for i := range ms {
		m := &ms[i]
		q := found[m.Queue]
		m.QueueID = q.ID
		m.DefaultGroup = JoinsDefaultGroup(m, &q)
		if namesBatch(m) {
			m.Batch.QueueID = found[m.Batch.Queue].ID
		}
	}
}

// CreateTargets creates the queues that FindTargets reported missing and sets their ids in ms.
// *budget is the number of queues that the request may still create. Queue creation cannot be rolled
// back, so CreateTargets checks *budget and the limits first. On failure it returns a queue that was
// not created.
func (r Resolver) CreateTargets(ctx context.Context, ms []storage.NewMessage, missing []Target, found map[string]storage.Queue, budget *int) (Target, error) {
	cfg := &r.catalog.cfg
	first := missing[0]
	if !cfg.CreateQueues {
		return first, api.QueueNotFound(first.Name)
	}

	for _, t := range missing {
		if limit := cfg.QueueDefaults.MaxMessages; limit > 0 && countFor(ms, t.Name) > limit {
			return t, queueFull(t.Name, 0, limit)
		}
	}

	if len(missing) > *budget {
		t := missing[*budget]
		return t, api.InvalidField(api.ReasonInvalidArgument, t.Field,
			"cannot create queue %q: one request may create at most %d queues; create them first or split the request", t.Name, api.MaxNewQueues)
	}
	if len(missing) > 1 && cfg.MaxQueues > 0 {
		if err := r.catalog.checkLimit(ctx, missing); err != nil {
			return first, err
		}
	}
	if len(missing) > 1 {
		if _, err := r.catalog.checkQueueQuota(ctx, &r.caller, first.Name, len(missing)); err != nil {
			return first, r.catalog.access.OverQuota(ctx, &r.caller, first.Name, err)
		}
	}

	for _, t := range missing {
		*budget--
		q, err := r.Ensure(ctx, t.Name)
		if err != nil {
			return t, err
		}
		found[q.Name] = q
	}

	setTargets(ms, found)
	return Target{}, nil
}

// checkLimit returns an error if creating the missing queues would exceed MaxQueues.
func (cat *Catalog) checkLimit(ctx context.Context, missing []Target) error {
	call, cancel := cat.db.Statement(ctx)
	defer cancel()
	names, err := cat.IDs(call)
	if err != nil {
		return err
	}
	for _, t := range missing {
		names[t.Name] = 0 // another request may have just created the queue, so count each name once
	}
	if len(names) > cat.cfg.MaxQueues {
		return api.QueueLimit(missing[0].Name, cat.cfg.MaxQueues)
	}
	return nil
}

// IDs reads all queues from the database and returns a map from name to id.
func (cat *Catalog) IDs(ctx context.Context) (map[string]int64, error) {
	all, err := cat.all(ctx)
	ids := make(map[string]int64, len(all))
	for _, q := range all {
		ids[q.Name] = q.ID
	}
	return ids, err
}

// all reads all queues from the database.
func (cat *Catalog) all(ctx context.Context) (all []storage.Queue, _ error) {
	for after := ""; ; after = all[len(all)-1].Name {
		page, err := cat.db.ListQueues(ctx, after, api.MaxPageSize)
		all = append(all, page...)
		if err != nil || len(page) < api.MaxPageSize {
			return all, err
		}
	}
}

// Ensure creates a queue with the default settings. If a concurrent request created the queue
// first, Ensure returns that queue.
func (r Resolver) Ensure(ctx context.Context, name string) (storage.Queue, error) {
	cat := r.catalog
	created := false
	q, err := r.Direct(ctx, name, func(ctx context.Context, _ storage.Queues) (storage.Queue, error) {
		q, err := cat.CreateQueue(ctx, &r.caller, name, cat.Defaults(name))
		if errors.Is(err, storage.ErrQueueExists) {
			existing, err := cat.byName.Reload(ctx, name)
			if err != nil {
				return storage.Queue{}, err
			}
			return *existing, nil
		}
		created = err == nil
		return q, err
	})
	if created {
		cat.access.Audit(ctx, r.caller.As(access.ActCreateQueue), name, nil, "implicit", true)
		if cat.Created != nil {
			cat.Created(name)
		}
	}
	return q, err
}

// QueueName returns a queue's name and metric label. If the lookup fails, it returns a placeholder
// name that contains the id.
func (cat *Catalog) QueueName(ctx context.Context, id int64) (name, label string) {
	name, err := cat.names.Get(ctx, id)
	if err != nil {
		return fmt.Sprintf("(id %d)", id), telemetry.OtherQueues
	}
	return name, cat.metrics.Label(name)
}

// CreationPolicy returns the settings of a queue that an enqueue creates, which are nil if an
// enqueue may create none, and the limit on the number of queues.
func (cat *Catalog) CreationPolicy() (settings *storage.QueueSettings, maxQueues int) {
	if cat.cfg.CreateQueues {
		settings = &cat.cfg.QueueDefaults
	}
	return settings, cat.cfg.MaxQueues
}
