package queuebox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// NewMessage is a message to enqueue.
type NewMessage struct {
	// Payload is the message body. The server limits its size, to 1 MiB by default.
	Payload []byte
	// ContentType is the payload's media type, at most 255 bytes.
	ContentType string
	// Attributes are application-defined headers, limited to 64 entries and 64 KiB in total.
	Attributes map[string]string
	// Metadata holds information about the enqueue call, such as a request ID. Unlike Attributes,
	// Metadata may differ between enqueues with the same IdempotencyKey. It is limited to 64
	// entries and 4 KiB, including any trace context.
	Metadata map[string]string
	// IdempotencyKey, if set, makes the enqueue safe to retry. While the queue retains a message
	// with this key, another enqueue with the same key and content returns that message's ID and
	// adds nothing. If the content differs, the enqueue fails with [ErrIdempotencyKeyReused]. The
	// key is limited to 255 bytes.
	IdempotencyKey string
	// OrderingKey, if set, marks messages that must be processed in order. A message is delivered
	// only after the previous message with the same ordering key has finished. At most 255 bytes.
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
	// MaxAttempts limits the number of delivery attempts. A delivery that ends with
	// [Handle.Release] does not count. Zero uses the queue's setting.
	MaxAttempts int32
	// ExpireTime, if set, is when the message expires by the database clock. After that time, the
	// message is dead-lettered with the reason EXPIRED instead of being delivered. A worker that is
	// already processing the message is not interrupted.
	ExpireTime time.Time
	// GroupKey, if set, makes the message a member of a group, such as a tenant. The queue's group
	// limits apply to each group separately, and groups take turns. At most 255 bytes.
	GroupKey string
	// BatchKey, if set, makes the message a member of a [Batch]. At most 255 bytes. The enqueue fails
	// with [ErrBatchClosed] once the batch has released a callback or was cancelled.
	BatchKey string
	// BatchQueue is the home queue of BatchKey, which is the queue of its callback. The default is
	// the message's own queue.
	BatchQueue string
	// AfterBatch, if set, makes the message a callback: it waits until that batch of its queue has
	// no unfinished member. Enqueue it after the members or with the last of them; without a member,
	// the enqueue fails with [ErrBatchNotFound]. It cannot be combined with OrderingKey, ExpireTime
	// or membership of the same batch.
	AfterBatch string
	// RequireSuccess makes dead and cancelled members of AfterBatch hold the callback too. See
	// [Client.AcceptBatchFailures].
	RequireSuccess bool
	// LeaveGroup keeps a follow-up out of the completed message's group. It excludes GroupKey.
	LeaveGroup bool
	// LeaveBatch keeps a follow-up out of the completed message's batch. It excludes BatchKey.
	LeaveBatch bool
	// ReplacePending supersedes the older messages that have the same OrderingKey, which is required,
	// unless they are running. Together with Delay, this debounces the key.
	ReplacePending bool
	// MaxDelay limits how long ReplacePending may postpone the work, measured from the first
	// replaced message. Zero means no limit. Otherwise it must be at least Delay.
	MaxDelay time.Duration

	groupInherited, batchInherited bool
}

// Inherited reports whether m is a follow-up that has inherited its
// group or its batch. A [Tx] must store both values.
func (m *NewMessage) Inherited() (group, batch bool) { return m.groupInherited, m.batchInherited }

// Enqueued is the result of enqueuing one message.
type Enqueued struct {
	// MessageID identifies the new message, or the existing one if Duplicate is true.
	MessageID string
	// Duplicate reports that the idempotency key already existed, so nothing was inserted.
	Duplicate bool
}

// Target returns the value that identifies the message in calls to Wait and Cancel.
func (e Enqueued) Target() Target { return Target{MessageID: e.MessageID} }

// Enqueue adds a message to a queue. When it returns without error, the message is durable.
//
// By default the call takes at most 10 seconds, including retries; see [WithRequestTimeout]. If the
// server is unreachable, the error matches ErrUnavailable, and Error.MaybeApplied reports whether
// the message may have been enqueued. A message without an IdempotencyKey gets a generated one, so
// that a retry cannot store it twice; see [WithoutGeneratedKeys].
//
// If the caller exceeds its rate limit, Enqueue retries until the timeout, with or without an
// IdempotencyKey. It then returns an error that matches ErrPrincipalLimit.
func (c *Client) Enqueue(ctx context.Context, queue string, m NewMessage) (Enqueued, error) {
	req := m.request(queue)
	if v := checkEnqueue(req); v != nil {
		return Enqueued{}, v.err("enqueue")
	}
	ctx, end := c.traceEnqueue(ctx, queue, req)
	resp, err := produce(ctx, c, "enqueue", retryIfSafe(c.ensureKey(req)), c.producer.Enqueue, req)
	end(err)
	if err != nil {
		return Enqueued{}, err
	}
	return enqueuedOf(resp, &m)
}

// ensureKey generates an idempotency key if req needs one, and reports whether req has a key.
func (c *Client) ensureKey(req *queueboxv1.EnqueueRequest) bool {
	if req.GetIdempotencyKey() == "" && !c.keysDisabled {
		req.IdempotencyKey = newKey("auto")
	}
	return req.GetIdempotencyKey() != ""
}

func enqueuedOf(resp *queueboxv1.EnqueueResponse, m *NewMessage) (Enqueued, error) {
	if resp.GetMessageId() == "" {
		return Enqueued{}, errors.New("queuebox: enqueue: the response has no message ID; check the server address")
	}
	return Enqueued{MessageID: resp.GetMessageId(), Duplicate: resp.GetDuplicate() && m.IdempotencyKey != ""}, nil
}

// EnqueueBatch atomically adds up to 1000 messages to a queue and returns the results in input
// order. It retries like Enqueue. It does not make them a [Batch]; see [Client.StartBatch].
func (c *Client) EnqueueBatch(ctx context.Context, queue string, ms []NewMessage) ([]Enqueued, error) {
	if len(ms) == 0 {
		return nil, nil
	}

	requests := make([]*queueboxv1.EnqueueRequest, len(ms))
	idempotent := true
	for i, m := range ms {
		requests[i] = m.request(queue)
		idempotent = c.ensureKey(requests[i]) && idempotent
	}
	if v := checkEnqueues("requests", requests); v != nil {
		return nil, v.err("batch enqueue")
	}

	responses, err := c.sendEnqueues(ctx, "batch enqueue", queue, retryIfSafe(idempotent), requests)
	if err != nil {
		return nil, err
	}

	out := make([]Enqueued, len(ms))
	for i, r := range responses {
		if out[i], err = enqueuedOf(r, &ms[i]); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// sendEnqueues sends one BatchEnqueue RPC, and returns one response per request.
func (c *Client) sendEnqueues(ctx context.Context, op, queue string, mayRetry retryRule, requests []*queueboxv1.EnqueueRequest,
) ([]*queueboxv1.EnqueueResponse, error) {
	ctx, end := c.traceEnqueue(ctx, queue, requests...)
	resp, err := produce(ctx, c, op, mayRetry, c.producer.BatchEnqueue, &queueboxv1.BatchEnqueueRequest{Requests: requests})
	end(err)
	if err != nil {
		return nil, err
	}
	if n := len(resp.GetResponses()); n != len(requests) {
		return nil, fmt.Errorf("queuebox: %s: server returned %d results for %d messages", op, n, len(requests))
	}
	return resp.GetResponses(), nil
}

// Validate checks m and the queue name without contacting the server. If it finds an invalid value,
// such as invalid UTF-8 or a negative delay, it returns an error that matches ErrInvalidArgument.
// The enqueue functions make the same checks. The server may still reject a message that passes.
func (m *NewMessage) Validate(queue string) error {
	if v := checkEnqueue(m.request(queue)); v != nil {
		return v.err("enqueue")
	}
	return nil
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
		GroupKey:       m.GroupKey,
		BatchKey:       m.BatchKey,
		BatchQueue:     m.BatchQueue,
		AfterBatch:     m.AfterBatch,
		RequireSuccess: m.RequireSuccess,
		LeaveGroup:     m.LeaveGroup,
		LeaveBatch:     m.LeaveBatch,
		ReplacePending: m.ReplacePending,
		MaxDelayMs:     milliseconds(m.MaxDelay),
	}
	if !m.AvailableTime.IsZero() {
		req.AvailableTime = timestamppb.New(m.AvailableTime)
	}
	if !m.ExpireTime.IsZero() {
		req.ExpireTime = timestamppb.New(m.ExpireTime)
	}
	return req
}
