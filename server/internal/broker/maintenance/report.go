package maintenance

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// stepLogInterval is the minimum time between two log messages about the failure of the same
// maintenance step on the same queue.
const stepLogInterval = 10 * time.Minute

// report records the result of a storage call of the named job. It counts a failure in the metrics,
// but limits how often a repeated failure is logged.
func (r *Runner) report(ctx context.Context, name string, err error) {
	previous, _ := r.failing.Swap(name, failedEntirely(err))
	if err == nil || ctx.Err() != nil {
		return
	}

	r.failures.WithLabelValues(name).Inc()
	if logged, _ := previous.(bool); !logged && failedEntirely(err) {
		r.cfg.Logger.WarnContext(ctx, "maintenance failed; retrying", "job", name, "error", err)
	}

	ctx, cancel := context.WithTimeout(ctx, r.cfg.StatementTimeout)
	defer cancel()
	seen := map[storage.StepError]bool{}
	for _, e := range stepErrors(err) {
		if key := (storage.StepError{Step: e.Step, QueueID: e.QueueID}); !seen[key] {
			seen[key] = true
			r.reportStep(ctx, name, e)
		}
	}
}

// reportStep records a failed step in the metrics and the log, with the name of its queue.
func (r *Runner) reportStep(ctx context.Context, job string, e *storage.StepError) {
	var queue, label string
	if e.QueueID != 0 {
		queue, label = r.cfg.QueueName(ctx, e.QueueID)
	}
	r.stepFailures.WithLabelValues(e.Step, label).Inc()

	key := [2]string{e.Step, label}
	now := r.cfg.Now()
	previous, _ := r.stepLogged.Load(key)
	if logged, _ := previous.(time.Time); now.Sub(logged) >= stepLogInterval {
		r.stepLogged.Store(key, now)
		r.cfg.Logger.WarnContext(ctx, "maintenance failed; retrying", "job", job, "step", e.Step, "queue", queue, "error", e.Err)
	}
}

// Failure names either a job whose last storage call failed as a whole, or a step that failed
// recently. A step is one part of a storage call; see [storage.StepError].
type Failure struct {
	Name string
	// Queue is the metric label of the step's queue, or empty if the failure concerns no queue.
	Queue string
}

// Failures returns the current failures in no particular order. A step remains in the list for up
// to 20 minutes after it has recovered.
func (r *Runner) Failures() (all []Failure) {
	for job, failed := range r.failing.Range {
		if failed.(bool) {
			all = append(all, Failure{Name: job.(string)})
		}
	}

	for key, logged := range r.stepLogged.Range {
		if r.cfg.Now().Sub(logged.(time.Time)) < 2*stepLogInterval {
			step := key.([2]string)
			all = append(all, Failure{Name: step[0], Queue: step[1]})
		}
	}
	return all
}

// failedEntirely reports whether a storage call failed as a whole. It returns false if err wraps a
// [storage.StepError], which means that only part of the call failed and the result is still valid.
func failedEntirely(err error) bool { return err != nil && len(stepErrors(err)) == 0 }

// stepErrors returns every StepError that err wraps.
func stepErrors(err error) (all []*storage.StepError) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first one.
	case nil:
	case *storage.StepError:
		all = append(all, e)
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			all = append(all, stepErrors(inner)...)
		}
	default:
		all = stepErrors(errors.Unwrap(err))
	}
	return all
}
