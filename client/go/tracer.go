package queuebox

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Tracer connects a Client to a distributed tracing library. Package otelqueuebox implements it for
// OpenTelemetry. A Tracer must be safe for concurrent use.
//
// Each Start method starts a span. It returns a context that holds the span, and a function that
// the client calls once with the operation's result.
type Tracer interface {
	// StartEnqueue is called before count messages are sent to a queue.
	StartEnqueue(ctx context.Context, queue string, count int) (context.Context, func(error))
	// StartProcess is called before a Worker runs its handler. The handler receives the context.
	StartProcess(ctx context.Context, m *Message) (context.Context, func(error))
	// StartSettle is called before a Handle sends a settlement. The operation is "complete",
	// "retry", "dead-letter" or "release".
	StartSettle(ctx context.Context, operation string, m *Message) (context.Context, func(error))
	// Inject returns a new message's metadata with the trace context of ctx added. It must not
	// modify its argument, which may be nil.
	Inject(ctx context.Context, metadata map[string]string) map[string]string
}

// WithTracer traces enqueues, handlers and settlements with t. By default nothing is traced.
func WithTracer(t Tracer) Option {
	return func(s *settings) { s.tracer = t }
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
