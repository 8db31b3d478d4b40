package dispatch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: W1
func TestNotify_NewReplicaIsNotifiedImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &cluster{table: &table{notifies: true}, id: 1}
		h.a = h.startReplica(t)
		time.Sleep(time.Minute)
		h.a, h.b = h.startReplica(t), h.a // the older replica has had nothing to announce
		for range 50 {
			ch := begin(t.Context(), h.b, h.request(20*time.Second))
			time.Sleep(307 * time.Millisecond)
			r := h.add(0)
			h.a.ReadyAt(1, r.ready, r.ready)
			c := <-ch
			require.Equal(t, r.position, position(t, c))
			require.Less(t, c.took, 320*time.Millisecond)
			h.settle(r)
			h.a, h.b = h.b, h.a
		}
	})
}

func TestNotify_OwnNotificationsCauseNoScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications = true
		d := start(t, f)
		begin(t.Context(), d, request(20*time.Second))
		time.Sleep(100 * time.Millisecond)
		before := f.scans()
		d.notifyQueue(1, time.Now())
		time.Sleep(2 * singleReplicaDelay)
		require.Equal(t, before, f.scans())
		time.Sleep(time.Minute)
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Len(t, f.sent, 1, "an idle replica sends nothing")
	})
}

// Rules: W7
func TestNotify_ConnectionIsTrustedOnlyAfterAnEcho(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications = true
		d := start(t, f)
		time.Sleep(time.Second)
		require.True(t, d.listening.Load())
		f.mu.Lock()
		f.dropNotices = true
		f.mu.Unlock()
		f.up(false)
		require.False(t, d.listening.Load())
		f.up(true)
		time.Sleep(time.Second)
		d.Announce(1, time.Now())
		time.Sleep(time.Minute)
		require.False(t, d.listening.Load(), "connected, but nothing is delivered")
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Len(t, f.sent, 1, "other replicas are still notified")
	})
}

func TestNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications = true
		d := start(t, f)
		ch := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(300 * time.Millisecond)
		f.add(0)
		f.mu.Lock()
		wake, up := f.wake, f.up
		f.mu.Unlock()
		wake(1)
		c := <-ch
		position(t, c)
		require.Equal(t, 300*time.Millisecond, c.took)

		// Reconnecting triggers a scan, because notifications may have been lost.
		ch = begin(t.Context(), d, request(20*time.Second))
		time.Sleep(300 * time.Millisecond)
		up(false)
		f.add(0)
		up(true)
		c = <-ch
		position(t, c)
		require.Equal(t, 300*time.Millisecond, c.took)

		// Announcements are coalesced.
		d.receive(storage.Notice{Sender: 2})
		for range 100 {
			d.Announce(1, time.Now())
			d.Announce(2, time.Time{})
			time.Sleep(100 * time.Microsecond)
		}
		time.Sleep(time.Second)
		f.mu.Lock()
		defer f.mu.Unlock()
		require.LessOrEqual(t, len(f.sent), 4)
		require.GreaterOrEqual(t, len(f.sent), 2)
	})
}

// Outgoing notifications of revoked or cancelled claims are deduplicated and retried. Incoming ones
// are passed to Config.OnClaimsChanged.
//
// Rules: T6
func TestNotify_ClaimNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications, f.failNotify = true, 2
		var received []storage.Ref
		var up []bool
		d := start(t, f, func(c *Config) {
			c.OnClaimsChanged = func(refs []storage.Ref) { received = append(received, refs...) }
			c.OnListening = func(is bool) {
				f.mu.Lock()
				defer f.mu.Unlock()
				up = append(up, is)
			}
		})
		synctest.Wait()
		ref := storage.Ref{QueueID: 1, Position: 7}
		d.AnnounceClaim(ref)
		d.AnnounceClaim(ref)
		time.Sleep(5 * time.Second)
		f.mu.Lock()
		require.Equal(t, []storage.Ref{ref}, f.claims, "sent once after two failures")
		require.Equal(t, []bool{false, true}, up)
		receive := f.receive
		f.mu.Unlock()
		receive(storage.Notice{Queues: []storage.QueueReady{{QueueID: 3}}})
		require.Empty(t, received)
		receive(storage.Notice{Queues: []storage.QueueReady{{QueueID: 3}}, Claims: []storage.Ref{ref, ref}})
		require.Equal(t, []storage.Ref{ref, ref}, received)
	})
}

func TestNotify_LoneReplicaNotifiesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.notifications = true
		d := start(t, f)
		time.Sleep(time.Second)
		for range 1000 {
			d.Announce(1, time.Now())
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Len(t, f.sent, int(time.Second/singleReplicaDelay))
	})
}
