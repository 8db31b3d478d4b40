package dispatch

import (
	"container/list"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

type waiterState int

const (
	stateWaiting waiterState = iota
	// stateScanning means that a claim query is running on the waiter's behalf.
	stateScanning
	// stateDone means that the reply was sent or the caller cancelled.
	stateDone
)

// waiter is a pending Claim call.
type waiter struct {
	req      Request
	user     gate.User
	since    time.Time // arrival time
	until    time.Time // end of the wait
	deadline time.Time // the caller's deadline, or zero
	result   chan reply

	// Guarded by queue.mu.
	state     waiterState
	elem      *list.Element
	seq       uint64
	lease     time.Duration
	scanned   bool // no message was available, so the call may return empty without another scan
	expired   bool // the wait has elapsed; the call returns as soon as it has had a scan
	cancelled bool // the caller cancelled during a scan
}

type reply struct {
	result Result
	err    error
}

// queue holds the waiters and polling state of one queue. Its time fields use the local clock
// unless noted, and are zero when unset.
//
// While the queue has waiters, its poller (run) alternates between sleeping and scanning. Two
// things start a scan, and next chooses between them:
//
//	          +--> request: scanWanted is set ---+
//	event ----+                                  +--> wait until notBefore --> scan
//	  ^       +--> timer: the earliest expires --+                              |
//	  |                                                                         |
//	  +------------------------------ its result -------------------------------+
//
// These events request a scan (requestScan), by Cause:
//
//	call   A Claim call arrives, unless it is a long poll and the queue is known to be empty.
//	       Waiters remain after a failure, or share the claim id of a call that was just served.
//	wake   Messages are announced, or the queue is created or changed.
//	       The ready probe finds a message that the cursors skipped.
//	       A lease ends while the queue is at max_in_flight.
//	       The notification connection is reopened, or the database clock was set back.
//	timer  A lease that this replica granted or renewed expires, unless its message is known to be
//	       a member of a group.
//	more   The last scan may have left ready messages, or left out a waiter that needs a scan.
//	poll   The shared poll of idle queues (watchIdle) no longer finds the queue quiet.
//
// These are the timers. A scan clears them when it begins, except that it restarts pollAt.
//
//	timer  due       The next delayed message becomes ready.
//	       retryAt   A scan missed a message that should be ready, and its backoff has elapsed.
//	       limitAt   The in-flight or rate limit may allow more claims.
//	poll   pollAt    The polling interval has elapsed. This finds messages whose announcement was
//	                 lost. The shared poll postpones it for as long as the queue stays quiet.
//	       lookupAt  A waiter's claim id must be looked up, although the queue is empty.
//
// After an error, notBefore holds back every scan until the backoff has elapsed. Code outside the
// poller that requests a scan or changes a timer sends on signal, so that the poller chooses again.
type queue struct {
	d      *Dispatcher
	name   string
	signal chan struct{}
	// indexedID is the queue's key in Dispatcher.byID. Dispatcher.mu guards it.
	indexedID int64

	mu      sync.Mutex
	info    storage.Queue // ID is 0 until the queue is known to exist
	waiting *list.List    // *waiter values, in order of arrival
	ids     map[storage.ClaimID]int
	seq     uint64 // sequence number of the newest waiter
	running bool

	// scanWanted requests an immediate scan. unscannedOnly restricts that scan to waiters that have
	// not had one yet.
	scanWanted    bool
	cause         Cause
	unscannedOnly bool
	// empty means that the last scan left no ready messages and no wake-up has arrived since.
	// stopped is when the poller last stopped. A restarted poller relies on empty only if less than
	// emptyTTL has passed since then.
	empty   bool
	stopped time.Time

	// The comment on queue explains these timers.
	due      time.Time
	retryAt  time.Time
	pollAt   time.Time
	lookupAt time.Time
	limitAt  time.Time

	probeAt      time.Time // next search for messages that the cursors skipped
	busyProbeAt  time.Time // earliest time to which noteActivity may bring probeAt forward
	longRescanAt time.Time // earliest time of the next long rescan
	activeSince  time.Time // first new or delivered message since the last long rescan
	notBefore    time.Time // end of the error backoff
	lastScanEnd  time.Time // end of the last successful scan
	lastDelivery time.Time

	poll, retryBackoff, errorBackoff time.Duration

	// If due is before yieldUntil, its scan is delayed by yield, so that other replicas can claim the
	// message first.
	yieldUntil time.Time
	yield      time.Duration

	cursors       cursors
	offer         *offer        // a notification that is held back until the next scan has run
	limit         storage.Limit // the limit that cut the last scan short
	freed         uint64        // number of leases reported as ended
	expiryPending bool          // a lease has expired since the last scan began
	probing       bool
	watched       bool // pollAt was postponed by watchIdle
	retiring      bool // a timer will call retire

	// These fields hold the last scan's Result.Now and Result.Sent, and its next ready time.
	// The fields now and nextReady are in database time.
	now, sent, nextReady time.Time
}

func newQueue(d *Dispatcher, name string) *queue {
	return &queue{
		d: d, name: name, signal: make(chan struct{}, 1),
		waiting: list.New(), ids: map[storage.ClaimID]int{}, poll: d.cfg.PollInterval,
	}
}

// register appends a waiter and starts the poller if necessary. Dispatcher.mu must be held.
func (q *queue) register(w *waiter, waits bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if w.req.Queue.ID != 0 {
		q.setInfo(w.req.Queue)
	}
	if q.info.ID != 0 && !q.setLease(w) {
		return
	}

	q.seq++
	w.seq = q.seq
	w.elem = q.waiting.PushBack(w)
	if w.req.ClaimID != (storage.ClaimID{}) {
		q.ids[w.req.ClaimID]++
	}

	running := q.running
	if !running {
		q.start()
	}

	// A long poll needs no initial scan if the queue is known to be empty.
	switch {
	case !q.empty || !waits:
		q.requestScan(CauseCall)
	case w.req.ClaimID == (storage.ClaimID{}):
		w.scanned = true
	default:
		q.scheduleLookup(w)
	}

	if !running {
		q.d.work.begin()
		go q.run()
	}
}

// scheduleLookup limits how long w waits to join a scan. A request with a claim id needs one even on
// an empty queue, because it may be retrying a request that already claimed messages (C14). Such a
// replay must arrive early in its lease, and before w's deadline rules out a scan. q.mu must be held.
func (q *queue) scheduleLookup(w *waiter) {
	delay := min(q.d.cfg.PollInterval, w.lease/10, w.until.Sub(w.since)/2)
	if longest := q.info.MaxAttemptDuration; longest > 0 {
		delay = min(delay, longest/10) // it shortens the lease (R8)
	}
	q.lookupAt = earliest(q.lookupAt, w.since.Add(delay))
	signal(q.signal)
}

// setInfo updates the queue's settings. A changed id means that the queue was re-created. setInfo
// then discards the scan state and recomputes each waiter's lease duration. q.mu must be held.
func (q *queue) setInfo(info storage.Queue) {
	changed := q.info.ID != info.ID
	q.info = info
	if !changed {
		return
	}

	q.cursors.reset()
	q.probeAt = time.Time{}
	q.empty = false
	for _, w := range q.all() {
		if w.state == stateWaiting {
			q.setLease(w)
		}
	}
}

// setLease sets w.lease to the duration that w.req.LeaseFor returns. If LeaseFor fails, setLease
// sends the error to w and returns false.
func (q *queue) setLease(w *waiter) bool {
	length, err := w.req.LeaseFor(q.info)
	if err != nil {
		q.finish(w, reply{err: err})
		return false
	}
	w.lease = length
	return true
}

// requestScan makes the poller scan as soon as possible. q.mu must be held.
func (q *queue) requestScan(cause Cause) {
	if !q.scanWanted {
		q.scanWanted = true
		q.cause = cause
	}
	if cause != CauseMore {
		q.unscannedOnly = false
	}
	q.empty = false
	signal(q.signal)
}

// finish removes a waiter and sends its reply. q.mu must be held.
func (q *queue) finish(w *waiter, r reply) {
	q.remove(w)
	w.state = stateDone
	w.result <- r
}

func (q *queue) remove(w *waiter) {
	if w.elem == nil {
		return
	}
	q.waiting.Remove(w.elem)
	w.elem = nil
	if id := w.req.ClaimID; id != (storage.ClaimID{}) {
		q.ids[id]--
		if q.ids[id] == 0 {
			delete(q.ids, id)
		}
	}
}

// finishEmpty sends an empty result with the most specific known reason. q.mu must be held.
func (q *queue) finishEmpty(w *waiter, why Empty) {
	switch {
	case why != NoneReady:
	case q.info.ID == 0:
		why = QueueUnknown
	case q.limit == storage.LimitInFlight:
		why = InFlightLimit
	case q.limit == storage.LimitRate:
		why = RateLimit
	}

	a := Result{Empty: why}
	if w.scanned {
		a.Now = q.now
		a.Sent = q.sent
	}
	q.finish(w, reply{result: a})
}

// expire sends an empty result to a waiter whose wait has elapsed. If the waiter's scan has not run
// yet or is still running, the poller responds after that scan instead.
func (q *queue) expire(w *waiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	w.expired = true
	if w.state == stateWaiting && w.scanned {
		q.finishEmpty(w, NoneReady)
		signal(q.signal)
	}
}

// abandon is called when the context of w's Claim call is done. It removes w from the queue or, if
// a scan for w is running, marks w as cancelled. If a reply is already waiting in w.result, abandon
// returns that reply and true. The caller must then pass the reply's result to Dispatcher.Unclaim,
// because no worker will receive its messages.
func (q *queue) abandon(w *waiter) (reply, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch w.state {
	case stateWaiting:
		q.remove(w)
		w.state = stateDone
		signal(q.signal)
	case stateScanning:
		w.cancelled = true
	case stateDone:
		select {
		case r := <-w.result:
			return r, true
		default:
		}
	}
	return reply{}, false
}

// drain sends a Draining result to all waiters except those in the running scan.
func (q *queue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for e := q.waiting.Front(); e != nil; {
		w := e.Value.(*waiter)
		e = e.Next()
		if w.state == stateWaiting {
			q.finishEmpty(w, Draining)
		}
	}
	signal(q.signal)
}

func (q *queue) wake() { q.wakeSince(time.Time{}) }

// wakeSince rewinds the cursors to the given database time, unless it is zero, and wakes the
// poller.
func (q *queue) wakeSince(since time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.rewindAndWake(since)
}

// rewindAndWake is wakeSince with q.mu held.
func (q *queue) rewindAndWake(since time.Time) {
	if !since.IsZero() {
		q.cursors.rewindAll(since)
		q.noteActivity()
	}
	q.invalidate()
}

// invalidate records that the queue may no longer be empty and wakes the poller, if it is running.
// q.mu must be held.
func (q *queue) invalidate() {
	if q.running {
		q.requestScan(CauseWake)
	}
	q.empty = false
}

// recoverLostNotifications finds messages that were announced while the notification connection was
// down. It requests a scan, and brings forward the periodic search for messages that the scan
// cursors have skipped.
func (q *queue) recoverLostNotifications() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.probeAt = q.probeSoon(q.d.cfg.Now())
	q.invalidate()
}

// scheduleDelayed schedules a scan for when a delayed message becomes ready. Both arguments give
// that time: the first on the local clock, and the second on the database clock.
func (q *queue) scheduleDelayed(at, ready time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cursors.rewindAll(ready)
	switch {
	case !q.running:
		q.empty = false
	case q.due.IsZero() || at.Before(q.due):
		q.due = at
		signal(q.signal)
	}
}

func (q *queue) renewed(position int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cursors.unpin(position)
}

// leaseExpired makes the next scan include the message whose lease expired, and wakes the poller.
// Moving the scan cursor back to the message requires its ready time. If that is unknown,
// leaseExpired instead brings forward the periodic search for skipped messages (see maybeProbe).
func (q *queue) leaseExpired(l lease.Lease) {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := q.d.cfg.Now()
	if l.ReadyTime.IsZero() {
		q.probeAt = q.probeSoon(now)
	} else {
		q.cursors.pin(l.Ref.Position, l.Priority, sortKey{l.ReadyTime.UnixMicro(), l.Ref.Position}, now.Add(pinTTL))
	}

	q.expiryPending = true
	q.empty = false
	if q.running {
		q.requestScan(CauseTimer)
	}
}

func (q *queue) settled(refs []storage.Ref) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, ref := range refs {
		q.cursors.unpin(ref.Position)
	}

	q.freed += uint64(len(refs))
	if q.limit == storage.LimitInFlight {
		q.invalidate()
	}
}

// belowInFlightLimit reports whether the poller is running and its last scan did not reach
// max_in_flight.
func (q *queue) belowInFlightLimit() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.running && q.limit != storage.LimitInFlight
}

func (q *queue) count() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Len()
}
