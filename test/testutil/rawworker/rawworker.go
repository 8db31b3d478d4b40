// Package rawworker runs workers for tests that ignore payload types.
package rawworker

import (
	"context"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// Run runs w with a handler for the undecoded messages of one queue.
func Run(ctx context.Context, w *queuebox.Worker, queue string, handler queuebox.Handler) error {
	queuebox.NewQueue[[]byte](nil, queue).WithCodec(queuebox.RawCodec{}).Handle(w, func(ctx context.Context, job *queuebox.Job[[]byte]) error {
		return handler(ctx, job.Handle)
	})
	return w.Run(ctx)
}
