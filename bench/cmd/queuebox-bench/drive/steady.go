package drive

import (
	"context"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// steadyCalls limits the enqueue calls in progress, so that a slow queue cannot make the load
// generator's memory grow.
const steadyCalls = 500

// reminder is the payload of a delayed message. It is small, so that a million load quickly.
type reminder struct {
	Key string `json:"key"`
}

// fillDelayed spreads n messages over the queues. The first are due in a day.
func (p *production) fillDelayed(ctx context.Context, n int) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(4)
	for i := 0; i*producerBatch < n && ctx.Err() == nil; i++ {
		calls.Go(func() error {
			size := min(producerBatch, n-i*producerBatch)
			delay := 24*time.Hour + time.Duration(i)*time.Minute
			return p.instances[i%len(p.instances)].enqueueDelayed(ctx, i%len(p.Queues), size, delay)
		})
	}
	return calls.Wait()
}

// steady enqueues rate messages per second and writes a sample to w after every interval, until ctx
// is done. A failed enqueue is reported in its sample and does not end the run.
func (p *production) steady(ctx context.Context, rate int, interval time.Duration, w io.Writer) error {
	var (
		mu    sync.Mutex
		next  Event // collects the failures for the next sample
		calls errgroup.Group
	)
	calls.SetLimit(steadyCalls)

	p.meter.Open()
	begin := time.Now()
	group, ctx := errgroup.WithContext(ctx)

	group.Go(func() error {
		for n := 0; ctx.Err() == nil; n++ {
			// Latency counts from the due time, so that waiting for a free call does not hide a stall.
			due := begin.Add(time.Duration(n) * time.Second / time.Duration(rate))
			time.Sleep(time.Until(due))
			calls.Go(func() error {
				if err := p.enqueue(ctx, due); err != nil {
					mu.Lock()
					defer mu.Unlock()
					next.Failed++
					next.Error = err.Error()
				}
				return nil
			})
		}
		return calls.Wait()
	})

	group.Go(func() error {
		var failed int64
		for due := begin.Add(interval); ; due = due.Add(interval) {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(time.Until(due)):
			}

			mu.Lock()
			e := next
			next = Event{}
			mu.Unlock()

			failed += e.Failed
			e.Backlog = max(0, int64(time.Since(begin).Seconds()*float64(rate))-p.successful.Load()-failed)
			e.Event = EventSample
			e.Result = p.meter.Lap()
			if err := Emit(w, e); err != nil {
				return err
			}
		}
	})

	return group.Wait()
}
