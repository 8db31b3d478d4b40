// Package observe records Prometheus metrics for a [storage.Store].
package observe

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/intercept"
)

// Values of the "result" label.
const (
	resultOK          = "ok"
	resultRefused     = "refused"     // an expected error, such as ErrQueueNotFound
	resultUnavailable = "unavailable" // nothing changed
	resultUnknown     = "unknown"     // the commit may have succeeded
	resultError       = "error"       // a bug or an unsupported schema
)

// New returns a Store that records the duration and result of each call to next, and registers its
// metrics with reg. Arguments, results and errors pass through unchanged.
func New(next storage.Store, reg prometheus.Registerer) (storage.Store, error) {
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "queuebox_storage_seconds",
		Help:    "Duration of storage calls, by method and result.",
		Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
	}, []string{"method", "result"})
	if err := reg.Register(seconds); err != nil {
		return nil, err
	}
	if err := reg.Register(newVacuum(next)); err != nil {
		return nil, err
	}
	// Look up the histogram for each method and result once, here. Looking it up by label on every
	// call would cost more than recording the duration.
	series := map[string]map[string]prometheus.Observer{}
	for _, m := range intercept.Methods() {
		if m == "Listen" { // runs for the lifetime of the server
			continue
		}
		series[m] = map[string]prometheus.Observer{}
		for _, r := range []string{resultOK, resultRefused, resultUnavailable, resultUnknown, resultError} {
			series[m][r] = seconds.WithLabelValues(m, r)
		}
	}
	now := time.Now //nolint:forbidigo // measures call latency
	return intercept.Wrap(next, func(_ context.Context, method string, call func() error) error {
		start := now()
		err := call()
		if byResult, ok := series[method]; ok {
			byResult[resultOf(err)].Observe(now().Sub(start).Seconds())
		}
		return err
	}), nil
}

func resultOf(err error) string {
	switch {
	case err == nil:
		return resultOK
	case errors.Is(err, storage.ErrOutcomeUnknown):
		return resultUnknown
	case errors.Is(err, storage.ErrUnavailable):
		return resultUnavailable
	case errors.Is(err, storage.ErrQueueNotFound), errors.Is(err, storage.ErrQueueExists), errors.Is(err, storage.ErrQueueNotEmpty),
		errors.Is(err, storage.ErrQueueLimit), errors.Is(err, storage.ErrVersionMismatch),
		errors.Is(err, storage.ErrMessageNotFound), errors.Is(err, storage.ErrNotSupported):
		return resultRefused
	}
	return resultError
}
