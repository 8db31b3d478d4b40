package queuebox

import (
	"cmp"
	"log/slog"
	"math"
	"time"
)

const (
	defaultStopTimeout    = 30 * time.Second
	defaultHandlerTimeout = 30 * time.Minute
	// NoTimeout in WorkerConfig.HandlerTimeout lets a handler run indefinitely.
	NoTimeout time.Duration = math.MaxInt64
)

// WorkerConfig configures a [Worker]. The zero value is ready to use.
type WorkerConfig struct {
	// Queue names the queue of RunRowLock and RunAdvisoryLock in packages pgxtx and sqltx. A
	// [Worker] takes its queues from [Queue.Handle] instead.
	Queue string
	// Concurrency is the maximum number of concurrent handlers for each queue. Zero means 1. Without
	// Prefetch, the worker claims only as many messages as it can start. It claims the next ones while
	// it settles earlier ones, so a crash can repeat up to twice this many jobs.
	Concurrency int
	// Prefetch is the most messages of each queue that the worker holds beyond Concurrency, so that
	// quick handlers need not wait for a claim. The worker holds only as many as it has finished in
	// the last 250 ms, and releases a message that has waited for a second. A crash costs every held
	// message an attempt. RunRowLock and RunAdvisoryLock refuse a value other than zero.
	Prefetch int
	// Lease is how long a claim lasts without renewal. Zero uses the queue's default. Leases are
	// renewed automatically, so handlers may run for longer.
	Lease time.Duration
	// HandlerTimeout limits how long a handler may run. Zero means 30 minutes; see also
	// NoTimeout. At the limit, the worker cancels the handler's context and retries the message. A
	// handler that ignores its context counts toward Concurrency until it returns.
	HandlerTimeout time.Duration
	// StopTimeout limits graceful shutdown; see [Worker.Run]. A handler that still runs this long
	// after its context was cancelled is stuck; see [WorkerStuck]. Zero means 30 seconds.
	// Keep it below the time after which the process is killed: by default, 10 seconds for
	// "docker stop" and 30 seconds on Kubernetes.
	StopTimeout time.Duration
	// WorkerID identifies the worker and should be unique. It is at most 255 bytes and defaults to
	// the client's worker ID.
	WorkerID string
	// MaxBytes limits the total payload size per Claim RPC. Zero uses the server's limit.
	MaxBytes int64
	// ExpireOnClose makes the server end the worker's leases as soon as its stream breaks, so that
	// the messages of a crashed worker are redelivered at once. The interrupted deliveries still
	// count toward the attempt limit. A network failure breaks the stream too, so a running worker
	// can lose its claims. Each claim is renewed on the Heartbeat stream before its handler starts. If
	// the stream is unavailable, leases expire normally.
	ExpireOnClose bool
	// Logger receives a startup line, handler errors and settlement failures. It defaults to the
	// client's logger.
	Logger *slog.Logger
	// OnFailure, if set, is called once when a permanent error stops the worker. It must not wait
	// for Run to return.
	OnFailure func(error)
}

func (c WorkerConfig) withDefaults(client *Client) WorkerConfig {
	c.Concurrency = cmp.Or(c.Concurrency, 1)
	c.HandlerTimeout = cmp.Or(c.HandlerTimeout, defaultHandlerTimeout)
	c.StopTimeout = cmp.Or(c.StopTimeout, defaultStopTimeout)
	c.WorkerID = cmp.Or(c.WorkerID, client.workerID)
	c.Logger = cmp.Or(c.Logger, client.logger)
	return c
}

func (c WorkerConfig) check() *violation {
	return cmp.Or(
		checkQueue(c.Queue),
		checkName("worker_id", c.WorkerID),
		checkNotNegative("concurrency", c.Concurrency),
		checkNotNegative("prefetch", c.Prefetch),
		checkNotNegative("lease_ms", c.Lease),
		checkNotNegative("handler_timeout", c.HandlerTimeout),
		checkNotNegative("stop_timeout", c.StopTimeout),
		checkNotNegative("max_bytes", c.MaxBytes),
	)
}

// HandlerOption overrides a field of the [WorkerConfig], or sets a [RetryPolicy]. A value of zero
// overrides nothing, except in [WithPrefetch]. See [Queue.Handle].
type HandlerOption func(*handlerOptions)

// handlerOptions holds the options of one handler. Zero means that an option is not set.
type handlerOptions struct {
	concurrency    int
	prefetch       *int
	lease, timeout time.Duration
	retry          RetryPolicy
}

// WithConcurrency sets the maximum number of concurrent handlers for the queue, including all of
// its tasks.
func WithConcurrency(n int) HandlerOption {
	return func(o *handlerOptions) { o.concurrency = n }
}

// WithPrefetch sets [WorkerConfig.Prefetch] for the queue, including all of its tasks. Zero turns
// prefetching off.
func WithPrefetch(n int) HandlerOption {
	return func(o *handlerOptions) { o.prefetch = &n }
}

// WithLease sets how long a claim on the queue, for any of its tasks, lasts without renewal.
func WithLease(d time.Duration) HandlerOption {
	return func(o *handlerOptions) { o.lease = d }
}

// WithHandlerTimeout limits how long this handler may run. It does not affect the queue's other
// handlers.
func WithHandlerTimeout(d time.Duration) HandlerOption {
	return func(o *handlerOptions) { o.timeout = d }
}
