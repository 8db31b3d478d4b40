package stress

import (
	"context"
	"fmt"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// produceFlow enqueues to flowQueue: members with a callback, or updates that replace each other.
func (a *actor) produceFlow(ctx context.Context) {
	if a.oneIn(2) {
		key := fmt.Sprint(debouncePrefix, a.IntN(3))
		for range 1 + a.IntN(3) {
			a.enqueueRepeatedly(ctx, &queueboxv1.EnqueueRequest{
				Queue: flowQueue, Payload: fmt.Appendf(nil, "%s/%s/%d", flowQueue, key, a.serial.Add(1)),
				OrderingKey: key, ReplacePending: true, DelayMs: pick[int64](a.Rand, 0, 100), MaxDelayMs: 300,
			})
			a.count(updates, 1)
		}
		return
	}
	// A name stays in use for a while, so a group can gain members after it has released a callback.
	group := fmt.Sprint("group-", a.serial.Load()/100)
	var batch []*queueboxv1.EnqueueRequest
	for range 1 + a.IntN(2*groupLimit+1) {
		m := a.newMessage(flowQueue)
		m.GroupKey, m.MaxAttempts, m.DelayMs = group, 100, pick[int64](a.Rand, 0, 0, 0, 50)
		batch = append(batch, m)
	}
	if a.oneIn(2) {
		a.enqueueRepeatedly(ctx, batch...)
		batch = nil
	}
	callback := a.newMessage(flowQueue)
	callback.AfterGroup = group
	a.enqueueRepeatedly(ctx, append(batch, callback)...)
}

// enqueueRepeatedly gives the messages idempotency keys and sends them until a server acknowledges.
func (a *actor) enqueueRepeatedly(ctx context.Context, batch ...*queueboxv1.EnqueueRequest) {
	for _, m := range batch {
		m.IdempotencyKey = string(m.GetPayload())
	}
	for start := a.history.Now(); !a.enqueue(ctx, start, batch...) && ctx.Err() == nil && !a.draining.Load(); {
		sleep(ctx, a.pace)
	}
}

// checkpointOf returns the checkpoint that op saves for delivery d, or "" if it saves none.
func checkpointOf(d Event, op Op) string {
	if op != Renew && op != Retry && op != Release {
		return ""
	}
	return string(op) + " " + d.Token
}

// saveCheckpoint sends and records a renewal of delivery d that saves a checkpoint. The new lease is
// as long as the first, so it never ends earlier.
func (a *actor) saveCheckpoint(ctx context.Context, d Event) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	save := Event{Op: Renew, Queue: d.Queue, Payload: d.Payload, ID: d.ID, Token: d.Token, Checkpoint: checkpointOf(d, Renew)}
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
