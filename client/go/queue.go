package queuebox

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Queue is a queue whose messages have payloads of type T and results of type R. If the handler has
// no result, use any for R and return nil. A Queue is safe for concurrent use.
type Queue[T, R any] struct {
	client   *Client
	name     string
	codec    Codec
	task     string
	settings *QueueSettings
}

// NewQueue returns a typed queue that uses [JSONCodec]. It does not contact the server. By default,
// the server creates the queue on the first enqueue.
func NewQueue[T, R any](c *Client, name string) *Queue[T, R] {
	return &Queue[T, R]{client: c, name: name, codec: JSONCodec{}}
}

// WithCodec returns a copy of q that encodes payloads and results with codec, which must not be nil.
func (q *Queue[T, R]) WithCodec(codec Codec) *Queue[T, R] {
	c := *q
	c.codec = codec
	return &c
}

// Name returns the queue's name.
func (q *Queue[T, R]) Name() string { return q.name }

// Codec returns the queue's codec.
func (q *Queue[T, R]) Codec() Codec { return q.codec }

// Enqueue encodes data and adds it to the queue. See [Client.Enqueue] for retries and errors.
func (q *Queue[T, R]) Enqueue(ctx context.Context, data T, opts ...EnqueueOption) (Enqueued, error) {
	m, err := q.Encode(data, opts...)
	if err != nil {
		return Enqueued{}, err
	}
	q.client.declareInBackground(q.name, q.settings)
	return q.client.Enqueue(ctx, q.name, m)
}

// Item is one message for [Queue.EnqueueBatch].
type Item[T any] struct {
	Data    T
	Options []EnqueueOption
}

// EnqueueBatch atomically adds up to 1000 messages and returns one [Enqueued] per item, in input
// order. See [Client.EnqueueBatch] for retries.
func (q *Queue[T, R]) EnqueueBatch(ctx context.Context, items []Item[T]) ([]Enqueued, error) {
	ms := make([]NewMessage, len(items))
	for i, item := range items {
		var v *violation
		if ms[i], v = q.encode(item.Data, item.Options); v != nil {
			return nil, v.in("requests", i).err("batch enqueue")
		}
	}
	q.client.declareInBackground(q.name, q.settings)
	return q.client.EnqueueBatch(ctx, q.name, ms)
}

// Encode returns the message that Enqueue would send. If the codec fails, the error matches
// ErrInvalidArgument.
func (q *Queue[T, R]) Encode(data T, opts ...EnqueueOption) (NewMessage, error) {
	m, v := q.encode(data, opts)
	if v != nil {
		return m, v.err("enqueue")
	}
	return m, nil
}

func (q *Queue[T, R]) encode(data T, opts []EnqueueOption) (NewMessage, *violation) {
	payload, err := q.codec.Marshal(data)
	if err != nil {
		return NewMessage{}, invalid("payload", "cannot be encoded: %v", err)
	}
	m := NewMessage{Payload: payload, ContentType: q.codec.ContentType()}
	for _, o := range opts {
		o(&m)
	}
	if q.task != "" {
		attributes := make(map[string]string, len(m.Attributes)+1)
		maps.Copy(attributes, m.Attributes)
		attributes[taskAttribute] = q.task
		m.Attributes = attributes
	}
	if m.Attributes[taskAttribute] == AnyTask {
		return NewMessage{}, invalid("task", "is %q, which only registers a handler; enqueue a named task", AnyTask)
	}
	return m, nil
}

// Call enqueues data and waits for the result, like Enqueue followed by Wait. If ctx ends during the
// wait, the message stays in the queue.
func (q *Queue[T, R]) Call(ctx context.Context, data T, opts ...EnqueueOption) (result R, err error) {
	sent, err := q.Enqueue(ctx, data, opts...)
	if err != nil {
		return result, err
	}
	return q.Wait(ctx, sent.Target())
}

// Wait blocks until a message is completed, dead-lettered or cancelled. For a completed message, it
// returns the result, or the zero R if the handler stored none. For a dead-lettered or cancelled
// message, it returns a [*NotCompletedError]. If the worker could not store the result, the error
// matches [ErrResultDropped]. See [Client.Wait] for other errors.
func (q *Queue[T, R]) Wait(ctx context.Context, target Target) (result R, err error) {
	done, err := q.client.Wait(ctx, q.name, target)
	switch {
	case err != nil:
		return result, err
	case done.State != StateCompleted:
		return result, &NotCompletedError{done}
	case done.ReasonCode == ReasonCodeResultDropped:
		return result, fmt.Errorf("%w: message %s: %s", ErrResultDropped, done.MessageID, done.LastError)
	}
	return q.decodeResult("wait", &done)
}

func (q *Queue[T, R]) decodeResult(op string, done *Finished) (result R, err error) {
	if len(done.Result) > 0 {
		if err := q.codec.Unmarshal(done.Result, &result); err != nil {
			return result, fmt.Errorf("queuebox: %s: decode the result of message %s: %w", op, done.MessageID, err)
		}
	}
	return result, nil
}

// MessageState is the result of [Queue.State].
type MessageState[R any] struct {
	MessageID string
	State     State
	// Finished reports that the message is completed, dead or cancelled.
	Finished bool
	// Result is the result of a completed message.
	Result R
	// DeadReason, ReasonCode and LastError are as in [Finished]. An unfinished message has the error
	// of its latest failed attempt.
	DeadReason, ReasonCode, LastError string
	// Refused is as in [Finished].
	Refused bool
	// Attempt is the number of attempts so far, including one that is running.
	Attempt int32
	// CreateTime, ClaimTime and FinishTime are when the message was enqueued, most recently claimed
	// and finished. Each is zero until then.
	CreateTime, ClaimTime, FinishTime time.Time
	// Progress is the latest text from [Job.ReportProgress] or [Job.SaveCheckpoint].
	Progress string
	// ReplacedBy is the ID of the message whose enqueue cancelled this one with ReplacePending.
	ReplacedBy string
}

// State returns a message's current state without waiting. The error matches ErrMessageNotFound if
// the message does not exist.
func (q *Queue[T, R]) State(ctx context.Context, target Target) (MessageState[R], error) {
	if v := checkTarget(q.name, target); v != nil {
		return MessageState[R]{}, v.err("state")
	}
	resp, err := produce(ctx, q.client, "state", retryAlways, q.client.producer.WaitMessage,
		&queueboxv1.WaitMessageRequest{Queue: q.name, MessageId: target.MessageID, IdempotencyKey: target.IdempotencyKey})
	if err != nil {
		return MessageState[R]{}, err
	}
	f := finishedOf(resp)
	result, err := q.decodeResult("state", &f)
	return MessageState[R]{
		MessageID:  f.MessageID,
		State:      f.State,
		Finished:   resp.GetFinished(),
		Result:     result,
		DeadReason: f.DeadReason,
		ReasonCode: f.ReasonCode,
		LastError:  f.LastError,
		Refused:    f.Refused,
		Attempt:    resp.GetAttempt(),
		CreateTime: timeOf(resp.GetCreateTime()),
		ClaimTime:  timeOf(resp.GetClaimTime()),
		FinishTime: timeOf(resp.GetFinishTime()),
		Progress:   resp.GetProgress(),
		ReplacedBy: f.ReplacedBy,
	}, err
}

// Cancel cancels a message and returns its resulting state. See [Client.Cancel].
func (q *Queue[T, R]) Cancel(ctx context.Context, target Target) (State, error) {
	return q.client.Cancel(ctx, q.name, target)
}

// NotCompletedError is returned by [Queue.Wait] and [Queue.Call] if the message was dead-lettered
// or cancelled.
type NotCompletedError struct{ Finished }

// Error returns the message's state and the reason for it, if known.
func (e *NotCompletedError) Error() string {
	parts := []string{fmt.Sprintf("queuebox: message %s is %s", e.MessageID, e.State)}
	if e.Refused {
		parts[0] = "queuebox: the message was committed but not accepted"
	}
	for _, detail := range []string{e.DeadReason, e.ReasonCode, e.LastError} {
		if detail != "" {
			parts = append(parts, detail)
		}
	}
	if e.ReplacedBy != "" {
		parts = append(parts, "replaced by message "+e.ReplacedBy)
	}
	return strings.Join(parts, ": ")
}
