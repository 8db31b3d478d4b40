package dispatch

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

const (
	// These constants set the interval between ready probes, which search for messages that a scan
	// cursor skipped. The minimum limits database load, and the maximum limits how long a
	// skipped message waits (W7). Within those bounds, the interval is at least scanPace
	// times the last probe's duration, so that slow probes run less often. Probes are slow while a
	// long-running transaction prevents the cleanup of old row versions.
	minProbeInterval = 15 * time.Second
	maxProbeInterval = 25 * time.Second
	// scanPace keeps ready probes and long rescans to 5% of the elapsed time.
	scanPace retry.Pace = 20
	// probeRetryDelay is the minimum delay after a probe that failed, found a message or saw a lease
	// about to end.
	probeRetryDelay = time.Second
	// A queue is busy once it has had no long rescan for busyProbeInterval, and is then probed at
	// that interval instead. The busy queues of a replica take turns that are busyProbeGap apart, so
	// that the cost does not grow with their number.
	busyProbeInterval = time.Second
	busyProbeGap      = 50 * time.Millisecond
)

// maybeProbe starts a ready probe if one is due. The probe runs in the background and searches for
// claimable messages that the scan cursors have skipped (W7). A claim that starts at the beginning
// of the index would find them too, but would hold up the queue's deliveries. q.mu must be held.
func (q *queue) maybeProbe(now time.Time) {
	if q.probing || q.info.ID == 0 || q.probeAt.After(now) {
		return
	}

	// Schedule the next probe provisionally, with the maximum interval. When the current probe
	// ends, runProbe reschedules the next one. If q.probeAt was moved to an earlier time meanwhile,
	// runProbe does not postpone it.
	q.probing = true
	q.probeAt = now.Add(maxProbeInterval)
	scheduled := q.probeAt

	p := storage.ProbeReadyParams{QueueID: q.info.ID, Below: q.cursors.snapshot(now), DueBelow: q.cursors.due}
	q.cursors.beginProbe()
	q.d.work.begin()
	go q.runProbe(q.user(), p, scheduled)
}

func (q *queue) runProbe(u gate.User, p storage.ProbeReadyParams, scheduled time.Time) {
	defer q.d.work.end()
	ctx, cancel := context.WithTimeout(gate.With(q.d.base, u), q.d.cfg.StatementTimeout)
	defer cancel()

	began := q.d.cfg.Now()
	res, err := q.probeWithRecover(ctx, p)
	now := q.d.cfg.Now()
	if err != nil && q.d.base.Err() == nil {
		q.d.log.WarnContext(ctx, "periodic check for claimable messages failed; retrying",
			"queue", q.name, "error", err)
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	minDelay := minProbeInterval + time.Duration(q.d.cfg.Jitter()*float64(maxProbeInterval-minProbeInterval))
	found := err == nil && q.info.ID == p.QueueID && q.cursors.endProbe(res)
	if err != nil || found {
		// A probe stops at the message that it finds, and so has not seen the leases after it.
		minDelay = probeRetryDelay
	} else if !res.NextLeaseEnd.IsZero() {
		// Probe again when the next lease ends. If the replica that granted it has stopped, no other
		// replica has a timer for it.
		minDelay = min(minDelay, max(res.NextLeaseEnd.Sub(res.Now), probeRetryDelay))
	}

	rest := scanPace.After(now.Sub(began))
	delay := max(rest, minDelay)
	q.probing = false
	q.busyProbeAt = now.Add(max(rest, busyProbeInterval))
	next := now.Add(min(delay, maxProbeInterval))
	broughtForward := q.probeAt.Before(scheduled)
	if !broughtForward || next.Before(q.probeAt) {
		q.probeAt = next
	}

	if found {
		q.invalidate()
	}
}

func (q *queue) probeWithRecover(ctx context.Context, p storage.ProbeReadyParams) (res storage.ProbeReadyResult, err error) {
	defer func() {
		if panicked := recover(); panicked != nil {
			q.d.log.ErrorContext(ctx, "panic while checking for claimable messages", "queue", q.name,
				"panic", fmt.Sprint(panicked), "stack", string(debug.Stack()))
			err = fmt.Errorf("check for claimable messages: panic: %v", panicked)
		}
	}()
	return q.d.store.ProbeReady(ctx, p)
}

// probeSoon returns the earlier of q.probeAt and one second after now.
func (q *queue) probeSoon(now time.Time) time.Time {
	if soon := now.Add(time.Second); q.probeAt.After(soon) {
		return soon
	}
	return q.probeAt
}

// delayLongRescan postpones the next long rescan until at least d from now. A long rescan rereads
// all that the cursors have passed since the last ready probe began, to find messages that were
// skipped while their rows were locked. It can be slow, so every new message and every delivery
// postpones it. q.mu must be held.
func (q *queue) delayLongRescan(d time.Duration) {
	if at := q.d.cfg.Now().Add(d); at.After(q.longRescanAt) {
		q.longRescanAt = at
	}
}

// noteActivity postpones the long rescan because of a new or delivered message. If that keeps
// happening, only a ready probe can find the expired leases of a replica that has stopped, so
// noteActivity brings the next probe forward (W7). q.mu must be held.
func (q *queue) noteActivity() {
	q.delayLongRescan(rescanInterval)

	now := q.d.cfg.Now()
	if q.activeSince.IsZero() {
		q.activeSince = now
	}
	busy := now.Sub(q.activeSince) >= busyProbeInterval
	if busy && !q.probing && !now.Before(q.busyProbeAt) {
		q.probeAt = q.d.probeTurns.take(now, q.probeAt)
	}
}

// probeTurns gives out the times at which a replica probes its busy queues, in order of request.
type probeTurns struct {
	mu   sync.Mutex
	next time.Time
}

// take returns the next free turn if it precedes scheduled, and otherwise scheduled. A queue that
// already has a turn therefore takes no second one.
func (t *probeTurns) take(now, scheduled time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	turn := t.next
	if turn.Before(now) {
		turn = now
	}
	if !turn.Before(scheduled) {
		return scheduled
	}
	t.next = turn.Add(busyProbeGap)
	return turn
}
