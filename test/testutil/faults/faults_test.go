package faults_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// open returns a fault-injecting store that contains one queue.
func open(t *testing.T) (*faults.Store, storage.Queue) {
	t.Helper()
	inner, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "queuebox.db")})
	require.NoError(t, err)
	s := faults.Wrap(inner)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q, err := s.CreateQueue(t.Context(), "orders", storage.QueueSettings{
		DefaultLease: time.Second, MinLease: time.Second, MaxLease: time.Hour, CompletedRetention: time.Hour, Ordering: storage.OrderingSkipDead,
	}, 0)
	require.NoError(t, err)
	return s, q
}

func enqueue(ctx context.Context, s storage.Store, q storage.Queue) error {
	_, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, Payload: []byte("x"), WireBytes: 50}}})
	return err
}

func ready(t *testing.T, s storage.Store, q storage.Queue) int64 {
	t.Helper()
	stats, err := s.QueueStats(t.Context(), q.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	return stats.Ready
}

func TestFaults_ForwardsByDefault(t *testing.T) {
	s, q := open(t)
	require.NoError(t, enqueue(t.Context(), s, q))
	require.EqualValues(t, 1, ready(t, s, q))
	require.Equal(t, "sqlite", s.Capabilities().Name)
	require.Equal(t, 1, s.Calls(faults.Enqueue))
	require.Equal(t, 3, s.Calls(faults.Any), "create queue, enqueue, stats")
}

func TestFaults_RefuseDoesNotForward(t *testing.T) {
	s, q := open(t)
	s.Inject(faults.Enqueue, faults.Fault{Refuse: true, Times: 2})
	for range 2 {
		err := enqueue(t.Context(), s, q)
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
	}
	require.EqualValues(t, 0, ready(t, s, q))
	require.NoError(t, enqueue(t.Context(), s, q), "the fault applies to two calls only")
	require.EqualValues(t, 1, ready(t, s, q))
}

func TestFaults_LoseForwardsAndCutDoesNot(t *testing.T) {
	s, q := open(t)
	s.Inject(faults.Enqueue, faults.Fault{DropResponse: true})
	require.ErrorIs(t, enqueue(t.Context(), s, q), storage.ErrOutcomeUnknown)
	require.EqualValues(t, 1, ready(t, s, q), "the enqueue committed")
	s.Inject(faults.Enqueue, faults.Fault{DropRequest: true})
	require.ErrorIs(t, enqueue(t.Context(), s, q), storage.ErrOutcomeUnknown)
	require.EqualValues(t, 1, ready(t, s, q))
	s.Clear(faults.Enqueue)
	require.NoError(t, enqueue(t.Context(), s, q))
}

func TestFaults_ErrWithAfterAndAny(t *testing.T) {
	s, q := open(t)
	broken := errors.New("broken")
	s.Inject(faults.Any, faults.Fault{Err: broken, After: 1, Times: 1})
	require.NoError(t, enqueue(t.Context(), s, q), "one call passes first")
	require.ErrorIs(t, s.Ready(t.Context()), broken)
	require.NoError(t, s.Ready(t.Context()))
	s.Inject(faults.Any, faults.Fault{Err: broken})
	s.Inject(faults.Ready, faults.Fault{})
	require.NoError(t, s.Ready(t.Context()), "a method-specific fault takes precedence")
	require.ErrorIs(t, enqueue(t.Context(), s, q), broken)
	s.Clear()
	require.NoError(t, enqueue(t.Context(), s, q))
}

func TestFaults_HangEndsOnCancel(t *testing.T) {
	s, q := open(t)
	arrived := make(chan struct{})
	s.Inject(faults.Settle, faults.Fault{Hang: true, OnCall: func() { close(arrived) }})
	ctx, cancel := context.WithCancelCause(t.Context())
	gone := errors.New("caller disconnected")
	done := make(chan error, 1)
	go func() {
		_, err := s.Settle(ctx, storage.SettleParams{})
		done <- err
	}()
	<-arrived
	cancel(gone)
	err := <-done
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorIs(t, err, gone)
	require.NoError(t, enqueue(t.Context(), s, q), "other methods are unaffected")
}

func TestFaults_DelayEndsOnDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := faults.Wrap(nil)
		s.Inject(faults.Ready, faults.Fault{Delay: time.Minute, Refuse: true})
		start := time.Now()
		require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
		require.Equal(t, time.Minute, time.Since(start))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start = time.Now()
		err := s.Ready(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, time.Second, time.Since(start))
	})
}

func TestFaults_DelayAfterLosesResultOnCancel(t *testing.T) {
	s, q := open(t)
	ctx, cancel := context.WithCancel(t.Context())
	s.Inject(faults.Enqueue, faults.Fault{DelayAfter: time.Hour})
	done := make(chan error, 1)
	go func() { done <- enqueue(ctx, s, q) }()
	require.Eventually(t, func() bool { return ready(t, s, q) == 1 }, 10*time.Second, 5*time.Millisecond)
	cancel()
	require.ErrorIs(t, <-done, storage.ErrOutcomeUnknown, "cancelled after the commit")
}
