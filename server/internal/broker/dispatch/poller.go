package dispatch

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// run is the queue's poller goroutine. It claims messages on behalf of the waiting Claim calls and
// exits when no call is waiting.
func (q *queue) run() {
	defer q.d.work.end()
	for {
		q.mu.Lock()
		if q.waiting.Len() == 0 {
			q.stop()
			q.mu.Unlock()
			q.d.retire(q)
			return
		}

		cause, wait := q.next(q.d.cfg.Now())
		id := q.info.ID
		q.mu.Unlock()
		if wait > 0 {
			q.sleep(wait)
			continue
		}

		if q.d.pacer != nil && !q.d.cfg.NoBatching {
			q.d.pacer.Pace(q.d.base, id)
		}
		q.scanWithRecover(cause)
	}
}

// stop marks the poller as stopped. It does not clear q.empty. If another Claim call arrives
// immediately, as it does from a worker with free slots, the poller can then skip querying a
// queue that it knows is empty.
func (q *queue) stop() {
	q.running = false
	q.scanWanted = false
	q.unscannedOnly = false
	q.lookupAt = time.Time{}
	q.stopped = q.d.cfg.Now()
	q.offer.end(false)
	q.offer = nil
}

// start marks the poller as running. It also resets the poller's timers, unless the queue is still
// known to be empty.
func (q *queue) start() {
	q.running = true
	if q.empty && q.stopped.Add(emptyTTL).After(q.d.cfg.Now()) {
		return
	}

	q.empty = false
	q.due = time.Time{}
	q.retryAt = time.Time{}
	q.pollAt = time.Time{}
	q.limitAt = time.Time{}
	q.limit = storage.LimitNone
	q.retryBackoff = 0
	q.poll = q.d.cfg.PollInterval
}

func (q *queue) sleep(wait time.Duration) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-q.signal:
	case <-timer.C:
	}
}

// next returns the cause of the next scan and how long to wait before starting it. q.mu must be
// held.
func (q *queue) next(now time.Time) (Cause, time.Duration) {
	if wait := q.notBefore.Sub(now); wait > 0 {
		return "", wait
	}
	if q.scanWanted {
		return q.cause, 0
	}

	if q.pollAt.IsZero() {
		q.pollAt = now.Add(q.pollDelay())
	}

	due := q.due
	if !due.IsZero() && due.Before(q.yieldUntil) {
		due = due.Add(q.yield)
	}

	// A lookup counts as a poll, so that the interval also adapts to the messages that it finds.
	at := earliest(q.pollAt, q.lookupAt)
	cause := CausePoll
	for _, t := range []time.Time{due, q.retryAt, q.limitAt} {
		if !t.IsZero() && t.Before(at) {
			at = t
			cause = CauseTimer
		}
	}
	return cause, at.Sub(now)
}

// pollDelay returns the polling interval, shortened at random by up to 2% so that queues and
// replicas do not all poll at the same moment.
func (q *queue) pollDelay() time.Duration {
	return q.poll - time.Duration(float64(q.poll)*q.d.cfg.Jitter()/50)
}

// scanWithRecover runs one scan. If the scan panics, scanWithRecover sends an error to all waiters,
// which would otherwise hang until their deadlines.
func (q *queue) scanWithRecover(cause Cause) {
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		q.d.log.Error("panic while claiming", "queue", q.name, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
		q.mu.Lock()
		defer q.mu.Unlock()
		q.fail(q.all(), fmt.Errorf("claim: panic: %v", p))
	}()
	q.scanOnce(cause)
}

// scan is one claim statement and the waiters that it serves.
type scan struct {
	cause          Cause
	unscannedOnly  bool
	calls          []*waiter
	params         storage.ClaimParams
	sent           time.Time
	offer          *offer
	expectsMessage bool   // a delay or lease has expired, so a message is expected
	retried        bool   // an earlier scan missed an expected message
	longRescan     bool   // the scan rereads what the cursors have passed since the last ready probe
	lastSeq        uint64 // queue.seq when the scan began
	freed          uint64 // queue.freed when the scan began
}

func (q *queue) scanOnce(cause Cause) {
	if !q.known() {
		if !q.resolve(cause) {
			return
		}
	}

	q.d.cfg.Leases.Expire() // let this scan see expired leases even if their timer is late (C3)
	s := q.prepare(cause)
	if len(s.calls) == 0 {
		s.offer.end(false)
		return
	}

	ctx, cancel := context.WithTimeout(gate.With(q.d.base, s.calls[0].user), q.d.cfg.StatementTimeout)
	defer cancel()
	if before := q.d.cfg.BeforeClaim; before != nil {
		seen := map[string]bool{}
		for _, w := range s.calls {
			if owner := w.user.Owner(); !seen[owner] {
				seen[owner] = true
				before(ctx, owner)
			}
		}
	}
	if q.d.cfg.Gate != nil {
		s.params.Gate = func(work func() error) error { return q.d.cfg.Gate(ctx, storeop.ClaimAlone, work) }
	}

	q.d.cfg.Metrics.Statement(string(s.cause))
	s.sent = q.d.cfg.Now()
	res, err := q.d.store.Claim(ctx, s.params)
	s.offer.end(err == nil && res.End)
	if err != nil {
		q.d.unclaimFailed(s.params, res)
	}
	if errors.Is(err, storage.ErrQueueNotFound) {
		q.forgetID(s)
		return
	}
	if err == nil && len(res.Calls) != len(s.calls) {
		err = fmt.Errorf("claim: storage returned %d results for %d calls", len(res.Calls), len(s.calls))
	}

	if res.QueueVersion != 0 && q.d.cfg.Confirm != nil {
		q.d.cfg.Confirm(q.name, s.params.QueueID, res.QueueVersion, s.sent)
	}
	if len(res.Requeued) > 0 && q.d.cfg.OnRequeued != nil {
		q.d.cfg.OnRequeued(s.params.QueueID, res.Requeued)
	}
	if err == nil && q.d.cfg.OnClaimed != nil {
		for i, out := range res.Calls {
			if out.Status == storage.ClaimServed && len(out.Messages) > 0 {
				q.d.cfg.OnClaimed(s.calls[i].req.Name, out.Messages, res.Now)
			}
		}
	}

	for _, a := range q.distribute(s, res, err) {
		q.d.Unclaim(a) // acquires Dispatcher.mu, so q.mu must not be held
	}
}

// forgetID is called when scan s finds that the queue's id no longer exists. The Claim calls keep
// waiting, and the poller looks up the queue by name again, in case it has been re-created (I2).
func (q *queue) forgetID(s *scan) {
	q.d.cfg.Forget(q.name)

	q.mu.Lock()
	defer q.mu.Unlock()
	for _, w := range s.calls {
		w.state = stateWaiting
		if w.cancelled {
			q.remove(w)
			w.state = stateDone
		}
	}

	q.info = storage.Queue{}
	q.notBefore = q.d.cfg.Now().Add(minBackoff) // avoids a busy loop if the lookup returns the same id
	q.requestScan(CauseCall)
}

func (q *queue) known() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.info.ID != 0
}

// resolve looks up the queue by name and reports whether it exists. If the lookup fails, resolve
// sends the error to the waiters and returns false.
func (q *queue) resolve(cause Cause) bool {
	q.mu.Lock()
	q.clearScanRequest()
	present := q.all()
	user := q.user()
	q.mu.Unlock()

	ctx, cancel := context.WithTimeoutCause(gate.With(q.d.base, user), q.d.cfg.StatementTimeout, store.ErrStatementTimeout)
	defer cancel()
	info, ok, err := q.d.cfg.Resolve(ctx, q.name)

	if ok && err == nil {
		q.d.mu.Lock()
		q.d.index(q, info.ID)
		q.d.mu.Unlock()
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if err != nil {
		q.fail(present, err)
		return false
	}
	q.errorBackoff = 0

	if !ok {
		for _, w := range present {
			if w.state == stateWaiting {
				w.scanned = true
			}
		}
		q.empty = !q.scanWanted
		q.finishExpired()
		return false
	}

	q.setInfo(info)
	q.requestScan(cause)
	return true
}

// clearScanRequest marks the requested scan as started, so that any later wake-up causes another
// scan. It also schedules the next fallback poll. q.mu must be held.
func (q *queue) clearScanRequest() {
	now := q.d.cfg.Now()
	q.scanWanted = false
	q.unscannedOnly = false
	q.watched = false
	q.lookupAt = time.Time{}
	q.pollAt = now.Add(q.pollDelay())
}

// user returns the first waiter's User, to which the poller charges its statements. q.mu must be
// held.
func (q *queue) user() gate.User {
	if first := q.waiting.Front(); first != nil {
		return first.Value.(*waiter).user
	}
	return gate.User{}
}

// all returns the waiters in arrival order. q.mu must be held.
func (q *queue) all() []*waiter {
	out := make([]*waiter, 0, q.waiting.Len())
	for e := q.waiting.Front(); e != nil; e = e.Next() {
		out = append(out, e.Value.(*waiter))
	}
	return out
}

// prepare selects the waiters for the next claim query, in arrival order, and builds the query's
// parameters. A waiter that sets MaxPayloadBytes needs a query of its own. Two waiters with the
// same claim id never share a query.
func (q *queue) prepare(cause Cause) *scan {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := q.d.cfg.Now()
	s := &scan{cause: cause, unscannedOnly: q.unscannedOnly}
	s.params = storage.ClaimParams{QueueID: q.info.ID, MaxWireBytes: q.d.cfg.MaxWireBytes, Combine: !q.d.cfg.NoBatching}

	s.expectsMessage = q.expiryPending
	q.expiryPending = false
	if !q.due.IsZero() && !q.due.After(now) {
		s.expectsMessage = true
	}
	s.retried = !q.retryAt.IsZero() && !q.retryAt.After(now)

	// This scan replaces the scheduled ones, so clear their times. Its result, or a concurrent
	// enqueue, schedules new scans as needed.
	q.due = time.Time{}
	q.retryAt = time.Time{}
	q.limitAt = time.Time{}
	q.clearScanRequest()

	if q.lastScanEnd.Add(cursorTTL).Before(now) {
		// The cursors may have passed claimable messages, because the periodic search for skipped
		// messages does not run while the queue is idle.
		q.cursors.reset()
	}
	q.maybeProbe(now)
	s.longRescan = q.cursors.known() && !now.Before(q.longRescanAt)
	q.cursors.begin(&s.params, now, s.longRescan, q.d.listening.Load())

	s.lastSeq = q.seq
	s.freed = q.freed
	s.offer = q.offer
	q.offer = nil

	rows := 0
	ids := map[storage.ClaimID]bool{}
	for _, w := range q.all() {
		if !w.deadline.IsZero() && w.deadline.Sub(now) < MinDeadline {
			q.finishLate(w)
			continue
		}

		id := w.req.ClaimID
		needsNoScan := s.unscannedOnly && w.scanned
		idInScan := id != (storage.ClaimID{}) && ids[id]
		if needsNoScan || idInScan {
			continue
		}
		if rows >= maxRows || len(s.calls) >= maxRows {
			break
		}
		if w.req.MaxPayloadBytes > 0 && len(s.calls) > 0 {
			break
		}

		if id != (storage.ClaimID{}) {
			ids[id] = true
		}
		want := min(w.req.Max, maxRows-rows)
		rows += want
		w.state = stateScanning
		s.calls = append(s.calls, w)
		s.params.Calls = append(s.params.Calls, storage.ClaimCall{
			Max: want, Lease: w.lease, WorkerID: w.req.WorkerID, ClaimID: id,
			MaxPayloadBytes: w.req.MaxPayloadBytes,
		})

		if w.req.MaxPayloadBytes > 0 || q.d.cfg.NoBatching {
			break
		}
	}

	if len(s.calls) == 0 && q.waiting.Len() > 0 {
		// This scan has no waiters and will not run. The scheduled scan times were cleared above,
		// and only a scan's result restores them, so request another scan.
		q.requestScan(CauseMore)
	}
	return s
}

// finishLate sends an empty result to a waiter whose deadline is too close for a scan. q.mu must be
// held.
func (q *queue) finishLate(w *waiter) {
	if w.scanned {
		q.finishEmpty(w, NoneReady)
		return
	}
	q.finishEmpty(w, DeadlineTooShort)
}

// distribute sends the messages that scan s claimed to the waiting Claim calls. It returns the
// results of the calls that were cancelled during the scan. The caller must pass each of these
// results to Dispatcher.Unclaim, because no worker will receive their messages.
func (q *queue) distribute(s *scan, res storage.ClaimResult, err error) (cancelled []Result) {
	q.mu.Lock()
	defer q.mu.Unlock()

	// Space out long rescans in proportion to their duration, even if this one failed.
	if s.longRescan {
		q.activeSince = time.Time{}
		q.delayLongRescan(max(rescanInterval, scanPace.After(q.d.cfg.Now().Sub(s.sent))))
	}

	if err != nil {
		// The failed statement may have committed, or a failover may have lost earlier commits.
		// Either can leave claimable messages that the scan cursors have already passed, so search
		// for such messages soon.
		q.probeAt = q.probeSoon(q.d.cfg.Now())
		q.failStarved()
		q.fail(s.calls, err)
		return nil
	}

	q.lastScanEnd = q.d.cfg.Now()
	if !q.cursors.end(s.params.ScanFrom, res) {
		q.requestScan(CauseWake)
	}
	if s.params.QueueID != q.info.ID {
		q.cursors.reset() // the queue was replaced during the scan
	}

	q.now = res.Now
	q.sent = s.sent
	q.nextReady = res.NextReady
	q.errorBackoff = 0
	q.notBefore = time.Time{}

	delivered := 0
	unserved := 0
	for i, w := range s.calls {
		out := res.Calls[i]
		a := Result{
			Messages: out.Messages, Replayed: out.Status == storage.ClaimReplayed, Now: res.Now, Sent: s.sent,
			queueID: s.params.QueueID, claimID: w.req.ClaimID,
		}
		switch {
		case out.Status == storage.ClaimIDReused:
			q.finish(w, reply{err: api.ErrClaimIDReused})
		case a.Replayed, len(out.Messages) > 0:
			if !a.Replayed {
				delivered += len(out.Messages)
				// Report the start of the new lease instead of res.Now. Storage may read
				// res.Now before it locks the rows, so res.Now can be earlier than the end of a
				// message's previous lease. The two leases would then appear to overlap.
				a.Now = lastLeaseEnd(out.Messages).Add(-w.lease)
				if claimed := out.Messages[0].Message.ClaimTime; claimed.Sub(a.Now) >= time.Millisecond {
					a.Now = claimed // the queue's maximum attempt duration shortened the lease (R8)
				}
			}

			a.GroupRate = q.info.MayHaveGroupRate()
			q.d.cfg.Leases.Granted(out.Messages, a.Now)
			if len(out.Messages) == 0 {
				a.Empty = NoneReady
			}
			q.finish(w, reply{result: a})
			if w.cancelled {
				cancelled = append(cancelled, a)
			}

			// Other waiters with this claim id are retries of the same request. Scan again so that
			// they receive the same messages.
			if q.ids[w.req.ClaimID] > 0 {
				q.rescanClaimID(w.req.ClaimID)
			}
		default:
			unserved++
			w.scanned = true
			w.state = stateWaiting
			if w.cancelled {
				q.remove(w)
				w.state = stateDone
			}
		}
	}

	q.scheduleNext(s, res, delivered, unserved)
	q.finishExpired()
	return cancelled
}

func lastLeaseEnd(ms []storage.Claimed) (last time.Time) {
	for i := range ms {
		if end := ms[i].Message.LeaseEnd; end.After(last) {
			last = end
		}
	}
	return last
}

// rescanClaimID requests another scan for the waiters with this claim id. q.mu must be held.
func (q *queue) rescanClaimID(id storage.ClaimID) {
	for _, w := range q.all() {
		if w.req.ClaimID == id {
			w.scanned = false
		}
	}
	q.requestScan(CauseCall)
}

// scheduleNext decides when to scan again, based on how many messages scan s delivered and how many
// of its waiters received nothing. q.mu must be held.
func (q *queue) scheduleNext(s *scan, res storage.ClaimResult, delivered, unserved int) {
	now := q.d.cfg.Now()
	if delivered > 0 {
		q.retryBackoff = 0
		q.lastDelivery = now
		q.noteActivity()
	}
	q.adaptPollInterval(s.cause, delivered)

	q.limit = res.Limit
	if q.limit != storage.LimitNone {
		q.scheduleLimited(s, res, now)
		return
	}

	servedAllBeforeEnd := unserved == 0 && !res.End
	cutShortAfterProgress := res.More && delivered > 0
	if servedAllBeforeEnd || cutShortAfterProgress {
		// More messages may be ready.
		q.empty = false
		if q.waiting.Len() > 0 {
			q.requestScan(CauseMore)
		}
		return
	}

	if !res.NextReady.IsZero() && res.NextReady.After(res.Now) {
		at := now.Add(res.NextReady.Sub(res.Now))
		if q.due.IsZero() || at.Before(q.due) {
			q.due = at
		}
	}

	// If a delay or lease has expired but the scan claimed nothing, the message's row may be locked,
	// or the message may have only just become claimable. Scan again with backoff.
	overdue := !res.NextReady.IsZero() && !res.NextReady.After(res.Now)
	if s.expectsMessage && !s.retried {
		q.retryBackoff = 0
	}
	mayHaveMissed := s.expectsMessage || s.retried || overdue || res.More
	if delivered == 0 && mayHaveMissed {
		q.retryBackoff = min(max(2*q.retryBackoff, minBackoff), maxBackoff)
		if q.retryBackoff < maxBackoff {
			q.retryAt = now.Add(q.retryBackoff)
		} else if res.More || overdue {
			q.retryAt = now.Add(maxBackoff)
		}
	}

	q.markScanned(s)
	q.empty = !q.scanWanted
}

// scheduleLimited handles a scan that reached the queue's in-flight or rate limit. It schedules the
// next scan for when the limit may allow more claims. q.mu must be held.
func (q *queue) scheduleLimited(s *scan, res storage.ClaimResult, now time.Time) {
	q.d.cfg.Metrics.Limited(res.Limit)
	switch wait := res.LimitEnd.Sub(res.Now); {
	case res.LimitEnd.IsZero(): // wait until a lease ends or the next poll is due
	case wait > 0:
		q.retryBackoff = 0
		q.limitAt = now.Add(max(wait, minLimitDelay))
	default:
		// The limit should have cleared by now. However, an expired lease keeps counting toward
		// max_in_flight while another transaction has the message's row locked. Retry with backoff.
		q.retryBackoff = min(max(2*q.retryBackoff, minBackoff), maxBackoff)
		q.limitAt = now.Add(q.retryBackoff)
	}

	q.markScanned(s)
	if res.Limit == storage.LimitInFlight && q.freed != s.freed {
		// A lease ended during the scan, so the queue may already be below max_in_flight again.
		q.requestScan(CauseWake)
	}
	q.empty = !q.scanWanted
}

// markScanned is called when scan s found nothing more to claim. It handles the waiters that
// arrived before s began but were not part of it. They would have received nothing either, so
// markScanned sets their scanned flag, which allows them to return an empty result. If such a
// waiter has a claim id, markScanned requests another scan for it instead, because the waiter may
// be retrying a request that already claimed messages. q.mu must be held.
func (q *queue) markScanned(s *scan) {
	again := false
	for _, w := range q.all() {
		if w.seq > s.lastSeq || w.scanned {
			continue
		}
		if w.req.ClaimID == (storage.ClaimID{}) {
			w.scanned = true
		} else {
			again = true
		}
	}

	if again && !q.scanWanted {
		q.requestScan(CauseMore)
		q.unscannedOnly = true
	}
}

// adaptPollInterval halves the polling interval after a poll that finds messages, and doubles it
// after a poll that finds none. It applies only to engines without notifications. q.mu must be
// held.
func (q *queue) adaptPollInterval(cause Cause, delivered int) {
	if q.d.notifies || cause != CausePoll {
		return
	}
	if delivered > 0 {
		q.poll = max(q.poll/2, min(minPoll, q.d.cfg.PollInterval))
	} else {
		q.poll = min(2*q.poll, q.d.cfg.PollInterval)
	}
}

// finishExpired sends an empty result to each waiter whose wait has elapsed, provided that the
// queue has been checked at least once for that waiter. If the server is shutting down, all waiters
// get an empty result. q.mu must be held.
func (q *queue) finishExpired() {
	now := q.d.cfg.Now()
	draining := q.d.draining.Load()
	for _, w := range q.all() {
		waitElapsed := w.expired || !w.until.After(now)
		switch {
		case w.state != stateWaiting:
		case draining:
			q.finishEmpty(w, Draining)
		case w.scanned && waitElapsed:
			q.finishEmpty(w, NoneReady)
		}
	}
}

// failStarved sends ErrStatementTimeout to each waiter that has waited StatementTimeout without a
// completed scan. Waiters cannot always share a scan (see prepare). If the database hangs, their
// scans time out one after another, so the last waiter could otherwise wait for minutes. q.mu must
// be held.
func (q *queue) failStarved() {
	now := q.d.cfg.Now()
	for _, w := range q.all() {
		if w.state == stateWaiting && !w.scanned && now.Sub(w.since) >= q.d.cfg.StatementTimeout {
			q.finish(w, reply{err: store.ErrStatementTimeout})
		}
	}
}

// fail sends err to the waiters and delays the next scan with exponential backoff. q.mu must be
// held.
func (q *queue) fail(ws []*waiter, err error) {
	for _, w := range ws {
		if w.state == stateDone {
			continue
		}
		q.finish(w, reply{err: err})
	}

	q.empty = false // the queue's contents and next ready time are now unknown
	q.errorBackoff = min(max(2*q.errorBackoff, minBackoff), maxBackoff)
	q.notBefore = q.d.cfg.Now().Add(q.errorBackoff)
	if q.waiting.Len() > 0 {
		q.requestScan(CauseCall)
	}
}
