// Package lease tracks the leases that this replica granted or renewed.
//
// The leases are kept in an in-memory [Table]. When a lease expires, the dispatcher wakes waiting
// claim requests. Streams use a [Watch] to learn that a claim was lost or cancelled (T6).
//
// The table is only a hint; the database decides who holds a claim. A lease that was renewed or
// settled through another replica leaves a stale entry, which causes a spurious wake-up.
package lease

import (
	"container/heap"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxEntries limits the number of leases in a Table. Further leases are not recorded, and the
	// dispatcher finds them like those of another replica (W7).
	maxEntries = 1 << 19
	// The expiry heap keeps stale items for leases that were renewed or have ended. The table
	// removes all stale items when the heap reaches 2*len(entries) + staleSlack items. staleSlack
	// prevents frequent cleanups when the table is small.
	staleSlack = 64
)

// Config configures a Table. Now is required; only Run uses the other fields.
type Config struct {
	// Now is the local clock.
	Now func() time.Time
	// CheckClaims reads the status of claims from the database.
	CheckClaims      func(context.Context, []storage.HeldClaim) (storage.RenewResult, error)
	StatementTimeout time.Duration
	Logger           *slog.Logger
}

// Lease identifies a leased message. Priority and ReadyTime determine the order in which messages
// are claimed. When the lease expires, the dispatcher uses them to restart its search for claimable
// messages at this message.
type Lease struct {
	Ref storage.Ref
	// Priority and ReadyTime are zero if another replica granted the lease.
	Priority  int32
	ReadyTime time.Time
	// Membership is nil if the message has no group and no batch, or another replica granted the lease.
	Membership *Membership
}

// Membership holds the group and the batch of a message, which never change.
type Membership struct {
	// InGroup is also set for the default group, whose name is empty.
	InGroup bool
	Group   string
	Batch   storage.BatchRef
}

// MembershipOf returns the membership of m.
func MembershipOf(m *storage.Message) Membership {
	return Membership{InGroup: m.InGroup(), Group: m.GroupKey, Batch: m.Flow.Batch}
}

// InGroup reports whether the message is known to be a member of a group.
func (l Lease) InGroup() bool { return l.Membership != nil && l.Membership.InGroup }

// Table holds the leases of one replica. It is safe for concurrent use.
type Table struct {
	cfg      Config
	onExpiry func([]Lease)
	checkNow chan struct{}

	// expiring serializes calls to Expire, including the onExpiry callback. It is acquired before
	// mu.
	expiring sync.Mutex

	mu      sync.Mutex
	entries map[storage.Ref]*entry
	active  int // number of active entries
	heap    expiryHeap
	timer   *time.Timer
	timerAt time.Time // zero if the timer is not set

	watches   map[*Watch]struct{}
	watched   int                      // claims in all watches
	changed   map[storage.Ref]struct{} // messages whose claims need an immediate check
	listening bool
	pollAt    time.Time // next check of all watched claims
}

// entry is the lease state of one message. It stays in the table while the lease is active or a
// stream watches a claim on the message.
type entry struct {
	Lease

	end    time.Time // lease end in local time; zero if no expiry is scheduled
	dbEnd  time.Time // lease end in database time
	active bool      // the lease is not known to have ended
	// tokenPrefix and claimTime describe the latest claim that this replica granted on the message.
	// tokenPrefix is the start of the claim token. claimTime is the database time of the claim, in
	// Unix microseconds. These compact forms save memory, because the table has an entry for every
	// lease.
	tokenPrefix [4]byte
	claimTime   int64
	claims      *claim // watched claims on the message, linked by claim.sibling
}

// New returns an empty table.
func New(cfg Config) *Table {
	t := &Table{
		cfg: cfg, onExpiry: func([]Lease) {},
		checkNow: make(chan struct{}, 1),
		entries:  map[storage.Ref]*entry{}, watches: map[*Watch]struct{}{}, changed: map[storage.Ref]struct{}{},
	}
	t.timer = time.AfterFunc(time.Hour, t.Expire)
	t.timer.Stop()
	return t
}

// OnExpiry sets the function that receives expired leases. Call it before using the table.
// f must not block or call Expire.
func (t *Table) OnExpiry(f func([]Lease)) { t.onExpiry = f }

// Granted records the leases of a claim statement that has just run at database time dbNow.
func (t *Table) Granted(ms []storage.Claimed, dbNow time.Time) {
	now := t.cfg.Now()
	t.mu.Lock()
	defer t.mu.Unlock()

	for i := range ms {
		m := &ms[i].Message
		e := t.activate(m.Ref)
		if e == nil {
			continue
		}
		t.dropExpiredClaims(e, dbNow) // the previous lease's expiry timer may not have fired yet

		e.Priority = m.Priority
		e.ReadyTime = m.ReadyTime
		if membership := MembershipOf(m); membership != (Membership{}) {
			e.Membership = new(membership)
		}
		if prefix := [4]byte(ms[i].Token[:]); prefix != e.tokenPrefix { // a retried claim request keeps the original claimTime
			e.tokenPrefix = prefix
			e.claimTime = dbNow.UnixMicro()
		}

		t.schedule(e, m.LeaseEnd, dbNow, now)
	}
}

// Renewed records a successful renewal at database time dbNow and returns the lease.
func (t *Table) Renewed(ref storage.Ref, r storage.Renewed, dbNow time.Time) Lease {
	now := t.cfg.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.activate(ref)
	if e == nil {
		return Lease{Ref: ref}
	}
	t.schedule(e, r.LeaseEnd, dbNow, now)
	return e.Lease
}

// Ended records that the leases on these messages have ended, for example by settlement or
// revocation. It does not stop streams from watching the claims, because a worker may still need to
// be told that its claim has ended. See [Table.Unwatch].
func (t *Table) Ended(refs ...storage.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ref := range refs {
		if e := t.entries[ref]; e != nil {
			t.deactivate(e)
		}
	}
}

// ClaimTime returns the database time at which this replica granted a claim. It reports false if
// another replica granted the claim or the table no longer has it.
func (t *Table) ClaimTime(ref storage.Ref, token storage.Token) (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[ref]; e != nil && e.claimTime != 0 && e.tokenPrefix == [4]byte(token[:]) {
		return time.UnixMicro(e.claimTime), true
	}
	return time.Time{}, false
}

// Membership returns the membership of a message. known is false unless this replica granted its
// lease and the table still has it.
func (t *Table) Membership(ref storage.Ref) (m Membership, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entries[ref]
	if e == nil || e.ReadyTime.IsZero() {
		return m, false
	}
	if e.Membership != nil {
		m = *e.Membership
	}
	return m, true
}

// Len returns the number of leases that are not known to have ended.
func (t *Table) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.active
}

// Expire processes all leases that have expired. A timer calls it automatically; call it directly
// to be sure that the OnExpiry function has seen them.
func (t *Table) Expire() {
	t.expiring.Lock()
	defer t.expiring.Unlock()
	if expired := t.popExpired(t.cfg.Now()); len(expired) > 0 {
		t.onExpiry(expired)
	}
}

func (t *Table) popExpired(now time.Time) (expired []Lease) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.timerAt.After(now) {
		t.timer.Reset(t.timerAt.Sub(now)) // the timer may have fired before Config.Now reached timerAt
		return nil
	}

	t.timerAt = time.Time{}
	for len(t.heap) > 0 {
		first := t.heap[0]
		if !first.stale() && first.at.After(now) {
			t.setTimer(first.at, now)
			break
		}
		heap.Pop(&t.heap)
		if first.stale() {
			continue
		}

		e := first.entry
		if e.active {
			expired = append(expired, e.Lease)
		}
		e.end = time.Time{}
		t.dropExpiredClaims(e, e.dbEnd)

		// If another request shortened the lease, a stream may still be watching the claim with the
		// original, later end time. Schedule another expiry to stop watching the claim at that
		// time.
		for c := e.claims; c != nil; c = c.sibling {
			if !c.leaseEnd.IsZero() {
				t.schedule(e, c.leaseEnd, e.dbEnd, now)
				break
			}
		}

		t.deactivate(e)
	}
	return expired
}

// activate marks the entry for ref as active, creating it if necessary. It returns nil if the table
// is full. Like the methods below, it requires t.mu.
func (t *Table) activate(ref storage.Ref) *entry {
	if len(t.entries) >= maxEntries && t.entries[ref] == nil {
		return nil
	}

	e := t.entryFor(ref)
	if !e.active {
		e.active = true
		t.active++
	}
	return e
}

func (t *Table) entryFor(ref storage.Ref) *entry {
	e := t.entries[ref]
	if e == nil {
		e = &entry{Lease: Lease{Ref: ref}}
		t.entries[ref] = e
	}
	return e
}

func (t *Table) deactivate(e *entry) {
	if e.active {
		e.active = false
		e.Lease = Lease{Ref: e.Ref}
		t.active--
	}
	if e.claims == nil {
		e.end = time.Time{}
		delete(t.entries, e.Ref)
	}
}

// schedule makes e expire at database time dbEnd. The arguments dbNow and now are simultaneous
// readings of the database and local clocks, used to convert dbEnd to local time.
func (t *Table) schedule(e *entry, dbEnd, dbNow, now time.Time) {
	end := now.Add(dbEnd.Sub(dbNow))
	e.dbEnd = dbEnd
	if end.Equal(e.end) {
		return
	}
	e.end = end

	if len(t.heap) >= 2*len(t.entries)+staleSlack {
		t.heap = slices.DeleteFunc(t.heap, expiry.stale)
		heap.Init(&t.heap)
	}
	t.heap = append(t.heap, expiry{end, e}) // heap.Push would allocate
	heap.Fix(&t.heap, len(t.heap)-1)
	t.setTimer(end, now)
}

func (t *Table) setTimer(at, now time.Time) {
	if t.timerAt.IsZero() || at.Before(t.timerAt) {
		t.timerAt = at
		t.timer.Reset(at.Sub(now))
	}
}

// expiry is a heap item. Renewing or ending a lease makes its item stale. Stale items are removed
// in bulk, because removing them one at a time cost 5% of the server's CPU under batch load.
type expiry struct {
	at    time.Time
	entry *entry
}

func (x expiry) stale() bool { return !x.at.Equal(x.entry.end) }

type expiryHeap []expiry

func (h expiryHeap) Len() int           { return len(h) }
func (h expiryHeap) Less(i, j int) bool { return h[i].at.Before(h[j].at) }
func (h expiryHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *expiryHeap) Push(x any)        { *h = append(*h, x.(expiry)) }

func (h *expiryHeap) Pop() any {
	n := len(*h)
	last := (*h)[n-1]
	*h = slices.Delete(*h, n-1, n)
	return last
}

// take removes and returns the first limit elements of *s, or all of them if there are fewer.
func take[T any](s *[]T, limit int) []T {
	n := min(len(*s), limit)
	head := (*s)[:n:n]
	*s = (*s)[n:]
	if len(*s) == 0 {
		*s = nil
	}
	return head
}

// signal sends on c without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
