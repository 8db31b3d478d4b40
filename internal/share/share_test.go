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

func TestA15EachOwnerLeavesHalfOfTheRest(t *testing.T) {
	p := share.NewPool(16)
	var got []int
	for _, owner := range []string{"a", "b", "c", "d", "e", "f"} {
		got = append(got, takeAll(p, owner))
	}
	if want := []int{8, 4, 2, 1, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("the owners took %v, want %v", got, want)
	}
}

func TestEveryoneTakesTheWholePool(t *testing.T) {
	if n := takeAll(share.NewPool(16), share.Everyone); n != 16 {
		t.Errorf("took %d of 16", n)
	}
}

func TestOversizedRequestRunsAlone(t *testing.T) {
	p := share.NewPool(4)
	if !p.TryAcquire("a", 9) || p.TryAcquire("b", 1) {
		t.Fatal("want the first request granted and the second refused")
	}
	p.Release("a", 9)
	if !p.TryAcquire("b", 1) || p.TryAcquire("a", 9) {
		t.Fatal("want the small request granted and the oversized one refused")
	}
}

func TestOwnerThatHoldsLeastGoesFirst(t *testing.T) {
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

func TestCancelledWaiterTakesNothingAndUnblocksTheNext(t *testing.T) {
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
