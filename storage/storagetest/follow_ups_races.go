package storagetest

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// followUpRaceTests checks that concurrent completions enqueue their follow-ups exactly once and do
// not deadlock (S10).
func followUpRaceTests() []testCase {
	return []testCase{
		{name: "S7_D5_concurrent_completions_enqueue_once", clocks: realClock, run: followUpRace},
		{name: "S10_overlapping_ordering_keys", clocks: realClock, run: followUpCrossing},
		{name: "S10_E2_idempotency_keys_in_opposite_order", clocks: realClock, run: followUpSameKeys},
		{name: "S10_D3_D8_disconnects_under_load", clocks: realClock, run: followUpDisconnects, needs: capDisconnect},
	}
}

func followUpRace(t *testing.T, e *env) {
	stores := []storage.Store{e.store, e.replica}
	for round := range 20 {
		key := []string{"", "a"}[round%2]
		e.enqueueOne(t, ordered(key))
		c := e.claimOneAs(t, "A", time.Hour)
		got := make([]storage.Settled, 6)
		err := concurrently(len(got), func(i int) error {
			res, err := stores[i%2].Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{
				completionOf(c, e.message(), e.message(ordered(key)), e.message(idempotent(fmt.Sprint(round, i), ""))),
			}})
			if err == nil {
				got[i] = res.Items[0]
			}
			return err
		})
		require.NoError(t, err)
		winner := -1
		for i, item := range got {
			if item.Status == storage.ItemApplied {
				require.Equal(t, -1, winner, "round %d: more than one winner", round)
				winner = i
			}
		}
		require.NotEqual(t, -1, winner, "round %d: no winner", round)
		for i, item := range got {
			if i != winner {
				require.Equal(t, storage.ItemAlreadySettled, item.Status, "round %d", round)
				require.Equal(t, recorded(got[winner]), recorded(item), "round %d", round)
			}
		}
		require.ElementsMatch(t, got[winner].FollowUps, e.drain(t), "round %d: follow-ups are enqueued once", round)
	}
}

// followUpCrossing checks that concurrent completions do not deadlock when they lock overlapping
// sets of ordering keys. Each completion locks the keys of its message and of its follow-ups.
func followUpCrossing(t *testing.T, e *env) {
	const keys, chains, length = 4, 6, 12
	stores := []storage.Store{e.store, e.replica}
	name := func(n int) string { return fmt.Sprint("key ", n%keys) }
	for i := range chains {
		e.enqueueOne(t, ordered(name(i)), payload([]byte{byte(i), 0}))
	}
	var mu sync.Mutex
	last := map[string]int64{}
	done := 0
	err := concurrently(6, func(w int) error {
		s := stores[w%2]
		for idle := time.Now(); time.Since(idle) < hangTimeout; {
			mu.Lock()
			over := done == chains*length
			mu.Unlock()
			if over {
				return nil
			}
			out, err := e.rawClaim(t.Context(), s, call(fmt.Sprint(w), 2, time.Hour))
			if err != nil {
				return err
			}
			for _, c := range out.Messages {
				idle = time.Now()
				mu.Lock()
				if key := c.Message.OrderingKey; last[key] >= c.Message.Ref.Position {
					err = errors.Join(err, fmt.Errorf("O5: %d of %q after %d", c.Message.Ref.Position, key, last[key]))
				} else {
					last[key] = c.Message.Ref.Position
				}
				mu.Unlock()
				chain, step := c.Message.Payload[0], c.Message.Payload[1]
				var next []storage.NewMessage
				if step+1 < length {
					// The first follow-up is the next message to process, under another ordering
					// key. The second is delayed and exists only to make the transaction lock one
					// more ordering key.
					n := int(chain)*3 + int(step)*(1+int(chain)%2)
					next = append(next,
						e.message(ordered(name(n+1)), payload([]byte{chain, step + 1})),
						e.message(ordered(name(n+2)), delay(time.Hour), payload(nil)))
					next[1].OrderingKey += "-delayed"
				}
				res, serr := s.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{completionOf(c, next...)}})
				if serr == nil && res.Items[0].Status != storage.ItemApplied {
					serr = fmt.Errorf("status %d, cause %d", res.Items[0].Status, res.Items[0].Cause)
				}
				if err = errors.Join(err, serr); err != nil {
					return err
				}
				mu.Lock()
				done++
				mu.Unlock()
			}
		}
		return fmt.Errorf("O9: nothing is claimable, and %d of %d were done", done, chains*length)
	})
	require.NoError(t, err)
}

// followUpSameKeys races completions that lock the same idempotency keys in opposite orders.
func followUpSameKeys(t *testing.T, e *env) {
	stores := []storage.Store{e.store, e.replica}
	for round := range 10 {
		const n, keys = 8, 5
		e.enqueueN(t, n)
		cs := e.claimAs(t, "A", n, time.Hour)
		require.Len(t, cs, n)
		got := make([]storage.Settled, n)
		err := concurrently(n, func(i int) error {
			var fs []storage.NewMessage
			for k := range keys {
				if i%2 == 1 {
					k = keys - 1 - k
				}
				key := fmt.Sprint(round, " ", k)
				fs = append(fs, e.message(idempotent(key, key)))
			}
			res, err := stores[i%2].Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{completionOf(cs[i], fs...)}})
			if err == nil {
				got[i] = res.Items[0]
			}
			return err
		})
		require.NoError(t, err)
		inserted := 0
		for i, item := range got {
			require.Equal(t, storage.ItemApplied, item.Status, "round %d", round)
			for _, d := range item.Duplicates {
				if !d {
					inserted++
				}
			}
			if i%2 == 0 {
				require.Equal(t, got[0].FollowUps, item.FollowUps, "round %d: the same messages", round)
			}
		}
		require.Equal(t, keys, inserted, "round %d", round)
		require.ElementsMatch(t, got[0].FollowUps, e.drain(t), "round %d", round)
	}
}

// followUpDisconnects checks that each follow-up is enqueued exactly once when completions are
// retried after database disconnects.
func followUpDisconnects(t *testing.T, e *env) {
	const n = 40
	e.enqueueN(t, n)
	cs := e.claimAs(t, "A", n, time.Hour)
	require.Len(t, cs, n)
	step := make(chan int)
	work := make(chan error, 1)
	var all []storage.Ref
	go func() {
		defer close(step)
		for i, c := range cs {
			step <- i
			s := completionOf(c, e.message(), e.message(ordered(fmt.Sprint(i%3))))
			for end := time.Now().Add(hangTimeout); ; {
				res, err := e.store.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{s}})
				if err == nil && res.Items[0].Status != storage.ItemUnknown {
					if len(res.Items[0].FollowUps) != 2 {
						work <- fmt.Errorf("item %d: status %d with %d follow-ups", i, res.Items[0].Status, len(res.Items[0].FollowUps))
						return
					}
					all = append(all, res.Items[0].FollowUps...)
					break
				}
				known := err == nil || errors.Is(err, storage.ErrUnavailable) || errors.Is(err, storage.ErrOutcomeUnknown)
				if !known || time.Now().After(end) {
					work <- fmt.Errorf("item %d: %w", i, err)
					return
				}
			}
		}
		work <- nil
	}()
	for i := range step {
		if i%2 == 0 {
			e.disconnect(t)
		}
	}
	require.NoError(t, <-work)
	retryOutage(t, "the store is ready again", func() error { return e.store.Ready(t.Context()) })
	var got []storage.Ref
	// The pool may still hold terminated connections, so retry each claim and completion. A retried
	// claim reuses its claim id, which recovers the messages of a lost response.
	for round, end := 0, time.Now().Add(hangTimeout); len(got) < len(all) && time.Now().Before(end); round++ {
		var out storage.ClaimOutcome
		retryOutage(t, "a claim succeeds", func() (err error) {
			out, err = e.rawClaim(t.Context(), e.store, storage.ClaimCall{Max: 100, Lease: time.Hour, WorkerID: "B", ClaimID: claimID(round)})
			return err
		})
		for _, c := range out.Messages {
			got = append(got, c.Message.Ref)
			retryOutage(t, "a completion succeeds", func() error {
				_, err := e.store.Settle(t.Context(), storage.SettleParams{Items: []storage.Settlement{settlement(c, storage.ActionComplete)}})
				return err
			})
		}
	}
	require.ElementsMatch(t, all, got, "each follow-up is enqueued once")
	e.requireEmptyClaim(t)
}
