package core

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// CountRefresh is how often a queue's stored statistics are rewritten even if they have not
	// changed. A backend may skip writing unchanged statistics that it stored more recently than
	// this.
	CountRefresh = 5 * time.Second
	// countRenewal is how often a replica renews the 6-second lease that gives it the exclusive
	// right to recompute queue statistics.
	countRenewal = 2 * time.Second
	// maxStatementCost caps the time that one statement contributes when CountAll measures how long
	// counting messages took. Every statement reads a bounded number of rows, so a slower one
	// indicates a stall. The pause before the next count is a multiple of the measured time, so
	// without the cap a short stall would leave the statistics stale for minutes (L3).
	maxStatementCost = 250 * time.Millisecond
)

// CountPause returns how long replicas wait before recomputing queue statistics. The cost argument
// is how long the previous computation took.
func CountPause(cost time.Duration) time.Duration {
	return max(storage.CountInterval, storage.CountPauseFactor*cost)
}

// CountAll counts the messages of all queues. It holds a lease in the database so that only one
// replica counts at a time. The backend supplies three functions:
//
// The acquire function takes or renews the lease. If its first call reports false, CountAll does
// nothing. The count function does the counting, calls checkpoint between statements and returns
// the number of queues. The release function ends the lease and prevents any replica from taking it
// until pause has elapsed.
func CountAll(
	ctx context.Context,
	acquire func(ctx context.Context, holder [16]byte) (bool, error),
	count func(ctx context.Context, checkpoint func() error) (int, error),
	release func(ctx context.Context, holder [16]byte, pause time.Duration) error,
) (storage.CountResult, error) {
	var holder [16]byte
	_, _ = rand.Read(holder[:]) // never fails
	last := time.Now()          //nolint:forbidigo // Measures local durations.
	renewed, cost := last, time.Duration(0)
	charge := func() {
		elapsed := time.Since(last)
		last, cost = last.Add(elapsed), cost+min(elapsed, maxStatementCost)
	}
	if ok, err := acquire(ctx, holder); err != nil || !ok {
		return storage.CountResult{}, err
	}
	n, err := count(ctx, func() error {
		if charge(); last.Sub(renewed) < countRenewal {
			return nil
		}
		renewed = last
		ok, err := acquire(ctx, holder)
		if err == nil && !ok {
			err = fmt.Errorf("count: %w: another replica took over the count", storage.ErrUnavailable)
		}
		return err
	})
	if err != nil {
		return storage.CountResult{}, err
	}
	charge()
	return storage.CountResult{Counted: n}, release(ctx, holder, CountPause(cost))
}
