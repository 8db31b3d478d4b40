package ops

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type explainCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	ID    string `arg:"" name:"id" help:"Message ID."`
	connection
}

// Run prints the reasons a message cannot be claimed.
func (c *explainCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.ExplainMessage, &queueboxv1.ExplainMessageRequest{Queue: c.Queue, MessageId: c.ID})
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
		return s.printFields(fields...)
	})
}

func ahead(n int64) string {
	if n == -1 {
		return "more than 10,000 messages"
	}
	return plural(n, "message")
}
