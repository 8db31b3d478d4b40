package maintenance

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// start runs the jobs on s until the test ends.
func start(t *testing.T, s Store) {
	t.Helper()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { newRunner(s, &recordingWaker{}, 0).Run(t.Context()) })
}

// floodedStore always has more messages due. Each Sweep call takes 200 ms.
type floodedStore struct {
	idleStore

	locked  atomic.Bool // no message can be moved
	resumed atomic.Int32
}

func (s *floodedStore) Sweep(_ context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	s.resumed.Add(int32(len(p.After)))
	time.Sleep(200 * time.Millisecond)
	res := storage.SweepResult{Next: make([]storage.SweepCursor, 1)}
	if !s.locked.Load() {
		res.Swept = make([]storage.SweptMessage, p.Limit)
	}
	return res, nil
}

// The timers of other queues wait for the next step, so a flood must not lengthen the pause.
//
// Rules: C18
func TestSweep_StepsOftenDuringFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &floodedStore{}
		start(t, s)
		time.Sleep(10 * time.Second)
		require.InDelta(t, 25, s.resumed.Swap(0), 1)
		s.locked.Store(true)
		time.Sleep(10 * time.Second)
		require.InDelta(t, 10, s.resumed.Load(), 1, "a sweep without progress does not hurry")
	})
}

// steppedStore has a clock that can be set back. CorrectTimes needs two calls for its messages.
type steppedStore struct {
	idleStore

	behind atomic.Int64 // nanoseconds
	wrong  atomic.Bool
	scans  atomic.Int32 // that reached the end
}

func (s *steppedStore) Sweep(context.Context, storage.SweepParams) (storage.SweepResult, error) {
	return storage.SweepResult{Now: time.Now().Add(-time.Duration(s.behind.Load()))}, nil
}

func (s *steppedStore) CorrectTimes(_ context.Context, p storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	time.Sleep(100 * time.Millisecond)
	if p.After == (storage.Ref{}) {
		return storage.CorrectTimesResult{Found: s.wrong.Swap(false), Next: storage.Ref{QueueID: 1}}, nil
	}
	s.scans.Add(1)
	return storage.CorrectTimesResult{}, nil
}

// Rules: D20
func TestSweep_TimesAreScannedOnlyWhenTheClockMayHaveJumped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &steppedStore{}
		scansDuring := func(d time.Duration) int {
			time.Sleep(d)
			return int(s.scans.Swap(0))
		}
		start(t, s)
		require.Equal(t, 1, scansDuring(5*time.Second), "the clock may have jumped while no replica ran")
		require.Zero(t, scansDuring(3*time.Minute))
		require.Equal(t, 1, scansDuring(time.Minute), "a jump may have gone unseen")

		s.behind.Store(int64(-time.Hour))
		require.Zero(t, scansDuring(10*time.Second), "a jump forward needs no repair")
		s.wrong.Store(true)
		s.behind.Store(0)
		require.Equal(t, 2, scansDuring(10*time.Second), "a second scan finds the rows that were locked")
	})
}

// stalledStore lets every CorrectTimes call time out.
type stalledStore struct {
	idleStore

	calls atomic.Int32
}

func (s *stalledStore) CorrectTimes(ctx context.Context, _ storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	s.calls.Add(1)
	<-ctx.Done()
	return storage.CorrectTimesResult{}, ctx.Err()
}

// Rules: D20
func TestSweep_ScanThatTimesOutIsRepeatedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &stalledStore{}
		start(t, s)
		time.Sleep(5 * time.Minute)
		require.EqualValues(t, 5, s.calls.Load())
	})
}
