package coalesce

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// laneCounts implements Metrics.
type laneCounts struct {
	mu              sync.Mutex
	rejected, split int
}

func (*laneCounts) Batched(string, int, int) {}

func (c *laneCounts) Rejected(string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rejected++
}

func (c *laneCounts) Split(string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.split++
}

// testLane is a lane that records its batches.
type testLane struct {
	*lane[int]

	mu         sync.Mutex
	statements [][]int
	counts     laneCounts
	stacks     []string
	// respond executes a batch. If it is nil, every batch succeeds immediately.
	respond func(ctx context.Context, calls []int) ([]disposition, error)
}

func newTestLane(t *testing.T, change ...func(*laneConfig[int])) *testLane {
	t.Helper()
	l := &testLane{}
	cfg := laneConfig[int]{
		name: "test", concurrency: 1, timeout: 10 * time.Second, now: time.Now,
		maxBatch: weight{items: 100, bytes: 1000}, maxQueued: weight{items: 1000, bytes: 1 << 20},
		recovered: func(p any) error { return fmt.Errorf("recovered: %v", p) },
		metrics:   &l.counts,
		run: func(ctx context.Context, calls []int, _ lockPolicy) ([]disposition, error) {
			l.mu.Lock()
			l.statements = append(l.statements, append([]int(nil), calls...))
			l.stacks = append(l.stacks, string(debug.Stack()))
			respond := l.respond
			l.mu.Unlock()
			if respond == nil {
				return nil, nil
			}
			return respond(ctx, calls)
		},
	}
	for _, c := range change {
		c(&cfg)
	}
	base, cancel := context.WithCancel(t.Context())
	l.lane = newLane(base, cfg)
	t.Cleanup(func() {
		l.close()
		cancel()
		l.wait()
	})
	return l
}

// busy occupies the lane with a call numbered 0, which blocks until the returned function is
// called.
func (l *testLane) busy(t *testing.T) (free func()) {
	t.Helper()
	gate := make(chan struct{})
	before := l.respond
	l.respond = func(ctx context.Context, calls []int) ([]disposition, error) {
		if calls[0] == 0 {
			<-gate
			return nil, nil
		}
		if before != nil {
			return before(ctx, calls)
		}
		return nil, nil
	}
	go func() { _ = l.do(context.Background(), flowKey{}, weight{items: 1}, 0) }()
	synctest.Wait()
	return func() { close(gate); synctest.Wait() }
}

// call starts a call and returns a channel for its error.
func (l *testLane) call(ctx context.Context, key flowKey, size weight, call int) <-chan error {
	ch := make(chan error, 1)
	go func() { ch <- l.do(ctx, key, size, call) }()
	synctest.Wait()
	return ch
}

func one(bytes int64) weight { return weight{items: 1, bytes: bytes} }

func TestLane_IdleLaneRunsOnCallerGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		start := time.Now()
		for i := range 3 {
			require.NoError(t, l.do(t.Context(), flowKey{}, one(1), i))
		}
		require.Equal(t, [][]int{{0}, {1}, {2}}, l.statements)
		require.Zero(t, time.Since(start), "an idle lane adds no delay")
		for _, stack := range l.stacks {
			require.Contains(t, stack, ".do(", "the statement runs on the caller's goroutine")
			require.NotContains(t, stack, ".serve(")
		}
	})
}

// secondPacer delays the batches of queue 1 by a second.
type secondPacer struct{}

func (secondPacer) Pace(_ context.Context, queueID int64) {
	if queueID == 1 {
		time.Sleep(time.Second)
	}
}

func TestLane_CallsJoinABatchWhileItIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t, func(c *laneConfig[int]) { c.perQueue, c.pacer = true, secondPacer{} })
		start := time.Now()
		first, second := l.call(t.Context(), flowKey{queue: 1}, one(1), 1), l.call(t.Context(), flowKey{queue: 1}, one(1), 2)
		require.NoError(t, l.do(t.Context(), flowKey{queue: 2}, one(1), 3))
		require.Zero(t, time.Since(start), "another queue is not delayed")
		require.NoError(t, errors.Join(<-first, <-second))
		require.Equal(t, [][]int{{3}, {1, 2}}, l.statements)
		l.wait()
		require.Equal(t, time.Second, time.Since(start), "an empty lane is not paced")
	})
}

func TestLane_QueuedCallsFormOneBatchInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		var want []int
		var results []<-chan error
		for i := range 50 {
			want = append(want, i+1)
			results = append(results, l.call(t.Context(), flowKey{}, one(1), i+1))
		}
		require.Equal(t, 50, l.queuedItems())
		free()
		for _, a := range results {
			require.NoError(t, <-a)
		}
		require.Equal(t, [][]int{{0}, want}, l.statements)
		require.Zero(t, l.queuedItems())
	})
}

func TestLane_BatchSizeLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		for i, s := range []weight{{60, 1}, {40, 1}, {1, 1}, {1, 999}, {1, 1}, {1, 5000}, {300, 1}, {1, 1}} {
			l.call(t.Context(), flowKey{}, s, i+1)
		}
		free()
		require.Equal(t, [][]int{{0}, {1, 2}, {3, 4}, {5}, {6}, {7}, {8}}, l.statements)
	})
}

func TestLane_FlowsShareABatch(t *testing.T) {
	for name, other := range map[string]flowKey{"connection": {queue: 1, conn: "b"}, "queue": {queue: 2, conn: "a"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newTestLane(t)
				free := l.busy(t)
				for i := range 300 {
					l.call(t.Context(), flowKey{queue: 1, conn: "a"}, one(1), i+1)
				}
				for i := range 30 {
					l.call(t.Context(), other, one(1), 1001+i)
				}
				free()
				require.Len(t, l.statements[1], 100)
				others := 0
				for _, call := range l.statements[1] {
					if call > 1000 {
						others++
						require.Equal(t, 1000+others, call, "a flow is served in arrival order")
					}
				}
				require.Equal(t, 30, others, "the later flow is included in the first batch")
			})
		})
	}
}

func TestLane_FairnessCountsItems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		for i := range 5 {
			l.call(t.Context(), flowKey{conn: "batches"}, weight{items: 90}, 1+i)
		}
		for i := range 50 {
			l.call(t.Context(), flowKey{conn: "singles"}, one(0), 101+i)
		}
		free()
		require.Len(t, l.statements[1], 11, "one large call and the other flow's quantum")
		require.Equal(t, 1, l.statements[1][0])
	})
}

func TestQueueLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t, func(c *laneConfig[int]) { c.maxQueued = weight{items: 10, bytes: 100} })
		free := l.busy(t)
		for i := range 5 {
			l.call(t.Context(), flowKey{conn: "a", queue: int64(i)}, one(1), i+1)
		}
		require.ErrorIs(t, <-l.call(t.Context(), flowKey{conn: "a"}, one(1), 6), api.ErrLaneFull)
		b := l.call(t.Context(), flowKey{conn: "b"}, weight{items: 1, bytes: 95}, 7)
		require.ErrorIs(t, <-l.call(t.Context(), flowKey{conn: "b"}, one(1), 8), api.ErrLaneFull, "the byte limit also applies")
		require.ErrorIs(t, <-l.call(t.Context(), flowKey{conn: "c"}, one(1), 9), api.ErrLaneFull)
		require.Equal(t, 3, l.counts.rejected)
		free()
		require.NoError(t, <-b)
		require.NoError(t, <-l.call(t.Context(), flowKey{conn: "a"}, one(1), 10), "capacity is available again")
	})
}

// Rules: D8
func TestLane_BisectionIsolatesFailingCall(t *testing.T) {
	for _, proof := range []error{storage.ErrRefused, storage.ErrQueueNotFound, storage.ErrLocked} {
		t.Run(proof.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newTestLane(t)
				var mu sync.Mutex
				ran := map[int]int{}
				l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
					if slices.Contains(calls, 33) {
						return nil, fmt.Errorf("driver: %w", proof)
					}
					mu.Lock()
					defer mu.Unlock()
					for _, c := range calls {
						ran[c]++
					}
					return nil, nil
				}
				free := l.busy(t)
				var results []<-chan error
				for i := range 64 {
					results = append(results, l.call(t.Context(), flowKey{conn: i % 7}, one(1), i+1))
				}
				free()
				for i, a := range results {
					if i+1 == 33 {
						require.ErrorIs(t, <-a, proof)
						continue
					}
					require.NoError(t, <-a)
					require.Equal(t, 1, ran[i+1], "exactly once")
				}
				require.LessOrEqual(t, len(l.statements), 1+1+2*6, "halves")
			})
		})
	}
}

// Rules: D8
func TestLane_NoRerunWithoutProofOfRollback(t *testing.T) {
	for _, err := range []error{storage.ErrOutcomeUnknown, storage.ErrUnavailable, storage.ErrSchema, errors.New("a defect")} {
		t.Run(err.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newTestLane(t)
				l.respond = func(context.Context, []int) ([]disposition, error) { return nil, err }
				free := l.busy(t)
				a, b := l.call(t.Context(), flowKey{}, one(1), 1), l.call(t.Context(), flowKey{}, one(1), 2)
				free()
				require.ErrorIs(t, <-a, err)
				require.ErrorIs(t, <-b, err)
				require.Equal(t, [][]int{{0}, {1, 2}}, l.statements)
			})
		})
	}
}

func TestLane_CancelWithdrawsQueuedCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		ctx, cancel := context.WithCancel(t.Context())
		first := l.call(t.Context(), flowKey{}, one(1), 1)
		cancelled := l.call(ctx, flowKey{}, one(1), 2)
		only := l.call(ctx, flowKey{conn: "other"}, one(1), 3)
		last := l.call(t.Context(), flowKey{}, one(1), 4)
		cancel()
		require.ErrorIs(t, <-cancelled, context.Canceled)
		require.ErrorIs(t, <-only, context.Canceled)
		require.Equal(t, 2, l.queuedItems())
		free()
		require.NoError(t, <-first)
		require.NoError(t, <-last)
		require.Equal(t, [][]int{{0}, {1, 4}}, l.statements)
	})
}

func TestLane_CancelDoesNotAbortRunningBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		l.respond = func(ctx context.Context, _ []int) ([]disposition, error) {
			select {
			case <-time.After(time.Second):
				return nil, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		free := l.busy(t)
		ctx, cancel := context.WithCancel(t.Context())
		cancelled, stays := l.call(ctx, flowKey{}, one(1), 1), l.call(t.Context(), flowKey{}, one(1), 2)
		free()
		cancel()
		require.NoError(t, <-cancelled, "the cancelled call was applied")
		require.NoError(t, <-stays)
	})
}

func TestLane_PanicFailsOnlyItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
			if calls[0] == 1 {
				panic("boom")
			}
			return nil, nil
		}
		free := l.busy(t)
		a, b := l.call(t.Context(), flowKey{}, one(1), 1), l.call(t.Context(), flowKey{}, one(1), 2)
		free()
		require.EqualError(t, <-a, "recovered: boom")
		require.EqualError(t, <-b, "recovered: boom")
		require.EqualError(t, l.do(t.Context(), flowKey{}, one(1), 1), "recovered: boom", "also on the caller's goroutine")
		require.NoError(t, l.do(t.Context(), flowKey{}, one(1), 3))
	})
}

func TestLane_HungDatabaseTimesOutAllCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		l.respond = func(ctx context.Context, _ []int) ([]disposition, error) {
			<-ctx.Done()
			return nil, fmt.Errorf("%w: %w", storage.ErrOutcomeUnknown, ctx.Err())
		}
		start := time.Now()
		first := l.call(t.Context(), flowKey{}, one(1), 1)
		second := l.call(t.Context(), flowKey{}, one(1), 2)
		require.ErrorIs(t, <-first, storage.ErrOutcomeUnknown)
		require.ErrorIs(t, <-second, storage.ErrOutcomeUnknown, "the second call reached the database")
		require.Equal(t, 20*time.Second, time.Since(start))

		l.call(t.Context(), flowKey{}, one(1), 3)
		free := make([]<-chan error, 0, 200)
		for i := range 200 {
			free = append(free, l.call(t.Context(), flowKey{}, one(1), 4+i))
		}
		for i, a := range free {
			err := <-a
			if i < 100 {
				require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
			} else {
				require.ErrorIs(t, err, storage.ErrUnavailable, "the call timed out in the queue")
			}
		}
		require.Equal(t, 40*time.Second, time.Since(start))
	})
}

func TestLane_CloseFailsPendingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		base, end := context.WithCancel(t.Context())
		l.base = base
		l.respond = func(ctx context.Context, _ []int) ([]disposition, error) {
			<-ctx.Done()
			return nil, storage.ErrOutcomeUnknown
		}
		runs, queued := l.call(t.Context(), flowKey{}, one(1), 1), l.call(t.Context(), flowKey{}, one(1), 2)
		l.close()
		require.ErrorIs(t, <-queued, storage.ErrUnavailable)
		end()
		require.ErrorIs(t, <-runs, storage.ErrOutcomeUnknown)
		l.wait()
		require.ErrorIs(t, l.do(t.Context(), flowKey{}, one(1), 3), storage.ErrUnavailable)
		require.Len(t, l.statements, 1)
	})
}

// Rules: E6
func TestLane_BlockedCallsLeaveTheBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
			out := make([]disposition, len(calls))
			for i, c := range calls {
				switch c {
				case 3:
					out[i] = locked // one item is locked
				case 7, 8:
					return nil, storage.ErrLocked // the whole statement times out
				}
			}
			return out, nil
		}
		free := l.busy(t)
		start := time.Now()
		var results []<-chan error
		for i := range 8 {
			results = append(results, l.call(t.Context(), flowKey{}, one(1), i+1))
		}
		free()
		for i, a := range results {
			if n := i + 1; n != 3 && n != 7 && n != 8 {
				require.NoError(t, <-a)
			}
		}
		require.Zero(t, time.Since(start), "other calls are not delayed")
		require.NoError(t, l.do(t.Context(), flowKey{}, one(1), 9), "later calls are not delayed")
		require.Zero(t, time.Since(start))
		for _, n := range []int{3, 7, 8} {
			require.ErrorIs(t, <-results[n-1], storage.ErrLocked)
		}
	})
}

// Every call in a batch is blocked by a lock, so each part times out again when the lane splits and
// reruns the batch. Later calls must not wait for those reruns.
//
// Rules: E6
func TestLane_BisectionDoesNotBlockLaterCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		var blocked []<-chan error
		for i := 1; i <= 100; i++ {
			blocked = append(blocked, l.call(t.Context(), flowKey{queue: 1, conn: i}, one(1), i))
		}
		l.mu.Lock()
		l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
			if calls[0] > 100 {
				return nil, nil
			}
			time.Sleep(shortLockTimeout)
			return nil, storage.ErrLocked
		}
		l.mu.Unlock()
		free()
		synctest.Wait()
		start := time.Now()
		time.Sleep(batchLockTimeout)
		require.NoError(t, <-l.call(t.Context(), flowKey{queue: 1, conn: 101}, one(1), 101))
		require.Less(t, time.Since(start), 2*batchLockTimeout)
		for _, result := range blocked {
			require.ErrorIs(t, <-result, storage.ErrLocked)
		}
		require.Less(t, time.Since(start), 2*isolateTimeout, "bisection is time-limited")
	})
}

func TestRerunOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
			if len(calls) < 4 {
				return nil, nil
			}
			return []disposition{rerun, rerunLast, done, rerun}, nil
		}
		free := l.busy(t)
		for i := range 4 {
			l.call(t.Context(), flowKey{}, one(1), i+1)
		}
		free()
		require.Equal(t, [][]int{{0}, {1, 2, 3, 4}, {1, 4}, {2}}, l.statements)
	})
}

func TestLane_ConcurrentCallsRunAtMostOnce(t *testing.T) {
	l := newTestLane(t, func(c *laneConfig[int]) { c.maxQueued = weight{items: 40, bytes: 1 << 20} })
	ran := map[int]int{}
	l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
		for _, c := range calls {
			if c%97 == 0 && len(calls) > 1 {
				return nil, storage.ErrRefused
			}
		}
		for _, c := range calls {
			ran[c]++ // no lock: the race detector verifies that batches do not overlap
		}
		return nil, nil
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	results := map[int]error{}
	for caller := range 64 {
		wg.Go(func() {
			for i := range 200 {
				n := 1 + caller*1000 + i
				ctx, cancel := context.WithCancel(t.Context())
				if i%5 == 0 {
					go cancel()
				}
				err := l.do(ctx, flowKey{conn: caller % 8, queue: int64(i % 3)}, one(int64(i)), n)
				cancel()
				mu.Lock()
				results[n] = err
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	l.wait()
	require.Zero(t, l.queuedItems())
	require.Empty(t, l.conns)
	require.Empty(t, l.flows)
	require.Len(t, results, 64*200)
	for n, err := range results {
		switch {
		case err == nil:
			require.Equal(t, 1, ran[n], n)
		case errors.Is(err, context.Canceled), errors.Is(err, api.ErrLaneFull):
			require.Zero(t, ran[n], n)
		default:
			t.Fatal(n, err)
		}
	}
}

func TestLane_PerQueueIsolatesAStuckQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t, func(c *laneConfig[int]) { c.perQueue = true })
		stuck := make(chan struct{})
		l.respond = func(_ context.Context, calls []int) ([]disposition, error) {
			if calls[0] == 10 {
				<-stuck
			}
			return nil, nil
		}
		var wg sync.WaitGroup
		for _, call := range []int{10, 11, 20, 12} { // the first digit is the queue
			wg.Go(func() {
				if err := l.do(t.Context(), flowKey{queue: int64(call / 10), conn: call}, weight{items: 1}, call); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		require.Equal(t, [][]int{{10}, {20}}, l.statements)
		close(stuck)
		wg.Wait()
		l.wait()
		require.Equal(t, [][]int{{10}, {20}, {11, 12}}, l.statements)
		require.Empty(t, l.groups)
	})
}

func asPrincipal(ctx context.Context, name string) context.Context {
	return gate.With(ctx, gate.User{Principal: &auth.Principal{Name: name}, Class: gate.General})
}

func TestLane_PrincipalWithManyConnectionsGetsHalfOfALane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		for i := range 100 {
			l.call(asPrincipal(t.Context(), "a"), flowKey{conn: i}, weight{items: 10}, 1+i)
		}
		require.Equal(t, 500, l.queuedItems())
		other := l.call(asPrincipal(t.Context(), "b"), flowKey{conn: 0}, one(1), 1000)
		free()
		require.NoError(t, <-other)
		require.Equal(t, []int{1, 1000, 2}, l.statements[1][:3], "principals take turns, not connections")
		require.Empty(t, l.owners)
	})
}

func TestLane_ConnectionCannotFillItsPrincipalsShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, ctx := newTestLane(t), asPrincipal(t.Context(), "relay")
		free := l.busy(t)
		for i := range 100 {
			l.call(ctx, flowKey{conn: "busy"}, weight{items: 10}, 1+i)
		}
		require.Equal(t, 250, l.queuedItems())
		other := l.call(ctx, flowKey{conn: "quiet"}, one(1), 1000)
		free()
		require.NoError(t, <-other)
		require.Equal(t, []int{1, 1000, 2}, l.statements[1][:3])
	})
}

func TestLane_LargeCallsDoNotKeepTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLane(t)
		free := l.busy(t)
		for i := range 3 {
			l.call(asPrincipal(t.Context(), "a"), flowKey{}, one(600), 1+i)
		}
		l.call(asPrincipal(t.Context(), "b"), flowKey{}, one(1), 1000)
		free()
		require.Equal(t, [][]int{{0}, {1}, {1000, 2}, {3}}, l.statements)
	})
}
