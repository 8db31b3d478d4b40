package queuebox

import (
	"context"

	"github.com/queuebox/queuebox/client/go/internal/decision"
)

// ReasonCodeDecodeError is the reason code of a message that failed because its payload could not
// be decoded.
const ReasonCodeDecodeError = decision.CodeDecodeError

// ReasonCodeInvalidFollowUp is the reason code of a message that was dead-lettered because its
// handler succeeded with a follow-up that can never be stored.
const ReasonCodeInvalidFollowUp = "invalid_follow_up"

// ReasonCodeResultDropped is the reason code of a message that was completed without its handler's
// result, because that could not be stored.
const ReasonCodeResultDropped = "result_dropped"

// Job is one delivery of a message, to a [JobHandler] or from [Queue.Claim].
type Job[T any] struct {
	*Message

	// Data is the decoded payload.
	Data T
	// Handle is the claim on the message. Pass it to [Queue.FollowUp], or to package pgxtx, sqltx
	// or mongotx.
	Handle *Handle
}

// JobHandler processes one job. Returning nil completes the message. Errors, panics and ctx are
// treated as for a [Handler].
//
// If the payload cannot be decoded, the worker retries the message with
// [ReasonCodeDecodeError] and does not call the handler. If a follow-up can never be stored, the
// worker dead-letters the message with [ReasonCodeInvalidFollowUp].
type JobHandler[T any] func(ctx context.Context, job *Job[T]) error

// Handle registers the queue's handler with w. It must be called before [Worker.Run]. If the
// handler is nil or an option is invalid, Run returns an error. So it does if the queue's tasks
// disagree about its concurrency, prefetch, lease or settings.
func (q *Queue[T]) Handle(w *Worker, handler JobHandler[T], opts ...HandlerOption) {
	s := subscription{queue: q.name, task: q.task, settings: q.settings}
	for _, o := range opts {
		o(&s.options)
	}
	if handler != nil {
		s.handler = q.decoding(handler)
	}
	w.subscriptions = append(w.subscriptions, s)
}

// decoding returns a Handler that decodes the payload and calls handler.
func (q *Queue[T]) decoding(handler JobHandler[T]) Handler {
	return func(ctx context.Context, h *Handle) error {
		job, err := q.decode(h)
		if err != nil {
			return &decision.DecodeError{Err: err}
		}
		return handler(ctx, job)
	}
}

func (q *Queue[T]) decode(h *Handle) (*Job[T], error) {
	job := &Job[T]{Message: h.Message(), Handle: h}
	err := q.codec.Unmarshal(job.Payload, &job.Data)
	return job, err
}

// FollowUp adds a message that is enqueued to q atomically with the completion of h. If h is not
// completed, the new message is not enqueued. A claim can have up to 1000 follow-ups. A follow-up
// joins the group and the batch of h's message, unless it names others or has [WithLeaveGroup] or
// [WithLeaveBatch]. A debounced message inherits no batch.
//
// FollowUp returns an error if the message is invalid, the claim has ended or a settlement has
// begun. Inside the callback of pgxtx.Complete, sqltx.Complete or mongotx.Complete, use that
// package's Enqueue instead, which inherits nothing.
func (q *Queue[T]) FollowUp(h *Handle, data T, opts ...EnqueueOption) error {
	m, err := q.Encode(data, opts...)
	if err != nil {
		return err
	}
	if err := m.Validate(q.name); err != nil {
		return err
	}
	h.renewer.client.declareInBackground(q.name, q.settings)
	return h.addFollowUp(FollowUp{NewMessage: m, Queue: q.name})
}
