package core

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// batchTimeout limits the duration of one Step.Batch call, so that a blocked step does not stop the
// other steps.
const batchTimeout = 30 * time.Second

// Step is one part of [storage.Maintenance.Maintain].
type Step struct {
	Name string
	// Batch processes a limited number of rows and reports whether more remain.
	Batch func(context.Context) (more bool, err error)
}

// RunSteps runs one batch of each step in turn until every step has finished or failed. To
// limit database load, it pauses after each batch that reports more work, for as long as that batch
// took.
func RunSteps(ctx context.Context, steps ...Step) error {
	var errs []error
	for ; len(steps) > 0; steps = steps[1:] {
		began := time.Now() //nolint:forbidigo // Measures a local duration.
		call, cancel := context.WithTimeout(ctx, batchTimeout)
		more, err := steps[0].Batch(call)
		cancel()
		if err != nil {
			errs = append(errs, stepError(steps[0].Name, 0, err))
		} else if more {
			steps = append(steps, steps[0])
			_ = retry.Sleep(ctx, time.Since(began)) // the next batch reports a cancelled context
		}
	}
	return errors.Join(errs...)
}

// IsolateQueues calls run for a batch of rows. If the database rejects the batch, it calls run
// again for each queue's rows separately, so that an error in one queue does not stop the others.
func IsolateQueues[T any](step string, rows []T, queueID func(T) int64, run func([]T) error) error {
	err := run(rows)
	if err == nil || affectsAllQueues(err) {
		return err
	}

	var errs []error
	for _, id := range Union(nil, Map(rows, queueID)...) {
		own := slices.DeleteFunc(slices.Clone(rows), func(r T) bool { return queueID(r) != id })
		errs = append(errs, stepError(step, id, run(own)))
	}
	return errors.Join(errs...)
}

// affectsAllQueues reports whether err shows that no single queue is at fault.
func affectsAllQueues(err error) bool {
	return errors.Is(err, storage.ErrUnavailable) || errors.Is(err, storage.ErrOutcomeUnknown) || errors.Is(err, storage.ErrSchema)
}

func stepError(step string, queueID int64, err error) error {
	if err == nil {
		return nil
	}
	return &storage.StepError{Step: step, QueueID: queueID, Err: err}
}
