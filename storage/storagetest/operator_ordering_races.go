package storagetest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// operatorOrderingRaceTests redrives and purges messages with ordering keys while workers process
// them.
func operatorOrderingRaceTests() []testCase {
	return []testCase{
		{name: "O1_O2_O5_redrive_racing_claims_of_its_key", clocks: realClock, run: raceRedriveOrdered},
		{name: "O1_O9_redrive_and_purge_racing_enqueues_and_settlements", clocks: realClock, run: raceOperateOrdered, slow: true},
	}
}

// holders tracks, for each ordering key, how many of its messages are claimed but not yet settled.
type holders struct {
	mu    sync.Mutex
	byKey map[string]int
	peak  int
	order map[string][]storage.Ref
}

func (h *holders) acquire(c storage.Claimed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := c.Message.OrderingKey
	h.byKey[key]++
	h.peak = max(h.peak, h.byKey[key])
	h.order[key] = append(h.order[key], c.Message.Ref)
}

func (h *holders) release(c storage.Claimed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byKey[c.Message.OrderingKey]--
}

func newHolders() *holders {
	return &holders{byKey: map[string]int{}, order: map[string][]storage.Ref{}}
}

// work claims and completes messages until a claim returns nothing and live() reports that no
// messages remain.
func (e *env) work(ctx context.Context, s storage.Store, h *holders, live func() bool) error {
	for {
		out, err := e.rawClaim(ctx, s, call("A", 3, time.Hour))
		if err != nil {
			return err
		}
		for _, c := range out.Messages {
			h.acquire(c)
		}
		for _, c := range out.Messages {
			h.release(c)
			res, err := s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{settlement(c, storage.ActionComplete)}})
			if err != nil {
				return err
			}
			if res.Items[0].Status != storage.ItemApplied {
				return fmt.Errorf("complete of %v: status %d", c.Message.Ref, res.Items[0].Status)
			}
		}
		if len(out.Messages) > 0 {
			continue
		}
		if !live() {
			return nil
		}
		// Completing a message normally makes the next message with the same ordering key
		// claimable. If that next message was locked at the time, SweepKeys makes it claimable
		// instead (O9).
		if _, err := s.SweepKeys(ctx, storage.SweepKeysParams{Limit: 1000}); err != nil {
			return err
		}
	}
}

func raceRedriveOrdered(t *testing.T, e *env) {
	const keys, each = 4, 6
	for round := range 8 {
		var ms []storage.NewMessage
		for i := range keys * each {
			ms = append(ms, e.message(ordered(fmt.Sprint("key ", i%keys))))
		}
		refs := e.enqueue(t, ms...)
		for range 2 {
			e.reject(t, refs[:keys]...)
		}
		ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
		h := newHolders()
		stores := []storage.Store{e.store, e.replica}
		passes := 0
		// QueueStats may run several statements, and can miss a message that is redriven between
		// two of them. The workers therefore ignore the statistics until the redrive is done.
		var redriven atomic.Bool
		err := concurrently(3, func(i int) error {
			if i == 2 {
				defer redriven.Store(true)
				// Redrive skips locked ordering keys, so several passes may be needed.
				for n := 0; n < 2*keys; passes++ {
					matched, err := e.rawRedrive(ctx, e.store, 1+round%3)
					if err != nil {
						return err
					}
					n += matched
				}
				return nil
			}
			return e.work(ctx, stores[i], h, func() bool {
				if !redriven.Load() {
					return true
				}
				stats, err := stores[i].QueueStats(ctx, e.queue.ID, storage.CountOptions{Completed: true})
				return err != nil || stats.Dead+stats.Ready+stats.Blocked+stats.Delayed()+stats.Running > 0
			})
		})
		cancel()
		require.NoError(t, err, "round %d", round)
		require.LessOrEqual(t, h.peak, 1, "round %d: O1: one live lease per key", round)
		got := []storage.Ref{}
		for key, order := range h.order {
			require.Len(t, order, each, "round %d: each message in %s must be delivered once", round, key)
			got = append(got, order...)
			early := func(ref storage.Ref) bool { return slices.Index(refs, ref) < 2*keys }
			for _, part := range [][]storage.Ref{
				slices.DeleteFunc(slices.Clone(order), early),
				slices.DeleteFunc(slices.Clone(order), func(ref storage.Ref) bool { return !early(ref) }),
			} {
				require.True(t, passes > 1 || slices.IsSortedFunc(part, func(a, b storage.Ref) int { return int(a.Position - b.Position) }),
					"round %d: O5: %s in %v", round, key, order)
			}
		}
		require.ElementsMatch(t, refs, got)
	}
}

func raceOperateOrdered(t *testing.T, e *env) {
	// Run two producers, two workers, a redrive loop and a purge loop on three ordering keys. Once
	// the queue is empty, every message must have been completed or purged.
	ctx, cancel := context.WithTimeout(t.Context(), 2*hangTimeout)
	defer cancel()
	h := newHolders()
	stores := []storage.Store{e.store, e.replica}
	var mu sync.Mutex
	var enqueued, completed, purged int
	add := func(n *int, by int) {
		mu.Lock()
		defer mu.Unlock()
		*n += by
	}
	until := time.Now().Add(1500 * time.Millisecond)
	// Keep the load running until at least one message has been completed and one has been purged.
	// On a slow machine, this can take longer than the minimum duration set above.
	running := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return time.Now().Before(until) || completed == 0 || purged == 0
	}
	err := concurrently(6, func(i int) error {
		s := stores[i%2]
		for n := 0; running(); n++ {
			switch i {
			case 0, 1:
				m := e.message(ordered(fmt.Sprint("key ", n%3)))
				if _, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{m, m}}); err != nil {
					return err
				}
				add(&enqueued, 2)
			case 2, 3:
				out, err := e.rawClaim(ctx, s, call("A", 3, time.Hour))
				if err != nil {
					return err
				}
				for _, c := range out.Messages {
					h.acquire(c)
				}
				for k, c := range out.Messages {
					a := storage.ActionComplete
					if (n+k)%3 == 0 {
						a = storage.ActionDeadLetter
					}
					h.release(c)
					res, err := s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{settlement(c, a)}})
					if err != nil {
						return err
					}
					if res.Items[0].Status != storage.ItemApplied {
						return fmt.Errorf("settle of %v: status %d", c.Message.Ref, res.Items[0].Status)
					}
					if a == storage.ActionComplete {
						add(&completed, 1)
					}
				}
			case 4:
				if _, err := e.rawRedrive(ctx, s, 5); err != nil {
					return err
				}
			default:
				state := []storage.State{storage.StatePending, storage.StateDead}[n%2]
				seen, err := Seen(ctx, s, storage.ListMessagesParams{QueueID: e.queue.ID, States: []storage.State{state}})
				if err != nil {
					return err
				}
				res, err := s.Purge(ctx, storage.PurgeParams{QueueID: e.queue.ID, Messages: seen[:min(2, len(seen))]})
				if err != nil {
					return err
				}
				add(&purged, len(res.Changed))
			}
		}
		return nil
	})
	require.NoError(t, err, "no deadlock or lock timeout may reach the caller")
	require.LessOrEqual(t, h.peak, 1, "O1: one live lease per key")
	_, err = e.rawRedrive(t.Context(), e.store, storage.MaxChange)
	require.NoError(t, err)
	e.sweepKeys(t, 100)
	e.checkKeys(t)
	rest := len(e.drain(t))
	t.Logf("%d enqueued, %d completed, %d purged, %d left at the end", enqueued, completed, purged, rest)
	require.Equal(t, enqueued, completed+purged+rest)
	require.Positive(t, purged)
	require.Positive(t, completed)
}
