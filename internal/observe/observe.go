// Package observe records Prometheus metrics for a [storage.Store].
package observe

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// Values of the "result" label.
const (
	resultUnavailable = "unavailable" // the store was unavailable, and the call had no effect
	resultUnknown     = "unknown"     // the commit may have succeeded
	resultError       = "error"       // any other failure, such as a bug or an unsupported schema
)

// LatencyBuckets returns the histogram bounds, in seconds, for storage calls and RPCs. There are few
// of them because each one adds a time series for every method.
func LatencyBuckets() []float64 { return []float64{.001, .005, .025, .1, 1, 5} }

// New returns a hook that records the duration of each storage call, except Listen, and counts
// failed calls. It registers these metrics with reg, together with the vacuum statistics of store.
func New(store storage.Store, reg prometheus.Registerer) (intercept.Hook, error) {
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "queuebox_storage_seconds",
		Help: "[STABLE] Duration of calls to the storage backend, including failed calls. `method` is the storage " +
			"operation.",
		Buckets: LatencyBuckets(),
	}, []string{"method"})
	failures := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "queuebox_storage_failures_total",
		Help: "[STABLE] Failed storage calls: `unavailable` (a temporary failure that changed nothing), `unknown` (the " +
			"commit was not confirmed) or `error` (a bug or an unsupported schema). Expected errors, such as an " +
			"unknown queue, are not counted.",
	}, []string{"method", "result"})
	if err := errors.Join(reg.Register(seconds), reg.Register(failures), reg.Register(newVacuum(store))); err != nil {
		return nil, err
	}

	// Look up each method's histogram once. Looking it up by label on every call would cost more
	// than recording the duration.
	series := map[storeop.Op]prometheus.Observer{}
	for _, op := range storeop.All() {
		if op.Has(storeop.Step) || op.Has(storeop.Endless) {
			continue
		}
		series[op] = seconds.WithLabelValues(op.String())
		for _, r := range []string{resultUnavailable, resultUnknown, resultError} {
			failures.WithLabelValues(op.String(), r)
		}
	}

	now := time.Now //nolint:forbidigo // measures call latency
	return func(_ context.Context, op storeop.Op, call func() error) error {
		start := now()
		err := call()
		if histogram, ok := series[op]; ok {
			histogram.Observe(now().Sub(start).Seconds())
			if result := resultOf(err); result != "" {
				failures.WithLabelValues(op.String(), result).Inc()
			}
		}
		return err
	}, nil
}

// resultOf classifies a failure. It returns "" for nil and for expected errors, such as
// ErrQueueNotFound.
func resultOf(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, storage.ErrOutcomeUnknown):
		return resultUnknown
	case errors.Is(err, storage.ErrUnavailable):
		return resultUnavailable
	case errors.Is(err, storage.ErrQueueNotFound), errors.Is(err, storage.ErrQueueExists), errors.Is(err, storage.ErrQueueNotEmpty),
		errors.Is(err, storage.ErrQueueLimit), errors.Is(err, storage.ErrVersionMismatch),
		errors.Is(err, storage.ErrMessageNotFound), errors.Is(err, storage.ErrNotSupported):
		return ""
	}
	return resultError
}
