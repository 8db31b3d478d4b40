package ops

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type replayCmd struct {
	Queue        string `arg:"" predictor:"queue" help:"Queue name."`
	AllCompleted bool   `group:"Filter" help:"Replay every completed message. Required if no other filter is given."`
	Resume       string `condition:"" placeholder:"TOKEN" help:"Continue the replay that printed this token. Use the same filter."`
	filterFlags
	bulkFlags
	connection
}

// Run enqueues copies of the completed messages that match the filter, in batches.
func (c *replayCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		filter, err := c.stateFilter(ctx, s, "replay", "completed", c.AllCompleted)
		if err != nil {
			return err
		}
		// A request with a resume token can be retried without copying a message twice. The dry run
		// that counts the messages returns such a token, so even the first batch has one.
		token, unfinished := c.Resume, false
		b := &bulkOp{
			verb: "replay", pastTense: "replayed", queue: c.Queue, flags: &c.bulkFlags, mustConfirm: true, resumable: true,
			runBatch: func(ctx context.Context, maxCount int32, dryRun bool) (int64, bool, error) {
				resp, err := call(ctx, s, s.admin.ReplayMessages, &queueboxv1.ReplayMessagesRequest{
					Queue: c.Queue, Filter: filter, MaxMessages: maxCount, DryRun: dryRun, ResumeToken: token,
				})
				unfinished = !dryRun && (err != nil || resp.GetMore())
				if err == nil {
					token = resp.GetResumeToken()
				}
				return resp.GetMessageCount(), resp.GetMore(), err
			},
			report: func(n int64, more bool) error {
				return s.print(&queueboxv1.ReplayMessagesResponse{MessageCount: n, More: more, ResumeToken: token})
			},
		}
		err = b.run(ctx, s)
		if unfinished {
			s.note("messages remain; to continue, add --resume=%s; without it, the command copies the same messages again", token)
		}
		return err
	})
}
