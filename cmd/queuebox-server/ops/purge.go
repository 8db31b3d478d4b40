package ops

import (
	"context"
	"fmt"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type purgeCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	stateFlag
	filterFlags
	bulkFlags
	connection
}

// Run deletes the messages that match the filter, in batches.
func (c *purgeCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		filter, err := c.filter(ctx, s, c.State)
		if err != nil {
			return err
		}
		if empty(filter) {
			return UsageError{fmt.Errorf("purge: %w, or --state=dead for every dead message", errNoFilter)}
		}
		b := &bulkOp{
			verb: "purge", pastTense: "purged", queue: c.Queue, flags: &c.bulkFlags, mustConfirm: true,
			runBatch: func(ctx context.Context, maxCount int32, dryRun bool) (int64, bool, error) {
				resp, err := call(ctx, s, s.admin.PurgeMessages, &queueboxv1.PurgeMessagesRequest{
					Queue: c.Queue, Filter: filter, MaxMessages: maxCount, DryRun: dryRun,
				})
				return resp.GetMessageCount(), resp.GetMore(), err
			},
			report: func(n int64, more bool) error {
				return s.print(&queueboxv1.PurgeMessagesResponse{MessageCount: n, More: more})
			},
		}
		return b.run(ctx, s)
	})
}
