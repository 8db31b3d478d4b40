package drive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/queuebox/queuebox/bench/internal/cputime"
)

// ErrSkip indicates that the server or the load generator does not support the requested workload.
var ErrSkip = errors.New("cannot run here")

// load is a load generator, which sends traffic to one queue system.
type load interface {
	// fill enqueues n messages.
	fill(ctx context.Context, n int) error
	// cycle enqueues, claims and completes messages until ctx is done, then returns nil.
	cycle(ctx context.Context, m *Meter) error
	close()
}

// burner is a load generator that can measure the time to empty a prefilled queue.
type burner interface {
	burn(ctx context.Context, n int, begin func(), m *Meter) error
}

// latency is a load generator that can measure the time from enqueue to handler start.
type latency interface {
	latency(ctx context.Context, rate int, m *Meter) error
}

// loads maps Spec.Load names to load generator constructors. The production workload does not use
// this map; see runProduction.
func loads() map[string]func(context.Context, Spec) (load, error) {
	return map[string]func(context.Context, Spec) (load, error){
		"queuebox-unary-1":     callers{callers: 1, batch: 1}.open,
		"queuebox-unary-8":     callers{callers: 8, batch: 1}.open,
		"queuebox-unary-64":    callers{callers: 64, batch: 1}.open,
		"queuebox-unary-256":   callers{callers: 256, batch: 1}.open,
		"queuebox-batch-100":   callers{callers: 8, batch: 100}.open,
		"queuebox-batch-1000":  callers{callers: 4, batch: 1000}.open,
		"queuebox-stream":      openStream,
		"queuebox-worker-256":  workers{handlers: 256}.open,
		"queuebox-worker-2000": workers{handlers: 2000}.open,
		"queuebox-worker-json": workers{handlers: 256, json: true}.open,
		// The next two loads enqueue one message per RPC. For a fair comparison, they use as many
		// producers as "queuebox-unary-256" and "river-single", respectively.
		"queuebox-worker-256-single":  workers{handlers: 256, single: 256}.open,
		"queuebox-worker-2000-single": workers{handlers: 2000, single: riverInserters}.open,
		"river":                       riverShape{}.open,
		"nats-jetstream":              natsShape{}.open,
		"river-single":                riverShape{single: true}.open,
		"pgmq-delete-1":               tableShape{callers: 16, batch: 1}.open,
		"pgmq-delete-100":             tableShape{callers: 8, batch: 100}.open,
		"pgmq-delete-1000":            tableShape{callers: 4, batch: 1000}.open,
		"pgmq-archive-100":            tableShape{callers: 8, batch: 100, archive: true}.open,
		"pgmq-archive-1000":           tableShape{callers: 4, batch: 1000, archive: true}.open,
		"pgmq-archive-1-caller":       tableShape{callers: 1, batch: 1, archive: true}.open,
	}
}

// Run executes s and writes its events to w.
func Run(ctx context.Context, s Spec, w io.Writer) error {
	err := run(ctx, s, w)
	if errors.Is(err, ErrSkip) {
		return Emit(w, Event{Event: EventSkip, Reason: err.Error()})
	}
	return err
}

func run(ctx context.Context, s Spec, w io.Writer) error {
	m := &Meter{}
	begin := func() {
		m.Open()
		// Ignore the error: if w is broken, the later write of EventEnd fails too.
		_ = Emit(w, Event{Event: EventBegin, CPU: cputime.Self().Seconds()})
	}
	if s.Profile != nil {
		return runProduction(ctx, s, w, m, begin)
	}
	open := loads()[s.Load]
	if open == nil {
		return fmt.Errorf("unknown load %q", s.Load)
	}
	l, err := open(ctx, s)
	if err != nil {
		return err
	}
	defer l.close()
	switch s.Do {
	case Fill:
		return l.fill(ctx, s.Count)
	case Burn:
		b, ok := l.(burner)
		if !ok {
			return fmt.Errorf("%w: %s has no burn-down", ErrSkip, s.Load)
		}
		if err := b.burn(ctx, s.Count, begin, m); err != nil {
			return err
		}
		m.Close()
		cpu := cputime.Self().Seconds()
		return Emit(w, Event{Event: EventEnd, CPU: cpu, Result: m.Result()})
	case Latency:
		lat, ok := l.(latency)
		if !ok {
			return fmt.Errorf("%w: %s does not measure latency", ErrSkip, s.Load)
		}
		return window(ctx, s, w, m, begin, func(ctx context.Context) error { return lat.latency(ctx, s.Rate, m) })
	default:
		return window(ctx, s, w, m, begin, func(ctx context.Context) error { return l.cycle(ctx, m) })
	}
}

// window runs the work function for s.Warmup, measures it for s.Window and writes the result to w.
func window(ctx context.Context, s Spec, w io.Writer, m *Meter, begin func(), work func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- work(ctx) }()
	// wait sleeps for d. It returns an error if work exits first.
	wait := func(d time.Duration) error {
		select {
		case err := <-ended:
			if err == nil {
				err = fmt.Errorf("%s exited before the window ended", s.Load)
			}
			return err
		case <-time.After(d):
			return nil
		}
	}
	if err := wait(s.Warmup); err != nil {
		return err
	}
	begin()
	if err := wait(s.Window); err != nil {
		return err
	}
	m.Close()
	cpu := cputime.Self().Seconds()
	if err := Emit(w, Event{Event: EventEnd, CPU: cpu, Result: m.Result()}); err != nil {
		return err
	}
	cancel()
	return <-ended
}

// runGroup calls work in n goroutines and waits for them. The first error cancels the other
// goroutines and is returned. If ctx is done, runGroup returns nil.
func runGroup(ctx context.Context, n int, work func(ctx context.Context, i int) error) error {
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			if err := work(inner, i); err != nil && inner.Err() == nil {
				cancel(err)
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(inner)
}
