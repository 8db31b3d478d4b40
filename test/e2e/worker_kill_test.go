package e2e

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
)

// workerLog records handler activity by message id.
type workerLog struct {
	mu sync.Mutex
	// completions counts successful Complete calls, and attempts counts handler runs.
	completions, attempts map[string]int
	running               map[string]bool
	overlapping           []string
}

// The test repeatedly kills the server while a Go worker runs 200 handlers. No message may be lost,
// completed twice or handled twice concurrently (K8), and the worker must stop cleanly.
//
// Rules: D4, K7
func TestWorkerKill_KillUnderAWorkerWith200Handlers_Torture(t *testing.T) {
	need.Slow(t, "kills the server under load")
	messages := need.Size(1200, 3000)
	EachParallel(t, func(t *testing.T, db *Database) { killUnderWorker(t, db, messages) })
}

func killUnderWorker(t *testing.T, db *Database, messages int) {
	t.Helper()
	const (
		kills = 4
		queue = "kill"
	)
	s := db.Start(t)
	c, err := queuebox.Dial(s.Addr, queuebox.WithRequestTimeout(time.Minute), queuebox.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	ids := make(map[string]bool, messages)
	for len(ids) < messages {
		ms := make([]queuebox.NewMessage, 600)
		for i := range ms {
			ms[i] = queuebox.NewMessage{Payload: fmt.Append(nil, len(ids)+i)}
		}
		out, err := c.EnqueueBatch(t.Context(), queue, ms)
		require.NoError(t, err)
		for _, o := range out {
			ids[o.MessageID] = true
		}
	}

	seen := &workerLog{completions: map[string]int{}, attempts: map[string]int{}, running: map[string]bool{}}
	progress := make(chan struct{}, 1)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	worker := queuebox.NewWorker(c, queuebox.WorkerConfig{Concurrency: 200, Lease: 3 * time.Second})
	go func() {
		ended <- rawworker.Run(ctx, worker, queue, func(ctx context.Context, h *queuebox.Handle) error {
			id := h.Message().ID
			seen.begin(id)
			time.Sleep(20 * time.Millisecond) // lets kills overlap with running handlers
			seen.end(id)
			settled, err := h.Complete(ctx)
			seen.settled(id, settled, err)
			select {
			case progress <- struct{}{}:
			default:
			}
			return nil
		})
	}()
	for i := range kills {
		for seen.count() < (i+1)*messages/(kills+1) {
			select {
			case <-progress:
			case <-time.After(time.Minute):
				require.Fail(t, "no progress", s.Log())
			}
		}
		s.Kill()
		s.Restart()
	}
	admin := s.Client(t)
	require.Eventually(t, func() bool {
		left, err := admin.Admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{
			Queue: queue, PageSize: 1, Filter: &queueboxv1.MessageFilter{States: []queueboxv1.MessageState{
				queueboxv1.MessageState_MESSAGE_STATE_PENDING, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING,
			}},
		})
		return err == nil && len(left.GetMessages()) == 0
	}, time.Minute, 50*time.Millisecond)
	stop()
	require.NoError(t, <-ended)

	seen.mu.Lock()
	defer seen.mu.Unlock()
	require.Empty(t, seen.overlapping, "K8")
	requireCompleted(t, admin, queue, slices.Collect(maps.Keys(ids)))
	for id := range ids {
		require.LessOrEqual(t, seen.completions[id], 1, "settled twice")
		require.Positive(t, seen.attempts[id])
	}
	for id := range seen.attempts {
		require.True(t, ids[id], "an unknown message %s", id)
	}
}

func (w *workerLog) begin(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.attempts[id]++
	if w.running[id] {
		w.overlapping = append(w.overlapping, id)
	}
	w.running[id] = true
}

func (w *workerLog) end(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running[id] = false
}

func (w *workerLog) settled(id string, _ queuebox.Settled, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		w.completions[id]++
	}
}

// count returns the number of messages that reached a handler. Counting successful Complete calls
// would miss completions whose response was lost and whose lease then expired.
func (w *workerLog) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.attempts)
}
