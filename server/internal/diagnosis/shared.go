package diagnosis

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
)

// sharedTTL is how long what the replicas share counts as current.
const sharedTTL = time.Second

// shared holds what the replicas share about all queues.
type shared struct {
	history   *history.Snapshot // nil if it could not be read
	faults    []fault.Record
	faultsErr error
	// complete reports that both were read.
	complete bool
}

// loadShared never fails, because either half of its result is useful without the other.
func (dg *Diagnoser) loadShared(ctx context.Context, _ struct{}) (shared, int64, error) {
	call, cancel := dg.db.Statement(gate.With(ctx, gate.User{})) // all principals wait for it
	defer cancel()
	var s shared
	s.faults, s.faultsErr = dg.faults.Read(call, struct{}{})
	recent, err := dg.history.Recent(call)
	s.history = recent
	s.complete = err == nil && s.faultsErr == nil
	return s, 0, nil
}

// currentShared waits for a current value.
func (dg *Diagnoser) currentShared(ctx context.Context) (shared, error) {
	e := dg.shared.Peek(struct{}{})
	if dg.now().Sub(e.Loaded) < sharedTTL {
		return e.Value, nil
	}
	return dg.shared.Reload(ctx, struct{}{})
}

// recentShared returns the previous value if ctx ends before a new one is read.
func (dg *Diagnoser) recentShared(ctx context.Context) shared {
	s, _ := dg.shared.Get(ctx, struct{}{}, true)
	return s
}

// recent returns the last 15 minutes of a queue's history. The result has no points if the queue
// has had no events, or if the history could not be read.
func (s *shared) recent(queueID int64) history.Series {
	if s.history == nil || !s.history.Has(queueID) {
		return history.Series{}
	}
	return s.history.Queue(queueID, 0)
}

// currentFaults returns the faults of all replicas by queue.
func (dg *Diagnoser) currentFaults(s *shared) map[string][]fault.Report {
	byQueue := map[string][]fault.Report{}
	all := dg.faults.With(s.faults)
	for i := range all {
		if all[i].Current {
			byQueue[all[i].Queue] = append(byQueue[all[i].Queue], all[i])
		}
	}
	return byQueue
}
