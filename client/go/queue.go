package queuebox

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Queue is a queue whose messages have payloads of type T. If its handler returns a result, use a
// [ResultQueue]. A Queue is safe for concurrent use.
type Queue[T any] struct {
	client   *Client
	name     string
	codec    Codec
	task     string
	isTask   bool // true even if the name of the task was left empty
	settings *QueueSettings
}

// NewQueue returns a typed queue that uses [JSONCodec]. It does not contact the server. By default,
// the server creates the queue on the first enqueue.
func NewQueue[T any](c *Client, name string) *Queue[T] {
	return &Queue[T]{client: c, name: name, codec: JSONCodec{}}
}

// WithCodec returns a copy of q that encodes payloads with codec, which must not be nil.
func (q *Queue[T]) WithCodec(codec Codec) *Queue[T] {
	c := *q
	c.codec = codec
	return &c
}

// Name returns the queue's name.
func (q *Queue[T]) Name() string { return q.name }

// Codec returns the queue's codec.
func (q *Queue[T]) Codec() Codec { return q.codec }

// Enqueue encodes data and adds it to the queue. See [Client.Enqueue] for retries and errors.
func (q *Queue[T]) Enqueue(ctx context.Context, data T, opts ...EnqueueOption) (Enqueued, error) {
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
func (q *Queue[T]) EnqueueBatch(ctx context.Context, items []Item[T]) ([]Enqueued, error) {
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
func (q *Queue[T]) Encode(data T, opts ...EnqueueOption) (NewMessage, error) {
	m, v := q.encode(data, opts)
	if v != nil {
		return m, v.err("enqueue")
	}
	return m, nil
}

func (q *Queue[T]) encode(data T, opts []EnqueueOption) (NewMessage, *violation) {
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

// Wait blocks until a message is completed. If it is dead-lettered or cancelled instead, Wait returns
// a [*NotCompletedError]. See [Client.Wait] for other errors.
func (q *Queue[T]) Wait(ctx context.Context, target Target) error {
	_, err := q.wait(ctx, target)
	return err
}

func (q *Queue[T]) wait(ctx context.Context, target Target) (Finished, error) {
	done, err := q.client.Wait(ctx, q.name, target)
	if err == nil && done.State != StateCompleted {
		err = &NotCompletedError{done}
	}
	return done, err
}

// MessageSnapshot is the result of [Queue.State].
type MessageSnapshot struct {
	MessageID string
	State     State
	// Finished reports that the message is completed, dead or cancelled.
	Finished bool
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
func (q *Queue[T]) State(ctx context.Context, target Target) (MessageSnapshot, error) {
	state, _, err := q.state(ctx, target)
	return state, err
}

func (q *Queue[T]) state(ctx context.Context, target Target) (_ MessageSnapshot, result []byte, _ error) {
	if v := checkTarget(q.name, target); v != nil {
		return MessageSnapshot{}, nil, v.err("state")
	}

	resp, err := produce(ctx, q.client, "state", retryAlways, q.client.producer.WaitMessage,
		&queueboxv1.WaitMessageRequest{Queue: q.name, MessageId: target.MessageID, IdempotencyKey: target.IdempotencyKey})
	if err != nil {
		return MessageSnapshot{}, nil, err
	}

	f := finishedOf(resp)
	return MessageSnapshot{
		MessageID:  f.MessageID,
		State:      f.State,
		Finished:   resp.GetFinished(),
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
	}, f.Result, nil
}

// Cancel cancels a message and returns its resulting state. See [Client.Cancel].
func (q *Queue[T]) Cancel(ctx context.Context, target Target) (State, error) {
	return q.client.Cancel(ctx, q.name, target)
}

// NotCompletedError is returned by [Queue.Wait] and [ResultQueue.Call] if the message was dead-lettered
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
