package coalesce

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// fakeStore is an in-memory Store. If gate is set, statements block on it, so that later calls
// queue behind them.
type fakeStore struct {
	gate chan struct{}
	// unlocked holds a channel per idempotency key. Closing it wakes the calls waiting for that
	// key.
	unlocked map[string]chan struct{}

	mu           sync.Mutex
	next         int64
	keys         map[string]storage.NewMessage
	lockedRows   map[int64]bool  // by position
	lockedKeys   map[string]bool // by idempotency key
	noFindLocked bool            // ignore FindLocked
	enqueues     []storage.EnqueueParams
	settles      []storage.SettleParams
	renewals     []storage.RenewParams
	reported     int
	fail         error
	// lockedOrderingKey is the position of a message whose ordering key is locked. Settling that
	// message fails the whole statement, as on PostgreSQL.
	lockedOrderingKey int64
}

func (*fakeStore) Capabilities() storage.Capabilities { return storage.Capabilities{OddKeyed: true} }

func (f *fakeStore) awaitGate(ctx context.Context) error {
	if f.gate != nil {
		select {
		case <-f.gate:
		case <-ctx.Done():
			return storage.ErrUnavailable
		}
	}
	return f.fail
}

func (f *fakeStore) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	f.mu.Lock()
	f.enqueues = append(f.enqueues, p)
	f.mu.Unlock()
	if err := f.awaitGate(ctx); err != nil {
		return storage.EnqueueResult{}, err
	}
	f.mu.Lock()
	found := storage.EnqueueResult{Items: make([]storage.Enqueued, len(p.Messages))}
	blocked, lockedKey := 0, ""
	for i, m := range p.Messages {
		if m.IdempotencyKey != "" && f.lockedKeys[m.IdempotencyKey] {
			found.Items[i].Status = storage.EnqueueLocked
			blocked, lockedKey = blocked+1, m.IdempotencyKey
		}
	}
	f.mu.Unlock()
	if blocked > 0 && p.FindLocked && !f.noFindLocked {
		time.Sleep(time.Duration(blocked) * time.Millisecond)
		return found, nil
	}
	if blocked > 0 {
		select {
		case <-f.unlocked[lockedKey]:
		case <-time.After(cmp.Or(p.LockWait, defaultLockTimeout)):
			return storage.EnqueueResult{}, fmt.Errorf("fake: %w", storage.ErrLocked)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	res := storage.EnqueueResult{Items: make([]storage.Enqueued, len(p.Messages)), Now: time.Now()}
	inserted := map[string]storage.NewMessage{}
	refused := false
	for i, m := range p.Messages {
		old, ok := f.keys[m.IdempotencyKey]
		if !ok {
			old, ok = inserted[m.IdempotencyKey]
		}
		switch {
		case m.Batch.Key == "closed":
			res.Items[i].Status, refused = storage.EnqueueBatchClosed, true
		case m.AfterBatch == "unknown":
			res.Items[i].Status, refused = storage.EnqueueBatchUnknown, true
		case m.IdempotencyKey != "" && ok && old.ContentHash != m.ContentHash:
			res.Items[i].Status, refused = storage.EnqueueKeyReused, true
		case m.IdempotencyKey != "" && ok:
			res.Items[i].Status = storage.EnqueueDuplicate
		default:
			f.next++
			inserted[m.IdempotencyKey] = m
			res.Items[i] = storage.Enqueued{Status: storage.EnqueueInserted, Ref: storage.Ref{QueueID: m.QueueID, Position: f.next}}
		}
	}
	if refused {
		for i := range res.Items {
			if res.Items[i].Status != storage.EnqueueKeyReused && !refusedByBatch(res.Items[i]) {
				res.Items[i] = storage.Enqueued{}
			}
		}
		return res, nil
	}
	maps.Copy(f.keys, inserted)
	return res, nil
}

func (f *fakeStore) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	f.mu.Lock()
	f.settles = append(f.settles, p)
	f.mu.Unlock()
	if err := f.awaitGate(ctx); err != nil {
		return storage.SettleResult{}, err
	}
	res := storage.SettleResult{Now: time.Now()}
	for _, it := range p.Items {
		if it.Ref.Position == f.lockedOrderingKey {
			time.Sleep(cmp.Or(p.LockWait, defaultLockTimeout))
			return storage.SettleResult{}, storage.ErrLocked
		}
		out := storage.Settled{Status: storage.ItemApplied, Outcome: storage.Outcome(it.Action)}
		if f.lockedRows[it.Ref.Position] {
			out = storage.Settled{Status: storage.ItemLocked}
			if p.LockWait == 0 {
				time.Sleep(3 * time.Second)
				out.Status = storage.ItemUnknown
			}
		}
		res.Items = append(res.Items, out)
	}
	return res, nil
}

func (f *fakeStore) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	f.mu.Lock()
	f.renewals = append(f.renewals, p)
	f.mu.Unlock()
	if err := f.awaitGate(ctx); err != nil {
		return storage.RenewResult{}, err
	}
	res := storage.RenewResult{Now: time.Now()}
	for _, it := range p.Items {
		out := storage.Renewed{Status: storage.ItemApplied}
		if f.lockedRows[it.Ref.Position] {
			out.Status = storage.ItemLocked
			if p.LockWait == 0 {
				time.Sleep(3 * time.Second)
				out.Status = storage.ItemApplied // the lock was released in time
			}
		}
		res.Items = append(res.Items, out)
	}
	return res, nil
}

func newFakeStore() *fakeStore {
	return &fakeStore{keys: map[string]storage.NewMessage{}, lockedRows: map[int64]bool{}, lockedKeys: map[string]bool{}}
}

func newBatcher(t *testing.T, f *fakeStore, change ...func(*Config)) *Batcher {
	t.Helper()
	cfg := Config{
		Store: f, StatementTimeout: 10 * time.Second, Now: time.Now, Metrics: &laneCounts{},
		Precede: func(context.Context, []storage.NewMessage, time.Duration) error { return nil },
		Enqueued: func(_ []storage.NewMessage, res storage.EnqueueResult) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.reported += len(res.Items)
		},
		Settled: func(storage.SettleResult, time.Duration) {}, Renewed: func(storage.RenewResult) {},
		Recovered: func(p any) error { return fmt.Errorf("recovered: %v", p) },
	}
	for _, c := range change {
		c(&cfg)
	}
	b := New(t.Context(), cfg)
	t.Cleanup(b.Close)
	return b
}

// queueBehind runs first() and blocks its statement, starts the other calls so that they queue
// behind it, and then unblocks the statement.
func (f *fakeStore) queueBehind(first func(), calls ...func()) (wait func()) {
	f.gate = make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(first)
	synctest.Wait()
	for _, c := range calls {
		wg.Go(c)
		synctest.Wait()
	}
	close(f.gate)
	return wg.Wait
}

func message(key string, content byte) storage.NewMessage {
	return storage.NewMessage{QueueID: 1, IdempotencyKey: key, ContentHash: [32]byte{content}}
}

// Rules: E9
func TestCoalesce_EachCallGetsItsOwnResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		b := newBatcher(t, f)
		enqueue := func(n int) func() {
			return func() {
				res, err := b.Enqueue(t.Context(), n, make([]storage.NewMessage, n))
				require.NoError(t, err)
				require.Len(t, res.Items, n)
				for i := range res.Items {
					require.Equal(t, res.Items[0].Ref.Position+int64(i), res.Items[i].Ref.Position)
				}
			}
		}
		f.queueBehind(enqueue(1), enqueue(3), enqueue(1), enqueue(5))()
		require.Len(t, f.enqueues, 2)
		require.Len(t, f.enqueues[1].Messages, 9)
		require.Equal(t, 10, f.reported)
	})
}

// Rules: E3
func TestCoalesce_RefusalFailsOnlyItsCall(t *testing.T) {
	member, callback := message("a", 1), message("b", 1)
	member.Batch.Key = "closed"
	callback.AfterBatch = "unknown"
	for name, tc := range map[string]struct {
		calls [][]storage.NewMessage
		want  []storage.EnqueueStatus // status of each call's first message
	}{
		"conflict with a stored message": {
			[][]storage.NewMessage{{message("new", 1)}, {message("old", 2)}, {message("third", 1)}, {message("old", 1)}},
			[]storage.EnqueueStatus{storage.EnqueueInserted, storage.EnqueueKeyReused, storage.EnqueueInserted, storage.EnqueueDuplicate},
		},
		"conflict with an earlier call in the batch": {
			[][]storage.NewMessage{{message("a", 1)}, {message("a", 2)}, {message("a", 1)}, {message("b", 1)}},
			[]storage.EnqueueStatus{storage.EnqueueInserted, storage.EnqueueKeyReused, storage.EnqueueDuplicate, storage.EnqueueInserted},
		},
		"conflict with an earlier call that fails": {
			[][]storage.NewMessage{{message("old", 2), message("a", 1)}, {message("a", 2)}, {message("a", 2)}},
			[]storage.EnqueueStatus{storage.EnqueueKeyReused, storage.EnqueueInserted, storage.EnqueueDuplicate},
		},
		"closed and unknown batches": {
			[][]storage.NewMessage{{member}, {message("a", 2)}, {callback}, {message("c", 1)}},
			[]storage.EnqueueStatus{storage.EnqueueBatchClosed, storage.EnqueueInserted, storage.EnqueueBatchUnknown, storage.EnqueueInserted},
		},
		"conflict within one call": {
			[][]storage.NewMessage{{message("x", 1), message("a", 1), message("a", 2)}, {message("b", 1)}},
			[]storage.EnqueueStatus{0, storage.EnqueueInserted},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeStore()
				f.keys["old"] = message("old", 1)
				b := newBatcher(t, f)
				got := make([]storage.EnqueueResult, len(tc.calls))
				calls := make([]func(), len(tc.calls))
				for i, ms := range tc.calls {
					calls[i] = func() {
						var err error
						got[i], err = b.Enqueue(t.Context(), nil, ms)
						require.NoError(t, err)
					}
				}
				f.queueBehind(func() { _, _ = b.Enqueue(t.Context(), nil, []storage.NewMessage{message("first", 1)}) }, calls...)()
				for i := range got {
					require.Equal(t, tc.want[i], got[i].Items[0].Status, i)
				}
				if name == "conflict within one call" {
					require.Equal(t, storage.EnqueueKeyReused, got[0].Items[2].Status)
					require.NotContains(t, f.keys, "x")
				}
				require.Len(t, f.enqueues[1].Messages, func() (n int) {
					for _, ms := range tc.calls {
						n += len(ms)
					}
					return n
				}(), "the calls shared a batch")
			})
		})
	}
}

// Rules: E6
func TestCoalesce_LockedKeyDoesNotBlockOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		f.lockedKeys["locked"] = true
		b := newBatcher(t, f)
		var others, unkeyed sync.WaitGroup
		start := time.Now()
		var calls []func()
		for i := range 63 {
			others.Add(1)
			calls = append(calls, func() {
				defer others.Done()
				res, err := b.Enqueue(t.Context(), i, []storage.NewMessage{message(fmt.Sprint("k", i), 1)})
				require.NoError(t, err)
				require.Equal(t, storage.EnqueueInserted, res.Items[0].Status)
			})
		}
		var blocked error
		calls = append(calls, func() { _, blocked = b.Enqueue(t.Context(), nil, []storage.NewMessage{message("locked", 1)}) })
		wait := f.queueBehind(func() { _, _ = b.Enqueue(t.Context(), nil, []storage.NewMessage{message("first", 1)}) }, calls...)
		unkeyed.Go(func() {
			_, err := b.Enqueue(t.Context(), nil, make([]storage.NewMessage, 1))
			require.NoError(t, err)
			require.Zero(t, time.Since(start), "messages without keys use another lane")
		})
		others.Wait()
		require.Less(t, time.Since(start), 500*time.Millisecond)
		unkeyed.Wait()
		wait()
		require.ErrorIs(t, blocked, storage.ErrLocked, "after the default lock timeout")
		require.Greater(t, time.Since(start), 2*time.Second)
	})
}

// 200 enqueues with locked idempotency keys arrive mixed with 200 unrelated enqueues. A second
// round simulates the clients' retries.
//
// Rules: E6
func TestCoalesce_ManyLockedKeysDoNotBlockOtherCalls(t *testing.T) {
	for name, noFindLocked := range map[string]bool{"with FindLocked": false, "without FindLocked": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const n = 200
				f := newFakeStore()
				f.noFindLocked = noFindLocked
				for i := range n {
					f.lockedKeys[fmt.Sprint("locked", i)] = true
				}
				b := newBatcher(t, f)
				round := func(round int) (slowest, blocked time.Duration) {
					start := time.Now()
					var mu sync.Mutex
					var calls []func()
					for i := range n {
						calls = append(calls, func() {
							res, err := b.Enqueue(t.Context(), i, []storage.NewMessage{message(fmt.Sprint("free", round, i), 1)})
							mu.Lock()
							defer mu.Unlock()
							slowest = max(slowest, time.Since(start))
							if !noFindLocked {
								require.NoError(t, err)
								require.Equal(t, storage.EnqueueInserted, res.Items[0].Status)
							}
						}, func() {
							_, err := b.Enqueue(t.Context(), n+i, []storage.NewMessage{message(fmt.Sprint("locked", i), 1)})
							require.ErrorIs(t, err, storage.ErrLocked)
							mu.Lock()
							defer mu.Unlock()
							blocked = max(blocked, time.Since(start))
						})
					}
					f.queueBehind(func() {
						_, _ = b.Enqueue(t.Context(), nil, []storage.NewMessage{message(fmt.Sprint("first", round), 1)})
					}, calls...)()
					return slowest, blocked
				}
				slowest, blocked := round(1)
				t.Logf("slowest unblocked call: %v", slowest)
				require.Less(t, blocked, 10*time.Second, "every blocked call gets a turn")
				if noFindLocked {
					require.Less(t, slowest, 10*time.Second, "bisection and lock waits are bounded")
					return
				}
				require.Less(t, slowest, batchLockTimeout+isolateTimeout)
				slowest, blocked = round(2)
				require.Zero(t, slowest, "the locked keys are cached")
				require.Less(t, blocked, 10*time.Second)
				clear(f.lockedKeys)
				start := time.Now()
				for i := range n {
					_, err := b.Enqueue(t.Context(), nil, []storage.NewMessage{message(fmt.Sprint("locked", i), 1)})
					require.NoError(t, err)
				}
				require.Zero(t, time.Since(start), "released keys are usable immediately")
				require.Empty(t, b.lockedKeys.until, "released keys leave the cache")
			})
		})
	}
}

func settlementAt(position int64) storage.Settlement {
	return storage.Settlement{Ref: storage.Ref{QueueID: 1, Position: position}, Action: storage.ActionComplete}
}

// Rules: S13
func TestCoalesce_LockedRowDoesNotBlockOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		f.lockedRows[4] = true
		b := newBatcher(t, f)
		start := time.Now()
		var late []storage.Settled
		var renewed storage.RenewResult
		quick := func(ps ...int64) func() {
			return func() {
				var items []storage.Settlement
				for _, p := range ps {
					items = append(items, settlementAt(p))
				}
				out, _, err := b.Settle(t.Context(), nil, items)
				require.NoError(t, err)
				require.Len(t, out, len(ps))
				require.Zero(t, time.Since(start))
			}
		}
		f.queueBehind(quick(2), quick(6), func() {
			var err error
			late, _, err = b.Settle(t.Context(), nil, []storage.Settlement{settlementAt(8), settlementAt(4), settlementAt(10)})
			require.NoError(t, err)
		}, quick(12, 14))()
		require.Equal(t, []storage.ItemStatus{storage.ItemApplied, storage.ItemUnknown, storage.ItemApplied},
			[]storage.ItemStatus{late[0].Status, late[1].Status, late[2].Status})
		require.Len(t, f.settles, 3)
		require.Len(t, f.settles[1].Items, 6)
		require.Equal(t, []storage.Settlement{settlementAt(4)}, f.settles[2].Items, "only the locked item is retried")

		start = time.Now()
		renewal := func(p int64) storage.Renewal { return storage.Renewal{Ref: storage.Ref{QueueID: 1, Position: p}} }
		f.queueBehind(func() {}, func() {
			res, err := b.Renew(t.Context(), nil, []storage.Renewal{renewal(2)})
			require.NoError(t, err)
			require.Equal(t, storage.ItemApplied, res.Items[0].Status)
			require.Zero(t, time.Since(start))
		}, func() {
			var err error
			renewed, err = b.Renew(t.Context(), nil, []storage.Renewal{renewal(4), renewal(6)})
			require.NoError(t, err)
		})()
		require.Equal(t, storage.ItemApplied, renewed.Items[0].Status)
		require.Equal(t, storage.ItemApplied, renewed.Items[1].Status)
	})
}

// Rules: S11
func TestCoalesce_MixedSettlementsUseSeparateLanes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		b := newBatcher(t, f)
		follow := settlementAt(6)
		follow.FollowUps = make([]storage.NewMessage, 2)
		retry := settlementAt(8)
		retry.Action = storage.ActionRetry
		out, now, err := b.Settle(t.Context(), nil, []storage.Settlement{settlementAt(3), settlementAt(2), follow, retry, settlementAt(5)})
		require.NoError(t, err)
		require.False(t, now.IsZero())
		require.Len(t, f.settles, 3)
		for i, want := range []storage.Outcome{1, 1, 1, 2, 1} {
			require.Equal(t, want, out[i].Outcome, i)
			require.Equal(t, storage.ItemApplied, out[i].Status, i)
		}

		f.fail = storage.ErrOutcomeUnknown
		_, _, err = b.Settle(t.Context(), nil, []storage.Settlement{settlementAt(3), settlementAt(2)})
		require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	})
}

func TestCoalesce_DisabledRunsOneCallPerBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		b := newBatcher(t, f, func(c *Config) { c.Disabled = true })
		settle := func() {
			out, _, err := b.Settle(t.Context(), nil, []storage.Settlement{settlementAt(4), settlementAt(2)})
			require.NoError(t, err)
			require.Len(t, out, 2)
		}
		const calls = unbatchedConcurrency + 10
		f.queueBehind(settle, slices.Repeat([]func(){settle}, calls-1)...)()
		require.Len(t, f.settles, calls)
	})
}

func TestCoalesce_CloseFailsPendingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		b := newBatcher(t, f)
		f.gate = make(chan struct{})
		errs := make(chan error, 3)
		for range 3 {
			go func() {
				_, err := b.Enqueue(t.Context(), nil, make([]storage.NewMessage, 1))
				errs <- err
			}()
			synctest.Wait()
		}
		b.Close()
		for range 3 {
			require.ErrorIs(t, <-errs, storage.ErrUnavailable)
		}
		require.Len(t, f.enqueues, 1)
	})
}

func TestLaneNames(t *testing.T) {
	var names []string
	newBatcher(t, newFakeStore()).Waiting(func(lane string, _ int) { names = append(names, lane) })
	require.ElementsMatch(t, LaneNames(), names)
}

// Blocked enqueues use up the limit on concurrent lock waits. A settlement whose ordering key is
// locked must queue behind them, but the other calls in its batch must not be delayed.
//
// Rules: E6
func TestCoalesce_KeyWaitsShareOneLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		f.lockedKeys["locked"], f.lockedOrderingKey = true, 33
		b := newBatcher(t, f)
		m := message("locked", 1)
		b.lockedKeys.add(&m)
		start := time.Now()
		var calls []func()
		for range maxLockWaits {
			calls = append(calls, func() { _, _ = b.Enqueue(t.Context(), nil, []storage.NewMessage{m}) })
		}
		var errs [64]error
		var took [64]time.Duration
		for i := range int64(len(errs)) {
			calls = append(calls, func() {
				_, _, errs[i] = b.Settle(t.Context(), nil, []storage.Settlement{settlementAt(2*i + 1)})
				took[i] = time.Since(start)
			})
		}
		f.queueBehind(calls[0], calls[1:]...)()
		t.Logf("last unblocked settlement: %v", took[63])
		for i := range int64(len(errs)) {
			if 2*i+1 == f.lockedOrderingKey {
				require.ErrorIs(t, errs[i], storage.ErrLocked)
				require.Equal(t, 2*defaultLockTimeout, took[i], "one wait for a slot and one for the key")
				continue
			}
			require.NoError(t, errs[i])
			require.Less(t, took[i], batchLockTimeout+isolateTimeout)
		}
	})
}

// Another replica takes a second to commit the first of many enqueues with one idempotency key.
//
// Rules: E2
func TestCoalesce_DuplicatesOutlastASlowCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		f.unlocked = map[string]chan struct{}{"other": make(chan struct{}), "key": make(chan struct{})}
		f.lockedKeys["other"], f.lockedKeys["key"] = true, true
		b := newBatcher(t, f)
		var wg sync.WaitGroup
		errs := make(chan error, maxLockWaits+100)
		enqueue := func(key string, calls int) {
			m := message(key, 1)
			b.lockedKeys.add(&m)
			for i := range calls {
				wg.Go(func() {
					_, err := b.Enqueue(t.Context(), i, []storage.NewMessage{m})
					errs <- err
				})
			}
			synctest.Wait()
		}
		unlock := func(key string) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.lockedKeys[key], f.enqueues = false, nil
			close(f.unlocked[key])
		}
		enqueue("other", maxLockWaits) // the next calls form a backlog, which shortens their timeouts
		enqueue("key", 100)
		unlock("other")
		time.Sleep(time.Second + time.Millisecond)
		unlock("key")
		wg.Wait()
		for range cap(errs) {
			require.NoError(t, <-errs)
		}
		alone := slices.DeleteFunc(f.enqueues, func(p storage.EnqueueParams) bool { return p.LockWait == batchLockTimeout })
		require.LessOrEqual(t, len(alone), 2*maxLockWaits, "the calls are batched again once the key is free")
	})
}
