package drive

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/queuebox/queuebox/bench/internal/cputime"
)

// load is a load generator, which sends traffic to one queue system.
type load interface {
	// fill enqueues n messages.
	fill(ctx context.Context, n int) error
	// cycle enqueues, claims and completes messages until ctx is done, then returns nil.
	cycle(ctx context.Context, m *Meter) error
	close()
}

// loads maps Spec.Load names to load generator constructors. The production workload does not use
// this map; see runProduction.
func loads() map[string]func(context.Context, Spec) (load, error) {
	return map[string]func(context.Context, Spec) (load, error){
		"queuebox-unary-64":    callers{callers: 64, batch: 1}.open,
		"queuebox-unary-256":   callers{callers: 256, batch: 1}.open,
		"queuebox-batch-100":   callers{callers: 8, batch: 100}.open,
		"queuebox-batch-1000":  callers{callers: 4, batch: 1000}.open,
		"queuebox-worker-2000": workers{handlers: 2000}.open,
		"river":                riverShape{}.open,
		"river-single":         riverShape{single: true}.open,
		"pgmq-delete-100":      tableShape{callers: 8, batch: 100}.open,
		"pgmq-delete-1000":     tableShape{callers: 4, batch: 1000}.open,
		"pgmq-archive-1000":    tableShape{callers: 4, batch: 1000, archive: true}.open,
	}
}

// Run executes s and writes its events to w.
func Run(ctx context.Context, s Spec, w io.Writer) error {
	if s.CPUProfile != "" {
		f, err := os.Create(s.CPUProfile)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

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

	if s.Do == Fill {
		return l.fill(ctx, s.Count)
	}
	return window(ctx, s, w, m, begin, func(ctx context.Context) error { return l.cycle(ctx, m) })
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
