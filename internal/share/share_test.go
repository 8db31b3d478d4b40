package share_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/queuebox/queuebox/internal/share"
)

func takeAll(p *share.Pool, owner string) (n int) {
	for p.TryAcquire(owner, 1) {
		n++
	}
	return n
}

func TestShare_EachOwnerLeavesHalfOfTheRest(t *testing.T) {
	p := share.NewPool(16)
	var got []int
	for _, owner := range []string{"a", "b", "c", "d", "e", "f"} {
		got = append(got, takeAll(p, owner))
	}
	if want := []int{8, 4, 2, 1, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("the owners took %v, want %v", got, want)
	}
}

func TestShare_EveryoneTakesTheWholePool(t *testing.T) {
	if n := takeAll(share.NewPool(16), share.Everyone); n != 16 {
		t.Errorf("took %d of 16", n)
	}
}

func TestShare_TurnsLeaveOnlyAReserve(t *testing.T) {
	turns := share.Turns{Total: 7, Each: 6, Everyone: 7}
	p := share.NewTurns(turns)
	if a, b := takeAll(p, "a"), takeAll(p, "b"); a != 6 || b != 1 {
		t.Errorf("the owners took %d and %d, want 6 and 1", a, b)
	}
	p = share.NewTurns(turns)
	p.TryAcquire("a", 4)
	if b, c := takeAll(p, "b"), takeAll(p, "c"); b != 2 || c != 1 {
		t.Errorf("beside an owner of 4, the others took %d and %d, want 2 and 1", b, c)
	}
	p = share.NewTurns(turns)
	p.TryAcquire(share.Everyone, 1)
	if n := takeAll(p, "a"); n != 6 {
		t.Errorf("beside shared work, the owner took %d, want 6", n)
	}
}

func TestShare_BusyOwnersEndUpWithEqualTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := share.NewTurns(share.Turns{Total: 7, Each: 6})
		for _, owner := range []string{"a", "b"} {
			for range 20 {
				go func() { _ = p.Acquire(t.Context(), owner, 1) }()
			}
			synctest.Wait()
		}
		for range 6 {
			p.Release("a", 1)
		}
		if a, used := p.Held("a"); a != 3 || used != 6 {
			t.Errorf("a holds %d of %d used, want 3 of 6", a, used)
		}
	})
}

func TestShare_OversizedRequestRunsAlone(t *testing.T) {
	p := share.NewPool(4)
	if !p.TryAcquire("a", 9) || p.TryAcquire("b", 1) {
		t.Fatal("want the first request granted and the second refused")
	}
	p.Release("a", 9)
	if !p.TryAcquire("b", 1) || p.TryAcquire("a", 9) {
		t.Fatal("want the small request granted and the oversized one refused")
	}
}

func TestShare_OwnerThatHoldsLeastGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := share.NewPool(12)
		p.TryAcquire("a", 1)
		p.TryAcquire("c", 11)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = p.Acquire(ctx, "a", 1) }()
		synctest.Wait()
		go func() { _ = p.Acquire(ctx, "b", 2) }()
		synctest.Wait()
		p.Release("c", 3)
		a, _ := p.Held("a")
		b, _ := p.Held("b")
		if a != 1 || b != 2 {
			t.Errorf("a holds %d and b %d, want 1 and 2", a, b)
		}
	})
}

func TestShare_CancelledWaiterTakesNothingAndUnblocksTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := share.NewPool(8)
		p.TryAcquire("a", 1)
		ctx, cancel := context.WithCancel(t.Context())
		large, small := make(chan error, 1), make(chan error, 1)
		go func() { large <- p.Acquire(ctx, "a", 6) }()
		synctest.Wait()
		go func() { small <- p.Acquire(t.Context(), "a", 1) }()
		synctest.Wait()
		if len(small) != 0 {
			t.Fatal("a request overtook an earlier one of the same owner")
		}
		cancel()
		if err := <-large; !errors.Is(err, context.Canceled) {
			t.Errorf("the cancelled request returned %v", err)
		}
		if err := <-small; err != nil {
			t.Errorf("the next request returned %v", err)
		}
		if held, used := p.Held("a"); held != 2 || used != 2 {
			t.Errorf("a holds %d of %d used, want 2 of 2", held, used)
		}
	})
}

func TestShare_SmallerRequestGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 { // ties are otherwise broken at random
			p := share.NewPool(4)
			p.TryAcquire("holder", 4)
			for owner, n := range map[string]int64{"large": 4, "small": 1} {
				go func() { _ = p.Acquire(t.Context(), owner, n) }()
			}
			synctest.Wait()
			p.Release("holder", 4)
			if held, _ := p.Held("small"); held != 1 {
				t.Fatal("the large request went first")
			}
		}
	})
}

func TestShare_VictimBelongsToTheOwnerThatHoldsMost(t *testing.T) {
	type h = share.Holding[string]
	idle, busy := share.ConnectionRank(true, 0), share.ConnectionRank(false, 1e6)
	for want, holdings := range map[string][]h{
		"a2":    {{Item: "b", Owner: "b", Size: 3, Rank: 9}, {Item: "a1", Owner: "a", Size: 2, Rank: 1}, {Item: "a2", Owner: "a", Size: 2, Rank: 2}},
		"a3":    {{Item: "b", Owner: "b", Size: 3, Rank: 9}, {Item: "pinned", Owner: "a", Size: 3, Rank: 9, Pinned: true}, {Item: "a3", Owner: "a", Size: 1, Rank: 1}},
		"idle":  {{Item: "new", Owner: "a", Size: 1, Rank: 0}, {Item: "idle", Owner: "b", Size: 1, Rank: idle}, {Item: "busy", Owner: "c", Size: 1, Rank: busy}},
		"new":   {{Item: "busy", Owner: "b", Size: 1, Rank: busy}, {Item: "new", Owner: "a", Size: 1, Rank: 0}},
		"older": {{Item: "newer", Owner: "a", Size: 1, Rank: share.ConnectionRank(false, 1)}, {Item: "older", Owner: "a", Size: 1, Rank: busy}},
	} {
		if got := share.Victim(holdings).Item; got != want {
			t.Errorf("the victim is %s, want %s", got, want)
		}
	}
}
