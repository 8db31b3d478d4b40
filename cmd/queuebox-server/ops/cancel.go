package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/alecthomas/kong"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type cancelCmd struct {
	Queue          string   `arg:"" predictor:"queue" help:"Queue name."`
	MessageIDs     []string `arg:"" name:"id" optional:"" help:"Message IDs. Omit them to select messages with a filter."`
	IdempotencyKey string   `condition:"" placeholder:"KEY" help:"Select one message by idempotency key."`
	bulkFlags
	connection
}

func (*cancelCmd) Help() string {
	return "The worker of a running message may still complete it. With a filter, the command needs the admin role."
}

// Run cancels the named messages, or the unfinished messages that match the filter.
func (c *cancelCmd) Run(e *Env, k *kong.Context) error {
	if len(c.MessageIDs) > 0 || c.IdempotencyKey != "" {
		return c.cancelNamed(e)
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		b := &bulkOp{
			verb: "cancel", pastTense: "cancelled", queue: c.Queue, flags: &c.bulkFlags, mustConfirm: true,
			states: []string{"pending", "processing"},
			call: func(ctx context.Context, r bulkRequest) (runResponse, error) {
				return call(ctx, s, s.admin.CancelMessages, &queueboxv1.CancelMessagesRequest{
					Queue: c.Queue, Filter: r.filter, All: r.all, MaxMessages: c.Max, DryRun: r.dryRun, ResumeToken: r.token,
				})
			},
		}
		return b.run(ctx, s, k)
	})
}

// cancelNamed cancels messages in order, as their producer may, and stops at the first error.
func (c *cancelCmd) cancelNamed(e *Env) error {
	if len(c.MessageIDs) > 0 && c.IdempotencyKey != "" {
		return UsageError{errors.New("cancel: specify either message IDs or --idempotency-key")}
	}
	if c.All || c.given() || c.DryRun || c.Max != 0 || c.Resume != "" {
		return UsageError{errors.New("cancel: message IDs and --idempotency-key cannot be combined with a filter, --dry-run, --max or --resume; use --id=ID")}
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if c.IdempotencyKey != "" {
			return c.cancel(ctx, s, c.IdempotencyKey, &queueboxv1.CancelRequest{
				Queue: c.Queue, Target: &queueboxv1.CancelRequest_IdempotencyKey{IdempotencyKey: c.IdempotencyKey},
			})
		}
		for _, id := range c.MessageIDs {
			err := c.cancel(ctx, s, id, &queueboxv1.CancelRequest{Queue: c.Queue, Target: &queueboxv1.CancelRequest_MessageId{MessageId: id}})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *cancelCmd) cancel(ctx context.Context, s *session, name string, req *queueboxv1.CancelRequest) error {
	resp, err := call(ctx, s, s.producer.Cancel, req)
	if err != nil {
		return fmt.Errorf("message %s: %w", escape(name), queueError(c.Queue, err))
	}
	if s.json {
		return s.print(resp)
	}
	what := "is " + stateName(resp.GetState())
	if resp.GetState() == queueboxv1.MessageState_MESSAGE_STATE_PROCESSING {
		what = "is claimed and its worker was asked to stop; use 'messages revoke' to end the claim now"
	}
	return s.printLine("%s %s", escape(name), what)
}
