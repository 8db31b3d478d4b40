package dispatch

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// notifyInterval is the minimum time between notifications, each of which costs a database
	// commit. Announcements made during the interval are merged into the next notification.
	notifyInterval = 5 * time.Millisecond
	// singleReplicaDelay is how long a replica waits before each notification if it appears to be
	// the only replica. It appears so if it receives its own notifications, which shows that
	// listening works, but has never received one from another replica. The delay merges more
	// announcements into each notification, which saves commits.
	singleReplicaDelay = 200 * time.Millisecond
	maxSenders         = 10_000
	// maxPendingClaims limits the revoked or cancelled claims queued for the next notification.
	// Claims beyond the limit are left out, and other replicas discover those changes by polling
	// the database.
	maxPendingClaims = 10_000
)

// Run exchanges notifications with other replicas and polls the idle queues, until ctx is done. If
// Run is not called, Claim still works, but each queue polls for the messages of other replicas.
func (d *Dispatcher) Run(ctx context.Context) {
	var wg sync.WaitGroup
	if d.notifies {
		wg.Go(func() { d.listen(ctx) })
		wg.Go(func() { d.send(ctx) })
	}
	d.watchIdle(ctx)
	wg.Wait()
}

func (d *Dispatcher) listen(ctx context.Context) {
	defer d.connected(false)
	for range (retry.Policy{Delay: time.Second, JitterPercent: 10}).Attempts(ctx) {
		err := d.store.Listen(ctx, d.receive, d.connected)
		if errors.Is(err, storage.ErrNotSupported) || ctx.Err() != nil {
			return
		}
		d.log.WarnContext(ctx, "notification listener stopped; retrying", "error", err)
	}
}

// connected is called when the notification connection goes up or down. A connection pooler in
// transaction mode accepts LISTEN but delivers no notifications. The replica therefore relies on a
// new connection only after receiving one of its own notifications on it.
func (d *Dispatcher) connected(up bool) {
	d.cfg.Metrics.ListenUp(up)
	d.setListening(false)
	if up {
		d.connects.Add(1)
		signal(d.notify)
		for _, q := range d.all() {
			q.recoverLostNotifications()
		}
	}
}

func (d *Dispatcher) setListening(up bool) {
	d.listening.Store(up)
	if d.cfg.OnListening != nil {
		d.cfg.OnListening(up)
	}
}

func (d *Dispatcher) receive(n storage.Notice) {
	if own := n.Sender-d.sender <= d.connects.Load(); own {
		if !d.listening.Load() {
			d.setListening(true)
		}
		return // local waiters were woken when the notification was queued
	}

	d.noteSender(n.Sender)
	d.cfg.Metrics.NotifyReceived()
	for _, q := range n.Queues {
		d.notified(q)
	}

	if d.cfg.OnClaimsChanged != nil && len(n.Claims) > 0 {
		d.cfg.OnClaimsChanged(n.Claims)
	}
	if d.cfg.OnIncoming != nil && n.Incoming {
		d.cfg.OnIncoming()
	}
	if d.cfg.OnMarked != nil && n.Marked {
		d.cfg.OnMarked()
	}
}

// noteSender records the replica that sent a notification. If that replica is new, noteSender
// triggers a notification in reply. Both replicas then know that they are not alone, and stop
// delaying their notifications by singleReplicaDelay.
func (d *Dispatcher) noteSender(sender uint64) {
	d.notifyMu.Lock()
	defer d.notifyMu.Unlock()
	if sender == 0 || d.senders[sender] {
		return
	}

	switch len(d.senders) {
	case 0:
		close(d.peerSeen)
	case maxSenders:
		clear(d.senders)
	}
	d.senders[sender] = true
	signal(d.notify)
}

// notified wakes the waiters of a queue that another replica announced. A queue id seen for the
// first time may belong to a new queue, so waiters whose queue did not exist yet are woken too
// (W1).
func (d *Dispatcher) notified(n storage.QueueReady) {
	if q := d.queue(n.QueueID); q != nil {
		q.wakeSince(n.ReadyTime)
	}

	d.mu.Lock()
	if len(d.announced) >= maxAnnounced {
		clear(d.announced)
	}
	_, seen := d.announced[n.QueueID]
	d.announced[n.QueueID] = struct{}{}
	d.mu.Unlock()
	if seen {
		return
	}

	for _, q := range d.all() {
		if !q.known() {
			q.wake()
		}
	}
}

// notifyQueue adds a queue to the next notification for other replicas. Unless since is zero, those
// replicas move the queue's scan cursors back to that database time.
func (d *Dispatcher) notifyQueue(queueID int64, since time.Time) {
	if !d.notifies {
		return
	}
	d.notifyMu.Lock()
	defer d.notifyMu.Unlock()
	d.pending[queueID] = earliest(d.pending[queueID], since)
	signal(d.notify)
}

// AnnounceClaim notifies other replicas that a message's claim may have been revoked, or that
// cancellation of the message may have been requested (T6).
func (d *Dispatcher) AnnounceClaim(ref storage.Ref) {
	d.notifyMu.Lock()
	defer d.notifyMu.Unlock()
	if d.notifies && len(d.claims) < maxPendingClaims {
		d.claims[ref] = struct{}{}
		signal(d.notify)
	}
}

func (d *Dispatcher) send(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.notify:
		}

		if d.listening.Load() {
			select {
			case <-d.peerSeen:
			case <-time.After(singleReplicaDelay):
			case <-ctx.Done():
				return
			}
		}

		n := d.takeNotice()
		// Retry until the notification is sent. If it were dropped, other replicas would take many
		// seconds to notice a revoked claim or a message that their scan cursors have already
		// passed.
		for range (retry.Policy{Delay: time.Second, JitterPercent: 10}).Attempts(ctx) {
			call, cancel := context.WithTimeout(ctx, d.cfg.StatementTimeout)
			err := d.store.Notify(call, n)
			cancel()
			if ctx.Err() != nil {
				return
			}
			d.cfg.Metrics.NotifySent(err)
			if err == nil {
				break
			}
			d.log.WarnContext(ctx, "notifying other replicas failed; retrying", "error", err)
		}

		_ = retry.Sleep(ctx, notifyInterval)
	}
}

func (d *Dispatcher) takeNotice() storage.Notice {
	d.notifyMu.Lock()
	defer d.notifyMu.Unlock()
	select {
	case <-d.notify: // clear the pending signal, because n includes all queued changes
	default:
	}

	n := storage.Notice{Sender: d.sender + d.connects.Load(), Claims: slices.Collect(maps.Keys(d.claims))}
	for id, ready := range d.pending {
		n.Queues = append(n.Queues, storage.QueueReady{QueueID: id, ReadyTime: ready})
	}
	clear(d.pending)
	clear(d.claims)
	return n
}

// signal sends on c without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
