package broker

import (
	"context"
	"strings"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

// Operator cancels, redrives, replays and purges messages and revokes claims. These operations need
// no claim token.
type Operator struct {
	*env
	store      storage.Operator
	producer   *Producer
	wakeIngest func()
}

// CancelRequest identifies the message to cancel.
type CancelRequest = Target

// Cancel cancels a pending message. If a worker holds the message, Cancel instead asks the worker
// to stop. A finished message is left unchanged. The result has the message's state after the call.
func (o *Operator) Cancel(ctx context.Context, c Caller, r CancelRequest) (res storage.CancelResult, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = o.begin(ctx, &c, actCancel); err != nil {
		return res, err
	}
	defer func() {
		// Cancellation is routine for a producer, so only an admin's request is audited.
		if c.Principal != nil && c.Principal.Allows(auth.Admin, r.Queue) {
			if err == nil {
				r.MessageID = wireid.Message(res.Ref) // the request may have used an idempotency key
			}
			o.audit(ctx, c, r.Queue, err, "message_id", r.MessageID)
		}
	}()
	var v validator
	v.queue("queue", r.Queue)
	v.name("idempotency_key", r.IdempotencyKey)
	var ref storage.Ref
	if (r.MessageID == "") == (r.IdempotencyKey == "") {
		v.invalid("target", "requires exactly one of message_id and idempotency_key")
	} else if r.MessageID != "" {
		ref = v.messageID("message_id", r.MessageID)
	}
	if err := v.err(); err != nil {
		return res, err
	}
	if r.IdempotencyKey != "" {
		// The lookup ingests a message that a client transaction has just committed.
		if ref, err = o.resolver(c).target(ctx, r); err != nil {
			return res, err
		}
	}
	q, err := o.resolver(c).owner(ctx, r.Queue, ref)
	if err != nil {
		return res, err
	}
	if !contains(q, ref) {
		return res, messageNotFound()
	}

	call, cancel := o.statement(ctx)
	defer cancel()
	began := o.now()
	if res, err = o.store.Cancel(call, ref); err != nil {
		return res, err
	}
	o.clock.observe(res.Now, o.now())
	label := "finished"
	switch res.State {
	case storage.StateCancelled:
		label = "cancelled"
		o.recordOutcomes(q.ID, storage.OutcomeCancelled, 1)
		o.forgetLeases(res.Ref)
	case storage.StateProcessing, storage.StateSettling:
		label = "requested"
		o.claimChanged(res.Ref)
	default:
	}
	o.metrics.cancels.WithLabelValues(o.metrics.queue(q.Name).label, label).Inc()
	if res.Ready {
		o.announce(q.ID, began, res.Now)
	}
	return res, nil
}

// RevokeClaim ends a message's current claim and returns the updated message. If refund is set, the
// attempt does not count toward the message's maximum attempts. RevokeClaim fails with
// [ReasonMessageState] if no worker holds the message.
func (o *Operator) RevokeClaim(ctx context.Context, c Caller, queue, messageID string, refund bool) (m storage.Message, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = o.begin(ctx, &c, actRevokeClaim); err != nil {
		return m, err
	}
	var res storage.RevokeResult
	defer func() {
		o.audit(ctx, c, queue, err, "message_id", messageID, "refund_attempt", refund, "worker_id", res.WorkerID)
	}()
	ref, err := o.resolver(c).message(ctx, queue, messageID)
	if err != nil {
		return m, err
	}
	call, cancel := o.statement(ctx)
	defer cancel()
	began := o.now()
	res, err = o.store.Revoke(call, storage.RevokeParams{Ref: ref, Refund: refund})
	if err != nil {
		return m, err
	}
	o.clock.observe(res.Now, o.now())
	state, label := StateName(res.Message.State), o.metrics.queue(queue).label
	if !res.Revoked {
		o.metrics.revokes.WithLabelValues(label, "not_claimed").Inc()
		why := "the message is " + state
		if res.Message.State == storage.StateProcessing {
			why = "the lease has already expired"
		}
		return m, errorf(ReasonMessageState, "no claim to revoke: %s; nothing changed", why).with("state", strings.ToUpper(state))
	}
	o.metrics.revokes.WithLabelValues(label, state).Inc()
	o.metrics.claimLost(res.WorkerID)
	o.metrics.queue(queue).countDead(res.Message.DeadReason)
	o.recordOutcomes(ref.QueueID, map[storage.State]storage.Outcome{
		storage.StateDead: storage.OutcomeDead, storage.StateCancelled: storage.OutcomeCancelled,
	}[res.Message.State], 1)
	o.forgetLeases(ref)
	o.claimChanged(ref)
	// Wake waiting claim requests even if the message is now finished: the revocation may have
	// unblocked its ordering key or freed a max_in_flight slot.
	o.announce(ref.QueueID, began, res.Now)
	c.OmitResults = true
	o.redact(c, queue, &res.Message)
	return res.Message, nil
}

// claimChanged notifies all replicas that a message's claim was revoked or that its cancellation
// was requested. The replica that serves the worker's stream then rereads the claim from the
// database and tells the worker (T6).
func (o *Operator) claimChanged(ref storage.Ref) {
	o.leases.Changed([]storage.Ref{ref})
	o.dispatch.AnnounceClaim(ref)
}
