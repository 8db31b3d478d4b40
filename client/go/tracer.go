package queuebox

import (
	"context"
	"log/slog"
	"runtime/debug"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Tracer connects a Client to a distributed tracing library. Package otelqueuebox implements it for
// OpenTelemetry. A Tracer must be safe for concurrent use. If it panics, the client logs the panic
// and continues the operation.
//
// Each Start method starts a span. It returns a context that holds the span, and a function that
// the client calls once with the operation's result.
type Tracer interface {
	// StartEnqueue is called before the client enqueues messages. The count argument is the number
	// of messages.
	StartEnqueue(ctx context.Context, queue string, count int) (context.Context, func(error))
	// StartProcess is called before a Worker runs its handler. The handler receives the returned
	// context.
	StartProcess(ctx context.Context, m *Message) (context.Context, func(error))
	// StartSettle is called before a Handle sends a settlement. The operation is "complete",
	// "retry", "dead-letter" or "release".
	StartSettle(ctx context.Context, operation string, m *Message) (context.Context, func(error))
	// Inject receives the metadata of a message that is about to be enqueued, and returns the
	// metadata with the trace context of ctx added. It must not modify the map that it receives,
	// which may be nil.
	Inject(ctx context.Context, metadata map[string]string) map[string]string
}

// WithTracer traces enqueues, handlers and settlements with t. By default nothing is traced.
func WithTracer(t Tracer) Option {
	return func(s *settings) { s.tracer = t }
}

// Tracer returns the tracer set by [WithTracer]. It returns nil if there is none, or if c is nil.
func (c *Client) Tracer() Tracer {
	if c == nil {
		return nil
	}
	return c.tracer
}

// traceEnqueue starts an enqueue span and stores its trace context in the requests.
func (c *Client) traceEnqueue(ctx context.Context, queue string, requests ...*queueboxv1.EnqueueRequest) (context.Context, func(error)) {
	if c.tracer == nil {
		return ctx, func(error) {}
	}
	ctx, end := c.tracer.StartEnqueue(ctx, queue, len(requests))
	c.injectTrace(ctx, requests)
	return ctx, end
}

func (c *Client) injectTrace(ctx context.Context, requests []*queueboxv1.EnqueueRequest) {
	for _, r := range requests {
		r.Metadata = c.tracer.Inject(ctx, r.GetMetadata())
	}
}

// safeTracer keeps a Tracer's panic from ending the process or changing a message's outcome.
type safeTracer struct {
	tracer Tracer
	logger *slog.Logger
}

func (t safeTracer) StartEnqueue(ctx context.Context, queue string, count int) (context.Context, func(error)) {
	return t.start(ctx, func() (context.Context, func(error)) { return t.tracer.StartEnqueue(ctx, queue, count) })
}

func (t safeTracer) StartProcess(ctx context.Context, m *Message) (context.Context, func(error)) {
	return t.start(ctx, func() (context.Context, func(error)) { return t.tracer.StartProcess(ctx, m) })
}

func (t safeTracer) StartSettle(ctx context.Context, operation string, m *Message) (context.Context, func(error)) {
	return t.start(ctx, func() (context.Context, func(error)) { return t.tracer.StartSettle(ctx, operation, m) })
}

func (t safeTracer) Inject(ctx context.Context, metadata map[string]string) map[string]string {
	t.guard(func() { metadata = t.tracer.Inject(ctx, metadata) })
	return metadata
}

func (t safeTracer) start(ctx context.Context, start func() (context.Context, func(error))) (context.Context, func(error)) {
	var traced context.Context
	var end func(error)
	t.guard(func() { traced, end = start() }) //nolint:fatcontext // the function runs once
	if traced == nil || end == nil {
		return ctx, func(error) {}
	}
	return traced, func(err error) { t.guard(func() { end(err) }) }
}

func (t safeTracer) guard(f func()) {
	defer func() {
		if v := recover(); v != nil {
			t.logger.Error("tracer panicked", "panic", panicText(v), "stack", string(debug.Stack()))
		}
	}()
	f()
}
