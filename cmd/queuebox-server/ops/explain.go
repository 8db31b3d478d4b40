package ops

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type explainCmd struct {
	Queue          string `arg:"" optional:"" predictor:"queue" help:"Queue name. Omit it to show the problems of all queues."`
	ID             string `arg:"" optional:"" name:"id" help:"Message ID. Omit it to explain the whole queue."`
	IdempotencyKey string `condition:"" placeholder:"KEY" help:"Select the message by idempotency key instead of ID."`
	connection
}

func (*explainCmd) Help() string {
	return "The command exits with 0 even if it finds a problem. In the JSON output, each finding has a boolean " +
		"'problem' field."
}

// Run prints the reasons why messages are not being claimed.
func (c *explainCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if c.ID == "" && c.IdempotencyKey == "" {
			return s.explainQueues(ctx, c.Queue)
		}

		resp, err := call(ctx, s, s.admin.ExplainMessage, &queueboxv1.ExplainMessageRequest{Queue: c.Queue, MessageId: c.ID, IdempotencyKey: c.IdempotencyKey})
		if err != nil {
			return queueError(c.Queue, err)
		}
		if s.json {
			return s.print(resp)
		}

		fields := [][2]string{{"claimable now", "no"}}
		if resp.GetClaimable() {
			fields[0][1] = "yes"
		}
		for _, b := range resp.GetBlockers() {
			fields = append(fields, [2]string{"blocked by", b})
		}
		fields = append(fields, [2]string{"behind message", resp.GetBlockingMessageId()})
		if ts := resp.GetEarliestClaimTime(); ts != nil {
			now, err := s.databaseTime(ctx)
			if err != nil {
				return err
			}
			fields = append(fields, [2]string{"earliest", formatTime(ts, now)})
		}
		if resp.GetClaimable() || resp.GetMessagesAhead() != 0 {
			fields = append(fields, [2]string{"ahead in queue", ahead(resp.GetMessagesAhead())})
		}
		if resp.GetClaimable() {
			fields = append(fields, [2]string{"workers", s.workerSummary(ctx, c.Queue)})
		}

		return s.printFields(fields...)
	})
}

func ahead(n int64) string {
	if n == -1 {
		return "more than 10,000 messages"
	}
	return plural(n, "message")
}
