package core

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// LockTimeout is the lock timeout that backends set on their sessions.
	LockTimeout = 2 * time.Second
	// MaxRowWait limits the total time that one storage call waits for locked rows. It exceeds
	// LockTimeout so that the database has time to report a lock timeout.
	MaxRowWait = LockTimeout + LockTimeout/2
)

// limiter is a semaphore that keeps slow work from occupying the whole connection pool.
type limiter chan struct{}

// each calls f concurrently for every index and waits for the calls to return. Every call holds one
// semaphore slot, and no new call starts once ctx is done. An error or panic in one call does not
// stop the others.
func (l limiter) each(ctx context.Context, indexes []int, f func(int) error) error {
	var wg sync.WaitGroup
	errs := make([]error, len(indexes))
	for k := 0; k < len(indexes) && ctx.Err() == nil; k++ {
		select {
		case l <- struct{}{}:
			wg.Go(func() {
				defer func() { <-l }()
				defer recoverInto(&errs[k])
				errs[k] = f(indexes[k])
			})
		case <-ctx.Done():
		}
	}

	wg.Wait()
	return worstError(errs)
}

// recoverInto turns a panic into an error. It is needed in goroutines that a backend starts,
// because the server recovers panics only in its own goroutines.
func recoverInto(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("storage: panic: %v", p)
	}
}

// WhenUnlocked waits until a message's row is unlocked and then calls try. The wait runs in its own
// transaction because try may lock ordering or idempotency keys, and a transaction must not wait
// for a row while it holds those locks.
//
// Another transaction can lock the row before try does, so both steps repeat until try reports done
// or a step fails. If ctx ends between attempts, WhenUnlocked returns nil.
func (w *ClaimWriter) WhenUnlocked(ctx context.Context, ref storage.Ref, try func() (done bool, err error)) error {
	for range (retry.Policy{Delay: 3 * time.Millisecond, JitterPercent: 66}).Attempts(ctx) {
		if err := w.driver.WaitRow(ctx, ref); err != nil {
			return err
		}
		done, err := try()
		if err != nil {
			return err
		}
		if done {
			return nil
		}
	}
	return nil
}

// RetryLocked waits for a lock without keeping a transaction open, so that the caller holds no
// other locks while it waits. For example, an enqueue can wait for a locked idempotency key without
// keeping its ordering keys locked (E6).
//
// RetryLocked calls try every 20 to 100 ms while try fails with ErrLocked, for at most timeout. The
// try function receives the remaining time, which is always positive.
func RetryLocked(ctx context.Context, timeout time.Duration, try func(left time.Duration) error) error {
	deadline := time.Now().Add(timeout) //nolint:forbidigo // Local timeout.
	err := try(timeout)
	policy := retry.Policy{Delay: 60 * time.Millisecond, JitterPercent: 66}
	if !errors.Is(err, storage.ErrLocked) || time.Until(deadline) < policy.Delay {
		return err
	}

	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for range policy.Retries(ctx) {
		if err = try(max(time.Until(deadline), time.Millisecond)); !errors.Is(err, storage.ErrLocked) {
			break
		}
	}
	return err
}

// RetryPromotion tries to make a redriven message the head of its ordering key, that is, the only
// message of the key that can be claimed (O7).
//
// The promote function replaces the current head if that head is newer and has no live lease. It
// returns locked == true if another transaction, such as a Claim, has locked a row that promote
// must change. RetryPromotion then retries for up to about half a second. If promote fails or the
// retries run out, the SweepKeys maintenance job corrects the head later.
func RetryPromotion(ctx context.Context, log *slog.Logger, promote func() (locked bool, err error)) {
	for range (retry.Policy{Delay: 10 * time.Millisecond, MaxRetries: 50}).Retries(ctx) {
		locked, err := promote()
		if err != nil {
			log.DebugContext(ctx, "cannot promote redriven messages; the key sweep will retry", "error", err)
			return
		}
		if !locked {
			return
		}
	}
}
