package admin

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
)

// A purge or a cancellation takes waiting callbacks in the passes before 0, nested ones from the outside
// in. Removing the last member of a batch would otherwise release a callback that the run selects too.
// The limit on the passes ends a run whose callbacks wait for each other.
const (
	outermostPass = -8
	innermostPass = -1
)

// takeCallbacksFirst gives the run's operation those passes.
func (r *run) takeCallbacksFirst(ctx context.Context) {
	r.op.firstPass = r.firstRemovalPass
	r.op.pass = func(m *storage.Message) int { return r.removalPass(ctx, m) }
}

// firstRemovalPass leaves out the passes for callbacks if the run cannot select one that waits.
func (r *run) firstRemovalPass(ctx context.Context) (int, error) {
	blocked := len(r.filter.Statuses) == 0 || slices.Contains(r.filter.Statuses, storage.StatusBlocked)
	if !blocked || !slices.Contains(r.filter.States, storage.StatePending) || r.filter.OrderingKey != "" {
		return 0, nil
	}
	sample, err := r.db.SampleQueue(ctx, storage.SampleParams{QueueID: r.queue.ID, Rows: 1, Keys: 1})
	if err != nil || len(sample.Callbacks) == 0 {
		return 0, err
	}
	return outermostPass, nil
}

// removalPass puts a waiting callback after the callbacks that wait for it. Pass 0 takes whatever is left.
func (r *run) removalPass(ctx context.Context, m *storage.Message) int {
	current := r.state.Pass
	joined := m.Flow.Batch
	switch {
	case current == 0, !waits(m):
		return 0
	case current < innermostPass && joined.QueueID == r.queue.ID && r.batch(ctx, joined).Callbacks > 0:
		return current + 1
	default:
		return current
	}
}

func waits(m *storage.Message) bool { return m.State == storage.StatePending && m.Flow.Waits() }

// previewsLimit reports whether this is a dry run in which MaxMessages makes the order matter. It must
// show the messages that the real run would reach, so it has one pass for the waiting callbacks.
func (r *run) previewsLimit() bool {
	return r.req.DryRun && r.req.MaxMessages > 0 && r.op.firstPass != nil && r.newestFirst()
}
