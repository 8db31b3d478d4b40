package queuebox

import (
	"context"
	"errors"
	"fmt"
	"reflect"
)

// ResultQueue is a [Queue] whose handler returns a result of type R, for which producers can wait.
type ResultQueue[T, R any] struct{ *Queue[T] }

// NewResultQueue is like [NewQueue] for a queue with results.
func NewResultQueue[T, R any](c *Client, name string) *ResultQueue[T, R] {
	return &ResultQueue[T, R]{NewQueue[T](c, name)}
}

// NewResultTask is like [NewTask] for a task with results.
func NewResultTask[T, R, Q any](q *Queue[Q], name string) *ResultQueue[T, R] {
	return &ResultQueue[T, R]{NewTask[T](q, name)}
}

// WithCodec is like [Queue.WithCodec]. The codec also encodes results.
func (q *ResultQueue[T, R]) WithCodec(codec Codec) *ResultQueue[T, R] {
	return &ResultQueue[T, R]{q.Queue.WithCodec(codec)}
}

// WithSettings is like [Queue.WithSettings].
func (q *ResultQueue[T, R]) WithSettings(s QueueSettings) *ResultQueue[T, R] {
	return &ResultQueue[T, R]{q.Queue.WithSettings(s)}
}

// ResultHandler is a [JobHandler] whose result is stored with the completed message. Nothing is
// stored for nil or struct{}. If the result cannot be encoded or is too large, the worker logs a
// warning and completes the message without it; see [ErrResultDropped].
type ResultHandler[T, R any] func(ctx context.Context, job *Job[T]) (R, error)

// Handle is like [Queue.Handle] for a handler that returns a result.
func (q *ResultQueue[T, R]) Handle(w *Worker, handler ResultHandler[T, R], opts ...HandlerOption) {
	if handler == nil {
		q.Queue.Handle(w, nil) // Run reports it
		return
	}
	q.Queue.Handle(w, func(ctx context.Context, job *Job[T]) error {
		h := job.Handle
		result, err := handler(ctx, job)
		if err != nil {
			return err
		}
		if err := q.SetResult(h, result); errors.Is(err, ErrInvalidArgument) {
			h.dropResult(err)
		}
		return nil // any other error means that the claim has ended or is already being settled
	}, opts...)
}

// SetResult sets the result to store when h is completed. A handler normally returns its result
// instead. However, a handler that uses pgxtx.Complete, sqltx.Complete or mongotx.Complete must
// call SetResult first, because those functions complete the message before the handler returns.
//
// SetResult returns an error if the result cannot be encoded, the claim has ended or a settlement
// has begun.
func (q *ResultQueue[T, R]) SetResult(h *Handle, result R) error {
	if isNoResult(result) {
		return h.SetResult(nil)
	}
	encoded, err := q.encodeResult(result)
	if err != nil {
		return invalid("result", "cannot be encoded: %v", err).err("complete")
	}
	return h.SetResult(encoded)
}

// encodeResult turns a panic into an error, because a retry would repeat work that has succeeded.
func (q *ResultQueue[T, R]) encodeResult(result R) (encoded []byte, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = &panicError{panicText(v)}
		}
	}()
	return q.codec.Marshal(result)
}

func isNoResult(v any) bool {
	switch value := reflect.ValueOf(v); value.Kind() {
	case reflect.Pointer, reflect.Map, reflect.Slice:
		return value.IsNil()
	default:
		return v == nil || v == struct{}{}
	}
}

// Call enqueues data and waits for the result, like Enqueue followed by Wait. If ctx ends during the
// wait, the message stays in the queue.
func (q *ResultQueue[T, R]) Call(ctx context.Context, data T, opts ...EnqueueOption) (result R, err error) {
	sent, err := q.Enqueue(ctx, data, opts...)
	if err != nil {
		return result, err
	}
	return q.Wait(ctx, sent.Target())
}

// Wait is like [Queue.Wait], and returns the result, or the zero R if the handler stored none. If the
// worker could not store the result, the error matches [ErrResultDropped].
func (q *ResultQueue[T, R]) Wait(ctx context.Context, target Target) (result R, err error) {
	done, err := q.wait(ctx, target)
	if err != nil {
		return result, err
	}
	if done.ReasonCode == ReasonCodeResultDropped {
		return result, fmt.Errorf("%w: message %s: %s", ErrResultDropped, done.MessageID, done.LastError)
	}
	return q.decodeResult("wait", done.MessageID, done.Result)
}

// ResultState is the result of [ResultQueue.State].
type ResultState[R any] struct {
	MessageSnapshot

	// Result is the result of a completed message.
	Result R
}

// State is like [Queue.State], and includes the result.
func (q *ResultQueue[T, R]) State(ctx context.Context, target Target) (ResultState[R], error) {
	state, encoded, err := q.state(ctx, target)
	if err != nil {
		return ResultState[R]{}, err
	}
	result, err := q.decodeResult("state", state.MessageID, encoded)
	return ResultState[R]{MessageSnapshot: state, Result: result}, err
}

func (q *ResultQueue[T, R]) decodeResult(op, id string, encoded []byte) (result R, err error) {
	if len(encoded) > 0 {
		if err := q.codec.Unmarshal(encoded, &result); err != nil {
			return result, fmt.Errorf("queuebox: %s: decode the result of message %s: %w", op, id, err)
		}
	}
	return result, nil
}
