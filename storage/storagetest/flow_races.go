package storagetest

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/storage"
)

// flowRaceTests runs the transactions of groups, batches and debounce concurrently, on two replicas.
func flowRaceTests() []testCase {
	return []testCase{
		{name: "F1_D5_concurrent_completions_release", clocks: realClock, run: raceCompletions},
		{name: "F4_member_is_counted_or_refused", clocks: realClock, run: raceLateMember},
		{name: "DB5_redrive_never_follows_a_newer_version", clocks: realClock, run: raceRedriveVersion},
		{name: "G1_F2_all_keys_in_any_order", clocks: realClock, run: raceAllKeys},
	}
}

// completeOn completes c, and fails unless that is applied.
func completeOn(ctx context.Context, s storage.Store, c storage.Claimed, followUps ...storage.NewMessage) error {
	res, err := s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{completionOf(c, followUps...)}})
	if err == nil && res.Items[0].Status != storage.ItemApplied {
		return fmt.Errorf("the completion has status %d", res.Items[0].Status)
	}
	return err
}

func raceCompletions(t *testing.T, e *env) {
	stores := []storage.Store{e.store, e.replica}
	for _, key := range []string{"a", "b", "c"} {
		e.enqueueN(t, 4, e.member(key))
		var g errgroup.Group
		for i, c := range e.claimN(t, 4) {
			g.Go(func() error { return completeOn(t.Context(), stores[i%2], c) })
		}
		callback := e.enqueueOne(t, after(key))
		require.NoError(t, g.Wait())
		e.sweepDue(t)
		e.complete(t, e.claimCallback(t, callback, 4, 0, 0))
	}
}

func raceLateMember(t *testing.T, e *env) {
	for i := range 10 {
		key := fmt.Sprint(i)
		callback := e.enqueue(t, e.message(e.member(key)), e.message(after(key)))[1]
		c := e.claimOne(t)
		var g errgroup.Group
		g.Go(func() error { return completeOn(t.Context(), e.replica, c) })
		late := e.enqueueResult(t, e.message(e.member(key)))[0]
		require.NoError(t, g.Wait())
		completed := int64(1)
		if late.Status != storage.EnqueueBatchClosed {
			e.complete(t, e.claimExactly(t, late.Ref)[0])
			completed++
		}
		e.sweepDue(t)
		e.complete(t, e.claimCallback(t, callback, completed, 0, 0))
	}
}

func raceRedriveVersion(t *testing.T, e *env) {
	for range 10 {
		old := e.enqueueOne(t, replacing(0))
		e.reject(t, old)
		p := storage.RedriveParams{QueueID: e.queue.ID, Messages: e.seen(t, filterRefs(old))}
		var g errgroup.Group
		g.Go(func() error {
			_, err := e.replica.Redrive(t.Context(), p)
			return err
		})
		newest := e.enqueueOne(t, replacing(0))
		require.NoError(t, g.Wait())
		e.sweepDue(t)
		e.requireReplaced(t, newest, old)
		e.complete(t, e.claimExactly(t, newest)[0])
	}
}

// allKeysLoad is the state that the workers of raceAllKeys share.
type allKeysLoad struct {
	e *env
	// running counts the claims that have yet to be completed, by group.
	running map[string]*atomic.Int32
	// left is the number of messages that are not completed.
	left atomic.Int64
}

const allKeysLimit = 2

// request returns messages that name every key. Its order depends on n.
func (l *allKeysLoad) request(n int) (ms []storage.NewMessage) {
	for i := range 4 {
		ms = append(ms, l.e.message(ordered(fmt.Sprint((n+i)%5)), grouped(fmt.Sprint(i%2)), l.e.member(fmt.Sprint(i/2))))
	}
	if n%2 == 1 {
		slices.Reverse(ms)
	}
	return ms
}

// work completes what it can claim. A message of priority 1 has follow-ups.
func (l *allKeysLoad) work(ctx context.Context, s storage.Store) error {
	out, err := l.e.rawClaim(ctx, s, call("worker", 2, time.Hour))
	if err != nil {
		return err
	}
	for _, c := range out.Messages {
		if n := l.running[c.Message.GroupKey].Add(1); n > allKeysLimit {
			return fmt.Errorf("G1: group %q has %d leases", c.Message.GroupKey, n)
		}
	}
	for _, c := range out.Messages {
		var followUps []storage.NewMessage
		if c.Message.Priority == 1 {
			followUps = l.request(int(c.Message.Ref.Position / 2))
		}
		l.running[c.Message.GroupKey].Add(-1)
		if err := completeOn(ctx, s, c, followUps...); err != nil {
			return err
		}
		l.left.Add(-1)
	}
	if len(out.Messages) == 0 {
		_, err = s.SweepKeys(ctx, storage.SweepKeysParams{Limit: 100, SkipScan: true})
	}
	return err
}

func raceAllKeys(t *testing.T, e *env) {
	const requests, perRequest = 8, 8 // with the follow-ups
	e.limitGroups(t, allKeysLimit, 0)
	l := &allKeysLoad{e: e, running: map[string]*atomic.Int32{"0": {}, "1": {}}}
	l.left.Store(requests * perRequest)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	var sent atomic.Int64
	e.runLoad(ctx, t, 4, func(ctx context.Context, _ int, s storage.Store) error {
		if n := sent.Add(1); n <= requests {
			ms := l.request(int(n))
			ms[0].Priority = 1
			if _, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: ms}); err != nil {
				return err
			}
		}
		if l.left.Load() == 0 {
			cancel()
		}
		return l.work(ctx, s)
	})
	for _, key := range []string{"0", "1"} {
		e.requireBatch(t, key, 0, storage.BatchOutcome{Completed: requests * perRequest / 2})
	}
}
