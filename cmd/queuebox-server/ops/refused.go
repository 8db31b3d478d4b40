package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/dustin/go-humanize"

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
		t := newTable(s.Stdout, "QUEUE", "IDEMPOTENCY KEY", "ORDERING KEY", "GROUP", "SIZE", "ENQUEUED", "REASON")
		for req := (&queueboxv1.ListRefusedMessagesRequest{Queue: c.Queue, PageSize: 1000}); ; {
			page, err := call(ctx, s, s.admin.ListRefusedMessages, req)
			if err != nil {
				return err
			}
			for _, m := range page.GetMessages() {
				if !s.json {
					t.add(m.GetQueue(), m.GetIdempotencyKey(), m.GetOrderingKey(), m.GetGroupKey(), humanize.IBytes(uint64(m.GetPayloadBytes())),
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
	IdempotencyKey string `xor:"which" required:"" placeholder:"KEY" help:"Select the message by the reference that its enqueue returned."`
	All            bool   `xor:"which" required:"" help:"Select all refused messages of the queue."`
	connection
}

type refusedRetryCmd struct {
	refusedFlags
}

// Run retries the selected messages.
func (c *refusedRetryCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error { return c.resolve(ctx, s, false, "retried") })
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
		return c.resolve(ctx, s, true, "discarded")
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

// resolve retries or discards the selected messages, one page at a time. After an interrupt, it
// waits for the current RPC so that it can report an accurate number.
func (f *refusedFlags) resolve(ctx context.Context, s *session, discard bool, pastTense string) error {
	req := &queueboxv1.ResolveRefusedMessagesRequest{Queue: f.Queue, IdempotencyKey: f.IdempotencyKey, All: f.All, Discard: discard}
	var n int64
	for more := true; more; more = req.GetPageToken() != "" {
		page, err := call(context.WithoutCancel(ctx), s, s.admin.ResolveRefusedMessages, req)
		n += page.GetMessageCount()
		req.PageToken = page.GetNextPageToken()
		if ctx.Err() != nil && req.GetPageToken() != "" {
			err = errors.New("interrupted; run the command again to continue")
		}
		if err != nil {
			return fmt.Errorf("%w; %s %s %s so far", err, plural(n, "message"), wasOrWere(n), pastTense)
		}
	}
	if s.json {
		return s.print(&queueboxv1.ResolveRefusedMessagesResponse{MessageCount: n})
	}
	return s.printLine("%s of queue %s %s %s", plural(n, "refused message"), escape(f.Queue), wasOrWere(n), pastTense)
}

// refusedCounts returns the number of refused messages by queue name, for one queue or for all.
func (s *session) refusedCounts(ctx context.Context, queue string) (map[string]int64, error) {
	page, err := call(ctx, s, s.admin.ListRefusedMessages, &queueboxv1.ListRefusedMessagesRequest{Queue: queue, PageSize: 1})
	return page.GetMessageCounts(), err
}
