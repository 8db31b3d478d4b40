package dispatch

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Replica a announces messages. Replica b is notified unless a's waiters claim them all (W1).
//
// Rules: W1
func TestOffer_OtherReplicasAreNotifiedOfWhatIsLeft(t *testing.T) {
	for name, c := range map[string]struct {
		localMax, messages int
		prepare            func(*cluster)
		notified           bool
		after              time.Duration
	}{
		"all claimed":  {localMax: 3, messages: 2},
		"some left":    {localMax: 1, messages: 2, notified: true},
		"no waiter":    {messages: 1, notified: true},
		"paused":       {localMax: 3, messages: 1, prepare: func(h *cluster) { h.paused = true }, notified: true},
		"failing scan": {localMax: 3, messages: 1, prepare: func(h *cluster) { h.fail = storage.ErrUnavailable }, notified: true},
		"slow scan":    {localMax: 3, messages: 1, prepare: func(h *cluster) { h.slow = time.Second }, notified: true, after: maxOffer},
		"waiter just left": {messages: 1, notified: true, prepare: func(h *cluster) {
			_, _ = h.a.Claim(h.a.base, h.request(0))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t, true)
				if local := h.request(20 * time.Second); c.localMax > 0 {
					local.Max = c.localMax
					begin(t.Context(), h.a, local)
				}
				time.Sleep(300 * time.Millisecond)
				began := time.Now()
				var notified atomic.Pointer[time.Duration]
				h.withLock(func() {
					h.receive = append(h.receive, func(n storage.Notice) {
						if len(n.Queues) > 0 && n.Queues[0].ReadyTime.Equal(began) {
							notified.CompareAndSwap(nil, new(time.Since(began)))
						}
					})
				})
				if c.prepare != nil {
					c.prepare(h)
				}
				for range c.messages {
					h.add(0)
				}
				h.a.ReadyAt(h.id, began, began)
				time.Sleep(5 * time.Second)
				if c.notified {
					require.Equal(t, &c.after, notified.Load())
				} else {
					require.Nil(t, notified.Load())
				}
			})
		})
	}
}

// A poller that looks up its queue is found by the queue's id before it has stored that id.
//
// Rules: W1
func TestOffer_NotificationNamesQueueThatPollerIsResolving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, true)
		begin(t.Context(), h.a, h.request(20*time.Second))
		time.Sleep(300 * time.Millisecond)
		var notified atomic.Int64
		h.withLock(func() {
			h.receive = append(h.receive, func(n storage.Notice) {
				for _, q := range n.Queues {
					notified.Store(q.QueueID)
				}
			})
		})
		q := h.a.queue(h.id)
		q.mu.Lock()
		q.info = storage.Queue{}
		q.mu.Unlock()
		h.add(0)
		h.add(0)
		h.a.ReadyAt(h.id, time.Now(), time.Now())
		time.Sleep(time.Second)
		require.Equal(t, h.id, notified.Load())
	})
}
