package drive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

// Profile describes an application's workload. peers/node/production.mjs implements the production
// workload for the Node.js queue libraries.
type Profile struct {
	Queues []string `json:"queues"`
	// Enqueue is InBatches or InTransactions for a small team. In production, it is empty: each message
	// has its own call and idempotency key.
	Enqueue string `json:"enqueue,omitempty"`
	// HandlerTime is how long each handler sleeps.
	HandlerTime time.Duration `json:"handlerTime,omitempty"`
	// Instances is the number of application instances. Each has its own connections, enqueues an
	// equal share of the messages and consumes every queue.
	Instances int `json:"instances"`
	// Servers holds the address of each instance's QueueBox replica.
	Servers []string `json:"servers,omitempty"`
	// CAFile and TokenFile are set if the replicas require TLS and a token.
	CAFile    string `json:"caFile,omitempty"`
	TokenFile string `json:"tokenFile,omitempty"`
	// Handlers is the maximum number of messages in progress per queue and instance.
	Handlers int `json:"handlers"`
	// Prefetch is that of a QueueBox worker.
	Prefetch int `json:"prefetch,omitempty"`
	// Producers and Backlog apply only if Spec.Rate is zero. Producers is the number of goroutines
	// that enqueue as fast as they can. They pause while the number of messages waiting for their
	// first attempt is at the limit given by Backlog.
	Producers int `json:"producers"`
	Backlog   int `json:"backlog"`
	// One message in FailOneIn fails its first attempt and is retried after RetryDelay.
	FailOneIn  int           `json:"failOneIn"`
	RetryDelay time.Duration `json:"retryDelay"`
	Orders     []Order       `json:"orders"`
	// Retention is how long completed messages are kept. Zero selects each system's default.
	Retention time.Duration `json:"retention,omitempty"`
}

// Totals counts the messages of a whole run, including the warm-up.
type Totals struct {
	Messages int64 `json:"messages"`
	// Retried counts the messages that needed a second attempt.
	Retried int64 `json:"retried"`
}

// application is one instance of an application that uses the queue under test.
type application interface {
	// enqueue adds e to the queue at the given index in Profile.Queues. It does nothing if that
	// queue already holds a message with the idempotency key e.Key.
	enqueue(ctx context.Context, queue int, e *event) error
	// enqueueBatch and enqueueTx add messages to the first queue, without asking for deduplication.
	enqueueBatch(ctx context.Context, events []*event) error
	enqueueTx(ctx context.Context, tx pgx.Tx, e *event) error
	// enqueueDelayed adds n reminders to a queue in one call. They are due after delay.
	enqueueDelayed(ctx context.Context, queue, n int, delay time.Duration) error
	// work consumes every queue until ctx is done. It returns only after the result of every handler
	// call is stored in the database.
	work(ctx context.Context, handle handler) error
	close()
}

// handler processes a message. The attempt number starts at 1. Returning an error requests a retry.
type handler func(e *event, attempt int) error

var errFirstAttempt = errors.New("simulated failure")

// production is the load generator for a Profile.
type production struct {
	*Profile

	meter     *Meter
	instances []application
	began     time.Time
	note      string        // the text of small payloads
	writers   *pgxpool.Pool // only for InTransactions
	// room limits the backlog. It is nil if messages are enqueued at a fixed rate.
	room                      *semaphore.Weighted
	sent, retried, successful atomic.Int64
}

// runProduction runs the workload s.Profile for one measurement window and then waits until every
// message is completed. Finally it writes the message counts to w, so that the parent process can
// check them against the database. [Fill] and [Steady] replace the window.
func runProduction(ctx context.Context, s Spec, w io.Writer, m *Meter, begin func()) error {
	var open func(context.Context, Spec, int) (application, error)
	switch s.Load {
	case "queuebox":
		open = openQueueBoxApp
	case "river":
		open = openRiverApp
	default:
		return fmt.Errorf("unknown load %q", s.Load)
	}

	p := &production{Profile: s.Profile, meter: m, began: time.Now(), note: words(SmallPayload)}
	if s.Rate == 0 {
		p.room = semaphore.NewWeighted(int64(p.Backlog))
	}
	for i := range p.Instances {
		app, err := open(ctx, s, i)
		if err != nil {
			return err
		}
		defer app.close()
		p.instances = append(p.instances, app)
	}

	if s.Do == Fill {
		return p.fillDelayed(ctx, s.Count)
	}
	if p.Enqueue == InTransactions {
		if err := p.openWriters(ctx, s.Database); err != nil {
			return err
		}
		defer p.writers.Close()
	}

	ctx, stopWorkers := context.WithCancel(ctx)
	defer stopWorkers()
	group, ctx := errgroup.WithContext(ctx)
	for _, app := range p.instances {
		group.Go(func() error { return app.work(ctx, p.handle) })
	}

	if s.Do == Steady {
		group.Go(func() error { return p.steady(ctx, s.Rate, s.Window, w) })
		return group.Wait()
	}

	group.Go(func() error {
		defer stopWorkers()
		err := window(ctx, s, w, m, begin, func(ctx context.Context) error { return p.produce(ctx, s.Rate) })
		for err == nil && p.successful.Load() < p.sent.Load() {
			time.Sleep(10 * time.Millisecond)
			err = ctx.Err()
		}
		return err
	})
	if err := group.Wait(); err != nil {
		return err
	}

	return Emit(w, Event{Event: EventDrained, Totals: Totals{Messages: p.sent.Load(), Retried: p.retried.Load()}})
}

// produce enqueues rate messages per second until ctx is done. If rate is zero, it enqueues as fast
// as the backlog limit allows.
func (p *production) produce(ctx context.Context, rate int) error {
	calls, ctx := errgroup.WithContext(ctx)
	enqueue := p.enqueue
	size := int64(1)
	switch p.Enqueue {
	case InBatches:
		enqueue = p.enqueueBatch
		size = BatchSize
	case InTransactions:
		enqueue = p.enqueueInTransaction
	}

	// Do not cancel enqueue calls when the measurement ends. A canceled call might or might not
	// have stored its message, so p.sent could differ from the number of stored messages.
	send := func() error { return enqueue(context.WithoutCancel(ctx), time.Now()) }

	if rate > 0 {
		// Each call has its own goroutine, so that slow calls do not reduce the load.
		for due := time.Now(); ctx.Err() == nil; due = due.Add(time.Second / time.Duration(rate)) {
			time.Sleep(time.Until(due))
			calls.Go(send)
		}
		return calls.Wait()
	}

	for range p.Producers {
		calls.Go(func() (err error) {
			for err == nil && p.room.Acquire(ctx, size) == nil {
				err = send()
			}
			return err
		})
	}
	return calls.Wait()
}

// enqueue sends the next message. It spreads the messages, including those marked to fail their
// first attempt, evenly over the queues. Latencies are measured from start.
func (p *production) enqueue(ctx context.Context, start time.Time) error {
	n := int(p.sent.Add(1) - 1)
	queue, lap := n%len(p.Queues), n/len(p.Queues)
	e := &event{
		Key: newUUID(), Fail: (queue+lap)%p.FailOneIn == 0,
		Sent: start.Sub(p.began).Microseconds(), Order: p.Orders[n%len(p.Orders)],
	}
	app := p.instances[lap%len(p.instances)]
	if err := app.enqueue(ctx, queue, e); err != nil {
		return err
	}
	p.meter.Took(StepEnqueue, start)
	if n == 0 {
		// Send the first message twice to check deduplication. If the queue stores the duplicate,
		// the database will hold more messages than p.sent, which fails the benchmark.
		return app.enqueue(ctx, queue, e)
	}
	return nil
}

func (p *production) handle(e *event, attempt int) error {
	if attempt == 1 {
		if p.room != nil {
			p.room.Release(1)
		}
		if p.room == nil || p.Enqueue == InTransactions {
			p.meter.Took(StepStart, p.began.Add(time.Duration(e.Sent)*time.Microsecond))
		}
		if e.Fail {
			p.retried.Add(1)
			return errFirstAttempt
		}
	}
	time.Sleep(p.HandlerTime)
	p.successful.Add(1)
	p.meter.Done(1)
	return nil
}
