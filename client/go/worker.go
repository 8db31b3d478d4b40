package queuebox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// DefaultStopTimeout is the default for WorkerConfig.StopTimeout.
const DefaultStopTimeout = 30 * time.Second

// Handler processes one message. ctx is cancelled when the claim ends or the worker's shutdown
// grace period expires; context.Cause gives the reason.
//
// Returning nil completes the message. Returning an error or panicking retries it under the queue's
// retry policy. Wrap the error with [RetryAfter] to choose the delay, or with [Reject] to
// dead-letter the message. If the handler settles h itself, its return value is only logged.
//
// Errors are logged as warnings, and panics as errors with a stack trace. If shutdown has cancelled
// ctx, a plain error releases the message and is logged at debug level.
type Handler func(ctx context.Context, h *Handle) error

// Delivery selects how a worker receives messages.
type Delivery int

const (
	// DeliverStream receives messages, cancellation requests and reports of lost claims over one
	// Work stream, which is reopened as needed. If the server or a proxy does not support streams,
	// the worker polls and periodically tries a stream again. If the connection breaks while a
	// message is in transit, the message is redelivered after its lease expires. The lost delivery
	// counts toward its attempt limit.
	DeliverStream Delivery = iota
	// DeliverPoll long-polls with unary Claim RPCs. If a response is lost, the client retries and
	// receives the same messages (C14), so a broken connection does not use up a delivery attempt.
	DeliverPoll
)

// WorkerConfig configures a [Worker].
type WorkerConfig struct {
	// Queue is the name of the queue to consume. It is required.
	Queue string
	// Concurrency is the maximum number of concurrent handlers. Zero means 1. The worker claims
	// only as many messages as it can start (K7).
	Concurrency int
	// Lease is how long a claim lasts without renewal. Zero uses the queue's default. Leases are
	// renewed automatically, so handlers may run for longer.
	Lease time.Duration
	// StopTimeout limits graceful shutdown; see [Worker.Run]. Zero means DefaultStopTimeout.
	StopTimeout time.Duration
	// WorkerID identifies the worker and should be unique. It is at most 255 bytes and defaults to
	// the client's worker ID.
	WorkerID string
	// Delivery selects streaming or polling. It defaults to DeliverStream.
	Delivery Delivery
	// MaxBytes limits the total payload size per Claim RPC. Zero uses the server's limit. Any other
	// value implies DeliverPoll.
	MaxBytes int64
	// Logger receives a startup line, handler errors and settlement failures. It defaults to the
	// client's logger.
	Logger *slog.Logger
}

// Worker claims messages from one queue and runs a handler for each.
type Worker struct {
	client *Client
	config WorkerConfig
	logger *slog.Logger
}

// NewWorker returns a worker. Call Run to start it.
func NewWorker(c *Client, config WorkerConfig) *Worker {
	if config.Concurrency <= 0 {
		config.Concurrency = 1
	}
	if config.StopTimeout <= 0 {
		config.StopTimeout = DefaultStopTimeout
	}
	if config.WorkerID == "" {
		config.WorkerID = c.workerID
	}
	logger := config.Logger
	if logger == nil {
		logger = c.logger
	}
	return &Worker{client: c, config: config, logger: logger.With("queue", config.Queue)}
}

type retryAfterError struct {
	err   error
	delay time.Duration
}

func (e *retryAfterError) Error() string { return e.err.Error() }
func (e *retryAfterError) Unwrap() error { return e.err }

// RetryAfter wraps a handler's error so that the message is retried after delay, overriding the
// queue's backoff. A delay of zero or less retries immediately. The failed delivery counts toward
// the message's attempt limit.
func RetryAfter(err error, delay time.Duration) error {
	if err == nil {
		err = errors.New("retry requested")
	}
	if delay <= 0 {
		delay = NoDelay
	}
	return &retryAfterError{err: err, delay: delay}
}

type rejectError struct {
	err  error
	code string
}

func (e *rejectError) Error() string { return e.err.Error() }
func (e *rejectError) Unwrap() error { return e.err }

// Reject wraps a handler's error so that the message is dead-lettered instead of retried.
// reasonCode is a short code for filtering, at most 255 bytes.
func Reject(reasonCode string, err error) error {
	if err == nil {
		err = errors.New("rejected")
	}
	return &rejectError{err: err, code: reasonCode}
}

// panicError wraps a handler's panic value. Its text is sent to the server and omits the stack
// trace.
type panicError struct {
	value any
}

func (e *panicError) Error() string { return fmt.Sprintf("panic: %v", e.value) }

var errGoexit = errors.New("handler called runtime.Goexit")

// Run claims and handles messages until ctx is done, then shuts down gracefully (K7). It stops
// claiming and waits 80% of StopTimeout for running handlers. It then cancels them with cause
// ErrStopped and releases their messages without counting the attempt. Run returns within
// StopTimeout: nil if all handlers have returned, and otherwise an error that matches ErrStopped.
//
// Run retries transient errors indefinitely. On a permanent error, such as an invalid queue name or
// a denied permission, it shuts down and returns that error. If the server rejects the credential,
// Run keeps its claims and retries for 30 seconds, calling the TokenSource each time. It then
// returns an error that matches ErrUnauthenticated.
//
// If the queue does not exist, Run logs a warning and waits until it is created. With DeliverPoll,
// the warning appears when the first poll ends, after up to 20 seconds.
//
// If a message is redelivered while its previous handler is still running in this client, the new
// delivery waits for up to 30 seconds and is then released (K8).
//
// A message can be processed more than once. Deduplicate external side effects by Message.ID, or by
// Message.Queue and Message.IdempotencyKey.
func (w *Worker) Run(ctx context.Context, handler Handler) error {
	w.logger.InfoContext(ctx, "worker started", "worker_id", w.config.WorkerID, "concurrency", w.config.Concurrency)
	r := newRun(w, handler)
	defer close(r.quit)
	// Ignore the cancellation of ctx here, because handlers and settlements may continue for up to
	// StopTimeout after it.
	detached := context.WithoutCancel(ctx)
	r.settleCtx, r.cancelSettleCtx = context.WithCancelCause(detached)
	defer r.cancelSettleCtx(ErrStopped)
	r.handlerCtx, r.cancelHandlerCtx = context.WithCancelCause(detached)
	defer r.cancelHandlerCtx(ErrStopped)

	ended := make(chan time.Time, 1)
	defer context.AfterFunc(ctx, func() { ended <- now() })()
	err := r.deliver(ctx)
	at := now()
	select {
	case at = <-ended: // count the time spent closing the stream toward StopTimeout
	default:
	}
	return errors.Join(err, r.stop(at))
}
