package queuebox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// Worker claims messages from one or more queues and runs a handler for each. Register handlers with
// [Queue.Handle] and middleware with [Worker.Use], from one goroutine, and then call [Worker.Run].
type Worker struct {
	client        *Client
	config        WorkerConfig
	logger        *slog.Logger
	subscriptions []subscription
	middleware    []Middleware

	mu      sync.Mutex // guards the fields below
	state   WorkerState
	failure error
	runs    []*run
}

// subscription is one call of [Queue.Handle].
type subscription struct {
	queue, task string
	settings    *QueueSettings
	options     handlerOptions
	handler     Handler
}

// NewWorker returns a worker without handlers.
func NewWorker(c *Client, config WorkerConfig) *Worker {
	return &Worker{client: c, config: config, state: WorkerStarting, logger: cmp.Or(config.Logger, c.logger)}
}

// Use adds middleware to all of the worker's handlers. The first middleware added is the outermost.
// Use must be called before Run.
func (w *Worker) Use(middleware ...Middleware) {
	w.middleware = append(w.middleware, middleware...)
}

// Run claims and handles messages until ctx is done, then shuts down gracefully. To stop on
// SIGTERM, pass a context from signal.NotifyContext.
//
// On shutdown, Run stops claiming and gives running handlers 80% of StopTimeout to finish. It then
// cancels their contexts with cause ErrStopped and puts unfinished messages back in the queue
// without counting the attempt. Run returns within StopTimeout. The error is nil if all handlers
// have returned, and otherwise matches ErrStopped.
//
// Run retries transient errors indefinitely. On a permanent error, such as an invalid queue name or
// a denied permission, it stops consuming every queue and returns that error. If the server rejects
// the credential, Run keeps its claims and retries for 30 seconds, calling the TokenSource each
// time. If every retry is rejected, Run returns an error that matches ErrUnauthenticated.
//
// If the queue does not exist, Run logs a warning and waits until it is created.
//
// If a message is redelivered while its previous handler is still running in this client, the
// worker waits up to 30 seconds for that handler to finish. If the handler is still running then,
// the worker puts the message back in the queue.
//
// A message on its third or a later attempt without a last error may have crashed a worker. The
// client starts by running one such message at a time, and puts the others back in the queue for up to
// a minute without counting the attempt.
//
// A message can be processed more than once. Deduplicate external side effects by Message.ID, or by
// Message.Queue and Message.IdempotencyKey.
func (w *Worker) Run(ctx context.Context) error {
	runs, v := w.prepare()
	if v != nil {
		w.fail(v.err("run"))
		return v.err("run")
	}

	w.mu.Lock()
	w.state = WorkerRunning
	w.failure = nil
	w.runs = runs
	w.mu.Unlock()
	defer w.setState(WorkerStopped)

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	errs := make([]error, len(runs))
	var wg sync.WaitGroup
	for i, r := range runs {
		wg.Go(func() {
			errs[i] = r.consume(ctx, func(err error) {
				stop()
				if err != nil {
					w.fail(err)
				}
			})
		})
	}

	<-ctx.Done()
	w.setState(WorkerStopping)
	wg.Wait()
	return errors.Join(errs...)
}

// prepare validates the worker's configuration and handlers. For each queue, it returns the state
// needed to consume that queue.
func (w *Worker) prepare() ([]*run, *violation) {
	if len(w.subscriptions) == 0 {
		return nil, invalid("handler", "is missing; call Queue.Handle before Run")
	}

	byQueue := map[string][]subscription{}
	for _, s := range w.subscriptions {
		byQueue[s.queue] = append(byQueue[s.queue], s)
	}

	var runs []*run
	for _, queue := range slices.Sorted(maps.Keys(byQueue)) {
		r, v := w.prepareQueue(queue, byQueue[queue])
		if v != nil {
			return nil, v
		}
		runs = append(runs, r)
	}
	return runs, nil
}

func (w *Worker) prepareQueue(queue string, subscriptions []subscription) (*run, *violation) {
	routes := map[string]*route{}
	var shared queueOptions
	for _, s := range subscriptions {
		if _, ok := routes[s.task]; ok && s.task != "" {
			return nil, invalid("task", "%q of queue %q has more than one handler", s.task, queue)
		} else if ok {
			return nil, invalid("queue", "%q has more than one handler", queue)
		}

		handler, v := w.wrap(s)
		v = cmp.Or(v, checkNotNegative("handler_timeout", s.options.timeout), s.options.retry.check(), shared.add(s))
		if v != nil {
			return nil, v
		}
		routes[s.task] = &route{
			handler: handler,
			timeout: cmp.Or(s.options.timeout, w.config.HandlerTimeout, defaultHandlerTimeout),
			retry:   s.options.retry,
		}
	}

	config := w.config
	config.Queue = queue
	config.Concurrency = cmp.Or(shared.concurrency, config.Concurrency)
	config.Prefetch = *cmp.Or(shared.prefetch, &config.Prefetch)
	config.Lease = cmp.Or(shared.lease, config.Lease)
	if v := config.check(); v != nil {
		return nil, v
	}
	return newRun(w, config, shared.settings, routes), nil
}

// queueOptions holds what all handlers of a queue share.
type queueOptions struct {
	concurrency int
	prefetch    *int
	lease       time.Duration
	settings    *QueueSettings
}

// add adopts the values that s sets, unless an earlier handler has set others.
func (o *queueOptions) add(s subscription) *violation {
	const conflict = "is both %v and %v for queue %q, whose tasks share it; set one value"
	o.concurrency = cmp.Or(o.concurrency, s.options.concurrency)
	o.prefetch = cmp.Or(o.prefetch, s.options.prefetch)
	o.lease = cmp.Or(o.lease, s.options.lease)
	o.settings = cmp.Or(o.settings, s.settings)

	switch {
	case s.options.concurrency != 0 && s.options.concurrency != o.concurrency:
		return invalid("concurrency", conflict, o.concurrency, s.options.concurrency, s.queue)
	case s.options.prefetch != nil && *s.options.prefetch != *o.prefetch:
		return invalid("prefetch", conflict, *o.prefetch, *s.options.prefetch, s.queue)
	case s.options.lease != 0 && s.options.lease != o.lease:
		return invalid("lease_ms", conflict, o.lease, s.options.lease, s.queue)
	case s.settings != nil && !s.settings.equal(o.settings):
		return invalid("settings", "differ between the handlers of queue %q; call WithSettings once, before NewTask", s.queue)
	}
	return nil
}

// wrap returns the handler of s inside the worker's middleware.
func (w *Worker) wrap(s subscription) (Handler, *violation) {
	if s.handler == nil {
		return nil, invalid("handler", "for queue %q is nil", s.queue)
	}
	for _, wrap := range slices.Backward(w.middleware) {
		if wrap == nil {
			return nil, invalid("middleware", "is nil")
		}
		if s.handler = wrap(s.handler); s.handler == nil {
			return nil, invalid("middleware", "returned a nil handler")
		}
	}
	return s.handler, nil
}
