package catalog

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// creatorKind is the kind of the records that say which principal created a queue.
const creatorKind = "queue-creator"

// writablePatterns selects the queues to which p may add messages.
func writablePatterns(p *auth.Principal) (patterns counts.Patterns) {
	for _, g := range p.Grants {
		if access.AddsMessages(g) {
			patterns = patterns.With(g.Pattern)
		}
	}
	return patterns
}

// creations counts the queues that each principal has created.
type creations struct {
	// created and deleted count this replica's changes, which keep the cached usage current.
	created, deleted atomic.Int64
	usage            *store.Cache[creator, *queueUsage]
	// turns holds a semaphore for each principal, so that concurrent requests cannot exceed a quota.
	turns sync.Map
}

type creator struct {
	name    string
	deleted int64 // a deletion changes the key, and so forces a recount
}

type queueUsage struct {
	held atomic.Int64
	// offset is the number of all queues minus creations.created.
	offset int64
}

func creatorPrefix(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name))) }

func creatorRecord(name string, queueID int64) string {
	return fmt.Sprintf("%s/%x", creatorPrefix(name), queueID)
}

// countCreated counts a principal's queues, and deletes its records of queues that no longer exist.
func (cat *Catalog) countCreated(ctx context.Context, c creator) (*queueUsage, error) {
	// Read the records first. A queue that is created meanwhile would otherwise look deleted.
	prefix := creatorPrefix(c.name)
	unmatched := map[string]bool{}
	for r := (storage.RecordRange{Kind: creatorKind, After: prefix, Before: prefix + "0"}); ; {
		page, err := cat.db.ListRecords(ctx, r, api.MaxPageSize)
		if err != nil {
			return nil, err
		}
		for i := range page {
			unmatched[page[i].Name] = true
			r.After = page[i].Name
		}
		if len(page) < api.MaxPageSize {
			break
		}
	}

	created := cat.creations.created.Load()
	records := len(unmatched)
	ids, err := cat.IDs(ctx)
	if err != nil {
		return nil, err
	}

	for _, id := range ids {
		delete(unmatched, creatorRecord(c.name, id))
	}
	for name := range unmatched {
		if err := cat.db.PutRecord(ctx, storage.PutRecordParams{Kind: creatorKind, Name: name, IfVersion: storage.AnyVersion}); err != nil {
			return nil, err
		}
	}

	u := &queueUsage{offset: int64(len(ids)) - created}
	u.held.Store(int64(records - len(unmatched)))
	return u, nil
}

// hasQueueQuota reports whether the queues that p creates are counted.
func (cat *Catalog) hasQueueQuota(p *auth.Principal) bool {
	l, tenant := cat.access.Quotas(p)
	return l.Queues > 0 || (tenant && l.Queues == 0 && cat.cfg.MaxQueues > 0)
}

// checkQueueQuota fails unless c may create n more queues, the first of which has the given name.
func (cat *Catalog) checkQueueQuota(ctx context.Context, c *access.Caller, name string, n int) (*queueUsage, error) {
	p := c.Principal
	if !cat.hasQueueQuota(p) {
		return nil, nil
	}
	u, err := cat.creations.usage.Get(ctx, creator{p.Name, cat.creations.deleted.Load()})
	if err != nil {
		return nil, err
	}
	l, _ := cat.access.Quotas(p)
	held := u.held.Load()
	before := int64(n - 1)
	free := int64(cat.cfg.MaxQueues) - u.offset - cat.creations.created.Load()
	limit := fmt.Sprintf("its limit is %d", l.Queues)
	switch {
	case l.Queues > 0 && held+before < int64(l.Queues), l.Queues == 0 && share.Fits(p.Name, held+before, free-before, 1):
		return u, nil
	case l.Queues == 0:
		limit = fmt.Sprintf("may have no more than it leaves free, which is %d of --max-queues", max(free, 0))
	}
	return nil, api.Errorf(api.ReasonQueueLimit, "cannot create queue %q: principal %q has created %d queues and %s; "+
		"delete one, or raise the principal's limit or --principal-queues", name, p.Name, held, limit).With("limit", "queues")
}

// CreateQueue creates a queue within MaxQueues and c's quota. Every request that creates one calls it.
func (cat *Catalog) CreateQueue(ctx context.Context, c *access.Caller, name string, s storage.QueueSettings) (q storage.Queue, _ error) {
	if cat.hasQueueQuota(c.Principal) {
		entry, _ := cat.creations.turns.LoadOrStore(c.Principal.Name, make(chan struct{}, 1))
		turn := entry.(chan struct{})
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return q, fmt.Errorf("%w: %w", storage.ErrUnavailable, context.Cause(ctx))
		}
	}

	u, err := cat.checkQueueQuota(ctx, c, name, 1)
	if err != nil {
		if _, lookup := cat.db.GetQueue(ctx, name); lookup == nil {
			return q, storage.ErrQueueExists
		}
		return q, cat.access.OverQuota(ctx, c, name, err)
	}

	cat.RelayNeed(name).raise(&s)
	maxQueues := cat.cfg.MaxQueues
	if cat.keepsRejected(name) {
		maxQueues = 0 // the event would be lost, and the relay's file bounds the number of such queues
	}
	if q, err = cat.db.CreateQueue(ctx, name, s, maxQueues); err != nil {
		return q, err
	}
	cat.creations.created.Add(1)

	if u == nil {
		return q, nil
	}
	u.held.Add(1)

	// The queue exists, so the record gets its own time limit, and its failure is not the request's.
	// It uses none of the principal's connections, or the principal could make it fail.
	call, cancel := cat.db.Statement(gate.With(ctx, gate.User{}))
	defer cancel()
	record := storage.PutRecordParams{Kind: creatorKind, Name: creatorRecord(c.Principal.Name, q.ID), Body: []byte(c.Principal.Name), IfVersion: storage.AnyVersion}
	if err := cat.db.PutRecord(call, record); err != nil {
		cat.cfg.Logger.WarnContext(ctx, "a new queue will not count toward its creator's quota", "queue", name, "principal", c.Principal.Name, "error", err)
	}
	return q, nil
}

// Deleted frees what the catalog holds for a queue that this replica has deleted.
func (cat *Catalog) Deleted(queueID int64) {
	cat.Counts.Forget(queueID)
	cat.creations.deleted.Add(1)
}
