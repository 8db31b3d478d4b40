// Package dispatch implements long polling for claims.
//
// Each queue has a FIFO list of waiting Claim calls (waiters) and, while that list is not empty,
// one poller goroutine. The poller performs scans: a scan is one Store.Claim on behalf of many
// waiters. The comment on the queue type explains what starts a scan.
//
// All state is in memory and affects only timing; the database decides which call gets a message.
// See docs/internals/scan-cursors.md.
package dispatch

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// MinDeadline is the minimum time that a Claim call must have left before its deadline. With less
// time, no claim query starts for the call, because the caller would probably time out before
// receiving the messages and the claims would have to be undone (C15).
const MinDeadline = 250 * time.Millisecond

const (
	// maxRows limits both the number of messages and the number of waiters in one scan.
	maxRows = 1000
	// maxAnnounced is the size at which Dispatcher.announced is cleared, so that the ids of deleted
	// queues do not accumulate. Clearing the map is safe; it only causes extra wake-ups.
	maxAnnounced = 100_000
	// minBackoff and maxBackoff bound the delay before retrying a scan that failed or that skipped
	// a locked row (C3).
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
	// minLimitDelay is the minimum delay before a throttled queue is scanned again. With a high rate
	// limit, the delay lets each scan claim several messages instead of one.
	minLimitDelay = 10 * time.Millisecond
	// emptyTTL is how long a queue that was found empty is still assumed to be empty after its last
	// waiter leaves. A long poll that arrives within this time needs no initial scan.
	emptyTTL = 100 * time.Millisecond
	// minPoll is the shortest adaptive polling interval on engines without notifications.
	minPoll = 50 * time.Millisecond
	// reannounceDelay is the time between the two wake-ups that [Dispatcher.LeasesShortened] sends
	// to waiting Claim calls.
	reannounceDelay = 10 * time.Millisecond
	// drainRetries limits the retries of Store.Unclaim during a shutdown, because the shutdown
	// waits for them.
	drainRetries = 3
)

// Store is the part of storage.Store that a Dispatcher uses.
type Store interface {
	Capabilities() storage.Capabilities
	Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error)
	ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error)
	QuietQueues(ctx context.Context, ids []int64) ([]storage.QuietQueue, error)
	Unclaim(ctx context.Context, p storage.UnclaimParams) (storage.UnclaimResult, error)
	ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error)
	Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error)
	Notify(ctx context.Context, n storage.Notice) error
	Listen(ctx context.Context, heard func(storage.Notice), up func(bool)) error
}

// Config configures a Dispatcher. Fields are required unless noted.
type Config struct {
	Store Store
	// Leases records the leases that the dispatcher grants. The dispatcher registers a callback
	// with this table, so that an expired lease wakes waiting Claim calls.
	Leases *lease.Table
	// Resolve looks up a queue by name and reports whether it exists.
	Resolve func(ctx context.Context, name string) (storage.Queue, bool, error)
	// Forget removes a queue from the cache that Resolve uses, so that the next Resolve reads the
	// database. It is called when storage reports that the cached queue id does not exist.
	Forget  func(name string)
	Logger  *slog.Logger
	Metrics Metrics
	// Confirm, if set, is called with the id and version that the named queue had at a local time.
	Confirm func(name string, id, version int64, at time.Time)
	// OnClaimsChanged is called with the messages that another replica revoked or cancelled (T6).
	// OnListening is called when notifications start or stop arriving. Both are optional and must
	// not block.
	OnClaimsChanged func(refs []storage.Ref)
	OnListening     func(up bool)
	// OnMemberExpired, if set, is called when the lease of a member of a group expires. No claim takes
	// such a lease, so it wakes nobody until the sweep has ended it. The function must not block.
	OnMemberExpired func()
	// BeforeClaim, if set, is called with the owner of each request that a scan serves, and may delay
	// the scan.
	BeforeClaim func(ctx context.Context, owner string)
	// OnClaimed, if set, receives the new claims of each request and the database time of the scan.
	// It is called before the request returns. It is not called when a retried request receives the
	// messages that it had already claimed.
	OnClaimed func(queue string, ms []storage.Claimed, now time.Time)
	// OnRequeued, if set, receives a scan's [storage.ClaimResult.Requeued], unless it is empty.
	OnRequeued func(queueID int64, positions []int64)
	// OnIncoming and OnMarked, if set, are called when a notification reports that an application has
	// enqueued or settled messages in its own database transaction (E12). They must not block.
	OnIncoming, OnMarked func()
	// PollInterval is the maximum time between scans of a queue with waiters.
	PollInterval time.Duration
	// MaxWait caps Request.Wait.
	MaxWait time.Duration
	// MaxWaiters limits the total number of waiting Claim calls and WaitMessage RPCs (see
	// Dispatcher.Reserve) across all queues.
	MaxWaiters int
	// NoBatching, if set, makes each claim query serve only one Claim call.
	NoBatching bool
	// StatementTimeout limits each storage call. Callers' deadlines do not apply, because one
	// statement serves many callers.
	StatementTimeout time.Duration
	// MaxWireBytes, if set, limits the encoded size of the messages that one claim query returns
	// (C13). The first message is returned even if it alone exceeds the limit.
	MaxWireBytes int64
	// Gate, if set, runs call once the principal of ctx may take a database connection, as
	// [gate.Gate.Do] does.
	Gate func(ctx context.Context, op storeop.Op, call func() error) error
	// Faulty, if set, reports that the database is known to be unable to confirm writes.
	Faulty func() bool
	// Allowance, if set, returns how much of MaxWaiters a call's principal may use even beyond its share.
	Allowance func(ctx context.Context) int64
	// Refused, if set, is called with the context of a call that exceeded its share of MaxWaiters.
	Refused func(ctx context.Context, limit string)
	// Now is the local clock. It is never compared with database time.
	Now func() time.Time
	// Jitter returns a number in [0, 1).
	Jitter func() float64
}

// Metrics receives dispatcher events.
type Metrics interface {
	// Statement records one claim query and what triggered it.
	Statement(cause string)
	// Limited records a scan that reached the queue's in-flight limit or rate limit.
	Limited(limit storage.Limit)
	// Unclaimed records claims that were undone because they could not be delivered.
	Unclaimed(n int, err error)
	// NotifySent and NotifyReceived count notifications.
	NotifySent(err error)
	NotifyReceived()
	// ListenUp records the state of the notification connection.
	ListenUp(up bool)
}

// Cause is the event that triggered a scan for claimable messages. It is used as a metric label.
type Cause string

// Scan causes.
const (
	CauseCall  Cause = "call"
	CauseWake  Cause = "wake"
	CauseTimer Cause = "timer"
	CauseMore  Cause = "more"
	CausePoll  Cause = "poll"
)

// Causes returns the names of all Cause values.
func Causes() []string {
	return []string{string(CauseCall), string(CauseWake), string(CauseTimer), string(CauseMore), string(CausePoll)}
}

// Request holds the parameters of a Claim.
type Request struct {
	Name string
	// Queue is the caller's cached copy of the named queue. Queue.ID is 0 if the queue does not
	// exist yet.
	Queue storage.Queue
	// LeaseFor returns the lease duration. It is a callback because the duration depends on queue
	// settings, and the queue may be created while the call waits.
	LeaseFor        func(q storage.Queue) (time.Duration, error)
	Max             int
	WorkerID        string
	ClaimID         storage.ClaimID
	MaxPayloadBytes int64
	// Wait is the maximum wait for the first message. If it is zero, Claim returns after one scan.
	Wait time.Duration
	// Uncounted exempts the call from Config.MaxWaiters.
	Uncounted bool
}

// Empty is the reason that a Result has no messages.
type Empty int

// Reasons for an empty result.
const (
	NotEmpty Empty = iota
	NoneReady
	QueueUnknown
	Draining
	DeadlineTooShort
	// InFlightLimit and RateLimit mean that the queue is throttled (L1, L2).
	InFlightLimit
	RateLimit
)

// Result is the outcome of a Claim.
type Result struct {
	Messages []storage.Claimed
	Replayed bool
	Empty    Empty
	// GroupRate is set on a result with messages if a group of the queue may have a rate.
	GroupRate bool
	// Now is the database time at which the new leases began. Without new leases it is the time of
	// the scan, or zero if none ran.
	Now time.Time
	// Sent is the local time at which the scan started.
	Sent time.Time

	queueID int64
	claimID storage.ClaimID
}

// Dispatcher serves the claims of one replica. It is safe for concurrent use.
type Dispatcher struct {
	cfg   Config
	store Store
	pacer storage.Pacer // may be nil
	log   *slog.Logger

	// base is the parent context of all statements. Close cancels it; Drain does not.
	base   context.Context //nolint:containedctx // statements outlive their callers
	cancel context.CancelFunc
	work   taskGroup // goroutines started for queue.run, queue.runProbe and Unclaim

	probeTurns probeTurns

	waiters   atomic.Int64
	notifies  bool        // the engine supports notifications
	listening atomic.Bool // notifications are known to arrive
	// slots divides MaxWaiters among principals. A WaitMessage RPC also takes a unit of reserved.
	slots, reserved *share.Pool
	// This replica's id in notifications is the sum of sender and connects, so it changes each time
	// the notification connection is reopened. Other replicas reply to every id that is new to them
	// (see noteSender). This replica therefore learns that other replicas exist even if it missed
	// their replies while disconnected.
	sender   uint64
	connects atomic.Uint64

	// Drain sets draining while holding mu, and enter checks it while holding mu. No waiter can
	// therefore be added once draining has begun.
	draining atomic.Bool

	// mu must be acquired before queue.mu.
	mu     sync.Mutex
	closed bool
	byName map[string]*queue
	byID   map[int64]*queue
	// announced holds up to maxAnnounced queue ids received in notifications. An id that is not in
	// this set may belong to a newly created queue (see notified).
	announced map[int64]struct{}

	notifyMu sync.Mutex
	pending  map[int64]time.Time      // queues for the next notification, with their earliest ready time
	claims   map[storage.Ref]struct{} // revoked or cancelled messages for the next notification
	senders  map[uint64]bool          // other replicas that have sent a notification
	peerSeen chan struct{}            // closed on the first notification from another replica
	notify   chan struct{}
}

// New returns a Dispatcher. Call Run to enable notifications. Call Close to stop the Dispatcher.
func New(cfg Config) *Dispatcher {
	base, cancel := context.WithCancel(context.Background())
	d := &Dispatcher{
		cfg: cfg, store: cfg.Store, log: cfg.Logger,
		base: base, cancel: cancel,
		slots: share.NewPool(int64(cfg.MaxWaiters)), reserved: share.NewPool(int64(cfg.MaxWaiters / 2)),
		pacer:     cfg.Store.Capabilities().Pacer,
		notifies:  cfg.Store.Capabilities().Notifications,
		sender:    rand.Uint64() | 1, //nolint:gosec // not a secret
		byName:    map[string]*queue{},
		byID:      map[int64]*queue{},
		announced: map[int64]struct{}{},
		pending:   map[int64]time.Time{},
		claims:    map[storage.Ref]struct{}{},
		senders:   map[uint64]bool{},
		peerSeen:  make(chan struct{}),
		notify:    make(chan struct{}, 1),
	}
	cfg.Leases.OnExpiry(d.leasesExpired)
	return d
}

// Claim leases messages, waiting up to req.Wait for at least one. Storage errors are returned
// unchanged. If ctx is done before the result is ready, Claim returns context.Cause(ctx) and undoes
// any claims that it made (C15).
func (d *Dispatcher) Claim(ctx context.Context, req Request) (Result, error) {
	w := d.newWaiter(ctx, &req)
	if w == nil {
		return Result{Empty: DeadlineTooShort}, nil
	}

	wait := w.until.Sub(w.since)
	if !req.Uncounted {
		if !d.take(ctx, d.slots) {
			return Result{}, api.ErrWaiterLimit
		}
		defer d.slots.Release(w.user.Owner(), 1)
	}

	q, entered := d.enter(w, wait > 0) //nolint:contextcheck // the poller outlives the caller
	if !entered {
		return Result{Empty: Draining}, nil
	}
	defer d.waiters.Add(-1)

	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case r := <-w.result:
			if ctx.Err() != nil {
				d.Unclaim(r.result) //nolint:contextcheck // the unclaim outlives the caller
				return Result{}, context.Cause(ctx)
			}
			return r.result, r.err
		case <-timer.C:
			q.expire(w)
		case <-ctx.Done():
			if r, ok := q.abandon(w); ok {
				d.Unclaim(r.result) //nolint:contextcheck // the unclaim outlives the caller
			}
			return Result{}, context.Cause(ctx)
		}
	}
}

// newWaiter returns nil if ctx's deadline leaves no time for a claim. It is separate from Claim to
// keep the goroutine stack of a waiting request small; see TestWaiters_MemoryOfWaitersAndStreams_NoRace.
func (d *Dispatcher) newWaiter(ctx context.Context, req *Request) *waiter {
	now := d.cfg.Now()
	w := &waiter{req: *req, user: gate.From(ctx).Unreserved(), since: now, until: now.Add(min(req.Wait, d.cfg.MaxWait)), result: make(chan reply, 1)}

	if deadline, ok := ctx.Deadline(); ok {
		last := deadline.Add(-MinDeadline)
		if last.Before(now) {
			return nil
		}
		w.deadline = deadline
		if last.Before(w.until) {
			w.until = last
		}
	}
	return w
}

// enter adds w to its queue's list of waiters. This happens before the database is queried for w,
// so that no wake-up is missed (W1). enter returns false if the dispatcher is draining or closed.
func (d *Dispatcher) enter(w *waiter, waits bool) (*queue, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.draining.Load() || d.closed {
		return nil, false
	}
	d.waiters.Add(1)

	q := d.byName[w.req.Name]
	if q == nil {
		q = newQueue(d, w.req.Name)
		d.byName[w.req.Name] = q
	}
	if id := w.req.Queue.ID; id != 0 {
		d.index(q, id)
	}

	q.register(w, waits)
	return q, true
}

// take takes a unit of pool for the principal of ctx, and reports whether its share had room.
func (d *Dispatcher) take(ctx context.Context, pool *share.Pool) bool {
	var allowance int64
	if d.cfg.Allowance != nil {
		allowance = d.cfg.Allowance(ctx)
	}

	ok := pool.TryWithin(gate.From(ctx).Owner(), allowance)
	if !ok && d.cfg.Refused != nil {
		d.cfg.Refused(ctx, "waiters")
	}
	return ok
}

// Reserve counts one WaitMessage RPC toward Config.MaxWaiters and reports whether there was room.
// After a true result, the caller must call Unreserve when the RPC ends. WaitMessage RPCs may use
// at most half of MaxWaiters, so that workers can still claim messages.
func (d *Dispatcher) Reserve(ctx context.Context) bool {
	if d.cfg.MaxWaiters < 2 || !d.take(ctx, d.reserved) {
		return false
	}
	if !d.take(ctx, d.slots) {
		d.reserved.Release(gate.From(ctx).Owner(), 1)
		return false
	}
	return true
}

// Unreserve undoes a successful Reserve.
func (d *Dispatcher) Unreserve(ctx context.Context) {
	d.slots.Release(gate.From(ctx).Owner(), 1)
	d.reserved.Release(gate.From(ctx).Owner(), 1)
}

// retire discards an idle queue's state once its error backoff and scan cursors have expired.
func (d *Dispatcher) retire(q *queue) {
	d.mu.Lock()
	defer d.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	now := d.cfg.Now()
	if q.running || d.byName[q.name] != q {
		return
	}

	keep := q.notBefore.Sub(now)
	// Keep the scan cursors for a while. Workers that do not long-poll leave the queue idle between
	// calls and would otherwise always scan from the start.
	if q.probing || q.cursors.known() {
		keep = max(keep, cursorTTL-now.Sub(q.lastScanEnd))
	}
	if keep > 0 {
		if !q.retiring {
			q.retiring = true
			time.AfterFunc(keep, func() { d.retireLater(q) })
		}
		return
	}

	delete(d.byName, q.name)
	delete(d.byID, q.indexedID)
}

// index stores q in d.byID under id and removes the entry for q's previous id. d.mu must be held.
func (d *Dispatcher) index(q *queue, id int64) {
	if q.indexedID != id {
		delete(d.byID, q.indexedID)
	}
	d.byID[id] = q
	q.indexedID = id
}

func (d *Dispatcher) retireLater(q *queue) {
	q.mu.Lock()
	q.retiring = false
	q.mu.Unlock()
	d.retire(q)
}

// queue returns the state of the queue with the given id, or nil if this replica has received no
// recent Claim call for that queue.
func (d *Dispatcher) queue(id int64) *queue {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byID[id]
}

// Wake requests an immediate scan for the queue's waiters on this replica. Unlike Announce, it
// neither moves scan cursors back nor notifies other replicas.
func (d *Dispatcher) Wake(queueID int64) {
	if q := d.queue(queueID); q != nil {
		q.wake()
	}
}

// WakeName is like Wake, but identifies the queue by name. Use it for a newly created queue, whose
// id the waiting Claim calls do not know yet.
func (d *Dispatcher) WakeName(name string) {
	d.mu.Lock()
	q := d.byName[name]
	d.mu.Unlock()
	if q != nil {
		q.wake()
	}
}

// Announce wakes the queue's waiters on all replicas and rewinds their scan cursors (W7). The since
// argument is a lower bound, in database time, on the ready times of the newly claimable messages.
// Pass zero if no rewind is needed, as when a queue is resumed or a limit is raised.
func (d *Dispatcher) Announce(queueID int64, since time.Time) {
	if q := d.queue(queueID); q != nil {
		q.wakeSince(since)
	}
	d.notifyQueue(queueID, since)
}

// maxYield is the longest time by which Yield makes a timer late.
const maxYield = 500 * time.Millisecond

// Yield makes this replica's timer late for the queue's messages that become ready within the given
// time. The replica with the shortest path to the database would otherwise claim them every
// time. The lag is random, because several replicas may yield. New messages are not affected.
func (d *Dispatcher) Yield(queueID int64, within time.Duration) {
	if q := d.queue(queueID); q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.yieldUntil = api.Later(q.yieldUntil, d.cfg.Now().Add(within+maxYield))
		q.yield = time.Duration(d.cfg.Jitter() * float64(maxYield))
	}
}

// Freed notifies other replicas that a lease has ended in a queue with max_in_flight, because their
// waiting Claim calls may now get a message. It skips the notification if this replica is polling
// the queue and its last claim query did not reach max_in_flight, which suggests that the limit is
// not blocking other replicas either.
func (d *Dispatcher) Freed(queueID int64) {
	if q := d.queue(queueID); q != nil && q.belowInFlightLimit() {
		return
	}
	d.notifyQueue(queueID, time.Time{})
}

// ReadyAt wakes the queue's waiters for a message with the given ready time. If the message is
// already ready, ReadyAt wakes this replica's waiters, and those of other replicas unless the
// former claim all ready messages. Otherwise it schedules a wake-up on this replica only. Both
// ready and now are in database time.
func (d *Dispatcher) ReadyAt(queueID int64, ready, now time.Time) {
	switch q := d.queue(queueID); {
	case ready.After(now):
		if q != nil {
			q.scheduleDelayed(d.cfg.Now().Add(ready.Sub(now)), ready)
		}
	case q == nil || !d.notifies || !q.offerLocally(queueID, ready):
		d.Announce(queueID, ready)
	}
}

// Renewed records that the lease on message ref was renewed at database time dbNow.
func (d *Dispatcher) Renewed(ref storage.Ref, r storage.Renewed, dbNow time.Time) {
	if q := d.queue(ref.QueueID); q != nil {
		q.renewed(ref.Position)
	}
	d.cfg.Leases.Renewed(ref, r, dbNow)
}

func (d *Dispatcher) leasesExpired(expired []lease.Lease) {
	for _, l := range expired {
		if l.InGroup() && d.cfg.OnMemberExpired != nil {
			d.cfg.OnMemberExpired()
		} else if q := d.queue(l.Ref.QueueID); q != nil {
			q.leaseExpired(l)
		}
	}
}

// LeasesShortened is called after leases were ended early by renewing them for only a millisecond.
// It records the renewals and wakes the Claim calls waiting on the affected queues. It wakes the
// calls twice, because the first wake-up may arrive just before the leases expire.
func (d *Dispatcher) LeasesShortened(items []storage.Renewal, res storage.RenewResult) {
	queues := map[int64]time.Time{}
	for i, r := range res.Items {
		if r.Status == storage.ItemApplied {
			ref := items[i].Ref
			queues[ref.QueueID] = earliest(queues[ref.QueueID], d.cfg.Leases.Renewed(ref, r, res.Now).ReadyTime)
		}
	}

	for id, since := range queues {
		d.Announce(id, since)
		time.AfterFunc(reannounceDelay, func() { d.Announce(id, since) })
	}
}

// earliest returns the earlier of two times, treating the zero time as unset.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// Settled records that the leases on these messages have ended. There must be at least one message,
// and all must belong to the same queue.
func (d *Dispatcher) Settled(refs ...storage.Ref) {
	d.cfg.Leases.Ended(refs...)
	if q := d.queue(refs[0].QueueID); q != nil {
		q.settled(refs)
	}
}

// Waiting returns the number of Claim calls waiting on a queue.
func (d *Dispatcher) Waiting(queueID int64) int {
	if q := d.queue(queueID); q != nil {
		return q.count()
	}
	return 0
}

// Waiters returns the number of Claim calls waiting on all queues.
func (d *Dispatcher) Waiters() int { return int(d.waiters.Load()) }

func (d *Dispatcher) all() []*queue {
	d.mu.Lock()
	defer d.mu.Unlock()
	out := make([]*queue, 0, len(d.byName))
	for _, q := range d.byName {
		out = append(out, q)
	}
	return out
}

// Drain makes waiting and future Claim calls return an empty result with reason Draining. A running
// scan still delivers its messages.
func (d *Dispatcher) Drain() {
	d.mu.Lock()
	d.draining.Store(true)
	d.mu.Unlock()
	for _, q := range d.all() {
		q.drain()
	}
}

// Close cancels running statements and waits for them to return. Cancel Run's context first.
func (d *Dispatcher) Close() {
	d.Drain()
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.cancel()
	d.work.wait(context.Background()) // no timeout, because the caller may close the store next
}

// Wait blocks until ctx is done or the dispatcher's background work has finished. That work
// consists of polling queues, searching for claimable messages that earlier scans missed, and
// undoing claims that could not be sent to a worker.
func (d *Dispatcher) Wait(ctx context.Context) { d.work.wait(ctx) }
