package store

import (
	"context"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// idleAfter is how long a replica must go without client activity to become idle.
const idleAfter = 30 * time.Second

// IdleStore wraps a store to reduce the background queries of a replica that has no client activity
// (D18). While the replica is idle, its periodic queries all run together, once per interval, so
// that the database sees long periods without any query.
type IdleStore struct {
	storage.Store

	interval time.Duration
	now      func() time.Time

	mu        sync.Mutex
	idleFrom  time.Time     // when the replica became idle, or will become idle
	resumed   chan struct{} // closed and replaced when an idle period ends
	readyPoll time.Time     // the result of NextPoll at the last successful readiness check
}

// NewIdleStore wraps next. The caller must report every storage call to [IdleStore.Called].
func NewIdleStore(next storage.Store, interval time.Duration, now func() time.Time) *IdleStore {
	return &IdleStore{Store: next, interval: interval, now: now, idleFrom: now().Add(idleAfter), resumed: make(chan struct{})}
}

// Called makes the replica active if op serves a client.
func (s *IdleStore) Called(op storeop.Op) {
	if op.Has(storeop.ServesClient) {
		s.MarkActive()
	}
}

// MarkActive makes the replica active.
func (s *IdleStore) MarkActive() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	if !now.Before(s.idleFrom) {
		close(s.resumed)
		s.resumed = make(chan struct{})
	}
	s.idleFrom = now.Add(idleAfter)
}

// NextPoll returns the time at which an idle replica next runs its periodic queries, or the zero
// time if the replica is active. The channel is closed when an idle replica becomes active.
func (s *IdleStore) NextPoll() (at time.Time, resumed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if idle := s.now().Sub(s.idleFrom); idle >= 0 {
		at = s.idleFrom.Add(idle.Truncate(s.interval) + s.interval)
	}
	return at, s.resumed
}

// Wait blocks an idle replica's job until the time returned by NextPoll, or until the replica
// becomes active or ctx ends.
func (s *IdleStore) Wait(ctx context.Context) {
	if at, resumed := s.NextPoll(); !at.IsZero() {
		sleep(ctx, at.Sub(s.now()), resumed)
	}
}

// Ready implements storage.Lifecycle. While the replica is idle, Ready caches a successful check
// until the time returned by [IdleStore.NextPoll]. It does not cache a failure.
func (s *IdleStore) Ready(ctx context.Context) error {
	at, _ := s.NextPoll()
	s.mu.Lock()
	checked := !at.IsZero() && at.Equal(s.readyPoll)
	s.mu.Unlock()
	if checked {
		return nil
	}
	if err := s.Store.Ready(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readyPoll = at
	return nil
}

// Listen implements storage.Notifier. An idle replica closes its notification connection, because
// the periodic pings on that connection would keep the database busy.
func (s *IdleStore) Listen(ctx context.Context, onNotice func(storage.Notice), onConnected func(bool)) error {
	for ctx.Err() == nil {
		if at, resumed := s.NextPoll(); !at.IsZero() {
			sleep(ctx, s.interval, resumed)
			continue
		}
		if err := s.listenUntilIdle(ctx, onNotice, onConnected); err != nil {
			return err
		}
		onConnected(false)
	}
	return nil
}

func (s *IdleStore) listenUntilIdle(ctx context.Context, onNotice func(storage.Notice), onConnected func(bool)) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		for at, _ := s.NextPoll(); at.IsZero() && ctx.Err() == nil; at, _ = s.NextPoll() {
			sleep(ctx, time.Second, nil)
		}
		cancel()
	})
	return s.Store.Listen(ctx, onNotice, onConnected)
}

func sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	select {
	case <-wake:
	case <-ctx.Done():
	case <-time.After(d):
	}
}
