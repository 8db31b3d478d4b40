package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/storage"
)

// RedriveRequest selects dead messages and schedules their redelivery.
type RedriveRequest struct {
	BulkRequest
	// MaxAttempts is the number of additional delivery attempts that each message gets. Zero
	// selects the queue's setting.
	MaxAttempts int32
	// Spread, if set, makes the messages claimable at even intervals over this period instead of
	// all at once.
	Spread time.Duration
}

// Redrive returns dead messages to the pending state. It stops when the queue or the principal has
// no room, and fails with [api.ReasonQueueFull] if the call redrove nothing.
func (a *Admin) Redrive(ctx context.Context, c access.Caller, req RedriveRequest) (res BulkResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActRedrive); err != nil {
		return res, err
	}
	defer func() {
		a.auditBulk(ctx, c, req.BulkRequest, res, err, "max_attempts", req.MaxAttempts, "spread_ms", req.Spread.Milliseconds())
	}()
	var v api.Validator
	v.NonNegative("max_attempts", int64(req.MaxAttempts))
	v.Delay("spread_ms", req.Spread)
	r := &run{Admin: a, caller: c, req: req.BulkRequest}
	r.op = r.redriveOperation(ctx, func(ctx context.Context, ms []storage.Message) (storage.BulkResult, error) {
		return r.redriveWithinLimits(ctx, &req, ms)
	})
	deferred := map[batchInPass]bool{}
	r.op.pass = func(m *storage.Message) int { return r.redrivePass(ctx, m, deferred) }
	r.op.needsTotal = req.Spread > 0
	if err := r.open(ctx, &v); err != nil {
		return res, err
	}
	return r.serve(ctx)
}

func (r *run) redriveOperation(ctx context.Context, change func(context.Context, []storage.Message) (storage.BulkResult, error)) operation {
	return operation{
		name:     "redrive",
		eligible: []storage.State{storage.StateDead},
		skip:     func(m *storage.Message, _ time.Time) SkipReason { return r.skipRedrive(ctx, m) },
		change:   change,
		changed: func(m *storage.Message, now time.Time) bool {
			return m != nil && (m.State != storage.StateDead || r.arrivedLater(m, now))
		},
	}
}

// skipRedrive returns the reason why the dead letter m must not run again, or zero.
func (r *run) skipRedrive(ctx context.Context, m *storage.Message) SkipReason {
	replaced := m.Flow.ReplacedBy != storage.Ref{}
	awaited := storage.BatchRef{QueueID: r.queue.ID, Queue: r.queue.Name, Key: m.Flow.AfterBatch}
	if replaced || r.batch(ctx, m.Flow.Batch).Cancelled || r.batch(ctx, awaited).Cancelled {
		return SkipObsolete
	}
	return 0
}

// redriveWithinLimits redrives as many of ms as the queue and the principal have room for.
func (r *run) redriveWithinLimits(ctx context.Context, req *RedriveRequest, ms []storage.Message) (res storage.BulkResult, err error) {
	var held catalog.Reservation
	defer r.catalog.ReleaseCounts(&held, func(int64) int64 { return int64(len(res.Changed)) })
	n, err := r.reserve(ctx, &held, len(ms))
	if err != nil {
		return res, err
	}
	step := req.Spread / time.Duration(max(r.state.Total, 1))
	delay := step * time.Duration(min(r.state.Count, r.state.Total))
	if r.state.Count+int64(n) > r.state.Total {
		// The caller has raised the limit, so the total is unknown. Each batch covers the whole period.
		step = req.Spread / time.Duration(n)
		delay = 0
	}
	if slices.ContainsFunc(ms[:n], func(m storage.Message) bool { return m.OrderingKey != "" }) {
		// The relay needs the time before it can claim these messages.
		r.db.MarkRepair(ctx, r.queue.ID, store.RepairRedrive)
	}
	res, err = r.db.Redrive(ctx, storage.RedriveParams{
		QueueID:     r.queue.ID,
		Messages:    ms[:n],
		Delay:       delay,
		Step:        step,
		MaxAttempts: req.MaxAttempts,
	})
	r.recorder.Queue(r.queue.ID, r.queue.Name).Redriven(int64(len(res.Changed)))
	return res, err
}

// reserve reserves room for at least one and at most n messages, and returns their number.
func (r *run) reserve(ctx context.Context, held *catalog.Reservation, n int) (int, error) {
	q := r.queue
	if q.Ordering == storage.OrderingBlockOnDead {
		q.MaxMessages = 0 // the messages that fill the queue may be waiting for this redrive
	}
	for ; ; n /= 2 {
		err := r.catalog.ReserveQuota(ctx, &r.caller, held, int64(n), "")
		if err == nil {
			err = r.catalog.ReserveIn(ctx, held, &q, int64(n))
		}
		if err == nil || n == 1 || api.AsError(err).Reason != api.ReasonQueueFull {
			return n, r.access.OverQuota(ctx, &r.caller, q.Name, err)
		}
		r.catalog.Release(held, nil, nil)
	}
}

// RedriveAll returns the dead messages of q to the pending state, whatever the limits on its size.
// c's operation has begun, and may use q. If More is set, repeat the call.
func (a *Admin) RedriveAll(ctx context.Context, c access.Caller, q *storage.Queue) (BulkResult, error) {
	r := &run{Admin: a, caller: c, req: BulkRequest{Queue: q.Name}, queue: *q, deadline: BulkDeadline(ctx, a.now())}
	r.op = r.redriveOperation(ctx, func(ctx context.Context, ms []storage.Message) (storage.BulkResult, error) {
		return a.db.Redrive(ctx, storage.RedriveParams{QueueID: q.ID, Messages: ms})
	})
	r.filter = storage.ListMessagesParams{QueueID: q.ID, States: r.op.eligible}
	if err := r.start(ctx, 0, true); err != nil {
		return BulkResult{}, err
	}
	res, err := r.serve(ctx)
	res.More = res.More || r.state.skippedFor(SkipLocked) > 0
	return res, err
}

// Purge permanently deletes messages. It skips those in the processing state.
func (a *Admin) Purge(ctx context.Context, c access.Caller, req BulkRequest) (res BulkResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActPurge); err != nil {
		return res, err
	}
	defer func() { a.auditBulk(ctx, c, req, res, err) }()

	r := &run{Admin: a, caller: c, req: req}
	r.op = operation{
		name:     "purge",
		unblocks: true,
		skip: func(m *storage.Message, _ time.Time) SkipReason {
			if m.State == storage.StateProcessing {
				return SkipClaimed
			}
			return 0
		},
		change:  r.purge,
		changed: func(m *storage.Message, _ time.Time) bool { return m == nil },
	}
	r.takeCallbacksFirst(ctx)
	// A filter that names no state may match claimed messages, which the account then shows.
	if len(req.Filter.States)+len(req.Filter.Statuses) > 0 {
		r.op.eligible = []storage.State{storage.StatePending, storage.StateCompleted, storage.StateDead, storage.StateCancelled}
	}

	if err := r.open(ctx, &api.Validator{}); err != nil {
		return res, err
	}

	res, err = r.serve(ctx)
	if res.Count > 0 && !req.DryRun {
		a.db.MarkRepair(ctx, r.queue.ID, store.RepairPurge)
		a.eraseErrors(ctx, r.queue.ID, r.queue.Name)
	}
	return res, err
}

// eraseErrors removes a queue's errors from its history after messages were deleted, because an
// error's pattern can still hold a name. The deletion stands even if this fails.
func (a *Admin) eraseErrors(ctx context.Context, queueID int64, queue string) {
	call, cancel := a.db.Statement(context.WithoutCancel(ctx))
	defer cancel()
	if err := a.recorder.EraseErrors(call, queueID); err != nil {
		a.log.WarnContext(ctx, "the history still has error patterns of deleted messages", "queue", queue, "error", err)
	}
}

// purge deletes messages of one state: the first of which it can delete any. Pending messages go
// first, because deleting a dead letter would release those that it blocks.
func (r *run) purge(ctx context.Context, ms []storage.Message) (res storage.BulkResult, err error) {
	for len(ms) > 0 && len(res.Changed) == 0 && err == nil {
		state := ms[0].State
		if slices.ContainsFunc(ms, func(m storage.Message) bool { return m.State == storage.StatePending }) {
			state = storage.StatePending
		}
		same := slices.DeleteFunc(slices.Clone(ms), func(m storage.Message) bool { return m.State != state })
		ms = slices.DeleteFunc(slices.Clone(ms), func(m storage.Message) bool { return m.State == state })
		res, err = r.db.Purge(ctx, storage.PurgeParams{QueueID: r.queue.ID, Messages: same})
		r.recorder.Queue(r.queue.ID, r.queue.Name).Purged(int64(len(res.Changed)), state == storage.StatePending)
	}
	return res, err
}

// CancelMessages cancels unfinished messages. If a worker holds one, it asks the worker to stop and
// reports the message under [SkipStopRequested]. A dry run counts both kinds.
func (a *Admin) CancelMessages(ctx context.Context, c access.Caller, req BulkRequest) (res BulkResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActCancelMessages); err != nil {
		return res, err
	}
	defer func() { a.auditBulk(ctx, c, req, res, err) }()
	r := &run{Admin: a, caller: c, req: req}
	r.op = r.cancelOperation()
	r.takeCallbacksFirst(ctx)
	if err := r.open(ctx, &api.Validator{}); err != nil {
		return res, err
	}
	return r.serve(ctx)
}

func (r *run) cancelOperation() operation {
	return operation{
		name:     "cancel",
		unblocks: true,
		eligible: []storage.State{storage.StatePending, storage.StateProcessing},
		change: func(ctx context.Context, ms []storage.Message) (storage.BulkResult, error) {
			batch, err := r.db.CancelMessages(ctx, storage.CancelParams{QueueID: r.queue.ID, Messages: ms})
			r.broker.Cancelled(&r.queue, storage.StateCancelled, batch.Changed...)
			r.broker.Cancelled(&r.queue, storage.StateProcessing, batch.StopRequested...)
			return batch, err
		},
		changed: func(m *storage.Message, _ time.Time) bool { return m != nil && m.State == storage.StateCancelled },
	}
}

// RescheduleRequest selects pending messages and their new ready time. If Delay and AvailableTime
// are both zero, the new time is now.
type RescheduleRequest struct {
	BulkRequest
	// Delay is measured from the start of the run.
	Delay time.Duration
	// AvailableTime cannot be combined with Delay. A past time means now, and requires AllowEarlier.
	AvailableTime time.Time
	// AllowEarlier applies Delay or AvailableTime also to the messages that are due after it. Without
	// those, it includes the scheduled messages that the filter names neither by id nor by status.
	AllowEarlier bool
}

// RescheduleResult reports the progress of a reschedule.
type RescheduleResult struct {
	BulkResult
	// AvailableTime is the new ready time. It is zero if the request set neither Delay nor
	// AvailableTime.
	AvailableTime time.Time
}

// Reschedule postpones pending messages, or makes delayed ones claimable now.
func (a *Admin) Reschedule(ctx context.Context, c access.Caller, req RescheduleRequest) (res RescheduleResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActReschedule); err != nil {
		return res, err
	}
	defer func() {
		when := "now"
		if !res.AvailableTime.IsZero() {
			when = api.FormatTime(res.AvailableTime)
		}
		a.auditBulk(ctx, c, req.BulkRequest, res.BulkResult, err, "available_time", when, "allow_earlier", req.AllowEarlier)
	}()

	var v api.Validator
	v.Delay("delay_ms", req.Delay)
	req.AvailableTime = v.Time("available_time", req.AvailableTime)
	if req.Delay != 0 && !req.AvailableTime.IsZero() {
		v.Invalid("available_time", "cannot be combined with delay_ms; set only one")
	}

	r := &run{Admin: a, caller: c, req: req.BulkRequest}
	r.op = operation{
		name:     "reschedule",
		unblocks: req.Delay > 0 || !req.AvailableTime.IsZero(),
		eligible: []storage.State{storage.StatePending},
		skip: func(m *storage.Message, now time.Time) SkipReason {
			return req.skip(m, req.readyTime(&r.state), now)
		},
		change: func(ctx context.Context, ms []storage.Message) (storage.BulkResult, error) {
			return a.db.Reschedule(ctx, storage.RescheduleParams{QueueID: r.queue.ID, Messages: ms, ReadyTime: req.readyTime(&r.state)})
		},
		changed: func(m *storage.Message, now time.Time) bool {
			ready := req.readyTime(&r.state)
			if m == nil || ready.After(now) {
				return m != nil && m.ReadyTime.Equal(ready)
			}
			return !m.Delayed(now) || m.ClaimTime.After(r.state.Began)
		},
	}

	if err := r.open(ctx, &v); err != nil {
		return res, err
	}
	if !req.AvailableTime.IsZero() && !req.AvailableTime.After(r.state.Start) && !req.AllowEarlier {
		return res, api.InvalidField(api.ReasonInvalidArgument, "available_time",
			"is in the past, so it would postpone nothing; to deliver the messages now, omit it or set allow_earlier")
	}

	res.BulkResult, err = r.serve(ctx)
	res.AvailableTime = req.readyTime(&r.state)
	return res, err
}

// readyTime returns the new ready time, or zero for now. It is rounded up to milliseconds, which
// every engine stores exactly.
func (req *RescheduleRequest) readyTime(s *runState) time.Time {
	ready := req.AvailableTime
	if req.Delay > 0 {
		ready = cmp.Or(s.Began, s.Start).Add(req.Delay)
	}
	return ready.Add(time.Millisecond - 1).Truncate(time.Millisecond)
}

// skip returns the reason not to give m the ready time, or zero.
func (req *RescheduleRequest) skip(m *storage.Message, ready, now time.Time) SkipReason {
	named := len(req.Filter.MessageIDs) > 0 || slices.Contains(req.Filter.Statuses, storage.StatusScheduled)
	switch {
	case m.ReadyTime.Equal(ready), !ready.After(now) && !m.Delayed(now):
		return SkipAlreadyDue
	case ready.IsZero() && !req.AllowEarlier && !named && m.Attempt == 0: // scheduled, even if it is blocked too
		return SkipDueLater
	case !ready.IsZero() && !req.AllowEarlier && m.Delayed(now) && m.ReadyTime.After(ready):
		return SkipDueLater
	case !m.ExpireTime.IsZero() && !m.ExpireTime.After(api.Later(ready, now)):
		return SkipWouldExpire
	default:
		return 0
	}
}

// auditBulk records one call of a run, and the number of messages that it affected.
func (a *Admin) auditBulk(ctx context.Context, c access.Caller, r BulkRequest, res BulkResult, err error, params ...any) {
	a.access.Audit(ctx, c, r.Queue, err, append(params,
		"filter", access.AuditedFilter(r.Filter), "max_messages", r.MaxMessages, "dry_run", r.DryRun, "count", res.Count, "more", res.More)...)
	if access.HasContent(res.Report.Sample...) {
		a.access.AuditRead(ctx, c, r.Queue, true, err, "filter", access.AuditedFilter(r.Filter), "count", len(res.Report.Sample))
	}
}
