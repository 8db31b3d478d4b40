package dispatch

import (
	"time"

	"github.com/queuebox/queuebox/storage"
)

// maxOffer limits how long a slow scan can keep a message from the waiters of other replicas.
const maxOffer = 100 * time.Millisecond

// offer is a notification that is held back while this replica's waiters try to claim the messages.
// If they leave none, it is never sent, which saves a commit here and an empty scan on every other
// replica. Guarded by queue.mu.
type offer struct {
	since time.Time   // the earliest ready time of the messages, on the database clock
	timer *time.Timer // sends the notification after maxOffer
}

// offerLocally wakes the poller for messages that are ready since the given database time, and
// leaves their notification to it. It does nothing and returns false if no poller serves the queue
// with this id, or a limit may keep it from claiming.
func (q *queue) offerLocally(id int64, since time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.running || q.info.ID != id || q.limit != storage.LimitNone {
		return false
	}

	if q.offer == nil {
		o := &offer{}
		o.timer = time.AfterFunc(maxOffer, func() {
			q.mu.Lock()
			if q.offer == o {
				q.offer = nil
			}
			since := o.since
			q.mu.Unlock()
			q.d.notifyQueue(id, since)
		})
		q.offer = o
	}

	q.offer.since = earliest(q.offer.since, since)
	q.rewindAndWake(since)
	return true
}

// end cancels the notification if no message is left, and otherwise sends it now. o may be nil.
func (o *offer) end(drained bool) {
	if o != nil && o.timer.Stop() && !drained {
		o.timer.Reset(0)
	}
}
