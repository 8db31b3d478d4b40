package broker

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// creatorKind is the kind of the records that say which principal created a queue.
const creatorKind = "queue-creator"

// payer returns the principal whose quota c's messages use.
func (c *Caller) payer() *auth.Principal { return cmp.Or(c.onBehalfOf, c.Principal) }

// quotas returns p's limits on queues and messages (A17). The defaults apply only to a tenant, which
// is any principal that does not manage all queues.
func (e *env) quotas(p *auth.Principal) (l auth.Limits, tenant bool) {
	if p == nil {
		return l, false
	}
	l = p.Limits
	if slices.ContainsFunc(p.Grants, func(g auth.Grant) bool { return g.Pattern == "*" && g.Role != auth.Producer && addsMessages(g) }) {
		return l, false
	}
	l.Queues, l.Messages = cmp.Or(l.Queues, e.cfg.PrincipalLimits.Queues), cmp.Or(l.Messages, e.cfg.PrincipalLimits.Messages)
	return l, true
}

func addsMessages(g auth.Grant) bool { return g.Role != auth.Worker && g.Role != auth.Observer }

// writablePatterns selects the queues to which p may add messages.
func writablePatterns(p *auth.Principal) (patterns counts.Patterns) {
	for _, g := range p.Grants {
		if addsMessages(g) {
			patterns = patterns.With(g.Pattern)
		}
	}
	return patterns
}

// overQuota returns err. If err is a refusal at a principal's quota, it first records it (A16).
func (e *env) overQuota(ctx context.Context, c *Caller, queue string, err error) error {
	if refusal, ok := errors.AsType[*Error](err); ok && refusal.Metadata["limit"] != "" {
		e.auditLog.countRefusal(c.payer(), refusal.Metadata["limit"])
		e.auditLog.rejected(ctx, c.payer(), rules[c.action].name, queue, ReasonPrincipalLimit, refusal.Message)
	}
	return err
}

// creations counts the queues that each principal has created.
type creations struct {
	// created and deleted count this replica's changes, which keep the cached usage current.
	created, deleted atomic.Int64
	usage            *cache[creator, *queueUsage]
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
func (e *env) countCreated(ctx context.Context, c creator) (*queueUsage, error) {
	// Read the records first. A queue that is created meanwhile would otherwise look deleted.
	prefix, unmatched := creatorPrefix(c.name), map[string]bool{}
	for r := (storage.RecordRange{Kind: creatorKind, After: prefix, Before: prefix + "0"}); ; {
		page, err := e.cfg.Store.ListRecords(ctx, r, maxPageSize)
		if err != nil {
			return nil, err
		}
		for i := range page {
			unmatched[page[i].Name], r.After = true, page[i].Name
		}
		if len(page) < maxPageSize {
			break
		}
	}
	created, records := e.creations.created.Load(), len(unmatched)
	ids, err := e.catalog.ids(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		delete(unmatched, creatorRecord(c.name, id))
	}
	for name := range unmatched {
		if err := e.cfg.Store.PutRecord(ctx, storage.PutRecordParams{Kind: creatorKind, Name: name, IfVersion: storage.AnyVersion}); err != nil {
			return nil, err
		}
	}
	u := &queueUsage{offset: int64(len(ids)) - created}
	u.held.Store(int64(records - len(unmatched)))
	return u, nil
}

// hasQueueQuota reports whether the queues that p creates are counted.
func (e *env) hasQueueQuota(p *auth.Principal) bool {
	l, tenant := e.quotas(p)
	return l.Queues > 0 || tenant && l.Queues == 0 && e.cfg.MaxQueues > 0
}

// checkQueueQuota fails unless c may create n more queues, the first of which has the given name.
func (e *env) checkQueueQuota(ctx context.Context, c *Caller, name string, n int) (*queueUsage, error) {
	p := c.Principal
	if !e.hasQueueQuota(p) {
		return nil, nil
	}
	u, err := e.creations.usage.get(ctx, creator{p.Name, e.creations.deleted.Load()})
	if err != nil {
		return nil, err
	}
	l, _ := e.quotas(p)
	held, before := u.held.Load(), int64(n-1)
	free := int64(e.cfg.MaxQueues) - u.offset - e.creations.created.Load()
	limit := fmt.Sprintf("its limit is %d", l.Queues)
	switch {
	case l.Queues > 0 && held+before < int64(l.Queues), l.Queues == 0 && share.Fits(p.Name, held+before, free-before, 1):
		return u, nil
	case l.Queues == 0:
		limit = fmt.Sprintf("may have no more than it leaves free, which is %d of --max-queues", max(free, 0))
	}
	return nil, errorf(ReasonQueueLimit, "cannot create queue %q: principal %q has created %d queues and %s; "+
		"delete one, or raise the principal's limit or --principal-queues", name, p.Name, held, limit).with("limit", "queues")
}

// createQueue creates a queue within MaxQueues and c's quota. Every request that creates one calls it.
func (e *env) createQueue(ctx context.Context, c *Caller, name string, s storage.QueueSettings) (q storage.Queue, _ error) {
	if e.hasQueueQuota(c.Principal) {
		entry, _ := e.creations.turns.LoadOrStore(c.Principal.Name, make(chan struct{}, 1))
		turn := entry.(chan struct{})
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return q, fmt.Errorf("%w: %w", storage.ErrUnavailable, context.Cause(ctx))
		}
	}
	u, err := e.checkQueueQuota(ctx, c, name, 1)
	if err != nil {
		if _, lookup := e.catalog.store.GetQueue(ctx, name); lookup == nil {
			return q, storage.ErrQueueExists
		}
		return q, e.overQuota(ctx, c, name, err)
	}
	e.relayNeed(name).raise(&s)
	if q, err = e.catalog.store.CreateQueue(ctx, name, s, e.cfg.MaxQueues); err != nil {
		return q, err
	}
	if e.creations.created.Add(1); u == nil {
		return q, nil
	}
	u.held.Add(1)
	// The queue exists, so the record gets its own time limit, and its failure is not the request's.
	// It uses none of the principal's connections, or the principal could make it fail.
	call, cancel := e.statement(gate.With(ctx, gate.User{}))
	defer cancel()
	record := storage.PutRecordParams{Kind: creatorKind, Name: creatorRecord(c.Principal.Name, q.ID), Body: []byte(c.Principal.Name), IfVersion: storage.AnyVersion}
	if err := e.cfg.Store.PutRecord(call, record); err != nil {
		e.log.WarnContext(ctx, "a new queue will not count toward its creator's quota", "queue", name, "principal", c.Principal.Name, "error", err)
	}
	return q, nil
}
