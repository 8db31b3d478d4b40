package ops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type enqueueCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	PayloadFlags
	IdempotencyKey string            `placeholder:"KEY" help:"Deduplication key that makes the command safe to retry."`
	ContentType    string            `placeholder:"TYPE" help:"Media type of the payload."`
	Attribute      map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Message attribute. Repeatable."`
	Metadata       map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Metadata entry, such as traceparent. Deduplication ignores it. Repeatable."`
	OrderingKey    string            `placeholder:"KEY" help:"Messages with the same key are delivered one at a time, in order."`
	GroupKey       string            `placeholder:"GROUP" help:"Group that the message belongs to, such as a tenant. If the queue has group limits, they apply to each group, and the groups take turns at delivery."`
	BatchKey       string            `condition:"" placeholder:"BATCH" help:"Make the message a member of this batch."`
	BatchQueue     string            `condition:"" placeholder:"QUEUE" predictor:"queue" help:"Queue that the batch of --batch-key belongs to, which is the queue of its callback (the message enqueued with --after-batch). Defaults to the message's queue."`
	AfterBatch     string            `condition:"" placeholder:"BATCH" help:"Deliver the message once this batch has no unfinished member."`
	RequireSuccess bool              `help:"With --after-batch, do not deliver the message while the batch has a dead or cancelled member."`
	ReplacePending bool              `help:"Cancel the older pending messages that have the same --ordering-key, so that this message replaces them. It also replaces dead ones that were enqueued with this flag. A running message is not interrupted."`
	MaxDelay       time.Duration     `placeholder:"DURATION" help:"With --replace-pending, limit how long repeated replacements can postpone delivery. The message is ready at most this long after the first of the replaced messages was enqueued."`
	Priority       int32             `placeholder:"N" help:"Priority. Larger values are delivered first."`
	Delay          time.Duration     `xor:"when" placeholder:"DURATION" help:"Delay before the message can be claimed."`
	At             *timeFlag         `xor:"when" placeholder:"TIME" help:"Earliest delivery time, such as 2026-11-30T07:00:00Z."`
	Expire         *timeFlag         `placeholder:"TIME" help:"Stop delivering the message after this timestamp or duration, such as 2h."`
	MaxAttempts    int32             `placeholder:"N" help:"Maximum delivery attempts. 0 uses the queue's setting."`
	connection
}

// Run enqueues one message.
func (c *enqueueCmd) Run(e *Env) error {
	delay, err := milliseconds("delay", c.Delay)
	if err != nil {
		return err
	}
	maxDelay, err := milliseconds("max-delay", c.MaxDelay)
	if err != nil {
		return err
	}
	payload, err := c.Read(e)
	if err != nil {
		return err
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		var now time.Time
		if c.At.relative() || c.Expire.relative() {
			if now, err = s.databaseTime(ctx); err != nil {
				return err
			}
		}

		resp, err := call(ctx, s, s.producer.Enqueue, &queueboxv1.EnqueueRequest{
			Queue: c.Queue, Payload: payload, ContentType: c.ContentType, Attributes: c.Attribute, Metadata: c.Metadata, IdempotencyKey: c.IdempotencyKey,
			OrderingKey: c.OrderingKey, Priority: c.Priority, DelayMs: delay, AvailableTime: c.At.ahead(now), ExpireTime: c.Expire.ahead(now),
			MaxAttempts: c.MaxAttempts, GroupKey: c.GroupKey, BatchKey: c.BatchKey, BatchQueue: c.BatchQueue, AfterBatch: c.AfterBatch,
			RequireSuccess: c.RequireSuccess, ReplacePending: c.ReplacePending, MaxDelayMs: maxDelay,
		})
		if err != nil {
			return queueError(c.Queue, err)
		}

		if s.json {
			return s.print(resp)
		}
		if resp.GetDuplicate() {
			return s.printLine("%s already exists and is %s", resp.GetMessageId(), stateName(resp.GetState()))
		}
		return s.printLine("%s", resp.GetMessageId())
	})
}

// maxBody limits how many payload bytes the command reads into memory. It is slightly above 32 MiB,
// the largest payload that a server can be configured to accept. A payload just over that size is
// still sent, so that the user sees the server's error, which states the configured limit.
const maxBody = 34 << 20

// PayloadFlags selects where a command reads a payload from.
type PayloadFlags struct {
	Payload     *string `xor:"body" placeholder:"TEXT" help:"Message payload. By default it is read from standard input."`
	PayloadFile string  `xor:"body" placeholder:"PATH" predictor:"file" help:"Read the payload from a file, or from standard input if PATH is -."`
}

// Read returns the payload.
func (c *PayloadFlags) Read(e *Env) ([]byte, error) {
	switch {
	case c.Payload != nil:
		return []byte(*c.Payload), nil
	case c.PayloadFile == "-" || (c.PayloadFile == "" && e.Piped):
		return readBody("standard input", e.Stdin)
	case c.PayloadFile == "":
		return nil, UsageError{errors.New("provide a payload with --payload or --payload-file, or pipe it in")}
	}
	file, err := os.Open(c.PayloadFile)
	if err != nil {
		return nil, UsageError{fmt.Errorf("--payload-file: %w", err)}
	}
	defer func() { _ = file.Close() }()
	return readBody(c.PayloadFile, file)
}

func readBody(name string, r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxBody+1))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if len(b) > maxBody {
		return nil, UsageError{fmt.Errorf("%s: payload is more than 32 MiB, the largest size that any server accepts; store it elsewhere and enqueue a reference", name)}
	}
	return b, nil
}
