package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// Failure classifies the error of a transaction for [RunTx].
type Failure int

const (
	// Final means that the transaction must not be retried. Any error after which the write may
	// have committed MUST be classified as Final (D8).
	Final Failure = iota
	// Interrupted means that the transaction stopped before its commit. The connection broke,
	// reached a read-only server, or received a late cancel request that was meant for an earlier
	// query. RunTx retries only if this was the transaction's first run.
	Interrupted
	// Conflict means that the transaction rolled back after a deadlock or similar race.
	Conflict
)

// RunTx runs a transaction and retries it if classify reports a transient failure. It runs the
// transaction at most five times and returns the result of the last run. The delays between runs
// are jittered so that conflicting transactions are unlikely to collide again.
func RunTx(ctx context.Context, run func(rerun bool) error, classify func(error) Failure) (err error) {
	policy := retry.Policy{Delay: 20 * time.Millisecond, MaxDelay: 70 * time.Millisecond, JitterPercent: 50, MaxRetries: 4}
	for n := range policy.Attempts(ctx) {
		if err = run(n > 0); err == nil {
			break
		}
		if f := classify(err); f == Final || (f == Interrupted && n > 0) {
			break
		}
	}
	return err
}

// IsClassified reports whether err already wraps a sentinel error of package storage. ErrDiskFull
// alone does not count, because it does not say whether the transaction rolled back.
func IsClassified(err error) bool {
	return slices.ContainsFunc([]error{
		storage.ErrUnavailable, storage.ErrOutcomeUnknown, storage.ErrQueueNotFound, storage.ErrQueueExists,
		storage.ErrQueueLimit, storage.ErrVersionMismatch, storage.ErrMessageNotFound, storage.ErrSchema,
		storage.ErrUnsafeDurability, storage.ErrNotSupported, storage.ErrRefused, storage.ErrQueueNotEmpty,
	}, func(sentinel error) bool { return errors.Is(err, sentinel) })
}

// DiskFull wraps a database error in storage.ErrDiskFull and adds an explanation for clients.
func DiskFull(err error) error {
	return &storage.CauseError{
		Cause: "the database's disk is full or its size limit is reached; add space or purge messages",
		Err:   fmt.Errorf("%w: %w", storage.ErrDiskFull, err),
	}
}

func ignoreUnavailable(err error) error {
	if errors.Is(err, storage.ErrUnavailable) {
		return nil
	}
	return err
}

// mayHaveCommitted reports whether a write may have committed despite err. An unclassified error,
// such as a recovered panic, does not prove a rollback.
func mayHaveCommitted(err error) bool {
	return (err != nil && !IsClassified(err)) || errors.Is(err, storage.ErrOutcomeUnknown)
}

// worstError returns the first error after which a write may have committed (D8). If there is no
// such error, it returns the first non-nil one.
func worstError(errs []error) error {
	for _, err := range errs {
		if mayHaveCommitted(err) {
			return err
		}
	}
	return cmp.Or(errs...)
}
