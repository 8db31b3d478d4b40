package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// GetBatch returns the batch with the given home queue and name, or fails with
// [api.ReasonBatchNotFound].
func (a *Admin) GetBatch(ctx context.Context, c access.Caller, queue, key string) (b storage.Batch, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActGetBatch); err != nil {
		return b, err
	}
	ref, err := a.findBatch(ctx, c, &api.Validator{}, queue, key)
	if err != nil {
		return b, err
	}
	return a.broker.ReadBatch(ctx, ref)
}

// AcceptBatchFailures stops the dead and cancelled members of a batch from holding its callbacks.
func (a *Admin) AcceptBatchFailures(ctx context.Context, c access.Caller, queue, key string) (b storage.Batch, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActAcceptBatchFailures); err != nil {
		return b, err
	}
	defer func() { a.access.Audit(ctx, c, queue, err, "dead", b.Outcome.Dead, "cancelled", b.Outcome.Cancelled) }()
	ref, err := a.findBatch(ctx, c, &api.Validator{}, queue, key)
	if err != nil {
		return b, err
	}
	b, err = a.decideBatch(ctx, c, &ref, storage.BatchAccepted)
	if err == nil && b.Cancelled {
		err = api.Errorf(api.ReasonBatchClosed, "the batch was cancelled, so it releases no callback")
	}
	return b, err
}

// findBatch validates and authorizes a request for a batch. The error for an invalid request includes
// the violations that v already holds.
func (a *Admin) findBatch(ctx context.Context, c access.Caller, v *api.Validator, queue, key string) (storage.BatchRef, error) {
	v.Queue("queue", queue)
	v.Name("batch_key", key)
	if key == "" {
		v.Invalid("batch_key", "is required")
	}
	if err := v.Err(); err != nil {
		return storage.BatchRef{}, err
	}
	q, _, err := a.catalog.For(c).Refresh(ctx, queue)
	return storage.BatchRef{QueueID: q.ID, Queue: queue, Key: key}, err
}

// decideBatch records a decision about a batch. If the members await ingestion and their home queue
// does not exist yet, decideBatch creates it and completes ref.
func (a *Admin) decideBatch(ctx context.Context, c access.Caller, ref *storage.BatchRef, decision storage.BatchDecision) (storage.Batch, error) {
	if ref.QueueID == 0 {
		if _, err := a.broker.ReadBatch(ctx, *ref); err != nil {
			return storage.Batch{}, err
		}
		home, err := a.findOrCreate(ctx, c, ref.Queue)
		if err != nil {
			return storage.Batch{}, err
		}
		ref.QueueID = home.ID
	}
	call, cancel := a.db.Statement(ctx)
	defer cancel()
	began := a.now()
	res, err := a.db.DecideBatch(call, *ref, decision)
	if res.Ready {
		a.broker.Announce(ref.QueueID, began, res.Now)
	}
	return res.Batch, err
}

// CancelBatchResult is the result of one call of [Admin.CancelBatch].
type CancelBatchResult struct {
	Batch storage.Batch
	// ResumeToken is set if messages remain. Repeat the request with it.
	ResumeToken string
	// SkippedQueues lists, by name, the batch's queues in which the caller may not cancel.
	SkippedQueues []string
}

// CancelBatch closes a batch, and cancels first its callbacks and then its unfinished members. It
// ends early, like any run; see [BulkResult].
func (a *Admin) CancelBatch(ctx context.Context, c access.Caller, queue, key, resumeToken string) (res CancelBatchResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActCancelBatch); err != nil {
		return res, err
	}
	bc := &batchCancel{Admin: a, caller: c, deadline: BulkDeadline(ctx, a.now())}
	defer func() { a.access.Audit(ctx, c, queue, err, "count", bc.count, "more", res.ResumeToken != "") }()
	var v api.Validator
	bc.cursor = parseBatchCursor(&v, resumeToken)
	if bc.ref, err = a.findBatch(ctx, c, &v, queue, key); err != nil {
		return res, err
	}
	// From here on the batch gains no pending member, so one pass over its queues finds them all.
	if res.Batch, err = a.decideBatch(ctx, c, &bc.ref, storage.BatchCancelled); err != nil {
		return res, err
	}
	steps, skipped, err := bc.plan(ctx, &res.Batch)
	if err != nil {
		return res, err
	}
	res.SkippedQueues = skipped
	if res.ResumeToken, err = bc.work(ctx, steps); err != nil {
		return res, err
	}
	res.Batch, err = a.broker.ReadBatch(ctx, bc.ref)
	return res, err
}

// batchCancel serves one call of CancelBatch.
type batchCancel struct {
	*Admin

	caller   access.Caller
	ref      storage.BatchRef
	deadline time.Time
	cursor   batchCursor
	// count is the number of messages that the call has cancelled.
	count int64
}

// batchStep selects a batch's callbacks, or its members in one queue.
type batchStep struct {
	// id orders the steps. It is 0 for the callbacks, and otherwise the id of the queue.
	id     int64
	queue  storage.Queue
	filter storage.ListMessagesParams
}

// plan returns the steps in their order, and the names of the queues that the caller may not change.
func (bc *batchCancel) plan(ctx context.Context, b *storage.Batch) (steps []batchStep, skipped []string, _ error) {
	call, cancel := bc.db.Statement(ctx)
	defer cancel()
	for _, id := range slices.Sorted(maps.Keys(b.Queues)) {
		q, err := bc.db.GetQueueByID(call, id)
		switch {
		case errors.Is(err, storage.ErrQueueNotFound):
			continue // deleting the queue ends its members
		case err != nil:
			return nil, nil, err
		case !bc.access.Permits(&bc.caller, q.Name):
			skipped = append(skipped, q.Name)
			continue
		}
		after := b.Queues[id] - 1
		steps = append(steps, batchStep{id: id, queue: q, filter: storage.ListMessagesParams{QueueID: id, After: after, Batch: bc.ref}})
		if id == bc.ref.QueueID {
			callbacks := storage.ListMessagesParams{QueueID: id, After: after, AfterBatch: bc.ref.Key}
			steps = slices.Insert(steps, 0, batchStep{queue: q, filter: callbacks})
		}
	}
	slices.Sort(skipped)
	return steps, skipped, nil
}

// work continues from the cursor. It returns a token unless every message has been dealt with.
func (bc *batchCancel) work(ctx context.Context, steps []batchStep) (resumeToken string, _ error) {
	steps = slices.DeleteFunc(steps, func(s batchStep) bool { return s.id < bc.cursor.step })
	for i := range steps {
		if steps[i].id != bc.cursor.step {
			bc.cursor.step = steps[i].id
			bc.cursor.before = 0
		}
		if i > 0 && !bc.now().Before(bc.deadline) {
			return bc.cursor.String(), nil
		}
		if more, err := bc.runStep(ctx, &steps[i]); more || err != nil {
			return bc.cursor.String(), err
		}
	}
	if bc.cursor.locked {
		return batchCursor{}.String(), nil
	}
	return "", nil
}

// runStep cancels the messages of a step, as far as the deadline allows.
func (bc *batchCancel) runStep(ctx context.Context, s *batchStep) (more bool, _ error) {
	r := &run{Admin: bc.Admin, caller: bc.caller, req: BulkRequest{Queue: s.queue.Name}, queue: s.queue, deadline: bc.deadline}
	r.op = r.cancelOperation()
	r.filter = s.filter
	r.filter.States = r.op.eligible
	if err := r.start(ctx, 0, true); err != nil {
		return false, err
	}
	if err := r.beginChanges(ctx); err != nil {
		return false, err
	}
	r.state.After = s.filter.After
	r.state.Before = cmp.Or(bc.cursor.before, r.state.Before)
	res, err := r.serve(ctx)
	bc.count += res.Count
	bc.cursor.before = r.settled.Before
	bc.cursor.locked = bc.cursor.locked || r.state.skippedFor(SkipLocked) > 0
	return res.More, err
}

// batchCursor is the content of CancelBatch's resume token. Like a [runToken], it carries no authority.
type batchCursor struct {
	// step is the id of a [batchStep], and before the lowest position that it has dealt with, or 0.
	step, before int64
	// locked reports that a locked message was skipped, so that another pass must follow.
	locked bool
}

const batchCursorFormat = "b%d.%d.%t"

// String returns the token.
func (c batchCursor) String() string {
	return fmt.Sprintf(batchCursorFormat, c.step, c.before, c.locked)
}

func parseBatchCursor(v *api.Validator, token string) (c batchCursor) {
	if token == "" {
		return c
	}
	_, _ = fmt.Sscanf(token, batchCursorFormat, &c.step, &c.before, &c.locked) // the comparison finds any error
	if c.String() != token || min(c.step, c.before) < 0 {
		v.Malformed("resume_token")
	}
	return c
}
