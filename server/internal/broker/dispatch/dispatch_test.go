package dispatch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Rules: C16
func TestDispatch_ReadyMessageReturnsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		f.add(0)
		r := request(20 * time.Second)
		r.Max = 10
		c := <-begin(t.Context(), d, r)
		require.Equal(t, int64(0), position(t, c))
		require.Zero(t, c.took)
	})
}

// Rules: W1
func TestDispatch_WakeServesWaiterImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		ch := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(300 * time.Millisecond)
		f.add(0)
		d.Wake(1)
		c := <-ch
		require.Equal(t, int64(0), position(t, c))
		require.Equal(t, 300*time.Millisecond, c.took)
	})
}

// The message is enqueued after the scan has read the table but before it returns.
//
// Rules: W1
func TestDispatch_WakeDuringScanIsNotMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slowAfter = 100 * time.Millisecond
		d := start(t, f)
		ch := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(50 * time.Millisecond)
		f.add(0)
		d.Wake(1)
		c := <-ch
		position(t, c)
		require.Equal(t, 200*time.Millisecond, c.took, "a second scan starts immediately")
	})
}

// Rules: W1, W8
func TestDispatch_PollFindsUnannouncedMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		ch := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(100 * time.Millisecond)
		f.add(0)
		c := <-ch
		position(t, c)
		require.Equal(t, time.Second, c.took)
	})
}

// Rules: W2
func TestDispatch_EmptyWaitEndsInTime(t *testing.T) {
	for name, tc := range map[string]struct {
		wait, deadline, want time.Duration
		empty                Empty
	}{
		"no wait":                        {0, 0, 0, NoneReady},
		"requested wait":                 {3 * time.Second, 0, 3 * time.Second, NoneReady},
		"capped by MaxWait":              {time.Hour, 0, 20 * time.Second, NoneReady},
		"capped by the deadline":         {10 * time.Second, 2 * time.Second, 1750 * time.Millisecond, NoneReady},
		"C15 deadline too short":         {10 * time.Second, 200 * time.Millisecond, 0, DeadlineTooShort},
		"C15 deadline just enough":       {10 * time.Second, 250 * time.Millisecond, 0, NoneReady},
		"wait shorter than the deadline": {time.Second, 10 * time.Second, time.Second, NoneReady},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				d := start(t, f)
				ctx := t.Context()
				if tc.deadline > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, tc.deadline)
					defer cancel()
				}
				c := <-begin(ctx, d, request(tc.wait))
				require.NoError(t, c.err)
				require.Equal(t, tc.empty, c.result.Empty)
				require.Equal(t, tc.want, c.took)
				if tc.empty == DeadlineTooShort {
					require.Zero(t, f.scans(), "no claim was started")
				}
			})
		})
	}
}

// Rules: W8
func TestDispatch_DelayedMessageWakesItsWaiterWhenReady(t *testing.T) {
	t.Run("reported by an empty scan", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			f.add(1337 * time.Millisecond)
			c := <-begin(t.Context(), d, request(20*time.Second))
			position(t, c)
			require.Equal(t, 1337*time.Millisecond, c.took)
		})
	})
	t.Run("enqueued during the wait", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			ch := begin(t.Context(), d, request(20*time.Second))
			time.Sleep(100 * time.Millisecond)
			f.add(250 * time.Millisecond)
			d.ReadyAt(1, time.Now().Add(250*time.Millisecond), time.Now())
			c := <-ch
			position(t, c)
			require.Equal(t, 350*time.Millisecond, c.took)
		})
	})
	t.Run("enqueued during a scan that misses it", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			f.slowAfter = 100 * time.Millisecond
			d := start(t, f)
			ch := begin(t.Context(), d, request(20*time.Second))
			time.Sleep(50 * time.Millisecond)
			f.add(250 * time.Millisecond)
			d.ReadyAt(1, time.Now().Add(250*time.Millisecond), time.Now())
			c := <-ch
			position(t, c)
			require.Equal(t, 400*time.Millisecond, c.took, "ready at 300 ms, plus a 100 ms scan")
		})
	})
}

func TestDispatch_LeaseExpiryWakesWaiter(t *testing.T) {
	lease := func(d time.Duration) func(storage.Queue) (time.Duration, error) {
		return func(storage.Queue) (time.Duration, error) { return d, nil }
	}
	t.Run("granted locally", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			f.add(0)
			r := request(0)
			r.LeaseFor = lease(1250 * time.Millisecond)
			position(t, <-begin(t.Context(), d, r))
			c := <-begin(t.Context(), d, request(20*time.Second))
			position(t, c)
			require.Equal(t, 1250*time.Millisecond, c.took)
		})
	})
	t.Run("renewed locally", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			f.add(0)
			r := request(0)
			r.LeaseFor = lease(1250 * time.Millisecond)
			pos := position(t, <-begin(t.Context(), d, r))
			ch := begin(t.Context(), d, request(20*time.Second))
			time.Sleep(time.Second)
			f.mu.Lock()
			f.leases[pos] = time.Now().Add(1100 * time.Millisecond)
			f.mu.Unlock()
			d.Renewed(storage.Ref{QueueID: 1, Position: pos}, storage.Renewed{LeaseEnd: time.Now().Add(1100 * time.Millisecond)}, time.Now())
			c := <-ch
			position(t, c)
			require.Equal(t, 2100*time.Millisecond, c.took)
		})
	})
	t.Run("no wake-up after a local settlement", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake()
			d := start(t, f)
			f.add(0)
			r := request(0)
			r.LeaseFor = lease(1250 * time.Millisecond)
			pos := position(t, <-begin(t.Context(), d, r))
			require.Equal(t, 1, d.cfg.Leases.Len())
			f.mu.Lock()
			f.leases[pos] = time.Now().Add(time.Hour)
			f.mu.Unlock()
			d.Settled(storage.Ref{QueueID: 1, Position: pos})
			require.Zero(t, d.cfg.Leases.Len())
			before := f.scans()
			<-begin(t.Context(), d, request(1900*time.Millisecond))
			require.Equal(t, 1, f.scans()-before, "only the fallback poll runs")
		})
	})
}

// A lease expires while another transaction has the message's row locked. The poller must rescan
// with backoff instead of in a busy loop.
//
// Rules: C3
func TestDispatch_TimerDoesNotSpin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		pos := f.add(0)
		r := request(0)
		r.LeaseFor = func(storage.Queue) (time.Duration, error) { return 100 * time.Millisecond, nil }
		position(t, <-begin(t.Context(), d, r))
		f.lock(pos, true)
		ch := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		began := time.Now()
		f.mu.Lock()
		f.at = nil
		f.mu.Unlock()
		time.Sleep(3500 * time.Millisecond)
		var pauses []time.Duration
		f.mu.Lock()
		last := began
		for _, at := range f.at {
			pauses = append(pauses, at.Sub(last))
			last = at
		}
		f.mu.Unlock()
		ms := time.Millisecond
		require.Equal(t, []time.Duration{
			100 * ms, // lease expiry
			50 * ms, 100 * ms, 200 * ms, 400 * ms, 800 * ms,
			time.Second, // fallback polling from here on
		}, pauses[:7])
		f.lock(pos, false)
		position(t, <-ch)
	})
}

func TestDispatch_WaitersAreServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		var chs []<-chan call
		for range 5 {
			chs = append(chs, begin(t.Context(), d, request(20*time.Second)))
			synctest.Wait()
		}
		for i, ch := range chs {
			f.add(0)
			d.Wake(1)
			synctest.Wait()
			require.Equal(t, int64(i), position(t, <-ch))
			require.Equal(t, 4-i, d.Waiting(1), "one message wakes one waiter")
		}
	})
}

func TestDispatch_ThousandWaitersCostOnePoller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		var chs []<-chan call
		for range 1000 {
			chs = append(chs, begin(t.Context(), d, request(20*time.Second)))
		}
		synctest.Wait()
		require.Equal(t, 1000, d.Waiting(1))
		began := f.scans()
		time.Sleep(10 * time.Second)
		require.LessOrEqual(t, f.scans()-began, 11)
		f.mu.Lock()
		require.False(t, f.overlap)
		f.mu.Unlock()
		for range 1000 {
			f.add(0)
		}
		d.Wake(1)
		for _, ch := range chs {
			position(t, <-ch)
		}
		require.LessOrEqual(t, f.scans()-began, 13)
	})
}

// Each idle queue with waiters costs about one scan per second.
func TestDispatch_ManyQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for i := range 100 {
			for range 3 {
				go func() {
					for ctx.Err() == nil {
						r := request(20 * time.Second)
						r.Name = string(rune('a' + i))
						r.Queue.ID = int64(i + 1)
						_, _ = d.Claim(ctx, r)
					}
				}()
			}
		}
		time.Sleep(time.Second)
		began := f.scans()
		time.Sleep(20 * time.Second)
		require.LessOrEqual(t, f.scans()-began, 20*110)
		cancel()
		synctest.Wait()
		ended := f.scans()
		time.Sleep(cursorTTL + time.Second)
		require.Equal(t, ended, f.scans(), "no scans without waiters")
		d.mu.Lock()
		defer d.mu.Unlock()
		require.Empty(t, d.byName, "idle queues are retired")
	})
}

// A worker empties the queue and immediately claims again. The second call
// must not scan needlessly, but must still find a message that became ready between the calls.
func TestDispatch_ReturningCallerCausesNoExtraScan(t *testing.T) {
	wide := func() Request {
		r := request(20 * time.Second)
		r.Max = 100
		return r
	}
	for name, between := range map[string]struct {
		happens func(f *fakeStore, d *Dispatcher)
		took    time.Duration // duration of the second call
		scans   int           // scans during the second call
	}{
		"wake-up during the second call": {
			happens: func(f *fakeStore, d *Dispatcher) {
				time.AfterFunc(300*time.Millisecond, func() {
					f.add(0)
					d.Wake(1)
				})
			},
			took: 300 * time.Millisecond, scans: 1,
		},
		"wake-up between calls": {
			happens: func(f *fakeStore, d *Dispatcher) {
				f.add(0)
				d.Wake(1)
			},
			scans: 1,
		},
		"delayed message between calls": {
			happens: func(f *fakeStore, d *Dispatcher) {
				f.add(50 * time.Millisecond)
				d.ReadyAt(1, time.Now().Add(50*time.Millisecond), time.Now())
			},
			took: 50 * time.Millisecond, scans: 2,
		},
		"unannounced message": {
			happens: func(f *fakeStore, _ *Dispatcher) { f.add(0) },
			took:    time.Second, scans: 1,
		},
		"unannounced message after emptyTTL": {
			happens: func(f *fakeStore, _ *Dispatcher) {
				time.Sleep(emptyTTL)
				f.add(0)
			},
			scans: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				d := start(t, f)
				f.add(0)
				position(t, <-begin(t.Context(), d, wide()))
				synctest.Wait()
				before := f.scans()
				require.Equal(t, 1, before)
				between.happens(f, d)
				c := <-begin(t.Context(), d, wide())
				require.Equal(t, int64(1), position(t, c))
				require.Equal(t, between.took, c.took)
				require.Equal(t, between.scans, f.scans()-before)
			})
		})
	}
}

// A scan that claims all ready messages also reports when the next delayed one is due.
func TestDispatch_ScanReportsNextReadyTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		f.add(0)
		f.add(400 * time.Millisecond)
		r := request(20 * time.Second)
		r.Max = 10
		require.Equal(t, int64(0), position(t, <-begin(t.Context(), d, r)))
		c := <-begin(t.Context(), d, r)
		require.Equal(t, int64(1), position(t, c))
		require.Equal(t, 400*time.Millisecond, c.took)
		require.Equal(t, 2, f.scans())
	})
}

func TestDispatch_WaitersOverTheLimitAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := start(t, newFake(), func(c *Config) { c.MaxWaiters = 2 })
		a := begin(t.Context(), d, request(time.Second))
		b := begin(t.Context(), d, request(time.Second))
		synctest.Wait()
		c := <-begin(t.Context(), d, request(time.Second))
		require.ErrorIs(t, c.err, api.ErrWaiterLimit)
		require.NoError(t, (<-a).err)
		require.NoError(t, (<-b).err)
		require.NoError(t, (<-begin(t.Context(), d, request(0))).err, "capacity is available again")
	})
}

func TestDispatch_ClaimThatCannotShareAScanDoesNotOutlastItsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := start(t, newFake())
		polling := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		bounded := request(0)
		bounded.ClaimID = storage.ClaimID{}
		bounded.MaxPayloadBytes = 100
		began := time.Now()
		require.NoError(t, (<-begin(t.Context(), d, bounded)).err)
		require.Zero(t, time.Since(began))
		require.NoError(t, (<-polling).err)
	})
}

func TestDispatch_MaxBytesRunsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.slow = 10 * time.Millisecond
		d := start(t, f)
		first := begin(t.Context(), d, request(20*time.Second))
		time.Sleep(time.Millisecond)
		bounded := request(20 * time.Second)
		bounded.MaxPayloadBytes = 100
		a := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		b := begin(t.Context(), d, bounded)
		synctest.Wait()
		c := begin(t.Context(), d, request(20*time.Second))
		synctest.Wait()
		for range 4 {
			f.add(0)
		}
		for i, ch := range []<-chan call{first, a, b, c} {
			require.Equal(t, int64(i), position(t, <-ch))
		}
		for _, p := range f.claimed() {
			for _, call := range p.Calls {
				require.False(t, call.MaxPayloadBytes > 0 && len(p.Calls) > 1)
			}
		}
	})
}

func TestDispatch_PollAdaptsWithoutNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		d := start(t, f)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		got := make(chan time.Time, 1000)
		for range 20 {
			go func() {
				for ctx.Err() == nil {
					if a, err := d.Claim(ctx, request(20*time.Second)); err == nil && len(a.Messages) > 0 {
						got <- time.Now()
					}
				}
			}()
		}
		synctest.Wait()
		// Simulate enqueues on another replica.
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			f.add(0)
		}
		q := d.queue(1)
		q.mu.Lock()
		poll := q.poll
		q.mu.Unlock()
		require.LessOrEqual(t, poll, 200*time.Millisecond)
		time.Sleep(10 * time.Second)
		q.mu.Lock()
		poll = q.poll
		q.mu.Unlock()
		require.Equal(t, time.Second, poll, "a quiet queue is polled slowly again")
		require.Len(t, got, 100)
	})
}

// secondPacer delays each scan by a second.
type secondPacer struct{}

func (secondPacer) Pace(context.Context, int64) { time.Sleep(time.Second) }

func TestDispatch_WaitersJoinAScanWhileItIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.pacer = secondPacer{}
		d := start(t, f)
		var calls []<-chan call
		for range 3 {
			f.add(0)
			calls = append(calls, begin(t.Context(), d, request(0)))
			synctest.Wait()
		}
		for _, ch := range calls {
			position(t, <-ch)
		}
		require.Equal(t, 1, f.scans())
	})
}

// With NoBatching, each waiter gets its own scan in arrival order. Once a scan finds the queue
// empty, however, the remaining waiters need no scan.
func TestNoBatching(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, noBatching := range []bool{false, true} {
			f := newFake()
			d := start(t, f, func(c *Config) { c.NoBatching = noBatching })
			var calls []<-chan call
			for range 10 {
				calls = append(calls, begin(t.Context(), d, request(20*time.Second)))
				synctest.Wait()
			}
			scans := f.scans()
			require.Equal(t, 1, scans, "one empty scan covers all waiters")
			for range calls {
				f.add(0)
			}
			d.Wake(1)
			for i, ch := range calls {
				require.EqualValues(t, i, position(t, <-ch))
			}
			for _, p := range f.claimed()[scans:] {
				require.Equal(t, noBatching, len(p.Calls) == 1)
			}
			if noBatching {
				require.Equal(t, scans+10, f.scans())
			} else {
				require.Equal(t, scans+1, f.scans())
			}
		}
	})
}

func TestDispatch_ClaimReportsTheStartOfTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.grantLag = 4 * time.Millisecond
		f.add(0)
		got, err := start(t, f).Claim(t.Context(), request(0))
		require.NoError(t, err)
		require.Equal(t, 30*time.Second, got.Messages[0].Message.LeaseEnd.Sub(got.Now))
	})
}
