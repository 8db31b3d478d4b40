package ops

import (
	"context"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type rescheduleCmd struct {
	Queue      string        `arg:"" predictor:"queue" help:"Queue name."`
	AllPending bool          `group:"Filter" help:"Reschedule every pending message. Required if no other filter is given."`
	Delay      time.Duration `xor:"when" placeholder:"DURATION" help:"Deliver the messages after this delay instead of now."`
	At         *timeFlag     `xor:"when" placeholder:"TIME" help:"Deliver the messages at this time, such as 2026-11-30T07:00:00Z."`
	filterFlags
	bulkFlags
	connection
}

// Run reschedules the pending messages that match the filter, in batches.
func (c *rescheduleCmd) Run(e *Env) error {
	if c.At.relative() {
		c.Delay = c.At.offset
		c.At = nil
	}
	delay, err := milliseconds("delay", c.Delay)
	if err != nil {
		return err
	}
	at := c.At.absolute()
	return c.withSession(e, func(ctx context.Context, s *session) error {
		filter, err := c.stateFilter(ctx, s, "reschedule", "pending", c.AllPending)
		if err != nil {
			return err
		}
		b := &bulkOp{
			verb: "reschedule", pastTense: "rescheduled", queue: c.Queue, flags: &c.bulkFlags,
			runBatch: func(ctx context.Context, maxCount int32, dryRun bool) (int64, bool, error) {
				resp, err := call(ctx, s, s.admin.RescheduleMessages, &queueboxv1.RescheduleMessagesRequest{
					Queue: c.Queue, Filter: filter, MaxMessages: maxCount, DryRun: dryRun, DelayMs: delay, AvailableTime: at,
				})
				if err == nil && !dryRun {
					// Send the same absolute time in later batches. The server then skips the
					// messages that it has already rescheduled to that time.
					delay = 0
					at = resp.GetAvailableTime()
				}
				return resp.GetMessageCount(), resp.GetMore(), err
			},
			report: func(n int64, more bool) error {
				return s.print(&queueboxv1.RescheduleMessagesResponse{MessageCount: n, More: more, AvailableTime: at})
			},
			explainCount: func(n int64) {
				if n < int64(max(1, len(c.ID))) {
					s.note("a message is skipped if it is not pending, needs no change or would expire first; see 'messages get'")
				}
			},
		}
		return b.run(ctx, s)
	})
}
