package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type batchCmd struct {
	Get            batchGetCmd            `cmd:"" help:"Show the progress of a batch."`
	AcceptFailures batchAcceptFailuresCmd `cmd:"" help:"Let a batch's callbacks run in spite of its dead and cancelled members."`
	Cancel         batchCancelCmd         `cmd:"" help:"Cancel the messages that wait for a batch (its callbacks), and then the unfinished messages in it (its members)."`
}

// batchArgs selects one batch.
type batchArgs struct {
	Queue string `arg:"" predictor:"queue" help:"Queue that the batch belongs to, which is the queue of its callback."`
	Batch string `arg:"" help:"Batch key."`
	connection
}

// Validate refuses an empty key, which the server would report under the name of a flag that these
// commands lack. Kong calls it after parsing the command line.
func (a *batchArgs) Validate() error {
	if a.Batch == "" {
		return errors.New("specify a queue and a batch key")
	}
	return nil
}

type batchGetCmd struct{ batchArgs }

// Run shows a batch.
func (c *batchGetCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.producer.GetBatch, &queueboxv1.GetBatchRequest{Queue: c.Queue, BatchKey: c.Batch})
		if err != nil {
			return queueError(c.Queue, err)
		}
		if b := resp.GetBatch(); b.GetCancelled() && b.GetUnfinishedCount() > 0 {
			s.note("warning: the batch is cancelled but has %s; if the cancellation was interrupted, repeat it",
				plural(b.GetUnfinishedCount(), "unfinished member"))
		}
		return s.printBatch(resp.GetBatch())
	})
}

type batchAcceptFailuresCmd struct{ batchArgs }

// Run accepts the failures of a batch, and shows it.
func (c *batchAcceptFailuresCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.producer.AcceptBatchFailures, &queueboxv1.AcceptBatchFailuresRequest{Queue: c.Queue, BatchKey: c.Batch})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.printBatch(resp.GetBatch())
	})
}

type batchCancelCmd struct {
	batchArgs
	Yes bool `short:"y" help:"Skip the confirmation prompt."`
}

func (*batchCancelCmd) Help() string {
	return "The command exits with 1 if you lack the producer role on the queue of a callback or member."
}

// Run cancels a batch, and shows it. It fails if it had to leave the members of some queue alone.
func (c *batchCancelCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if err := c.confirm(s); err != nil {
			return err
		}
		// Once the server has answered, an outage during the first CancelBatch is retried too.
		if _, err := call(ctx, s, s.producer.GetBatch, &queueboxv1.GetBatchRequest{Queue: c.Queue, BatchKey: c.Batch}); err != nil {
			return queueError(c.Queue, err)
		}
		batch, skipped, err := c.cancel(ctx, s)
		if temporary(err) || errors.Is(err, errInterrupted) {
			err = fmt.Errorf("%w; members that were not cancelled yet still run, so run the command again", err)
		}
		if err != nil {
			return queueError(c.Queue, err)
		}
		if err := s.printBatch(batch); err != nil || len(skipped) == 0 {
			return err
		}
		return fmt.Errorf("cancel: members were left in queues on which you lack the producer role: %s", escape(strings.Join(skipped, ", ")))
	})
}

func (c *batchCancelCmd) confirm(s *session) error {
	switch {
	case c.Yes:
		return nil
	case !s.Interactive:
		return UsageError{fmt.Errorf("cancel: confirmation required for batch %q; pass --yes", c.Batch)}
	default:
		return s.confirm("cancel", fmt.Sprintf("batch %s of queue %s", escape(c.Batch), escape(c.Queue)))
	}
}

// cancel repeats CancelBatch until it has finished, and returns the queues that it skipped.
func (c *batchCancelCmd) cancel(ctx context.Context, s *session) (_ *queueboxv1.Batch, skipped []string, _ error) {
	p := s.newProgress("cancelled")
	defer p.end()
	req := &queueboxv1.CancelBatchRequest{Queue: c.Queue, BatchKey: c.Batch}
	for {
		var resp *queueboxv1.CancelBatchResponse
		err := s.retry(ctx, p, func(ctx context.Context) (err error) {
			resp, err = call(ctx, s, s.producer.CancelBatch, req)
			return err
		})
		if err != nil {
			return nil, nil, err
		}
		skipped = append(skipped, resp.GetSkippedQueues()...)
		batch := resp.GetBatch()
		if !resp.GetMore() {
			slices.Sort(skipped)
			return batch, slices.Compact(skipped), nil
		}
		req.ResumeToken = resp.GetResumeToken()
		p.print(fmt.Sprintf("cancelled %s, unfinished %s", count(batch.GetCancelledCount()), count(batch.GetUnfinishedCount())))
	}
}

func (s *session) printBatch(b *queueboxv1.Batch) error {
	if s.json {
		return s.print(b)
	}
	state := "open"
	switch {
	case b.GetCancelled():
		state = "cancelled"
	case b.GetReleased():
		state = "released"
	}
	return s.printFields(
		[2]string{"batch", b.GetBatchKey()},
		[2]string{"queue", b.GetQueue()},
		[2]string{"state", state},
		[2]string{"unfinished", count(b.GetUnfinishedCount())},
		[2]string{"completed", count(b.GetCompletedCount())},
		[2]string{"dead", count(b.GetDeadCount())},
		[2]string{"cancelled", count(b.GetCancelledCount())},
		[2]string{"waiting callbacks", count(b.GetWaitingCallbackCount())},
	)
}

func formatOutcome(o *queueboxv1.BatchOutcome) string {
	if o == nil {
		return ""
	}
	return fmt.Sprintf("%s completed, %s dead, %s cancelled", count(o.GetCompletedCount()), count(o.GetDeadCount()), count(o.GetCancelledCount()))
}

// needsBatch reports whether m is a callback that may still run. An import cannot add it, because it
// copies no batch.
func needsBatch(m *queueboxv1.Message) bool {
	return m.GetAfterBatch() != "" && mayRun(m)
}

// leavesBatch reports whether m is a member that may still run, and so would run outside its batch
// after an import.
func leavesBatch(m *queueboxv1.Message) bool {
	return m.GetBatchKey() != "" && mayRun(m)
}

func mayRun(m *queueboxv1.Message) bool {
	state := m.GetState()
	return state != queueboxv1.MessageState_MESSAGE_STATE_COMPLETED && state != queueboxv1.MessageState_MESSAGE_STATE_CANCELLED
}
