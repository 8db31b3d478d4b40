package ops

import (
	"context"
	"errors"
	"time"

	"github.com/alecthomas/kong"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type rescheduleCmd struct {
	Queue        string         `arg:"" predictor:"queue" help:"Queue name."`
	AllPending   bool           `group:"Filter" help:"Same as --all."`
	Delay        *time.Duration `xor:"when" placeholder:"DURATION" help:"Postpone the messages until this long from now."`
	At           *timeFlag      `xor:"when" placeholder:"TIME" help:"Postpone the messages until this time, such as 2026-11-30T07:00:00Z."`
	AllowEarlier bool           `help:"With --delay or --at, also move messages that are due after the new time, which makes them due earlier. Without those flags, make scheduled messages due now as well as retrying ones."`
	bulkFlags
	connection
}

func (*rescheduleCmd) Help() string {
	return "The command makes messages that wait for a retry due now. It does the same for scheduled messages, which " +
		"wait for their first attempt, only if you pass --status=scheduled, --id or --allow-earlier. With --delay " +
		"or --at, it postpones messages instead. It skips a message that would expire before the new time."
}

// Run reschedules the pending messages that match the filter.
func (c *rescheduleCmd) Run(e *Env, k *kong.Context) error {
	delay, err := c.delayMillis()
	if err != nil {
		return err
	}
	at := c.At.absolute()
	if c.At.relative() {
		at = nil
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		b := &bulkOp{
			verb: "reschedule", pastTense: "rescheduled", queue: c.Queue, flags: &c.bulkFlags,
			states: []string{"pending"}, allFlag: textIf(c.AllPending, "--all-pending"),
			call: func(ctx context.Context, r bulkRequest) (runResponse, error) {
				return call(ctx, s, s.admin.RescheduleMessages, &queueboxv1.RescheduleMessagesRequest{
					Queue: c.Queue, Filter: r.filter, All: r.all, MaxMessages: c.Max, DryRun: r.dryRun, ResumeToken: r.token,
					DelayMs: delay, AvailableTime: at, AllowEarlier: c.AllowEarlier,
				})
			},
		}
		return b.run(ctx, s, k)
	})
}

// delayMillis returns the duration given with --delay or --at, or 0 if there is none.
func (c *rescheduleCmd) delayMillis() (int64, error) {
	flag := "delay"
	delay := c.Delay
	if c.At.relative() {
		flag = "at"
		delay = &c.At.offset
	}
	if delay == nil {
		return 0, nil
	}
	// The API takes a delay of 0 as "now", which would make messages earlier.
	if *delay == 0 && !c.AllowEarlier {
		return 0, UsageError{errors.New("--" + flag + ": 0 postpones nothing; to deliver the messages now, omit the flag")}
	}
	return milliseconds(flag, *delay)
}
