package queuebox

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// maxProducerAttempts is the maximum number of times that the client sends an idempotent producer
// RPC. Unlike a worker, a producer usually has a caller waiting, so it must not retry forever.
const maxProducerAttempts = 5

// maxThrottleWait is how long sendThrottled keeps retrying.
const maxThrottleWait = 30 * time.Second

// NewMessage is a message to enqueue.
type NewMessage struct {
	// Payload is the message body. The server limits its size, to 1 MiB by default.
	Payload []byte
	// ContentType is the payload's media type, at most 255 bytes.
	ContentType string
	// Attributes are application-defined headers, limited to 64 entries and 64 KiB in total.
	Attributes map[string]string
	// Metadata describes how the message was sent, for example with a request ID. Unlike Attributes,
	// it may differ when an IdempotencyKey is reused (E14). It is limited to 64 entries and 4 KiB,
	// including any trace context. Packages pgxtx and sqltx do not support it.
	Metadata map[string]string
	// IdempotencyKey, if set, makes the enqueue safe to retry. While the queue retains a message
	// with this key, another enqueue with the same key returns that message's ID and adds nothing
	// (E1). The key is limited to 255 bytes.
	IdempotencyKey string
	// OrderingKey, if set, groups messages that must be processed in order. A message is delivered
	// only after the previous message with the same ordering key has finished (O1, O5). At most 255
	// bytes.
	OrderingKey string
	// Priority determines which claimable message is delivered next. Messages with larger values
	// are delivered first.
	Priority int32
	// Delay postpones delivery. It is rounded up to milliseconds and measured by the database
	// clock.
	Delay time.Duration
	// AvailableTime postpones delivery until the given database time. A time in the past means now.
	// It cannot be combined with Delay.
	AvailableTime time.Time
	// MaxAttempts limits the number of deliveries. Zero uses the queue's setting.
	MaxAttempts int32
	// ExpireTime, if set, is the database time after which the message is dead-lettered (EXPIRED)
	// instead of delivered. It does not interrupt an active claim.
	ExpireTime time.Time
}

// Enqueued is the result of enqueuing one message.
type Enqueued struct {
	// MessageID identifies the new message, or the existing one if Duplicate is true.
	MessageID string
	// Duplicate reports that the idempotency key already existed, so nothing was inserted.
	Duplicate bool
}

// Enqueue adds a message to a queue. When it returns without error, the message is durable (E10).
//
// If the server is unavailable, a message with an IdempotencyKey is sent up to five times, and a
// message without one is sent once. Each request times out after 30 seconds. After an error that
// matches ErrUnavailable, context.DeadlineExceeded or context.Canceled, the message may or may not
// have been enqueued.
//
// If the caller exceeds its rate limit, Enqueue retries any message for up to 30 seconds. It then
// returns an error that matches ErrPrincipalLimit.
func (c *Client) Enqueue(ctx context.Context, queue string, m NewMessage) (Enqueued, error) {
	req := m.request(queue)
	ctx, end := c.traceEnqueue(ctx, queue, req)
	var resp *queueboxv1.EnqueueResponse
	err := c.produce(ctx, "enqueue", m.IdempotencyKey != "", func(ctx context.Context) (err error) {
		resp, err = c.producer.Enqueue(ctx, req)
		return err
	})
	end(err)
	if err != nil {
		return Enqueued{}, err
	}
	return Enqueued{MessageID: resp.GetMessageId(), Duplicate: resp.GetDuplicate()}, nil
}

// EnqueueBatch atomically adds up to 1000 messages to a queue (E9) and returns the results in input
// order. It retries like Enqueue, but only if every message has an IdempotencyKey.
func (c *Client) EnqueueBatch(ctx context.Context, queue string, ms []NewMessage) ([]Enqueued, error) {
	if len(ms) == 0 {
		return nil, nil
	}
	req := &queueboxv1.BatchEnqueueRequest{Requests: make([]*queueboxv1.EnqueueRequest, len(ms))}
	idempotent := true
	for i, m := range ms {
		req.Requests[i] = m.request(queue)
		idempotent = idempotent && m.IdempotencyKey != ""
	}
	ctx, end := c.traceEnqueue(ctx, queue, req.GetRequests()...)
	var resp *queueboxv1.BatchEnqueueResponse
	err := c.produce(ctx, "batch enqueue", idempotent, func(ctx context.Context) (err error) {
		resp, err = c.producer.BatchEnqueue(ctx, req)
		return err
	})
	end(err)
	if err != nil {
		return nil, err
	}
	if len(resp.GetResponses()) != len(ms) {
		return nil, fmt.Errorf("queuebox: batch enqueue: server returned %d results for %d messages", len(resp.GetResponses()), len(ms))
	}
	out := make([]Enqueued, len(ms))
	for i, r := range resp.GetResponses() {
		out[i] = Enqueued{MessageID: r.GetMessageId(), Duplicate: r.GetDuplicate()}
	}
	return out, nil
}

// produce sends a producer RPC. It retries transient failures only if the RPC is idempotent.
func (c *Client) produce(ctx context.Context, op string, idempotent bool, send func(context.Context) error) error {
	pause := retryBackoff{base: 50 * time.Millisecond, limit: time.Second}
	for try := 1; ; try++ {
		err := c.sendThrottled(ctx, send)
		if err == nil {
			return nil
		}
		e := fromRPC(op, err)
		if !idempotent || try == maxProducerAttempts || ctx.Err() != nil || !e.transient() {
			return c.orClosed(e)
		}
		c.logger.WarnContext(ctx, "request failed; retrying", "call", op, "try", try, "error", e)
		if c.sleep(ctx, pause.next(e.RetryDelay)) != nil {
			return c.orClosed(e)
		}
	}
}

// sendThrottled calls send, and retries while the server responds with PRINCIPAL_LIMIT. Such a
// request changed nothing, so it need not be idempotent.
func (c *Client) sendThrottled(ctx context.Context, send func(context.Context) error) error {
	pause, began := retryBackoff{base: 10 * time.Millisecond, limit: time.Second}, now()
	for {
		err := send(ctx)
		if err == nil {
			return nil
		}
		e := fromRPC("", err)
		delay := pause.next(e.RetryDelay)
		if e.Reason != ReasonPrincipalLimit || now().Sub(began)+delay > maxThrottleWait || c.sleep(ctx, delay) != nil {
			return err
		}
	}
}

func (m *NewMessage) request(queue string) *queueboxv1.EnqueueRequest {
	req := &queueboxv1.EnqueueRequest{
		Queue:          queue,
		Payload:        m.Payload,
		ContentType:    m.ContentType,
		Attributes:     m.Attributes,
		Metadata:       m.Metadata,
		IdempotencyKey: m.IdempotencyKey,
		OrderingKey:    m.OrderingKey,
		Priority:       m.Priority,
		DelayMs:        milliseconds(m.Delay),
		MaxAttempts:    m.MaxAttempts,
	}
	if !m.AvailableTime.IsZero() {
		req.AvailableTime = timestamppb.New(m.AvailableTime)
	}
	if !m.ExpireTime.IsZero() {
		req.ExpireTime = timestamppb.New(m.ExpireTime)
	}
	return req
}
