package lease

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

// MaxWatched limits the number of claims that one stream watches for revocation. maxWatchedTotal is
// the limit for all streams together. Beyond these limits, a worker learns of a revocation only
// when it next renews the lease.
const (
	MaxWatched      = 1 << 14
	maxWatchedTotal = 1 << 18
)

// maxTokens limits the number of claim tokens that one stream watches for the same message. A
// message's claims are searched linearly with Table.mu held, so without a limit, renewals with many
// forged tokens would stall the replica.
const maxTokens = 4

// claimsPerAlloc is the number of claim structs allocated together. It is small because one claim
// in use keeps the whole allocation in memory.
const claimsPerAlloc = 8

// Revocation notifies a worker that its claim was lost or, if Lost is false, that cancellation
// was requested.
type Revocation struct {
	Ref   storage.Ref
	Token storage.Token
	Lost  bool
}

// Held describes a claim that a stream's worker holds. LeaseEnd is the expiry time, on the database
// clock, that the stream last sent to the worker.
type Held struct {
	Claim    storage.HeldClaim
	LeaseEnd time.Time
}

// Watch monitors the claims that one stream renewed, and collects their revocations. A
// revocation contains the secret claim token, so a stream never receives one for a claim that it
// did not renew (T6). A claim is watched until it is settled or lost, or its lease
// expires.
type Watch struct {
	table *Table
	ready chan struct{}

	// Guarded by table.mu.
	claims    []*claim
	spare     []claim // allocated but unused
	closed    bool
	pending   []Revocation
	pendingAt time.Time // database time of the latest revocation
}

type claim struct {
	entry   *entry
	sibling *claim // next watched claim on the same message
	watch   *Watch
	index   int // index of this claim in watch.claims
	token   storage.Token
	// leaseEnd is in database time. It is zero until the first renewal succeeds. If the
	// claim is found to be lost, settled or cancelled while leaseEnd is zero, that status is saved
	// in deferred and handled once leaseEnd is set.
	leaseEnd       time.Time
	deferred       *status
	cancelReported bool
}

func (c *claim) held() storage.HeldClaim { return storage.HeldClaim{Ref: c.entry.Ref, Token: c.token} }

// Watch returns an empty watch, which the caller must close.
func (t *Table) Watch() *Watch {
	w := &Watch{table: t, ready: make(chan struct{}, 1)}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.watches[w] = struct{}{}
	return w
}

// Watched returns the number of claims in all watches.
func (t *Table) Watched() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.watched
}

// Unwatch removes the given claims from all watches, so that the watches report no further
// [Revocation] for them. Call it when the workers already know that the claims have ended, for
// example from the response to a Complete call.
func (t *Table) Unwatch(claims []storage.HeldClaim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watched == 0 {
		return
	}
	for _, held := range claims {
		for c := t.claimsOn(held.Ref); c != nil; c = c.sibling {
			if c.token == held.Token {
				t.drop(c)
			}
		}
	}
}

// Close stops watching. It does not affect any lease.
func (w *Watch) Close() {
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	for len(w.claims) > 0 {
		w.table.drop(w.claims[0])
	}
	w.pending = nil
	w.closed = true
	delete(w.table.watches, w)
}

// BeforeRenew starts watching claims, so that a revocation that races with their renewal is not
// missed. It does nothing on a nil watch.
func (w *Watch) BeforeRenew(items []storage.Renewal) {
	if w == nil {
		return
	}
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	for _, it := range items {
		w.add(it.Ref, it.Token)
	}
}

// AfterRenew records the results of a renewal. It keeps watching the claims that were renewed and
// stops watching those whose renewal was rejected. It does nothing on a nil watch.
func (w *Watch) AfterRenew(items []storage.Renewal, res storage.RenewResult, err error) {
	if w == nil {
		return
	}
	now := w.table.cfg.Now()
	w.table.mu.Lock()
	defer w.table.mu.Unlock()

	for i, it := range items {
		r := storage.Renewed{Status: storage.ItemUnknown}
		if err == nil {
			r = res.Items[i]
		}

		switch c := w.find(it.Ref, it.Token); {
		case c == nil:
		case r.Status == storage.ItemApplied:
			c.cancelReported = c.cancelReported || r.CancelRequested
			c.confirm(r.LeaseEnd, res.Now, now)
		case r.Status != storage.ItemUnknown || c.leaseEnd.IsZero():
			w.table.drop(c)
		}
	}
}

// Held returns the claims whose renewal succeeded.
func (w *Watch) Held() []Held {
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	out := make([]Held, 0, len(w.claims))
	for _, c := range w.claims {
		if !c.leaseEnd.IsZero() {
			out = append(out, Held{Claim: c.held(), LeaseEnd: c.leaseEnd})
		}
	}
	return out
}

// Ready returns a channel that is signaled when Revocations may have something to return.
func (w *Watch) Ready() <-chan struct{} { return w.ready }

// Revocations removes and returns up to 1000 pending revocations, with the database time at which
// the latest was detected.
func (w *Watch) Revocations() ([]Revocation, time.Time) {
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	out := take(&w.pending, pageSize)
	if len(w.pending) > 0 {
		signal(w.ready)
	}
	return out, w.pendingAt
}

// add watches a claim, unless w is closed or a limit is reached. Like the functions below, it
// requires Table.mu.
func (w *Watch) add(ref storage.Ref, token storage.Token) {
	t := w.table
	tokens := 0
	for c := t.claimsOn(ref); c != nil; c = c.sibling {
		if c.watch == w {
			if c.token == token {
				return
			}
			tokens++
		}
	}

	atLimit := tokens >= maxTokens || len(w.claims) >= MaxWatched || t.watched >= maxWatchedTotal
	if w.closed || atLimit {
		return
	}

	e := t.entryFor(ref)
	if len(w.spare) == 0 {
		w.spare = make([]claim, claimsPerAlloc)
	}
	w.spare[0] = claim{entry: e, sibling: e.claims, watch: w, index: len(w.claims), token: token}
	e.claims = &w.spare[0]
	w.spare = w.spare[1:]
	w.claims = append(w.claims, e.claims)
	t.watched++
}

func (w *Watch) find(ref storage.Ref, token storage.Token) *claim {
	c := w.table.claimsOn(ref)
	for c != nil && (c.watch != w || c.token != token) {
		c = c.sibling
	}
	return c
}

func (t *Table) claimsOn(ref storage.Ref) *claim {
	if e := t.entries[ref]; e != nil {
		return e.claims
	}
	return nil
}

// confirm records the lease end after a successful renewal. It then reports any
// revocation that was detected while that operation was in progress.
func (c *claim) confirm(leaseEnd, dbNow, now time.Time) {
	c.leaseEnd = leaseEnd
	if e := c.entry; e.end.IsZero() || e.dbEnd.Before(leaseEnd) {
		c.watch.table.schedule(e, leaseEnd, dbNow, now)
	}

	if s := c.deferred; s != nil {
		c.deferred = nil
		c.report(s)
	}
}

// dropExpiredClaims stops watching the claims on e whose leases expired by dbNow. It sends no
// revocations, because workers already know when their leases expire.
func (t *Table) dropExpiredClaims(e *entry, dbNow time.Time) {
	for c := e.claims; c != nil; c = c.sibling {
		if !c.leaseEnd.IsZero() && !c.leaseEnd.After(dbNow) {
			t.drop(c)
		}
	}
}

// drop stops watching c. It leaves c.sibling intact, so callers can keep iterating.
func (t *Table) drop(c *claim) {
	w := c.watch
	n := len(w.claims) - 1
	last := w.claims[n]
	w.claims[c.index] = last
	last.index = c.index
	w.claims[n] = nil
	w.claims = w.claims[:n]
	t.watched--

	link := &c.entry.claims
	for *link != c {
		link = &(*link).sibling
	}
	*link = c.sibling
	if !c.entry.active {
		t.deactivate(c.entry)
	}
}
