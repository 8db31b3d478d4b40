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

// ingestStore simulates rows committed by client transactions.
type ingestStore struct {
	idleStore

	mu    sync.Mutex
	left  int // messages to ingest, one per call
	fails int
	stuck error // accompanies every message
	at    []time.Time
}

func (s *ingestStore) Ingest(context.Context, storage.IngestParams) (storage.IngestResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = append(s.at, time.Now())
	if s.fails > 0 {
		s.fails--
		return storage.IngestResult{}, errors.New("unavailable")
	}
	if s.left == 0 {
		return storage.IngestResult{}, nil
	}
	s.left--
	return storage.IngestResult{Inserted: 1, More: s.left > 0}, s.stuck
}

func (s *ingestStore) put(n, fails int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left, s.fails, s.at = n, fails, nil
}

// polls returns the times of the Ingest calls since the last put, and the messages remaining.
func (s *ingestStore) polls() ([]time.Time, int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.at, s.left
}

// The ingest job polls at least once a second while idle. It also polls immediately when woken,
// continues while rows remain, and survives failures.
//
// Rules: E12
func TestClientTx_IngestPollsEverySecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &ingestStore{}
		o := newRunner(s, &recordingWaker{}, 0)
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { o.Run(ctx) })

		time.Sleep(10 * time.Second) // idle, in virtual time
		polls, _ := s.polls()
		require.GreaterOrEqual(t, len(polls), 10, "at least once a second")
		require.LessOrEqual(t, len(polls), 20, "at most twice a second")

		began := time.Now()
		s.put(5, 0)
		o.WakeIngest()
		synctest.Wait()
		polls, left := s.polls()
		require.Zero(t, left, "all rows are ingested without a pause")
		require.Zero(t, polls[4].Sub(began))

		time.Sleep(10 * time.Second)
		s.put(3, 0)
		time.Sleep(time.Second)
		_, left = s.polls()
		require.Zero(t, left, "rows are ingested within a second without a notification")

		s.put(1, 2)
		time.Sleep(5 * time.Second)
		_, left = s.polls()
		require.Zero(t, left, "the job recovers from failures")
		stop()
		wg.Wait()
	})
}

func TestClientTx_FailingQueueDoesNotSlowIngestion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &ingestStore{left: 100, stuck: &storage.StepError{Step: "ingest", Err: storage.ErrLocked}}
		ctx, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		newRunner(s, &recordingWaker{}, 0).Run(ctx)
		_, left := s.polls()
		require.Zero(t, left)
	})
}
