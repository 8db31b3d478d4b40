package admin

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
)

// A redrive takes plain messages in pass 0, nested callbacks from the inside out in the next passes, and
// the other callbacks last. The limit on the passes ends a run whose callbacks wait for each other.
const (
	firstNestedPass = 1
	lastNestedPass  = 30
	callbackPass    = lastNestedPass + 1
)

type batchInPass struct {
	key  string
	pass int
}

// redrivePass puts callbacks after the members of their batches, which can be callbacks too. A callback
// that came first would find no member unfinished, and be released at once (F4). deferred remembers
// the results of awaitsRedrive.
func (r *run) redrivePass(ctx context.Context, m *storage.Message, deferred map[batchInPass]bool) int {
	current := r.state.Pass
	switch {
	case m.Flow.AfterBatch == "":
		return 0
	case m.Flow.Batch.Key == "", r.skipRedrive(ctx, m) != 0:
		return callbackPass
	case current < firstNestedPass:
		return firstNestedPass
	case current >= lastNestedPass:
		return lastNestedPass
	}
	awaited := batchInPass{key: m.Flow.AfterBatch, pass: current}
	if _, known := deferred[awaited]; !known {
		deferred[awaited] = r.awaitsRedrive(ctx, m)
	}
	if deferred[awaited] {
		return current + 1
	}
	return current
}

// awaitsRedrive reports whether the run has yet to redrive a callback that is a member of the batch
// for which m waits. After an error or at the end of the call it reports true, so
// that the next pass asks again.
func (r *run) awaitsRedrive(ctx context.Context, m *storage.Message) bool {
	if b := r.filter.Batch; b.Key != "" && (b.Queue != "" || b.Key != m.Flow.AfterBatch) {
		return false // the run selects the members of one batch, of which m is one
	}

	p := r.filter
	p.Batch = storage.BatchRef{QueueID: r.queue.ID, Queue: r.queue.Name, Key: m.Flow.AfterBatch}
	b, err := r.broker.ReadBatch(ctx, p.Batch)
	if err != nil || b.Outcome.Dead == 0 {
		return err != nil
	}

	p.After = b.Queues[r.queue.ID] - 1
	p.Before = r.state.End
	p.OldestFirst = true
	p.Bounded = true
	p.Limit = int(min(b.Outcome.Dead, storage.MaxChange))

	for unseen := b.Outcome.Dead; ; {
		page, err := r.list(ctx, p)
		awaited := func(member storage.Message) bool {
			selected := !r.arrivedLater(&member, page.Now) && !r.enteredLater(&member, page.Now)
			return selected && member.Flow.AfterBatch != "" && r.skipRedrive(ctx, &member) == 0
		}
		if err != nil || slices.ContainsFunc(page.Messages, awaited) {
			return true
		}

		unseen -= int64(len(page.Messages))
		if page.Next == 0 || unseen <= 0 {
			return false
		}
		if !r.now().Before(r.deadline) {
			return true
		}
		p.After = page.Next
	}
}

// laterPass returns a pass after the current one that will list m again, or 0. m is still dead, so
// each pass for nested callbacks finds it, and only the last may report it as skipped.
func (r *run) laterPass(m *storage.Message) int {
	if pass := r.passOf(m); pass > r.state.Pass {
		return pass
	}
	if r.state.Pass >= firstNestedPass && r.state.Pass < lastNestedPass {
		return lastNestedPass
	}
	return 0
}
