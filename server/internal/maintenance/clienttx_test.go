package maintenance

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// shelf is a storage in which own transactions leave things.
type shelf struct {
	idleStore

	mu    sync.Mutex
	left  int // messages to place, one at a call
	fails int
	at    []time.Time
}

func (s *shelf) Ingest(context.Context, storage.IngestParams) (storage.IngestResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = append(s.at, time.Now())
	if s.fails > 0 {
		s.fails--
		return storage.IngestResult{}, errors.New("away")
	}
	if s.left == 0 {
		return storage.IngestResult{}, nil
	}
	s.left--
	return storage.IngestResult{Inserted: 1, More: s.left > 0}, nil
}

func (s *shelf) put(n, fails int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left, s.fails, s.at = n, fails, nil
}

// looks returns when it was looked at since the last put, and how many are left.
func (s *shelf) looks() ([]time.Time, int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.at, s.left
}

// TestOwn_E12_LooksWithinASecond also checks that it looks at once when it is told, again while
// there is more, and goes on after failures.
func TestOwn_E12_LooksWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &shelf{}
		o := newRunner(s, &recordingWaker{}, 0)
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { o.Run(ctx) })

		time.Sleep(10 * time.Second) // of the bubble: nothing is there
		looks, _ := s.looks()
		require.GreaterOrEqual(t, len(looks), 10, "at least once a second")
		require.LessOrEqual(t, len(looks), 20, "and not much more often")

		began := time.Now()
		s.put(5, 0)
		o.WakeClientTx()
		synctest.Wait()
		looks, left := s.looks()
		require.Zero(t, left, "all of it at once")
		require.Zero(t, looks[4].Sub(began))

		time.Sleep(10 * time.Second)
		s.put(3, 0)
		time.Sleep(time.Second)
		_, left = s.looks()
		require.Zero(t, left, "within a second, told or not")

		s.put(1, 2)
		time.Sleep(5 * time.Second)
		_, left = s.looks()
		require.Zero(t, left, "after failures too")
		stop()
		wg.Wait()
	})
}
