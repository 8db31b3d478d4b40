package dispatch

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// gated is a fakeStore whose claims block until gate is closed.
type gated struct {
	*fakeStore

	began, gate chan struct{}
	ended       func()
}

func (g *gated) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	g.began <- struct{}{}
	<-g.gate
	res, err := g.fakeStore.Claim(ctx, p)
	g.ended()
	return res, err
}

// Regression test for a lock-order deadlock: a cancelled caller's messages are unclaimed just as
// another call registers on the same queue.
//
// Rules: C15
func TestRace_UnclaimDoesNotDeadlockWithRegister(t *testing.T) {
	g := &gated{fakeStore: newFake(), began: make(chan struct{}, 100), gate: make(chan struct{})}
	var armed atomic.Bool
	g.ended = func() { armed.CompareAndSwap(false, true) }
	distributing, proceed := make(chan struct{}), make(chan struct{})
	var once atomic.Bool
	d := New(config(g, func(c *Config) {
		c.Now = func() time.Time {
			// Pause the poller while it holds queue.mu. Its first clock read after the statement is
			// in queue.distribute, which holds that mutex.
			if armed.Load() && once.CompareAndSwap(false, true) {
				close(distributing)
				<-proceed
			}
			return time.Now()
		}
	}))
	g.add(0)
	ctx, cancel := context.WithCancel(t.Context())
	gone := begin(ctx, d, request(20*time.Second))
	<-g.began
	cancel()
	require.ErrorIs(t, (<-gone).err, context.Canceled)
	close(g.gate)
	<-distributing
	next := begin(t.Context(), d, request(20*time.Second))
	require.Eventually(t, func() bool {
		if d.mu.TryLock() {
			d.mu.Unlock()
			return false
		}
		return true
	}, time.Minute, time.Millisecond, "the next call holds Dispatcher.mu")
	close(proceed)
	select {
	case c := <-next:
		require.Equal(t, int64(0), position(t, c))
	case <-time.After(time.Minute):
		t.Fatal("deadlock") // skip Close, which would hang too
	}
	d.Close()
}

// A scan is skipped because its only caller's deadline is too close. Another waiter must still be
// woken when the next delayed message becomes ready.
func TestRace_DroppedScanKeepsTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		f.add(700 * time.Millisecond)
		bounded := request(20 * time.Second)
		bounded.MaxPayloadBytes = 1 // forces a separate scan
		waits := begin(t.Context(), d, bounded)
		synctest.Wait()
		f.mu.Lock()
		f.slow = 100 * time.Millisecond
		f.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), MinDeadline+50*time.Millisecond)
		defer cancel()
		r := request(20 * time.Second)
		r.ClaimID, r.WorkerID = storage.ClaimID{1}, "w"
		late := <-begin(ctx, d, r)
		require.NoError(t, late.err)
		require.Empty(t, late.result.Messages)
		f.mu.Lock()
		f.slow = 0
		f.mu.Unlock()
		c := <-waits
		position(t, c)
		require.Less(t, c.took, 800*time.Millisecond, "woken by the timer, before the next poll")
	})
}

// After a scan finds the queue empty, a lease expires or another scan fails. The next Claim call
// must not assume that the queue is still empty, even though it arrives within emptyTTL.
func TestRace_EventBetweenCallsIsNotMissed(t *testing.T) {
	short := func(wait time.Duration) Request {
		r := request(wait)
		r.LeaseFor = func(storage.Queue) (time.Duration, error) { return 50 * time.Millisecond, nil }
		return r
	}
	for name, between := range map[string]func(t *testing.T, f *fakeStore, d *Dispatcher){
		"another message is renewed": func(_ *testing.T, _ *fakeStore, d *Dispatcher) {
			d.Renewed(storage.Ref{QueueID: 1, Position: 77}, storage.Renewed{LeaseEnd: time.Now().Add(time.Hour)}, time.Now())
		},
		"leases are counted": func(t *testing.T, _ *fakeStore, d *Dispatcher) {
			require.Zero(t, d.cfg.Leases.Len())
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				d := start(t, f)
				f.add(0)
				position(t, <-begin(t.Context(), d, short(20*time.Second)))
				time.Sleep(60 * time.Millisecond)
				between(t, f, d)
				c := <-begin(t.Context(), d, request(20*time.Second))
				position(t, c)
				require.Zero(t, c.took, "served without waiting for a poll")
			})
		})
	}
	t.Run("a scan fails", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			f.add(1020 * time.Millisecond)
			first := begin(t.Context(), d, request(20*time.Second))
			synctest.Wait()
			f.mu.Lock()
			f.fail = storage.ErrUnavailable
			f.mu.Unlock()
			require.ErrorIs(t, (<-first).err, storage.ErrUnavailable, "the poll fails")
			f.mu.Lock()
			f.fail = nil
			f.mu.Unlock()
			c := <-begin(t.Context(), d, request(20*time.Second))
			position(t, c)
			require.LessOrEqual(t, c.took, minBackoff, "served after the error backoff")
		})
	})
}

// The dispatcher must discard its in-memory state for a queue even if looking up the queue fails.
func TestRace_QueueIsRetiredAfterFailedLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := start(t, newFake(), func(c *Config) {
			c.Resolve = func(context.Context, string) (storage.Queue, bool, error) {
				return storage.Queue{}, false, storage.ErrUnavailable
			}
		})
		r := request(time.Second)
		r.Queue = storage.Queue{}
		require.ErrorIs(t, (<-begin(t.Context(), d, r)).err, storage.ErrUnavailable)
		time.Sleep(2 * maxBackoff)
		d.mu.Lock()
		defer d.mu.Unlock()
		require.Empty(t, d.byName)
	})
}

// A ready probe checks only the messages that sort before the cursors it was given. If the cursors
// are reset while the probe runs, its result must not create a cursor, which could skip unchecked
// messages.
//
// Rules: W7
func TestRace_StaleProbeCreatesNoCursor(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	f := &cursors{}
	f.begin(&storage.ClaimParams{}, now, false, true)
	f.end(nil, storage.ClaimResult{Now: now, DueEnd: true, End: true})
	f.beginProbe()
	f.reset()
	behind := now.Add(10 * time.Second)
	f.endProbe(storage.ProbeReadyResult{Now: behind.Add(time.Second), Priorities: []storage.FirstReady{{}}})
	require.False(t, f.known())
	f.begin(&storage.ClaimParams{}, now, false, true)
	f.end(nil, storage.ClaimResult{Now: behind.Add(time.Second), DueEnd: true})
	f.beginProbe()
	f.endProbe(storage.ProbeReadyResult{Now: behind.Add(time.Second), Priorities: []storage.FirstReady{{}}})
	require.True(t, f.known(), "a probe of the whole priority creates a cursor")
	require.True(t, f.snapshot(now)[0].ReadyTime.After(behind))
}
