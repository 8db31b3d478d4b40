package storagetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// orderingRaceTests runs enqueues, claims, settlements, cancellations and maintenance concurrently
// on messages that share ordering keys.
func orderingRaceTests() []testCase {
	return []testCase{
		{name: "O1_O3_O5_O9_D5_claims_settlements_cancels_and_sweeps_on_few_keys", clocks: realClock, stage: stageMaintenance, run: raceOrdering},
		{name: "O1_O9_D5_concurrent_enqueues_create_key", clocks: realClock, run: raceOrderingEnqueue},
		{name: "O9_key_deletion_races_reuse", clocks: realClock, stage: stageMaintenance, run: raceOrderingSweepKeys},
	}
}

// claimSpan is the interval, in database time, from a claim to its settlement or lease expiry.
type claimSpan struct {
	ref         storage.Ref
	from, until time.Time
}

// claimSpans collects claim spans by ordering key.
type claimSpans struct {
	mu    sync.Mutex
	byKey map[string][]claimSpan
}

func (ts *claimSpans) add(key string, t claimSpan) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.byKey[key] = append(ts.byKey[key], t)
}

// check asserts that the claims of each ordering key did not overlap in time (O1) and occurred in
// position order (O5).
func (ts *claimSpans) check(t *testing.T) {
	t.Helper()
	for key, all := range ts.byKey {
		slices.SortFunc(all, func(a, b claimSpan) int {
			if c := a.from.Compare(b.from); c != 0 {
				return c
			}
			if a.ref.Position != b.ref.Position {
				return int(a.ref.Position - b.ref.Position)
			}
			return a.until.Compare(b.until)
		})
		for i := 1; i < len(all); i++ {
			prev, next := all[i-1], all[i]
			require.False(t, next.from.Before(prev.until), "O1: two live leases of key %s: %+v and %+v", key, prev, next)
			require.GreaterOrEqual(t, next.ref.Position, prev.ref.Position, "O5: key %s", key)
		}
	}
}

const (
	raceKeys    = 5
	raceRounds  = 20 // minimum number of enqueue calls per producer
	raceLease   = 200 * time.Millisecond
	raceAbandon = 8 // a worker leaves a claimed batch unsettled with probability 1/raceAbandon
)

// orderingRace is the state shared by raceOrdering's goroutines.
type orderingRace struct {
	e     *env
	spans claimSpans

	mu   sync.Mutex
	refs []storage.Ref
	// producing is the number of producers that are not done.
	producing int
	done      chan struct{}
	// cancelled is set once Cancel has reported a message as cancelled.
	cancelled atomic.Bool
}

func raceOrdering(t *testing.T, e *env) {
	s := settings()
	s.MaxAttempts = 3
	s.Retry = storage.RetryPolicy{Min: time.Millisecond, Max: 20 * time.Millisecond, Multiplier: 2, Jitter: 0.5}
	e = e.withQueue(e.newQueue(t, s))
	r := &orderingRace{e: e, spans: claimSpans{byKey: map[string][]claimSpan{}}, producing: 2, done: make(chan struct{})}
	stores := []storage.Store{e.store, e.replica}
	ctx, cancel := context.WithTimeout(t.Context(), 2*hangTimeout)
	defer cancel()
	tasks := []func(context.Context, storage.Store, *rand.Rand) error{
		r.produce, r.produce, r.work, r.work, r.work, r.work, r.cancel, r.sweep, r.sweepKeys,
	}
	err := concurrently(len(tasks), func(i int) error {
		err := tasks[i](ctx, stores[i%2], rand.New(rand.NewPCG(1, uint64(i))))
		if err != nil {
			cancel()
		}
		return err
	})
	if err != nil {
		left, _ := e.store.ListMessages(context.WithoutCancel(ctx), storage.ListMessagesParams{
			QueueID: e.queue.ID, States: []storage.State{storage.StatePending, storage.StateProcessing}, Limit: 20,
		})
		require.NoError(t, err, "O9: unfinished messages: %+v", left.Messages)
	}
	r.spans.check(t)
	states := map[storage.State]int{}
	for _, ref := range r.refs {
		states[e.get(t, ref).State]++
	}
	t.Logf("%d messages: %d completed, %d dead, %d cancelled", len(r.refs),
		states[storage.StateCompleted], states[storage.StateDead], states[storage.StateCancelled])
	require.Equal(t, len(r.refs), states[storage.StateCompleted]+states[storage.StateDead]+states[storage.StateCancelled], "every message must finish")
	require.Positive(t, states[storage.StateDead])
	require.Positive(t, states[storage.StateCancelled])
	e.sweepKeys(t, 100)
	e.requireUnchanged(t, func() { e.sweepKeys(t, 100) })
}

func (r *orderingRace) produce(ctx context.Context, s storage.Store, rnd *rand.Rand) error {
	defer func() {
		r.mu.Lock()
		r.producing--
		r.mu.Unlock()
	}()
	for round := 0; round < raceRounds || !r.cancelled.Load(); round++ {
		if round >= raceRounds {
			// No Cancel call has found a pending message yet. Supply more messages, but slowly, so
			// that the backlog stays small.
			if err := pause(ctx, 50*time.Millisecond); err != nil {
				return fmt.Errorf("no message was cancelled: %w", err)
			}
		}
		var ms []storage.NewMessage
		for range 1 + rnd.IntN(6) {
			m := r.e.message(priority(int32(rnd.IntN(3))))
			if k := rnd.IntN(raceKeys + 1); k > 0 {
				m.OrderingKey = fmt.Sprint("key ", k)
			}
			if rnd.IntN(10) == 0 {
				m.Delay = time.Duration(rnd.IntN(30)) * time.Millisecond
			}
			ms = append(ms, m)
		}
		res, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: ms})
		if err != nil {
			return fmt.Errorf("enqueue: %w", err)
		}
		r.mu.Lock()
		for _, item := range res.Items {
			r.refs = append(r.refs, item.Ref)
		}
		r.mu.Unlock()
	}
	return nil
}

func (r *orderingRace) ended() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

func (r *orderingRace) work(ctx context.Context, s storage.Store, rnd *rand.Rand) error {
	for !r.ended() {
		out, err := r.e.rawClaim(ctx, s, call("worker", 1+rnd.IntN(6), raceLease))
		if err != nil {
			return fmt.Errorf("claim: %w", err)
		}
		seen := map[string]bool{}
		var items []storage.Settlement
		for _, c := range out.Messages {
			key := c.Message.OrderingKey
			if key != "" && seen[key] {
				return fmt.Errorf("O3: two messages with key %s in one batch", key)
			}
			seen[key] = true
			st := settlement(c, actions[rnd.IntN(4)].action)
			if rnd.IntN(2) == 0 {
				st.Action = storage.ActionComplete
			}
			if st.Action == storage.ActionComplete && rnd.IntN(2) == 0 {
				st.Result = nil
			}
			st.HasDelay = rnd.IntN(2) == 0
			st.Delay = time.Duration(rnd.IntN(10)) * time.Millisecond
			items = append(items, st)
		}
		if len(items) == 0 {
			continue
		}
		settled := make([]storage.Settled, len(items))
		if rnd.IntN(raceAbandon) > 0 {
			res, err := s.Settle(ctx, storage.SettleParams{Items: items})
			if err != nil {
				return fmt.Errorf("settle: %w", err)
			}
			settled = res.Items
		}
		for i, c := range out.Messages {
			span := claimSpan{ref: c.Message.Ref, from: c.Message.LeaseEnd.Add(-raceLease), until: c.Message.LeaseEnd}
			if settled[i].Status == storage.ItemApplied {
				span.until = settled[i].SettleTime
			}
			if c.Message.OrderingKey != "" {
				r.spans.add(c.Message.OrderingKey, span)
			}
		}
	}
	return nil
}

func (r *orderingRace) cancel(ctx context.Context, s storage.Store, rnd *rand.Rand) error {
	for n := 0; !r.ended(); {
		r.mu.Lock()
		var ref storage.Ref
		if len(r.refs) > 4*n {
			// Cancel about one message in four, chosen from the most recent.
			n++
			ref = r.refs[len(r.refs)-1-rnd.IntN(min(len(r.refs), 12))]
		}
		r.mu.Unlock()
		if ref == (storage.Ref{}) {
			// Wait for the producers to enqueue more.
			if err := pause(ctx, time.Millisecond); err != nil {
				return err
			}
			continue
		}
		res, err := s.Cancel(ctx, ref)
		if errors.Is(err, storage.ErrUnavailable) && ctx.Err() == nil {
			continue // lock timeout
		}
		if err != nil {
			return fmt.Errorf("cancel: %w", err)
		}
		if res.State == storage.StateCancelled {
			r.cancelled.Store(true)
		}
	}
	return nil
}

// sweep runs Sweep in a loop and closes r.done once every message has finished.
func (r *orderingRace) sweep(ctx context.Context, s storage.Store, _ *rand.Rand) error {
	defer close(r.done)
	for {
		r.mu.Lock()
		producing, refs := r.producing, slices.Clone(r.refs)
		r.mu.Unlock()
		for refs := range slices.Chunk(refs, 100) {
			if _, err := s.Sweep(ctx, storage.SweepParams{Refs: refs, Limit: len(refs)}); err != nil {
				return fmt.Errorf("sweep: %w", err)
			}
		}
		st, err := s.QueueStats(ctx, r.e.queue.ID, storage.CountOptions{Completed: true})
		if err != nil {
			return fmt.Errorf("stats: %w", err)
		}
		if producing == 0 && st.Ready+st.Delayed()+st.Blocked+st.Running+st.LeaseExpired == 0 {
			return nil
		}
	}
}

func (r *orderingRace) sweepKeys(ctx context.Context, s storage.Store, _ *rand.Rand) error {
	for !r.ended() {
		if err := rawSweepKeys(ctx, s); err != nil {
			return err
		}
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// rawSweepKeys calls SweepKeys until it has scanned every ordering key. It makes no assertions, so
// any goroutine may call it.
func rawSweepKeys(ctx context.Context, s storage.Store) error {
	for after := int64(0); ; {
		res, err := s.SweepKeys(ctx, storage.SweepKeysParams{After: after, Limit: 20})
		if err != nil {
			return fmt.Errorf("sweep keys: %w", err)
		}
		if after = res.Next; after == 0 {
			return nil
		}
	}
}

// pause sleeps for d or until ctx is done.
func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func raceOrderingEnqueue(t *testing.T, e *env) {
	stores := []storage.Store{e.store, e.replica}
	for round := range 5 {
		key := fmt.Sprint("key ", round)
		err := concurrently(8, func(i int) error {
			_, err := stores[i%2].Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
				e.message(ordered(key)), e.message(ordered(fmt.Sprint("other ", (i+round)%3))), e.message(ordered(key)),
			}})
			return err
		})
		require.NoError(t, err, "round %d", round)
		e.checkKeys(t)
		order := e.drain(t)
		require.Len(t, order, 24)
	}
}

func raceOrderingSweepKeys(t *testing.T, e *env) {
	// One goroutine repeatedly enqueues and completes messages with one ordering key. Two others
	// run SweepKeys, which tries to delete the backend's record of that key whenever the key has no
	// unfinished messages.
	stores := []storage.Store{e.store, e.replica}
	ctx, cancel := context.WithTimeout(t.Context(), 2*hangTimeout)
	defer cancel()
	done := make(chan struct{})
	err := concurrently(3, func(i int) error {
		if i > 0 {
			for {
				select {
				case <-done:
					return nil
				default:
				}
				if err := rawSweepKeys(ctx, stores[i%2]); err != nil {
					return err
				}
			}
		}
		defer close(done)
		for round := range 20 {
			res, err := stores[round%2].Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{e.message(ordered("a")), e.message(ordered("a"))}})
			if err != nil {
				return fmt.Errorf("enqueue: %w", err)
			}
			for n, item := range res.Items {
				out, err := e.rawClaim(ctx, stores[(round+n)%2], call("A", 10, time.Hour))
				if err != nil {
					return fmt.Errorf("claim: %w", err)
				}
				if got := refsOf(out.Messages); !slices.Equal(got, []storage.Ref{item.Ref}) {
					return fmt.Errorf("round %d: claimed %v, not %v", round, got, item.Ref)
				}
				st, err := stores[round%2].Settle(ctx, storage.SettleParams{Items: []storage.Settlement{settlement(out.Messages[0], storage.ActionComplete)}})
				if err != nil {
					return fmt.Errorf("settle: %w", err)
				}
				if st.Items[0].Status != storage.ItemApplied {
					return fmt.Errorf("round %d: status %d", round, st.Items[0].Status)
				}
			}
		}
		return nil
	})
	require.NoError(t, err)
}
