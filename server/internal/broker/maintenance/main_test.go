package maintenance

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const statementTimeout = 10 * time.Second

func newRunner(s Store, w Waker, jitter float64) *Runner {
	ingest := func(ctx context.Context, f storage.IncomingFilter) (storage.IngestResult, error) {
		return s.(storage.ClientTx).Ingest(ctx, storage.IngestParams{Rows: f})
	}
	return New(Config{
		Store: s, Waker: w,
		StatementTimeout: statementTimeout, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
		Prune:         func(context.Context) error { return nil },
		ReportWorkers: func(context.Context) error { return nil },
		Swept:         func(context.Context, []storage.SweptMessage) {},
		Finished:      func(context.Context, []storage.AppliedMark) {},
		Ingest:        ingest,
		Jitter:        func() float64 { return jitter },
	})
}

type recordingWaker struct {
	Waker
	mu    sync.Mutex
	woken []int64
}

func (w *recordingWaker) Announce(id int64, _ time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.woken = append(w.woken, id)
}

// idleStore has no work for any job.
type idleStore struct{ storage.Store }

func (idleStore) ClearDeleted(context.Context, int) (bool, error) { return false, nil }

func (idleStore) Maintain(context.Context) error { return nil }

func (idleStore) Sweep(context.Context, storage.SweepParams) (storage.SweepResult, error) {
	return storage.SweepResult{}, nil
}

func (idleStore) SweepKeys(context.Context, storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	return storage.SweepKeysResult{}, nil
}

func (idleStore) CorrectTimes(context.Context, storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	return storage.CorrectTimesResult{}, nil
}

func (idleStore) Retain(context.Context, storage.RetainParams) (storage.RetainResult, error) {
	return storage.RetainResult{}, nil
}

func (idleStore) Ingest(context.Context, storage.IngestParams) (storage.IngestResult, error) {
	return storage.IngestResult{}, nil
}

func (idleStore) ApplyMarks(context.Context, storage.ApplyMarksParams) (storage.ApplyMarksResult, error) {
	return storage.ApplyMarksResult{}, nil
}
