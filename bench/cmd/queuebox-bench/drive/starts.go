package drive

import (
	"bytes"
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// starts measures the time from enqueue to handler start on the monotonic clock. Each payload
// begins with a sequence number, which is used to look up the message's enqueue time.
type starts struct {
	meter  *Meter
	number atomic.Int64
	called sync.Map // sequence number -> time of the enqueue call
	// padding supplies the payload bytes that follow the sequence number.
	padding *bodies
}

func newStarts(m *Meter, size int) *starts { return &starts{meter: m, padding: newBodies(size, nil)} }

// body returns the next payload and records the current time as its enqueue time. The caller must
// enqueue it immediately.
func (s *starts) body(size int) []byte {
	n := s.number.Add(1)
	text := strconv.AppendInt(nil, n, 10)
	text = append(text, ' ')
	if extra := size - len(text); extra > 0 {
		text = append(text, s.padding.bytes()[:extra]...)
	}
	s.called.Store(n, time.Now())
	return text
}

// handle records the time since the message with the given payload was enqueued. Each message
// handler calls it on entry.
func (s *starts) handle(body []byte) {
	digits, _, _ := bytes.Cut(body, []byte{' '})
	n, err := strconv.ParseInt(string(digits), 10, 64)
	if err != nil {
		return // not a payload that starts.body generated
	}
	if at, ok := s.called.LoadAndDelete(n); ok {
		s.meter.Took(StepStart, at.(time.Time)) //nolint:forcetypeassert // the map holds only time.Time values
	}
}

// pacers is the number of goroutines that enqueue in the paced function. With several goroutines,
// one slow call does not lower the enqueue rate.
const pacers = 32

// paced calls enqueue rate times per second until ctx is done.
func paced(ctx context.Context, rate int, enqueue func(context.Context) error, m *Meter) error {
	var next atomic.Int64
	begin := time.Now()
	return runGroup(ctx, pacers, func(ctx context.Context, _ int) error {
		for {
			due := begin.Add(time.Duration(next.Add(1)) * time.Second / time.Duration(rate))
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(time.Until(due)):
			}
			start := time.Now()
			if err := enqueue(ctx); err != nil {
				return err
			}
			m.Took(StepEnqueue, start)
		}
	})
}
