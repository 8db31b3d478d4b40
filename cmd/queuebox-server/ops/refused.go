package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type refusedCmd struct {
	List    refusedListCmd    `cmd:"" help:"List the messages from client transactions that the server could not add to a queue."`
	Retry   refusedRetryCmd   `cmd:"" help:"Try again to add refused messages to their queue."`
	Discard refusedDiscardCmd `cmd:"" help:"Permanently delete refused messages."`
}

type refusedListCmd struct {
	Queue string `arg:"" optional:"" predictor:"queue" help:"Queue name. Defaults to all queues."`
	connection
}

// Run lists the refused messages.
func (c *refusedListCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		now, err := s.databaseTime(ctx)
		if err != nil {
			return err
		}

		t := newTable(s.Stdout, "QUEUE", "IDEMPOTENCY KEY", "ORDERING KEY", "GROUP", "BATCH", "SIZE", "ENQUEUED", "REASON")
		for req := (&queueboxv1.ListRefusedMessagesRequest{Queue: c.Queue, PageSize: 1000}); ; {
			page, err := call(ctx, s, s.admin.ListRefusedMessages, req)
			if err != nil {
				return err
			}

			for _, m := range page.GetMessages() {
				if !s.json {
					t.add(m.GetQueue(), m.GetIdempotencyKey(), m.GetOrderingKey(), m.GetGroupKey(), m.GetBatchKey(), humanize.IBytes(uint64(m.GetPayloadBytes())),
						formatOffset(m.GetCreateTime().AsTime(), now), m.GetReason())
				} else if err := s.print(m); err != nil {
					return err
				}
			}
			if !s.json {
				err = t.flush()
			}

			req.PageToken = page.GetNextPageToken()
			if err != nil || req.GetPageToken() == "" {
				return err
			}
		}
	})
}

// refusedFlags select the messages to retry or discard.
type refusedFlags struct {
	Queue          string `arg:"" predictor:"queue" help:"Queue name."`
	IdempotencyKey string `xor:"which" required:"" placeholder:"KEY" help:"Select the message by its idempotency key, which is the reference that the enqueue call returned to the application."`
	All            bool   `xor:"which" required:"" help:"Select all refused messages of the queue."`
	connection
}

type refusedRetryCmd struct {
	refusedFlags
}

// Run retries the selected messages.
func (c *refusedRetryCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		n, err := repeatRefused(ctx, "retried", func(ctx context.Context, token string) (refusedProgress, error) {
			return call(ctx, s, s.admin.RetryRefusedMessages, &queueboxv1.RetryRefusedMessagesRequest{
				Queue: c.Queue, IdempotencyKey: c.IdempotencyKey, All: c.All, ResumeToken: token,
			})
		})
		if err != nil {
			return err
		}
		return c.report(s, &queueboxv1.RetryRefusedMessagesResponse{MessageCount: n}, "retried")
	})
}

type refusedDiscardCmd struct {
	refusedFlags
	Yes bool `short:"y" help:"Skip the confirmation prompt."`
}

// Run deletes the selected messages.
func (c *refusedDiscardCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if err := c.confirm(ctx, s); err != nil {
			return err
		}
		n, err := repeatRefused(ctx, "discarded", func(ctx context.Context, token string) (refusedProgress, error) {
			return call(ctx, s, s.admin.DiscardRefusedMessages, &queueboxv1.DiscardRefusedMessagesRequest{
				Queue: c.Queue, IdempotencyKey: c.IdempotencyKey, All: c.All, ResumeToken: token,
			})
		})
		if err != nil {
			return err
		}
		return c.report(s, &queueboxv1.DiscardRefusedMessagesResponse{MessageCount: n}, "discarded")
	})
}

func (c *refusedDiscardCmd) confirm(ctx context.Context, s *session) error {
	switch {
	case c.Yes:
		return nil
	case !s.Interactive:
		return UsageError{fmt.Errorf("discard: confirmation required for queue %q; pass --yes", c.Queue)}
	case !c.All:
		return s.confirm("discard", fmt.Sprintf("refused message %s of queue %s", escape(c.IdempotencyKey), escape(c.Queue)))
	}
	counts, err := s.refusedCounts(ctx, c.Queue)
	if err != nil {
		return err
	}
	return s.confirm("discard", fmt.Sprintf("all refused messages of queue %s (now %s)", escape(c.Queue), count(counts[c.Queue])))
}

// refusedProgress is the response to a retry or a discard.
type refusedProgress interface {
	proto.Message
	GetMessageCount() int64
	GetMore() bool
	GetResumeToken() string
}

// repeatRefused calls next until no more messages match, and returns their number. After an
// interrupt, it waits for the current RPC so that it can report an accurate number.
func repeatRefused(ctx context.Context, pastTense string, next func(ctx context.Context, token string) (refusedProgress, error)) (int64, error) {
	var n int64
	token := ""
	for {
		progress, err := next(context.WithoutCancel(ctx), token)
		n += progress.GetMessageCount()
		if ctx.Err() != nil && progress.GetMore() {
			err = errors.New("interrupted; run the command again to continue")
		}
		if err != nil {
			return n, fmt.Errorf("%w; %s %s %s so far", err, plural(n, "message"), wasOrWere(n), pastTense)
		}
		if !progress.GetMore() {
			return n, nil
		}
		token = progress.GetResumeToken()
	}
}

func (f *refusedFlags) report(s *session, total refusedProgress, pastTense string) error {
	if s.json {
		return s.print(total)
	}
	n := total.GetMessageCount()
	return s.printLine("%s of queue %s %s %s", plural(n, "refused message"), escape(f.Queue), wasOrWere(n), pastTense)
}

// refusedCounts returns the number of refused messages by queue name, for one queue or for all.
func (s *session) refusedCounts(ctx context.Context, queue string) (map[string]int64, error) {
	page, err := call(ctx, s, s.admin.ListRefusedMessages, &queueboxv1.ListRefusedMessagesRequest{Queue: queue, PageSize: 1})
	return page.GetMessageCounts(), err
}
