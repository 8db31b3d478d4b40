package coalesce

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// flakyStore fails at random, fully or in part, and records which items it applied.
type flakyStore struct {
	mu   sync.Mutex
	done map[int64]int // number of writes per position
}

func (*flakyStore) Capabilities() storage.Capabilities { return storage.Capabilities{OddKeyed: true} }

// randomOutcome chooses how a statement with n items behaves. It may fail before taking effect,
// find some items locked, or fail after taking effect.
func (s *flakyStore) randomOutcome(n int) (before error, isLocked []bool, after error) {
	time.Sleep(time.Duration(rand.IntN(300)) * time.Microsecond)
	switch rand.IntN(12) {
	case 0:
		return fmt.Errorf("flaky: %w", storage.ErrLocked), nil, nil
	case 1:
		return fmt.Errorf("flaky: %w", storage.ErrRefused), nil, nil
	case 2:
		return fmt.Errorf("flaky: %w", storage.ErrUnavailable), nil, nil
	case 3:
		if rand.IntN(2) == 0 {
			return fmt.Errorf("flaky: %w", storage.ErrOutcomeUnknown), nil, nil
		}
		return nil, make([]bool, n), fmt.Errorf("flaky: %w", storage.ErrOutcomeUnknown)
	case 4:
		panic("flaky")
	case 5, 6:
		isLocked = make([]bool, n)
		for i := range isLocked {
			isLocked[i] = rand.IntN(3) == 0
		}
		return nil, isLocked, nil
	}
	return nil, make([]bool, n), nil
}

func (s *flakyStore) record(position int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.done[position]++
}

func (s *flakyStore) times(position int64) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.done[position]
}

func (s *flakyStore) Enqueue(_ context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	before, isLocked, after := s.randomOutcome(len(p.Messages))
	if before != nil {
		return storage.EnqueueResult{}, before
	}
	res := storage.EnqueueResult{Items: make([]storage.Enqueued, len(p.Messages)), Now: time.Now()}
	anyLocked := false
	for i := range isLocked {
		if isLocked[i] && p.FindLocked {
			res.Items[i].Status, anyLocked = storage.EnqueueLocked, true
		}
	}
	if anyLocked {
		return res, nil
	}
	for i := range p.Messages {
		s.record(int64(p.Messages[i].Priority))
		res.Items[i].Status = storage.EnqueueInserted
	}
	return res, after
}

func (s *flakyStore) Settle(_ context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	before, isLocked, after := s.randomOutcome(len(p.Items))
	if before != nil {
		return storage.SettleResult{}, before
	}
	res := storage.SettleResult{Items: make([]storage.Settled, len(p.Items)), Now: time.Now()}
	for i := range p.Items {
		res.Items[i].Status = storage.ItemApplied
		switch {
		case isLocked[i] && p.LockWait > 0:
			res.Items[i].Status = storage.ItemLocked
		case isLocked[i]:
			res.Items[i].Status = storage.ItemUnknown
		default:
			s.record(p.Items[i].Ref.Position)
		}
	}
	return res, after
}

func (s *flakyStore) Renew(_ context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	before, isLocked, after := s.randomOutcome(len(p.Items))
	if before != nil {
		return storage.RenewResult{}, before
	}
	res := storage.RenewResult{Items: make([]storage.Renewed, len(p.Items)), Now: time.Now()}
	for i := range p.Items {
		res.Items[i].Status = storage.ItemApplied
		switch {
		case isLocked[i] && p.LockWait > 0:
			res.Items[i].Status = storage.ItemLocked
		case isLocked[i]:
			res.Items[i].Status = storage.ItemUnknown
		default:
			s.record(p.Items[i].Ref.Position)
		}
	}
	return res, after
}

var errPanic = errors.New("a panic")

// Callers cancel at random while statements fail in every way and the batcher closes. Every call
// must return, no item may be applied twice, and each result must match what the store did.
//
// Rules: D8
func TestRandom_FailuresAndCancellations(t *testing.T) {
	const callers, rounds = 40, 60
	s := &flakyStore{done: map[int64]int{}}
	b := New(t.Context(), Config{
		Store: s, StatementTimeout: 10 * time.Second, Now: time.Now, Metrics: &laneCounts{},
		Precede:   func(context.Context, []storage.NewMessage, time.Duration) error { return nil },
		Enqueued:  func([]storage.NewMessage, storage.EnqueueResult) {},
		Settled:   func(storage.SettleResult, time.Duration) {},
		Renewed:   func(storage.RenewResult) {},
		Recovered: func(any) error { return errPanic },
	})
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			for n := range rounds {
				ctx, cancel := context.WithCancel(t.Context())
				if rand.IntN(2) == 0 {
					time.AfterFunc(time.Duration(rand.IntN(2000))*time.Microsecond, cancel)
				}
				first := int64((i*rounds + n) * 10)
				checkRandomCall(ctx, t, b, s, first, 1+rand.IntN(4))
				cancel()
			}
		})
	}
	ended := make(chan struct{})
	go func() {
		time.Sleep(time.Duration(rand.IntN(2000)) * time.Millisecond)
		b.Close() // later calls are rejected
		wg.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(2 * time.Minute):
		t.Fatal("a call did not return")
	}
}

// checkRandomCall makes a random enqueue, settle or renew call with n consecutively numbered items
// and checks its result.
func checkRandomCall(ctx context.Context, t *testing.T, b *Batcher, s *flakyStore, first int64, n int) {
	t.Helper()
	statuses := make([]storage.ItemStatus, n)
	var err error
	switch rand.IntN(3) {
	case 0:
		ms := make([]storage.NewMessage, n)
		for k := range ms {
			ms[k] = storage.NewMessage{QueueID: rand.Int64N(3), Priority: int32(first) + int32(k)}
			if rand.IntN(3) == 0 {
				ms[k].IdempotencyKey = fmt.Sprint(first, k)
			}
			statuses[k] = storage.ItemApplied
		}
		_, err = b.Enqueue(ctx, nil, ms)
	case 1:
		items := make([]storage.Settlement, n)
		for k := range items {
			items[k].Ref.Position = first + int64(k)
			if rand.IntN(4) == 0 {
				items[k].FollowUps = make([]storage.NewMessage, 1)
			}
		}
		var out []storage.Settled
		out, _, err = b.Settle(ctx, nil, items)
		for k := range out {
			statuses[k] = out[k].Status
		}
	default:
		items := make([]storage.Renewal, n)
		for k := range items {
			items[k].Ref.Position = first + int64(k)
		}
		var res storage.RenewResult
		res, err = b.Renew(ctx, nil, items)
		for k := range res.Items {
			statuses[k] = res.Items[k].Status
		}
	}
	for k := range statuses {
		times := s.times(first + int64(k))
		switch {
		case errors.Is(err, storage.ErrOutcomeUnknown):
			if times > 1 {
				t.Errorf("applied %d times with an unknown outcome, want at most 1", times)
			}
		case err != nil:
			if times != 0 {
				t.Errorf("applied %d times despite error %v", times, err)
			}
		case statuses[k] == storage.ItemApplied:
			if times != 1 {
				t.Errorf("applied %d times, want 1", times)
			}
		case statuses[k] == storage.ItemUnknown:
			if times != 0 {
				t.Errorf("applied %d times, want 0", times)
			}
		default:
			t.Errorf("unexpected status %d", statuses[k])
		}
	}
}
