package maintenance

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// reportingStore has no work, and its sweeps return what the test sets.
type reportingStore struct {
	storage.Store

	mu     sync.Mutex
	calls  map[storeop.Op]int
	result storage.SweepResult
	err    error
}

// runReporting runs the jobs on a store whose sweeps find no work for the other jobs.
func runReporting(t *testing.T) (*reportingStore, *Runner) {
	t.Helper()
	s := &reportingStore{calls: map[storeop.Op]int{}, result: storage.SweepResult{NoKeys: true, NoClientTx: true}}
	s.Store = intercept.Wrap(nil, func(_ context.Context, op storeop.Op, _ func() error) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.calls[op]++
		return nil
	})
	r := newRunner(s, &recordingWaker{}, 0)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { r.Run(t.Context()) })
	return s, r
}

func (s *reportingStore) Sweep(context.Context, storage.SweepParams) (storage.SweepResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls[storeop.Sweep]++
	return s.result, s.err
}

func (s *reportingStore) set(result storage.SweepResult, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.result, s.err = result, err
}

// during advances the clock and returns the storage calls since its previous use.
func (s *reportingStore) during(d time.Duration) (calls map[storeop.Op]int) {
	time.Sleep(d)
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	calls, s.calls = s.calls, map[storeop.Op]int{}
	return calls
}

func TestPostpone_SweepReplacesEmptyPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, r := runReporting(t)
		s.during(time.Minute)
		require.Equal(t, map[storeop.Op]int{storeop.Sweep: 71, storeop.CorrectTimes: 1, storeop.Retain: 2, storeop.Maintain: 1, storeop.ClearDeleted: 1}, s.during(time.Minute))

		r.WakeIngest()
		r.WakeApplyMarks()
		require.Subset(t, s.during(0), map[storeop.Op]int{storeop.Ingest: 1, storeop.ApplyMarks: 1})
		require.Subset(t, s.during(time.Second), map[storeop.Op]int{storeop.Ingest: 4, storeop.ApplyMarks: 4}, "polls that follow a notification")
	})
}

// A job polls on its own once sweeps stop reporting that it has no work.
//
// Rules: E12
func TestPostpone_PostponedJobsPollOnTime(t *testing.T) {
	for name, tc := range map[string]struct {
		result storage.SweepResult
		err    error
		want   map[storeop.Op]int
	}{
		"keys":         {storage.SweepResult{NoClientTx: true}, nil, map[storeop.Op]int{storeop.Sweep: 1, storeop.SweepKeys: 1}},
		"rows":         {storage.SweepResult{NoKeys: true}, nil, map[storeop.Op]int{storeop.Sweep: 1, storeop.Ingest: 1, storeop.ApplyMarks: 1}},
		"failed sweep": {storage.SweepResult{}, storage.ErrLocked, map[storeop.Op]int{storeop.Sweep: 1, storeop.SweepKeys: 1, storeop.Ingest: 1, storeop.ApplyMarks: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := runReporting(t)
				s.during(6 * sweepInterval)
				s.set(tc.result, tc.err)
				require.Equal(t, tc.want, s.during(900*time.Millisecond))
			})
		})
	}
}

// deletingStore deletes a row in its fifth Retain call.
type deletingStore struct {
	idleStore

	began time.Time
	at    []float64 // seconds
}

func (s *deletingStore) Retain(context.Context, storage.RetainParams) (res storage.RetainResult, _ error) {
	if s.at = append(s.at, time.Since(s.began).Seconds()); len(s.at) == 5 {
		res.Deleted = 1
	}
	return res, nil
}

func TestPostpone_RetentionBacksOffWhileItDeletesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &deletingStore{began: time.Now()}
		ctx, cancel := context.WithTimeout(t.Context(), 125*time.Second)
		defer cancel()
		newRunner(s, &recordingWaker{}, 0).Run(ctx)
		require.Equal(t, []float64{0, 10, 30, 60, 90, 100, 120}, s.at)
	})
}
