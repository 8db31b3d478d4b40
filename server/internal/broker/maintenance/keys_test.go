package maintenance

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// keysStore has more keys than any scan can finish. Its first SweepKeys calls return the given
// results.
type keysStore struct {
	idleStore

	mu      sync.Mutex
	results []storage.SweepKeysResult
	calls   []storage.SweepKeysParams
	scanErr error // the error of every call that scans
}

func (k *keysStore) SweepKeys(_ context.Context, p storage.SweepKeysParams) (res storage.SweepKeysResult, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.results) > 0 {
		res = k.results[0]
		k.results = k.results[1:]
	}
	k.calls = append(k.calls, p)
	res.Next = p.After + 1
	if p.SkipScan {
		return res, nil
	}
	return res, k.scanErr
}

func (k *keysStore) run(t *testing.T) *Runner {
	t.Helper()
	r := newRunner(k, &recordingWaker{}, 0)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { r.loop(t.Context(), r.keys()) })
	return r
}

// during advances the clock, and returns the calls since its previous use and how many scanned.
func (k *keysStore) during(d time.Duration) (calls []storage.SweepKeysParams, scans int) {
	time.Sleep(d)
	synctest.Wait()
	k.mu.Lock()
	defer k.mu.Unlock()
	calls = k.calls
	k.calls = nil
	for _, p := range calls {
		if !p.SkipScan {
			scans++
		}
	}
	return calls, scans
}

// Rules: G5
func TestKeys_UrgentKeyWorkIsNotPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &keysStore{results: make([]storage.SweepKeysResult, 30)}
		for i := range k.results {
			k.results[i].More = true
		}
		k.run(t)
		calls, scans := k.during(500 * time.Millisecond)
		require.Len(t, calls, 31)
		require.Equal(t, 1, scans)
	})
}

func TestKeys_AreScannedRarelyUnlessInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &keysStore{}
		r := k.run(t)
		requireIdle := func() {
			t.Helper()
			calls, scans := k.during(time.Minute)
			require.Len(t, calls, 60)
			require.Equal(t, 2, scans)
		}
		k.during(0)
		requireIdle()

		r.Claimed([]storage.Claimed{{Message: storage.Message{OrderingKey: "a"}}}, false)
		_, scans := k.during(time.Minute)
		require.Greater(t, scans, 100)
		k.during(2 * keyIdleTime)
		requireIdle()
	})
}

// Rules: G6
func TestKeys_ClaimedGroupsReachTheKeySweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		named, unnamed := storage.GroupRef{QueueID: 1, Name: "a"}, storage.GroupRef{QueueID: 2}
		k := &keysStore{results: []storage.SweepKeysResult{{}, {Retry: []storage.GroupRef{named}}}}
		r := k.run(t)
		k.during(0)
		member := storage.Claimed{Message: storage.Message{Ref: storage.Ref{QueueID: 1}, GroupKey: "a"}}
		r.Claimed([]storage.Claimed{
			member,
			member,
			{Message: storage.Message{Ref: storage.Ref{QueueID: 2}, DefaultGroup: true}},
			{Message: storage.Message{Ref: storage.Ref{QueueID: 3}}},
		}, false)
		calls, _ := k.during(3 * time.Second)
		require.ElementsMatch(t, []storage.GroupRef{named, unnamed}, calls[0].Claimed)
		require.Equal(t, []storage.GroupRef{named}, calls[1].Claimed)
		require.Empty(t, calls[2].Claimed)
	})
}

// Rules: G5
func TestKeys_FailingScanDoesNotDelayDueWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &keysStore{scanErr: storage.ErrUnavailable}
		k.run(t)
		calls, scans := k.during(20 * time.Second)
		require.Len(t, calls, 21)
		require.Equal(t, 1, scans)
	})
}

// Rules: G6
func TestKeys_JobRunsWhenWorkFallsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		k := &keysStore{results: []storage.SweepKeysResult{{Now: now, NextWake: now.Add(300 * time.Millisecond)}}}
		r := k.run(t)
		requireCallAfter := func(d time.Duration) {
			t.Helper()
			calls, _ := k.during(d - time.Millisecond)
			require.Empty(t, calls)
			calls, _ = k.during(time.Millisecond)
			require.Len(t, calls, 1)
		}
		k.during(0)
		requireCallAfter(300 * time.Millisecond)

		r.noKeys.Store(new(time.Now())) // the sweep ran before the member was stored
		r.WakeKeys(400 * time.Millisecond)
		r.WakeKeys(200 * time.Millisecond)
		requireCallAfter(200 * time.Millisecond)

		for range 100 {
			r.Claimed([]storage.Claimed{{Message: storage.Message{GroupKey: "a"}}}, true)
		}
		requireCallAfter(keysGap)
		calls, _ := k.during(500 * time.Millisecond)
		require.LessOrEqual(t, len(calls), 2, "only the scan continues")
	})
}

func TestKeys_LockedKeyIsRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		k := &keysStore{results: slices.Repeat([]storage.SweepKeysResult{{Now: now, NextWake: now}}, 1000)}
		k.run(t)
		calls, _ := k.during(2 * time.Second)
		require.Len(t, calls, 6)
		calls, _ = k.during(time.Minute)
		require.Len(t, calls, 60)
	})
}
