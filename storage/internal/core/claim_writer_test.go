package core

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// fakeDriver simulates messages, identified by position, that other transactions have locked.
type fakeDriver struct {
	start     time.Time
	lockedFor map[int64]time.Duration
	// fail, if set, returns the error to inject into the nth write. It also receives the position
	// of the write's first item.
	fail     func(n int, position int64) error
	factsErr error

	mu                             sync.Mutex
	writes                         [][]int64
	diagnoses, waiting, maxWaiting int
}

func (d *fakeDriver) writer(maxLockWaits int) *ClaimWriter {
	d.start = time.Now()
	return NewClaimWriter(d, ClaimWriterConfig{MaxLockWaits: maxLockWaits, MinRetryRows: 1, Retries: 6})
}

// retryTime is the sum of the six retry delays.
const retryTime = 63 * time.Millisecond

func (d *fakeDriver) Now(context.Context) (time.Time, error) { return time.Now(), nil }

func (d *fakeDriver) addWaiting(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting += n
	d.maxWaiting = max(d.maxWaiting, d.waiting)
}

func (d *fakeDriver) WaitRow(ctx context.Context, ref storage.Ref) error {
	d.addWaiting(1)
	defer d.addWaiting(-1)
	left := d.lockedFor[ref.Position] - time.Since(d.start)
	if retry.Sleep(ctx, min(left, LockTimeout)) != nil || left > LockTimeout {
		return storage.ErrLocked
	}
	return nil
}

func (d *fakeDriver) TrySettle(ctx context.Context, items []storage.Settlement, mode LockMode) (res storage.SettleResult, err error) {
	d.mu.Lock()
	d.writes = append(d.writes, Map(items, func(it storage.Settlement) int64 { return it.Ref.Position }))
	n := len(d.writes)
	d.mu.Unlock()
	if d.fail != nil {
		err = d.fail(n, items[0].Ref.Position)
	}
	if mode.WaitForRow && err == nil {
		if Keyed(items[0].Ref) {
			panic("waiting for a row while holding its key")
		}
		err = d.WaitRow(ctx, items[0].Ref)
	}
	res.Items = make([]storage.Settled, len(items))
	for i, it := range items {
		if time.Since(d.start) >= d.lockedFor[it.Ref.Position] {
			res.Items[i].Status = storage.ItemApplied
		}
	}
	return res, err
}

func (d *fakeDriver) TryComplete(ctx context.Context, it *storage.Settlement, mode LockMode) (storage.SettleResult, error) {
	return d.TrySettle(ctx, []storage.Settlement{*it}, mode)
}

func (d *fakeDriver) TryRenew(_ context.Context, items []storage.Renewal, _ LockMode) (storage.RenewResult, error) {
	return storage.RenewResult{Items: Map(items, func(it storage.Renewal) storage.Renewed {
		return storage.Renewed{Status: storage.ItemApplied, LeaseEnd: d.start.Add(it.Lease)}
	})}, nil
}

func (d *fakeDriver) ClaimFacts(_ context.Context, claims []storage.HeldClaim, _ bool) ([]Facts, time.Time, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.diagnoses++
	return slices.Repeat([]Facts{{Found: true, Locked: true}}, len(claims)), time.Now(), d.factsErr
}

// completions builds a request that completes the messages at the given positions. Odd positions
// have an ordering key, and positions of 100 or more have a follow-up.
func completions(positions ...int64) storage.SettleParams {
	return storage.SettleParams{Items: Map(positions, func(p int64) storage.Settlement {
		return storage.Settlement{Ref: storage.Ref{Position: p}, Action: storage.ActionComplete, FollowUps: make([]storage.NewMessage, p/100)}
	})}
}

// failAt returns a fakeDriver.fail hook that fails every write whose first item has the given
// position.
func failAt(position int64, err error) func(int, int64) error {
	return func(_ int, p int64) error {
		if p == position {
			return err
		}
		return nil
	}
}

// failRetry returns a fakeDriver.fail hook that fails the second write, which is the first retry.
func failRetry(err error) func(int, int64) error {
	return func(n int, _ int64) error { return failAt(2, err)(0, int64(n)) }
}

// Rules: S13
func TestClaimWriter_SettleSequence(t *testing.T) {
	const applied, unknown, locked, ms = storage.ItemApplied, storage.ItemUnknown, storage.ItemLocked, time.Millisecond
	type locks = map[int64]time.Duration
	type statuses = []storage.ItemStatus
	for name, c := range map[string]struct {
		positions []int64
		locks     locks
		lockWait  time.Duration
		fail      func(int, int64) error
		factsErr  error
		want      statuses
		err       error
		elapsed   time.Duration
		writes    [][]int64
	}{
		"unlocked rows take one write": {positions: []int64{2, 4}, want: statuses{applied, applied}, writes: [][]int64{{2, 4}}},
		"locked rows are retried together": {
			positions: []int64{2, 4}, locks: locks{2: 2 * ms, 4: 5 * ms},
			want: statuses{applied, applied}, elapsed: 7 * ms, writes: [][]int64{{2, 4}, {2, 4}, {2, 4}, {4}},
		},
		"longer locks are awaited": {
			positions: []int64{2, 3, 100}, locks: locks{2: time.Second, 3: time.Second, 100: 2 * time.Second},
			want: statuses{applied, applied, applied}, elapsed: 2 * time.Second,
		},
		"the total wait is limited": {
			positions: []int64{2, 4, 6, 8}, locks: locks{2: time.Hour, 4: time.Hour, 6: time.Hour},
			want: statuses{unknown, unknown, unknown, applied}, elapsed: retryTime + MaxRowWait,
		},
		"a batched call never waits": {
			positions: []int64{2, 4, 100}, locks: locks{2: time.Hour, 100: time.Hour}, lockWait: time.Second, want: statuses{locked, applied, locked},
		},
		"a rolled back retry falls back to waiting": {
			positions: []int64{2}, locks: locks{2: time.Second}, fail: failRetry(storage.ErrUnavailable),
			want: statuses{applied}, elapsed: time.Second, writes: [][]int64{{2}, {2}, {2}},
		},
		"any other retry error fails the call": {
			positions: []int64{2}, locks: locks{2: time.Second}, fail: failRetry(errors.ErrUnsupported), err: errors.ErrUnsupported, elapsed: ms,
		},
		"a failed diagnosis keeps committed items": {
			positions: []int64{2, 4}, locks: locks{2: time.Hour}, factsErr: storage.ErrUnavailable, want: statuses{unknown, applied},
		},
		"a failed diagnosis fails a call that changed nothing": {
			positions: []int64{2}, locks: locks{2: time.Hour}, factsErr: storage.ErrUnavailable, err: storage.ErrUnavailable,
		},
		"one set rolls back":       {positions: []int64{2, 3}, fail: failAt(3, storage.ErrUnavailable), want: statuses{applied, unknown}},
		"one set hits a bug":       {positions: []int64{2, 3}, fail: failAt(2, errors.ErrUnsupported), err: errors.ErrUnsupported},
		"one set may commit":       {positions: []int64{2, 3}, fail: failAt(3, storage.ErrOutcomeUnknown), err: storage.ErrOutcomeUnknown},
		"one follow-up rolls back": {positions: []int64{100, 102}, fail: failAt(100, storage.ErrUnavailable), want: statuses{unknown, applied}},
		"all follow-ups roll back": {positions: []int64{100}, fail: failAt(100, storage.ErrLocked), err: storage.ErrLocked},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &fakeDriver{lockedFor: c.locks, fail: c.fail, factsErr: c.factsErr}
				p := completions(c.positions...)
				p.LockWait = c.lockWait
				res, err := d.writer(1).Settle(t.Context(), p)
				require.ErrorIs(t, err, c.err)
				require.Equal(t, c.elapsed, time.Since(d.start))
				if err == nil {
					require.Equal(t, c.want, Map(res.Items, func(s storage.Settled) storage.ItemStatus { return s.Status }))
				}
				if c.writes != nil {
					require.Equal(t, c.writes, d.writes)
				}
				if c.locks == nil {
					require.Zero(t, d.diagnoses)
				}
			})
		})
	}
}

// If one of Settle's transactions rolls back and another panics, Settle must report the panic.
// ErrUnavailable would wrongly promise that nothing changed.
//
// Rules: D8
func TestClaimWriter_PanicOutranksRollback(t *testing.T) {
	d := &fakeDriver{fail: func(_ int, position int64) error {
		if position == 3 {
			panic("boom")
		}
		return storage.ErrUnavailable
	}}
	_, err := d.writer(1).Settle(t.Context(), completions(2, 3))
	require.ErrorContains(t, err, "panic: boom")
}

// Rules: S13
func TestClaimWriter_CallsShareTheLockWaitLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &fakeDriver{lockedFor: map[int64]time.Duration{2: time.Second, 3: time.Second}}
		f := d.writer(3)
		results := make(chan storage.SettleResult)
		for range 5 {
			go func() {
				res, _ := f.Settle(t.Context(), completions(2, 3))
				results <- res
			}()
		}
		for range 5 {
			require.Equal(t, []storage.Settled{{Status: storage.ItemApplied}, {Status: storage.ItemApplied}}, (<-results).Items)
		}
		require.Equal(t, 3, d.maxWaiting)
	})
}

func TestClaimWriter_CancelledSettleStartsNoMoreWrites(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	d := &fakeDriver{lockedFor: map[int64]time.Duration{2: time.Hour}}
	res, err := d.writer(1).Settle(ctx, completions(2))
	require.NoError(t, err)
	require.Equal(t, storage.ItemUnknown, res.Items[0].Status)
	_, err = d.writer(1).Settle(ctx, completions(100))
	require.ErrorIs(t, err, storage.ErrUnavailable, "a completion that never started must not return a zero status")
	require.Len(t, d.writes, 1)
}

// Rules: S11
func TestClaimWriter_FailingItemDoesNotStopOthers(t *testing.T) {
	d := &fakeDriver{fail: func(n int, position int64) error {
		if position == 100 {
			panic("boom")
		}
		return failAt(102, errors.ErrUnsupported)(n, position)
	}}
	_, err := d.writer(1).Settle(t.Context(), completions(100, 102, 104, 106, 108, 110))
	require.ErrorContains(t, err, "panic: boom")
	require.Len(t, d.writes, 6)
}

func TestClaimWriter_RepeatedRenewalUsesItsLastItem(t *testing.T) {
	d := &fakeDriver{}
	res, err := d.writer(1).Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{Lease: 1}, {Token: storage.Token{1}, Lease: 2}, {Lease: 3}}})
	require.NoError(t, err)
	require.Equal(t, []time.Duration{3, 2, 3}, Map(res.Items, func(r storage.Renewed) time.Duration { return r.LeaseEnd.Sub(d.start) }))
}
