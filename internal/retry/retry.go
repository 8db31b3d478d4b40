// Package retry paces retry loops with exponential backoff and jitter.
//
//	for range policy.Attempts(ctx) {
//		if err = try(); !retryable(err) {
//			break
//		}
//	}
//
// The loop body decides which errors to retry. If ctx is cancelled, the loop ends and err still
// holds the last attempt's error rather than ctx.Err(). A caller may need that error, for example
// to tell whether the last attempt could have committed a transaction.
package retry

import (
	"context"
	"iter"
	"time"

	goretry "github.com/sethvargo/go-retry"
)

// Policy describes how many times to retry an operation and how long to wait before each retry.
type Policy struct {
	// Delay is the wait before the first retry and must be positive. The wait doubles with each
	// retry, up to MaxDelay. If MaxDelay is zero, the wait is constant.
	Delay, MaxDelay time.Duration
	// JitterPercent randomizes each delay by up to this percentage in either direction.
	JitterPercent uint64
	// MaxRetries is the maximum number of retries, not counting the initial try. Zero means no
	// limit.
	MaxRetries int
}

// Attempts returns an iterator over attempt numbers. It yields 0 immediately, even if ctx is done,
// and then continues like [Policy.Retries].
func (p Policy) Attempts(ctx context.Context) iter.Seq[int] {
	return func(yield func(int) bool) {
		if yield(0) {
			p.run(ctx, yield)
		}
	}
}

// Retries returns an iterator over retry numbers, starting at 1. It sleeps before each retry, and
// stops after MaxRetries retries or when ctx is done.
func (p Policy) Retries(ctx context.Context) iter.Seq[int] {
	return func(yield func(int) bool) { p.run(ctx, yield) }
}

func (p Policy) run(ctx context.Context, yield func(int) bool) {
	backoff := goretry.WithJitterPercent(p.JitterPercent,
		goretry.WithCappedDuration(max(p.Delay, p.MaxDelay), goretry.NewExponential(p.Delay)))
	for n := 1; p.MaxRetries == 0 || n <= p.MaxRetries; n++ {
		if delay, _ := backoff.Next(); Sleep(ctx, delay) != nil || !yield(n) {
			return
		}
	}
}

// Sleep waits until d has passed or ctx is done, and returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
