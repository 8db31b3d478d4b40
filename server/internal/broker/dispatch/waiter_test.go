package dispatch

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Rules: C15
func TestWaiter_CancelWhileWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		ctx, cancel := context.WithCancel(t.Context())
		ch := begin(ctx, d, request(20*time.Second))
		synctest.Wait()
		cancel()
		require.ErrorIs(t, (<-ch).err, context.Canceled)
		require.Zero(t, d.Waiting(1))
		f.add(0)
		d.Wake(1)
		synctest.Wait()
		position(t, <-begin(t.Context(), d, request(0)))
		require.Empty(t, f.unclaimed)
	})
}

// A caller cancels during its scan. The scan still completes, the message is unclaimed, and the
// next waiter receives it.
//
// Rules: C15
func TestWaiter_CancelDuringScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slow = 100 * time.Millisecond
		d := start(t, f)
		f.add(0)
		ctx, cancel := context.WithCancel(t.Context())
		r := request(20 * time.Second)
		r.ClaimID, r.WorkerID = storage.ClaimID{7}, "w"
		gone := begin(ctx, d, r)
		synctest.Wait()
		next := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(50 * time.Millisecond)
		cancel()
		require.ErrorIs(t, (<-gone).err, context.Canceled)
		require.Equal(t, int64(0), position(t, <-next))
		require.Len(t, f.unclaimed, 1)
		require.Equal(t, storage.ClaimID{7}, f.unclaimed[0].ClaimID)
		require.Len(t, f.unclaimed[0].Claims, 1)
	})
}

// Rules: C15
func TestWaiter_CancelDoesNotAffectOtherWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slow = 100 * time.Millisecond
		d := start(t, f)
		f.add(0)
		f.add(0)
		blocker := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		gone := begin(ctx, d, request(20*time.Second))
		synctest.Wait()
		stays := begin(t.Context(), d, request(20*time.Second))
		position(t, <-blocker)
		time.Sleep(50 * time.Millisecond) // both calls are now in the second scan
		cancel()
		<-gone
		position(t, <-stays)
	})
}

// Rules: C14
func TestWaiter_SameClaimIDWaitsTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		r := request(20 * time.Second)
		r.ClaimID, r.WorkerID = storage.ClaimID{1}, "w"
		first := begin(t.Context(), d, r)
		synctest.Wait()
		second := begin(t.Context(), d, r)
		synctest.Wait()
		f.add(0)
		f.add(0)
		d.Wake(1)
		a, b := <-first, <-second
		require.Equal(t, position(t, a), position(t, b))
		require.Equal(t, a.result.Messages[0].Token, b.result.Messages[0].Token)
		require.NotEqual(t, a.result.Replayed, b.result.Replayed, "exactly one call is a replay")
		require.Zero(t, b.took, "the replay follows immediately")
		for _, p := range f.claimed() {
			ids := map[storage.ClaimID]bool{}
			for _, c := range p.Calls {
				require.False(t, ids[c.ClaimID])
				ids[c.ClaimID] = true
			}
		}
	})
}

// Rules: C14
func TestWaiter_ReplayOnEmptyQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		f.add(0)
		r := request(20 * time.Second)
		r.ClaimID, r.WorkerID = storage.ClaimID{1}, "w"
		position(t, <-begin(t.Context(), d, r))
		for range 3 {
			begin(t.Context(), d, request(20*time.Second)) // earlier waiters
		}
		synctest.Wait()
		c := <-begin(t.Context(), d, r)
		position(t, c)
		require.True(t, c.result.Replayed)
		require.LessOrEqual(t, c.took, d.cfg.PollInterval)
		r.WorkerID = "other"
		require.ErrorIs(t, (<-begin(t.Context(), d, r)).err, api.ErrClaimIDReused)
	})
}

func TestWaiter_WorkerThatKeepsUpCostsOneScanPerMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 100
		f := newFake()
		d := start(t, f)
		r := request(20 * time.Second)
		r.Max = 10
		r.WorkerID = "w"
		for i := range messages {
			r.ClaimID = storage.ClaimID{1, byte(i)}
			waiting := begin(t.Context(), d, r)
			time.Sleep(50 * time.Millisecond)
			added := f.add(0)
			d.Wake(1)
			require.Equal(t, added, position(t, <-waiting))
		}
		require.LessOrEqual(t, f.scans(), messages*11/10)
	})
}

// Rules: C14
func TestWaiter_ReplayArrivesEarlyInItsLease(t *testing.T) {
	const long = time.Minute
	for name, c := range map[string]struct{ lease, maxAttempt, wait, deadline, within time.Duration }{
		"long lease":     {lease: long, wait: long, deadline: long, within: time.Second},
		"short lease":    {lease: time.Second, wait: long, deadline: long, within: 100 * time.Millisecond},
		"short attempt":  {lease: long, maxAttempt: time.Second, wait: long, deadline: long, within: 100 * time.Millisecond},
		"short wait":     {lease: long, wait: 50 * time.Millisecond, deadline: long, within: 50 * time.Millisecond},
		"short deadline": {lease: long, wait: long, deadline: MinDeadline + 100*time.Millisecond, within: 50 * time.Millisecond},
		"no wait":        {lease: long, deadline: long},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				d := start(t, f)
				f.add(0)
				r := request(c.wait)
				r.ClaimID, r.WorkerID = storage.ClaimID{1}, "w"
				r.Queue.MaxAttemptDuration = c.maxAttempt
				r.LeaseFor = func(storage.Queue) (time.Duration, error) { return c.lease, nil }
				position(t, <-begin(t.Context(), d, r))
				begin(t.Context(), d, request(long)) // finds the queue empty
				synctest.Wait()

				ctx, cancel := context.WithTimeout(t.Context(), c.deadline)
				defer cancel()
				retry := <-begin(ctx, d, r)
				position(t, retry)
				require.True(t, retry.result.Replayed)
				require.LessOrEqual(t, retry.took, c.within)
			})
		})
	}
}

// The first waiter has a byte limit and so cannot share a scan. A claim replay queued behind it
// must get a separate scan.
//
// Rules: C14
func TestWaiter_ReplayBehindByteLimitedCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		f.add(0)
		r := request(20 * time.Second)
		r.ClaimID, r.WorkerID = storage.ClaimID{1}, "w"
		position(t, <-begin(t.Context(), d, r))
		bounded := request(20 * time.Second)
		bounded.MaxPayloadBytes = 1
		begin(t.Context(), d, bounded)
		synctest.Wait()
		c := <-begin(t.Context(), d, r)
		require.True(t, c.result.Replayed)
		require.LessOrEqual(t, c.took, d.cfg.PollInterval)
	})
}

func TestWaiter_StorageErrorFailsScanAndBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.fail = fmt.Errorf("claim: %w", storage.ErrUnavailable)
		d := start(t, f)
		c := <-begin(t.Context(), d, request(20*time.Second))
		require.ErrorIs(t, c.err, storage.ErrUnavailable)
		require.Zero(t, c.took)
		// Callers that retry immediately must not cause a busy loop.
		began := f.scans()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range 8 {
			go func() {
				for ctx.Err() == nil {
					_, _ = d.Claim(ctx, request(20*time.Second))
				}
			}()
		}
		time.Sleep(9 * time.Second)
		require.Less(t, f.scans()-began, 30)
		f.mu.Lock()
		f.fail = nil
		f.mu.Unlock()
		f.add(0)
		c = <-begin(t.Context(), d, request(5*time.Second))
		if c.err == nil && len(c.result.Messages) == 0 {
			f.mu.Lock()
			require.NotEmpty(t, f.taken, "another caller received the message")
			f.mu.Unlock()
		}
		cancel()
	})
}

func TestWaiter_PanicFailsAllWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.panics = true
		f.slow = 10 * time.Millisecond
		d := start(t, f)
		a := begin(t.Context(), d, request(20*time.Second))
		b := begin(t.Context(), d, request(20*time.Second))
		require.ErrorContains(t, (<-a).err, "panic")
		require.ErrorContains(t, (<-b).err, "panic")
		f.mu.Lock()
		f.panics = false
		f.mu.Unlock()
		f.add(0)
		position(t, <-begin(t.Context(), d, request(20*time.Second)))
	})
}

func TestWaiter_DrainReleasesWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		a := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		d.Drain()
		c := <-a
		require.NoError(t, c.err)
		require.Equal(t, Draining, c.result.Empty)
		require.Zero(t, c.took)
		c = <-begin(t.Context(), d, request(20*time.Second))
		require.Equal(t, Draining, c.result.Empty)
	})
}

func TestWaiter_DrainDeliversRunningScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slow = 100 * time.Millisecond
		d := start(t, f)
		f.add(0)
		a := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		b := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		d.Drain()
		require.Equal(t, Draining, (<-b).result.Empty)
		position(t, <-a)
	})
}

func TestWaiter_UnknownQueueIsServedWhenItAppears(t *testing.T) {
	unknown := func(wait time.Duration) Request {
		r := request(wait)
		r.Queue = storage.Queue{}
		return r
	}
	resolver := func(known *atomic.Bool, lookups *atomic.Int32) func(*Config) {
		return func(c *Config) {
			c.Resolve = func(context.Context, string) (storage.Queue, bool, error) {
				lookups.Add(1)
				return storage.Queue{ID: 1, Name: "q"}, known.Load(), nil
			}
		}
	}
	t.Run("never created", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var known atomic.Bool
			var lookups atomic.Int32
			d := start(t, newFake(), resolver(&known, &lookups))
			for range 9 {
				begin(t.Context(), d, unknown(3*time.Second))
				// Let the queue lookup finish, because a Claim call that arrives during a lookup
				// triggers a second lookup.
				synctest.Wait()
			}
			c := <-begin(t.Context(), d, unknown(3*time.Second))
			require.Equal(t, QueueUnknown, c.result.Empty)
			require.Equal(t, 3*time.Second, c.took)
			require.LessOrEqual(t, lookups.Load(), int32(5), "waiters share one poller")
			require.Equal(t, QueueUnknown, (<-begin(t.Context(), d, unknown(0))).result.Empty)
		})
	})
	t.Run("created on this replica", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var known atomic.Bool
			var lookups atomic.Int32
			f := newFake()
			d := start(t, f, resolver(&known, &lookups))
			ch := begin(t.Context(), d, unknown(20*time.Second))
			time.Sleep(300 * time.Millisecond)
			f.add(0)
			known.Store(true)
			d.WakeName("q")
			c := <-ch
			position(t, c)
			require.Equal(t, 300*time.Millisecond, c.took)
		})
	})
	t.Run("created on another replica", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var known atomic.Bool
			var lookups atomic.Int32
			f := newFake()
			d := start(t, f, resolver(&known, &lookups))
			ch := begin(t.Context(), d, unknown(20*time.Second))
			time.Sleep(300 * time.Millisecond)
			f.add(0)
			known.Store(true)
			c := <-ch
			position(t, c)
			require.Equal(t, time.Second, c.took)
		})
	})
	t.Run("C8 created with limits that reject the lease", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var known atomic.Bool
			var lookups atomic.Int32
			d := start(t, newFake(), resolver(&known, &lookups))
			refused := errors.New("out of range")
			r := unknown(20 * time.Second)
			r.LeaseFor = func(storage.Queue) (time.Duration, error) { return 0, refused }
			ch := begin(t.Context(), d, r)
			synctest.Wait()
			known.Store(true)
			d.WakeName("q")
			require.ErrorIs(t, (<-ch).err, refused)
		})
	})
	t.Run("resolved by a later caller", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var known atomic.Bool
			var lookups atomic.Int32
			f := newFake()
			d := start(t, f, resolver(&known, &lookups))
			ch := begin(t.Context(), d, unknown(20*time.Second))
			synctest.Wait()
			f.add(0)
			begin(t.Context(), d, request(20*time.Second))
			position(t, <-ch)
			for _, c := range f.claimed()[0].Calls {
				require.Equal(t, 30*time.Second, c.Lease)
			}
		})
	})
}
