package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// settleReplayTests covers requests that use an already settled token (S5, S6, S12).
func settleReplayTests() []testCase {
	var tests []testCase
	for _, a := range actions {
		tests = append(tests,
			testCase{
				name: "S5_" + a.name + "_replay_returns_original_result", clocks: settable,
				run: func(t *testing.T, e *env) { settleReplaySame(t, e, a.action, a.outcome) },
			},
			testCase{
				name: "S5_" + a.name + "_replay_after_later_claims", clocks: settable,
				run: func(t *testing.T, e *env) { settleReplayLate(t, e, a.action, a.outcome) },
			},
			testCase{
				name: "S12_renew_after_" + a.name, clocks: bothClocks,
				run: func(t *testing.T, e *env) { renewSettled(t, e, a.action, a.outcome) },
			})
		for _, b := range actions {
			if a.action == b.action {
				continue
			}
			tests = append(tests, testCase{
				name: "S6_" + b.name + "_after_" + a.name + "_reports_recorded_outcome", clocks: bothClocks,
				run: func(t *testing.T, e *env) { settleReplayOther(t, e, a.action, a.outcome, b.action) },
			})
		}
	}
	return append(tests,
		testCase{name: "S5_exhausted_retry_replays_as_dead", clocks: settable, run: settleReplayExhausted},
		testCase{name: "S5_jittered_delay_is_stable", clocks: settable, run: settleReplayJitter},
		testCase{name: "S5_on_another_replica", clocks: bothClocks, run: settleReplayOnReplica},
		testCase{name: "S5_history_is_per_token", clocks: settable, run: settleReplayHistory},
		testCase{name: "S5_history_is_kept_10_minutes", clocks: settable, run: settleReplayKept},
		testCase{name: "S5_batch_mixes_new_and_replayed_items", clocks: bothClocks, run: settleReplayBatch},
	)
}

// recorded returns the fields of s that a replayed settlement must reproduce.
func recorded(s storage.Settled) storage.Settled {
	s.Status, s.Duplicates = 0, nil
	s.SettleTime, s.AvailableTime = s.SettleTime.UTC(), s.AvailableTime.UTC()
	return s
}

func settleReplaySame(t *testing.T, e *env, a storage.Action, o storage.Outcome) {
	t.Helper()
	e.enqueueOne(t)
	c := e.claimOne(t)
	s := settlement(c, a)
	first := e.settle(t, s)[0]
	require.Equal(t, storage.ItemApplied, first.Status)
	require.Equal(t, o, first.Outcome)
	e.advance(t, 2*time.Second)
	e.requireUnchanged(t, func() {
		for range 3 {
			again := e.settle(t, s)[0]
			require.Equal(t, storage.ItemAlreadySettled, again.Status)
			require.Equal(t, recorded(first), recorded(again))
		}
	})
}

func settleReplayLate(t *testing.T, e *env, a storage.Action, o storage.Outcome) {
	t.Helper()
	e.enqueueOne(t)
	c := e.claimOne(t)
	s := settlement(c, a)
	first := e.settle(t, s)[0]
	require.Equal(t, o, first.Outcome)
	e.advance(t, 10*time.Second)
	same := func(when string) {
		t.Helper()
		e.requireUnchanged(t, func() {
			again := e.settle(t, s)[0]
			require.Equal(t, storage.ItemAlreadySettled, again.Status, when)
			require.Equal(t, recorded(first), recorded(again), when)
		})
	}
	same("later")
	if o == storage.OutcomeCompleted || o == storage.OutcomeDead {
		return
	}
	next := e.claimOneAs(t, "B", 10*time.Second)
	same("while B holds it")
	e.advance(t, 10*time.Second)
	same("after B's lease expired")
	third := e.claimOneAs(t, "C", 10*time.Second)
	require.NotEqual(t, next.Token, third.Token)
	e.complete(t, third)
	same("after C completed it")
	require.Equal(t, storage.ItemLost, e.settle(t, settlement(next, storage.ActionComplete))[0].Status, "B never settled")
}

func renewSettled(t *testing.T, e *env, a storage.Action, o storage.Outcome) {
	t.Helper()
	e.enqueueOne(t)
	c := e.claimOne(t)
	require.Equal(t, storage.ItemApplied, e.settle(t, settlement(c, a))[0].Status)
	e.requireUnchanged(t, func() {
		got := e.renew(t, renewal(c, time.Hour))[0]
		require.Equal(t, storage.ItemSettled, got.Status)
		require.Equal(t, o, got.Outcome)
	})
}

func settleReplayOther(t *testing.T, e *env, a storage.Action, o storage.Outcome, b storage.Action) {
	t.Helper()
	e.enqueueOne(t)
	c := e.claimOne(t)
	first := settlement(c, a)
	require.Equal(t, storage.ItemApplied, e.settle(t, first)[0].Status)
	e.requireUnchanged(t, func() {
		got := e.settle(t, settlement(c, b))[0]
		require.Equal(t, storage.ItemSettled, got.Status)
		require.Equal(t, o, got.Outcome, "the recorded outcome")
	})
	require.Equal(t, storage.ItemAlreadySettled, e.settle(t, first)[0].Status, "the original settlement is still replayable")
}

func settleReplayExhausted(t *testing.T, e *env) {
	e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	s := settlement(c, storage.ActionRetry)
	first := e.settle(t, s)[0]
	require.Equal(t, storage.OutcomeDead, first.Outcome)
	e.advance(t, time.Minute)
	e.requireUnchanged(t, func() {
		again := e.settle(t, s)[0]
		require.Equal(t, storage.ItemAlreadySettled, again.Status, "replay matches on the action, not the outcome")
		require.Equal(t, recorded(first), recorded(again))
		require.Equal(t, storage.DeadReasonAttemptsExhausted, again.DeadReason)
		other := e.settle(t, settlement(c, storage.ActionDeadLetter))[0]
		require.Equal(t, storage.ItemSettled, other.Status, "a dead-letter conflicts with a recorded retry")
		require.Equal(t, storage.OutcomeDead, other.Outcome)
	})
}

func settleReplayJitter(t *testing.T, e *env) {
	q := settings()
	q.Retry = storage.RetryPolicy{Min: time.Hour, Max: time.Hour, Multiplier: 1, Jitter: 1}
	e = e.withQueue(e.newQueue(t, q))
	e.enqueueOne(t)
	c := e.claimOne(t)
	s := storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionRetry}
	first := e.settle(t, s)[0]
	e.advance(t, time.Second)
	require.Equal(t, recorded(first), recorded(e.settle(t, s)[0]))
}

func settleReplayOnReplica(t *testing.T, e *env) {
	other := e.withStore(e.replica)
	for _, a := range actions {
		e.enqueueOne(t)
		c := e.claimOneAs(t, "A", time.Hour)
		s := settlement(c, a.action)
		first := e.settle(t, s)[0]
		require.Equal(t, storage.ItemApplied, first.Status)
		again := other.settle(t, s)[0]
		require.Equal(t, storage.ItemAlreadySettled, again.Status, a.name)
		require.Equal(t, recorded(first), recorded(again), a.name)
	}
}

func settleReplayHistory(t *testing.T, e *env) {
	e.enqueueOne(t)
	type settled struct {
		s     storage.Settlement
		first storage.Settled
	}
	var all []settled
	for _, a := range []storage.Action{storage.ActionRelease, storage.ActionRetry, storage.ActionRelease, storage.ActionRetry, storage.ActionComplete} {
		s := settlement(e.claimOne(t), a)
		first := e.settle(t, s)[0]
		require.Equal(t, storage.ItemApplied, first.Status)
		all = append(all, settled{s, first})
		e.advance(t, 10*time.Second)
	}
	var items []storage.Settlement
	for _, x := range all {
		items = append(items, x.s)
	}
	for i, again := range e.settle(t, items...) {
		require.Equal(t, storage.ItemAlreadySettled, again.Status, "claim %d", i+1)
		require.Equal(t, recorded(all[i].first), recorded(again), "claim %d", i+1)
	}
}

func settleReplayKept(t *testing.T, e *env) {
	q := settings()
	q.CompletedRetention = 10 * time.Minute
	e = e.withQueue(e.newQueue(t, q))
	e.enqueueN(t, 4)
	cs := e.claimN(t, 4)
	items := make([]storage.Settlement, 4)
	for i, a := range actions {
		items[i] = settlement(cs[i], a.action)
	}
	first := e.settle(t, items...)
	e.advance(t, 10*time.Minute-time.Second)
	require.NoError(t, e.store.Maintain(t.Context()))
	for i, again := range e.settle(t, items...) {
		require.Equal(t, storage.ItemAlreadySettled, again.Status, actions[i].name)
		require.Equal(t, recorded(first[i]), recorded(again), actions[i].name)
	}
}

func settleReplayBatch(t *testing.T, e *env) {
	e.enqueueN(t, 20)
	cs := e.claimAs(t, "A", 20, time.Hour)
	items := make([]storage.Settlement, 20)
	for i, c := range cs {
		items[i] = settlement(c, storage.ActionComplete)
	}
	for _, got := range e.settle(t, items[:10]...) {
		require.Equal(t, storage.ItemApplied, got.Status)
	}
	items[5].Action = storage.ActionRelease
	for i, got := range e.settle(t, items...) {
		want := storage.ItemApplied
		switch {
		case i == 5:
			want = storage.ItemSettled
		case i < 10:
			want = storage.ItemAlreadySettled
		}
		require.Equal(t, want, got.Status, "item %d", i)
	}
}
