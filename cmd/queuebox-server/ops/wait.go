package ops

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Exit codes of 'messages wait' for a message that was not completed.
const (
	exitDead       = 3
	exitCancelled  = 4
	exitUnfinished = 5
)

// ExitError is an error with a specific exit code.
type ExitError struct {
	error
	Code int
}

type messagesWaitCmd struct {
	messageArgs
	For *time.Duration `placeholder:"DURATION" help:"Stop waiting after this time. 0 checks once. By default there is no limit."`
	connection
}

// Run waits until a message is finished or the --for duration has elapsed. It then prints the
// message's state and outcome.
func (c *messagesWaitCmd) Run(e *Env) error {
	total := time.Duration(math.MaxInt64)
	if c.For != nil {
		total = *c.For
		if _, err := milliseconds("for", total); err != nil {
			return err
		}
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := c.wait(ctx, s, total)
		if err != nil {
			return queueError(c.Queue, err)
		}
		if err := s.printOutcome(resp); err != nil {
			return err
		}

		if resp.GetRefused() {
			return ExitError{errors.New(`the server refused the message; see "queuebox-server refused list"`), exitDead}
		}
		switch resp.GetState() {
		case queueboxv1.MessageState_MESSAGE_STATE_COMPLETED:
			return nil
		case queueboxv1.MessageState_MESSAGE_STATE_DEAD:
			return ExitError{errors.New("the message is dead"), exitDead}
		case queueboxv1.MessageState_MESSAGE_STATE_CANCELLED:
			return ExitError{errors.New("the message was cancelled"), exitCancelled}
		default:
			return ExitError{fmt.Errorf("the message is still %s after %s", stateName(resp.GetState()), total), exitUnfinished}
		}
	})
}

// wait polls until the message is finished or the total time has elapsed. Once the server has
// responded, wait retries transient errors, so that the command survives a restart of the server.
func (c *messagesWaitCmd) wait(ctx context.Context, s *session, total time.Duration) (*queueboxv1.WaitMessageResponse, error) {
	req := &queueboxv1.WaitMessageRequest{Queue: c.Queue, MessageId: c.ID, IdempotencyKey: c.IdempotencyKey}
	began := time.Now()
	reached := false
	for failures := 0; ; s.pause(ctx, min(failures, 5)) {
		req.WaitMs = max(0, min(total-time.Since(began), s.timeout/2).Milliseconds())
		resp, err := call(ctx, s, s.producer.WaitMessage, req)
		if resp.GetFinished() || time.Since(began) >= total {
			return resp, err
		}
		if err == nil {
			// Poll by message ID from now on. If the message is deleted, a producer could reuse its
			// idempotency key for a different message.
			req.MessageId = resp.GetMessageId()
			req.IdempotencyKey = ""
			reached = true
			failures = 0
			continue
		}
		rpcErr, ok := errors.AsType[*rpcError](err)
		if !ok || !transient(rpcErr.code) || (!reached && rpcErr.reason == "") {
			return nil, err
		}
		if reached, failures = true, failures+1; failures == 1 {
			s.note("%s; retrying", rpcErr)
		}
	}
}

func (s *session) printOutcome(resp *queueboxv1.WaitMessageResponse) error {
	if s.json {
		return s.print(resp)
	}
	return s.printFields([][2]string{
		{"id", resp.GetMessageId()},
		{"state", stateName(resp.GetState())},
		{"dead reason", deadName(resp.GetDeadReason())},
		{"reason code", resp.GetReasonCode()},
		{"last error", resp.GetLastError()},
		{"replaced by", resp.GetReplacedBy()},
		{"progress", resp.GetProgress()},
		{"result", formatPayload(resp.GetResult())},
	}...)
}
