package core

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// CountRefresh is the age at which unchanged counts are stored again. Until then, a backend
	// may skip the write.
	CountRefresh = 5 * time.Second
	// countRenewal is how often the count lease is renewed. It expires after 6 seconds.
	countRenewal = 2 * time.Second
	// maxStatementCost caps the cost charged for one statement. Each reads a bounded number of
	// rows, so a slower one was stalled. Charging for a stall of a few seconds would leave the
	// counts stale for minutes (L3).
	maxStatementCost = 250 * time.Millisecond
)

// CountPause returns how long all replicas pause after a count that took the given time.
func CountPause(cost time.Duration) time.Duration {
	return max(storage.CountInterval, storage.CountPauseFactor*cost)
}

// CountAll counts all queues under a lease in the database, so that one replica counts at a time.
// acquire takes or renews the lease; if it reports false at the start, CountAll does nothing.
// count must call checkpoint between statements and returns the number of queues. release ends
// the lease and prevents a new one for the length of the pause.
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
