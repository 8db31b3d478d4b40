package stress

import (
	"context"
	"fmt"
	"strings"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// memberAttempts is so high that only a request finishes a member or a callback.
	memberAttempts = 100
	// A flood of rateQueue is well above a group's burst, and drains before the next one.
	floodSize     = 2*groupRate + 2
	floodInterval = 4 * time.Second
)

// produceFlow enqueues a batch with its callback, or updates that replace each other.
func (a *actor) produceFlow(ctx context.Context) {
	if a.oneIn(2) {
		a.produceUpdates(ctx)
	} else {
		a.produceBatch(ctx)
	}
}

// tagged returns a message whose payload has the given tags.
func (a *actor) tagged(queue string, tags ...string) *queueboxv1.EnqueueRequest {
	return &queueboxv1.EnqueueRequest{Queue: queue, Payload: fmt.Appendf(nil, "%s/%s/%d", queue, strings.Join(tags, "/"), a.serial.Add(1))}
}

// tenant returns one of a few groups, or none.
func (a *actor) tenant() string { return pick(a.Rand, "", "tenant-0", "tenant-1", "tenant-2") }

// produceUpdates enqueues versions of one key, which change their group.
func (a *actor) produceUpdates(ctx context.Context) {
	key := fmt.Sprint(debouncePrefix, a.IntN(3))
	for range 1 + a.IntN(3) {
		m := a.tagged(flowQueue, key)
		m.OrderingKey = key
		m.GroupKey = a.tenant()
		m.ReplacePending = true
		m.DelayMs = pick[int64](a.Rand, 0, 100)
		m.MaxDelayMs = 300
		a.enqueueRepeatedly(ctx, m)
		a.count(updates, 1)
	}
}

// produceBatch enqueues members and their callback, and sometimes cancels the batch.
func (a *actor) produceBatch(ctx context.Context) {
	start := a.history.Now()
	batch := a.batchName()
	request := a.members(batch)
	switch a.IntN(4) {
	case 0:
		// If the outcome is unknown, the member may still commit after the batch has closed.
		if !a.enqueueWithSQL(ctx, request[0]) {
			return
		}
		request = request[1:]
	case 1:
		if a.enqueueRepeatedly(ctx, request...) != Applied {
			return
		}
		request = nil
	}
	request = append(request, a.callbacks(batch)...)
	status := a.enqueueRepeatedly(ctx, request...)
	if status == Refused && !a.history.RewoundSince(start) {
		a.history.Fail(LostWrite, "batch %s was unknown after its members had committed", batch)
	}
	if status == Applied && a.oneIn(5) {
		sleep(ctx, time.Duration(a.Int64N(int64(2*a.pace))))
		a.cancelBatch(ctx, batch)
	}
}

func (a *actor) batchName() string {
	return fmt.Sprint(batchPrefix, a.serial.Add(1), pick(a.Rand, "", "", strictSuffix))
}

// members returns messages for a new batch, with every combination of ordering key and group.
func (a *actor) members(batch string) (members []*queueboxv1.EnqueueRequest) {
	for range 1 + a.IntN(2*groupLimit+1) {
		m := a.tagged(pick(a.Rand, flowQueue, flowQueue, skipQueue), batch)
		m.GroupKey = a.tenant()
		m.Priority = a.Int32N(3)
		m.DelayMs = pick[int64](a.Rand, 0, 0, 0, 50)
		if a.oneIn(2) {
			m.OrderingKey = fmt.Sprint("key-", a.IntN(keyCount))
		}
		members = append(members, m)
	}
	now := int64(a.history.Now())
	if due := a.nextFlood.Load(); now >= due && a.nextFlood.CompareAndSwap(due, now+int64(floodInterval)) {
		for range floodSize {
			m := a.tagged(rateQueue, batch)
			m.GroupKey = "tenant-0"
			members = append(members, m)
		}
	}
	for _, m := range members {
		m.BatchKey = batch
		m.BatchQueue = flowQueue
		m.MaxAttempts = memberAttempts
	}
	return members
}

// callbacks returns the callback of a batch. Sometimes that is the member of another batch, whose
// callback follows.
func (a *actor) callbacks(batch string) []*queueboxv1.EnqueueRequest {
	tags := []string{callbackPrefix + batch}
	var outer string
	if a.oneIn(4) {
		outer = a.batchName()
		tags = append(tags, outer)
	}
	m := a.tagged(flowQueue, tags...)
	m.AfterBatch = batch
	m.RequireSuccess = strings.HasSuffix(batch, strictSuffix)
	m.BatchKey = outer
	m.GroupKey = a.tenant()
	m.MaxAttempts = memberAttempts
	request := []*queueboxv1.EnqueueRequest{m}
	if outer != "" {
		request = append(request, a.callbacks(outer)...)
	}
	return request
}

// cancelBatch sends and records all the requests that cancel a batch.
func (a *actor) cancelBatch(ctx context.Context, batch string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a.history.Do(Event{Op: CancelBatch, Queue: flowQueue, Batch: batch}, func(e *Event) {
		req := &queueboxv1.CancelBatchRequest{Queue: flowQueue, BatchKey: batch}
		for {
			out, err := a.replica().CancelBatch(ctx, req)
			if !out.GetMore() {
				e.Status = a.statusOf(CancelBatch, e.Start, err)
				break
			}
			req.ResumeToken = out.GetResumeToken()
		}
		if e.Status == Applied {
			a.count(batchCancellations, 1)
		}
	})
}

// freeCallback does what an operator must do for a callback that may wait forever. It repeats the
// batch's cancellation if a fault may have interrupted or undone it. Otherwise it accepts the failures
// that hold the callback. It leaves other batches alone, which would hide a lost wake-up.
func (a *actor) freeCallback(ctx context.Context, batch string) {
	if cancels := a.history.Find(func(e *Event) bool { return e.Op == CancelBatch && e.Batch == batch }); len(cancels) > 0 {
		if last := cancels[len(cancels)-1]; last.Status != Applied || a.history.RewoundSince(last.Start) {
			a.cancelBatch(ctx, batch)
		}
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	start := a.history.Now()
	out, err := a.replica().GetBatch(ctx, &queueboxv1.GetBatchRequest{Queue: flowQueue, BatchKey: batch})
	a.statusOf(Read, start, err)
	if !strings.HasSuffix(batch, strictSuffix) || out.GetBatch().GetDeadCount()+out.GetBatch().GetCancelledCount() == 0 {
		return
	}
	a.history.Do(Event{Op: AcceptBatchFailures, Queue: flowQueue, Batch: batch}, func(e *Event) {
		_, err := a.replica().AcceptBatchFailures(ctx, &queueboxv1.AcceptBatchFailuresRequest{Queue: flowQueue, BatchKey: batch})
		e.Status = a.statusOf(AcceptBatchFailures, e.Start, err)
	})
}

// freeBlockedKeys purges the dead members of cancelled batches from blockQueue. An operator must do
// that, because they block their ordering keys (O7) and a redrive skips them (F7).
func (a *actor) freeBlockedKeys(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	dead := []queueboxv1.MessageState{queueboxv1.MessageState_MESSAGE_STATE_DEAD}
	for _, m := range a.list(ctx, blockQueue, dead...) {
		batch := m.Payload.batch()
		if len(a.history.Find(func(e *Event) bool { return e.Op == CancelBatch && e.Batch == batch })) == 0 {
			continue
		}
		a.history.Do(Event{Op: Purge, Queue: m.Queue, Payload: m.Payload, ID: m.ID}, func(e *Event) {
			out, err := a.replica().Admin.PurgeMessages(ctx, &queueboxv1.PurgeMessagesRequest{
				Queue: m.Queue, Filter: &queueboxv1.MessageFilter{MessageIds: []string{m.ID}, States: dead},
			})
			e.Status = a.statusOf(Purge, e.Start, err)
			if err == nil && out.GetMessageCount() == 0 {
				e.Status = Refused
			}
		})
		a.purgedMembers = append(a.purgedMembers, m.Payload)
	}
}

// enqueueRepeatedly gives the messages idempotency keys and sends them until a server answers.
func (a *actor) enqueueRepeatedly(ctx context.Context, request ...*queueboxv1.EnqueueRequest) Status {
	for _, m := range request {
		m.IdempotencyKey = string(m.GetPayload())
	}
	start := a.history.Now()
	for {
		status := a.tryEnqueue(ctx, start, request...)
		if status != Unknown || ctx.Err() != nil || a.draining.Load() {
			return status
		}
		sleep(ctx, a.pace)
	}
}

// saveCheckpoint sends and records a renewal of delivery d that saves a checkpoint. The new lease is
// as long as the first, so it never ends earlier.
func (a *actor) saveCheckpoint(ctx context.Context, d Event) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	save := Event{Op: Renew, Queue: d.Queue, Payload: d.Payload, ID: d.ID, Token: d.Token, Checkpoint: "saved by " + d.Token}
	a.history.Do(save, func(e *Event) {
		_, err := a.replica().Renew(ctx, &queueboxv1.RenewRequest{
			Queue: d.Queue, MessageId: d.ID, ClaimToken: d.Token, LeaseMs: int64(d.Lease / time.Millisecond), Checkpoint: []byte(e.Checkpoint),
		})
		res, _ := withError(&queueboxv1.SettleResult{}, err)
		switch reason := res.GetError().GetReason(); {
		case reason == queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST, reason == queueboxv1.ErrorReason_ERROR_REASON_CLAIM_SETTLED,
			reason == queueboxv1.ErrorReason_ERROR_REASON_MESSAGE_NOT_FOUND && a.history.RewoundSince(d.Start):
			e.Status = Refused
			a.count(refusedCheckpoints, 1)
		default:
			e.Status = a.statusOf(Renew, e.Start, err)
		}
	})
}
