package diagnosis

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
)

// QueueHistory returns the last span of a queue's history, at most 24 hours. The points are 15
// seconds long if span is at most an hour, and otherwise 5 minutes.
func (dg *Diagnoser) QueueHistory(ctx context.Context, c access.Caller, queue string, span time.Duration) (h history.Series, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.Begin(ctx, &c, access.ActExplainQueue); err != nil {
		return h, err
	}
	q, err := dg.catalog.For(c).Get(ctx, queue)
	if err != nil {
		return h, err
	}
	st, err := dg.catalog.Counts.Recount(ctx, q)
	if err != nil {
		return h, err
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	return dg.history.Read(call, q.ID, span, &st)
}
