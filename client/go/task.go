package queuebox

import (
	"context"
	"log/slog"

	"github.com/queuebox/queuebox/client/go/internal/decision"
)

// taskAttribute is the attribute that holds the name of a message's task.
const taskAttribute = "queuebox-task"

// AnyTask is a name for [NewTask]. Its handler receives every task that has no handler of its own.
// A message cannot be enqueued with this name.
const AnyTask = "*"

// NewTask returns a named kind of message on q, with its own payload type. It is used
// like a queue. The handlers of a queue's tasks share one concurrency limit. A handler on q itself
// receives only the messages without a task.
//
// If a worker has no handler for a message, it returns the message with an error that says so, and
// a worker with newer code can take it. For the first hour this uses no attempt. After that, the
// message is retried like any that failed.
func NewTask[T, Q any](q *Queue[Q], name string) *Queue[T] {
	return &Queue[T]{client: q.client, name: q.name, codec: q.codec, task: name, isTask: true, settings: q.settings}
}

// Task returns the name that was passed to [NewTask], or "" for a plain queue.
func (q *Queue[T]) Task() string { return q.task }

// Task returns the name of the message's task, or "" if it has none. See [NewTask].
func (m *Message) Task() string { return m.Attributes[taskAttribute] }

// warnUnhandled logs err, unless it has recently logged one for the queue.
func (c *Client) warnUnhandled(ctx context.Context, logger *slog.Logger, queue string, err *decision.UnhandledError) {
	if c.warnings.Allow("no handler in " + queue) {
		logger.WarnContext(ctx, "no handler for the task; releasing its messages", "task", err.Task)
	}
}
