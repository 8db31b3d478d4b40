package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// replayBatchBytes is the approximate size of the payloads that a replay holds in memory.
const replayBatchBytes = 4 << 20

// Replay enqueues a copy of each matching completed message to the same queue. It skips callbacks.
// [storage.Message.Copy] says what a copy keeps.
func (a *Admin) Replay(ctx context.Context, c access.Caller, req BulkRequest) (res BulkResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActReplay); err != nil {
		return res, err
	}
	defer func() { a.auditBulk(ctx, c, req, res, err) }()
	r := &run{Admin: a, caller: c, req: req}
	r.op = operation{
		name:     "replay",
		eligible: []storage.State{storage.StateCompleted},
		skip: func(m *storage.Message, _ time.Time) SkipReason {
			if _, ok := m.Copy(storage.CopyReplayed); !ok {
				return SkipCallback
			}
			return 0
		},
		change: r.enqueueCopies,
	}
	if err := r.open(ctx, &api.Validator{}); err != nil {
		return res, err
	}
	return r.serve(ctx)
}

// enqueueCopies copies as many of ms as fit in memory and in the queue. The idempotency keys of the
// copies make it safe to repeat.
func (r *run) enqueueCopies(ctx context.Context, ms []storage.Message) (res storage.BulkResult, _ error) {
	n := 0
	for size := int64(0); n < len(ms) && size < replayBatchBytes; n++ {
		size += ms[n].PayloadBytes
	}
	page, err := r.db.ListMessages(ctx, storage.ListMessagesParams{
		QueueID:     r.queue.ID,
		Refs:        refsOf(ms[:n]),
		OldestFirst: true,
		Limit:       n,
		Payload:     true,
	})
	if err != nil || len(page.Messages) == 0 {
		return res, err
	}
	copies := make([]storage.NewMessage, len(page.Messages))
	for i := range page.Messages {
		m := &page.Messages[i]
		copies[i], _ = m.Copy(storage.CopyReplayed) // the run has skipped the callbacks
		copies[i].Queue = r.queue.Name
		copies[i].IdempotencyKey = fmt.Sprintf("replay/%x/%d", r.state.ID, m.Ref.Position)
	}
	_, err = r.broker.Enqueue(ctx, r.caller, copies)
	if err != nil && n > 1 && api.AsError(err).Reason == api.ReasonQueueFull {
		return r.enqueueCopies(ctx, ms[:n/2])
	}
	res.Changed = refsOf(page.Messages)
	return res, err
}
