package broker

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

const (
	// recentHistoryTTL is how long a replica reuses the recent history of all queues.
	recentHistoryTTL = 2 * time.Second
	// historyFlushTimeout limits how long writing the history can delay a shutdown.
	historyFlushTimeout = 2 * time.Second
)

type (
	// History describes what happened in a queue on all replicas, as a series of points.
	History = history.Series
	// HistoryPoint is one interval of a [History].
	HistoryPoint = history.Point
)

func (e *env) newHistory() {
	e.history = history.New(history.Config{
		Store: e.cfg.Store, Now: e.now, Logger: e.log,
		DatabaseTime: func(ctx context.Context) (now time.Time, err error) {
			err = e.clock.fill(ctx, &now)
			return now, err
		},
	})
	e.recentHistory = newCache(e.now, recentHistoryTTL, statementTimeout, func(ctx context.Context, _ struct{}) (*history.Snapshot, error) {
		return e.history.Recent(ctx)
	})
}

// QueueHistory returns the last span of a queue's history, at most 24 hours. The points are 15
// seconds long if span is at most an hour, and otherwise 5 minutes.
func (in *Inspector) QueueHistory(ctx context.Context, c Caller, queue string, span time.Duration) (h History, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actExplainQueue); err != nil {
		return h, err
	}
	q, err := in.resolver(c).get(ctx, queue)
	if err != nil {
		return h, err
	}
	st, err := in.counts.Recount(ctx, q)
	if err != nil {
		return h, err
	}
	call, cancel := in.statement(ctx)
	defer cancel()
	return in.history.Read(call, q.ID, span, &st)
}

// recordOutcomes adds n settlements with the same outcome to a queue's history. The caller adds
// failures, which have an error.
func (e *env) recordOutcomes(queueID int64, o storage.Outcome, n int64) {
	var p history.Point
	switch o {
	case storage.OutcomeCompleted:
		p.Completed = n
	case storage.OutcomeDead:
		p.Dead = n
	case storage.OutcomeCancelled:
		p.Adjusted = -n
	default:
	}
	e.history.Add(queueID, p)
}
