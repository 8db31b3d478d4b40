package queuebox

import (
	"context"
	"reflect"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// QueueSettings lists the settings that an application expects of its queue. A nil pointer or a
// zero duration is not declared: it has an operator's value, or else the server's default.
type QueueSettings struct {
	// MaxAttempts limits the attempts per message, and MaxInFlight the active leases. Zero means
	// no limit.
	MaxAttempts, MaxInFlight *int32
	// MinBackoff and MaxBackoff bound the delay between attempts.
	MinBackoff, MaxBackoff time.Duration
	// Multiplier (1 to 10) grows the delay with each attempt, and Jitter (0 to 1) is the largest
	// fraction by which it is randomly shortened.
	Multiplier, Jitter *float64
	// DefaultLease is the lease of claims that ask for none.
	DefaultLease time.Duration
	// MaxClaimsPerSecond limits the rate of deliveries. Zero means no limit.
	MaxClaimsPerSecond *float64
	// BlockOnDead makes a dead message block later messages with its ordering key.
	BlockOnDead *bool
	// MaxInFlightPerGroup limits the active leases of each group, up to 10000. Zero means no limit.
	MaxInFlightPerGroup *int32
	// MaxClaimsPerSecondPerGroup limits the rate of deliveries of each group. Zero means no limit.
	MaxClaimsPerSecondPerGroup *float64
}

func (s *QueueSettings) equal(other *QueueSettings) bool {
	return s == other || reflect.DeepEqual(s, other)
}

// Declared is the result of [Queue.Declare].
type Declared struct {
	// Applied reports that the call created the queue or changed its declaration.
	Applied bool
	// Differences lists the declared settings that the queue does not have.
	Differences []*queueboxv1.SettingDifference
}

// WithSettings returns a copy of q with settings. A [Worker] and [Queue.Claim] declare them before
// their first claim. The first enqueue declares them in the background, as [Queue.Declare] does; it
// neither waits for that nor fails with it.
func (q *Queue[T]) WithSettings(s QueueSettings) *Queue[T] {
	c := *q
	c.settings = &s
	return &c
}

// Declare creates the queue with s. If the queue exists and the caller has the worker role, s
// replaces its previous declaration, unless a [Worker] made that. An operator's values win. Declare
// logs a warning for each setting that does not take effect.
func (q *Queue[T]) Declare(ctx context.Context, s QueueSettings) (Declared, error) {
	return q.client.declare(ctx, q.name, &s, true)
}

func (c *Client) declare(ctx context.Context, queue string, s *QueueSettings, deferToWorkers bool) (Declared, error) {
	if v := checkQueue(queue); v != nil {
		return Declared{}, v.err("declare")
	}

	optional := func(d time.Duration) *int64 {
		if ms := milliseconds(d); ms != 0 {
			return &ms
		}
		return nil
	}

	resp, err := produce(ctx, c, "declare", retryAlways, c.producer.DeclareQueue, &queueboxv1.DeclareQueueRequest{
		Queue: queue, MaxAttempts: s.MaxAttempts, MinBackoffMs: optional(s.MinBackoff), MaxBackoffMs: optional(s.MaxBackoff),
		Multiplier: s.Multiplier, Jitter: s.Jitter, DefaultLeaseMs: optional(s.DefaultLease), MaxInFlight: s.MaxInFlight,
		MaxClaimsPerSecond: s.MaxClaimsPerSecond, BlockOnDead: s.BlockOnDead,
		MaxInFlightPerGroup: s.MaxInFlightPerGroup, MaxClaimsPerSecondPerGroup: s.MaxClaimsPerSecondPerGroup,
		DeferToWorkers: deferToWorkers,
	})
	for _, d := range resp.GetDifferences() {
		c.logger.WarnContext(ctx, "queue setting differs from its declaration; keeping the stored value",
			"queue", queue, "setting", d.GetField(), "declared", d.GetDeclared(), "stored", d.GetStored())
	}
	return Declared{resp.GetApplied(), resp.GetDifferences()}, err
}

// declarePersistently declares a queue until that succeeds, fails permanently or ctx is done. It
// passes the errors that it retries to retrying.
func (c *Client) declarePersistently(ctx context.Context, queue string, s *QueueSettings, deferToWorkers bool, retrying func(error)) error {
	pause := retryBackoff{base: 100 * time.Millisecond, limit: 2 * time.Second}
	var rejected rejections
	for {
		_, err := c.declare(ctx, queue, s, deferToWorkers)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if isPermanent(err) && (!credentialRejected(err) || !rejected.retry()) {
			return err
		}
		retrying(err)
		_ = c.sleep(ctx, pause.next(0)) // the next call reports why it ended early
	}
}

// declare declares the run's queue if it has settings.
func (r *run) declare(ctx context.Context) error {
	if r.settings == nil {
		return nil
	}
	err := r.client.declarePersistently(ctx, r.config.Queue, r.settings, false, func(err error) {
		r.setConnection(err)
		if r.client.warnings.Allow("declare") {
			r.logger.WarnContext(ctx, "queue declaration failed; retrying", "error", err)
		}
	})
	if ctx.Err() != nil {
		return nil //nolint:nilerr // a worker that is told to stop has not failed
	}
	return err
}

// declareForClaim declares a queue as a worker does, unless an earlier claim has done so.
func (c *Client) declareForClaim(ctx context.Context, queue string, s *QueueSettings) error {
	c.mu.Lock()
	previous := c.claimSettings[queue]
	c.mu.Unlock()
	if s == nil || s.equal(previous) {
		return nil
	}

	err := c.declarePersistently(ctx, queue, s, false, func(err error) {
		c.warnRetrying(ctx, "queue declaration failed; retrying", queue, err)
	})
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.claimSettings[queue] = s
	return nil
}

// declaration is the background declaration of a producer's settings.
type declaration struct {
	// declared includes earlier settings, so that two Queues that disagree do not take turns.
	declared []*QueueSettings
	cancel   context.CancelFunc
	done     <-chan struct{}
}

// declareInBackground starts to declare a producer's settings, unless the client has already done
// so. The client keeps the record, because a program may make a Queue for each enqueue.
//
//nolint:contextcheck,nolintlint // the declaration outlives the enqueue
func (c *Client) declareInBackground(queue string, s *QueueSettings) {
	if c == nil || s == nil {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	previous, ok := c.declarations[queue]
	if c.closed || slices.ContainsFunc(previous.declared, s.equal) {
		return
	}

	if ok {
		previous.cancel()
	}
	ctx, cancel := context.WithCancel(c.lifetime)
	c.declarations[queue] = declaration{declared: append(previous.declared, s), cancel: cancel, done: ctx.Done()}
	c.tasks.Go(func() {
		defer cancel()
		err := c.declarePersistently(ctx, queue, s, true, func(err error) {
			c.logger.DebugContext(ctx, "queue declaration failed; retrying", "queue", queue, "error", err)
		})
		if err != nil && ctx.Err() == nil {
			c.logger.WarnContext(ctx, "cannot declare the queue's settings", "queue", queue, "error", err)
		}
	})
}

// declarationGrace is how long Close waits for background declarations.
const declarationGrace = 2 * time.Second

// awaitDeclarations lets the settings of a short program apply. It gives up when the connection
// fails. The client must be closed, so that c.declarations no longer changes.
//
//nolint:contextcheck,nolintlint // Close has no context
func (c *Client) awaitDeclarations() {
	ctx, cancel := context.WithTimeout(c.lifetime, declarationGrace)
	defer cancel()
	c.tasks.Go(func() {
		defer cancel()
		for _, d := range c.declarations {
			<-d.done
		}
	})
	state := c.conn.GetState()
	for state != connectivity.TransientFailure && c.conn.WaitForStateChange(ctx, state) {
		state = c.conn.GetState()
	}
}
