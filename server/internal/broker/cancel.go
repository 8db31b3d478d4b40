package broker

import (
	"context"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Cancel cancels a pending message. If a worker holds the message, Cancel instead asks the worker
// to stop. A finished message is left unchanged. The result has the message's state after the call.
func (b *Broker) Cancel(ctx context.Context, c access.Caller, r api.Target) (res storage.CancelResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.Begin(ctx, &c, access.ActCancel); err != nil {
		return res, err
	}

	defer func() {
		// Cancellation is routine for a producer, so only an admin's request is audited.
		if c.Principal != nil && c.Principal.Allows(auth.Admin, r.Queue) {
			if err == nil {
				r.MessageID = wireid.Message(res.Ref) // the request may have used an idempotency key
			}
			b.access.Audit(ctx, c, r.Queue, err, "message_id", r.MessageID)
		}
	}()

	var v api.Validator
	v.Queue("queue", r.Queue)
	v.Name("idempotency_key", r.IdempotencyKey)
	var ref storage.Ref
	if (r.MessageID == "") == (r.IdempotencyKey == "") {
		v.Invalid("target", "requires exactly one of message_id and idempotency_key")
	} else if r.MessageID != "" {
		ref = v.MessageID("message_id", r.MessageID)
	}
	if err := v.Err(); err != nil {
		return res, err
	}

	if r.IdempotencyKey != "" {
		// The lookup ingests a message that a client transaction has just committed.
		if ref, err = b.Resolve(ctx, c, r); err != nil {
			return res, err
		}
	}

	q, err := b.catalog.For(c).Owner(ctx, r.Queue, ref)
	if err != nil {
		return res, err
	}
	if !api.InQueue(q, ref) {
		return res, api.MessageNotFound()
	}

	call, cancel := b.db.Statement(ctx)
	defer cancel()
	began := b.now()
	if res, err = b.db.Cancel(call, ref); err != nil {
		return res, err
	}

	b.db.Clock.Observe(res.Now, b.now())
	b.Cancelled(&q, res.State, res.Ref)
	if res.Ready {
		b.Announce(q.ID, began, res.Now)
	}
	return res, nil
}

// Cancelled records that requests to cancel messages have left them in the given state, and tells
// their workers and waiting callers.
func (b *Broker) Cancelled(q *storage.Queue, state storage.State, refs ...storage.Ref) {
	events := b.recorder.Queue(q.ID, q.Name)
	for _, ref := range refs {
		events.Cancelled(state)
		switch state {
		case storage.StateCancelled:
			b.forgetLeases(ref)
		case storage.StateProcessing, storage.StateSettling:
			b.claimChanged(ref)
		default:
		}
	}
}

// RevokeClaim ends the claim that was made at claimTime, and returns the updated message. If refund
// is set, the attempt does not count toward the message's maximum attempts. RevokeClaim fails with
// [api.ReasonMessageState] if that claim has already ended.
func (b *Broker) RevokeClaim(
	ctx context.Context, c access.Caller, queue, messageID string, claimTime time.Time, refund bool,
) (m storage.Message, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.Begin(ctx, &c, access.ActRevokeClaim); err != nil {
		return m, err
	}

	var res storage.RevokeResult
	defer func() {
		b.access.Audit(ctx, c, queue, err, "message_id", messageID, "refund_attempt", refund, "worker_id", res.WorkerID)
	}()

	ref, err := b.catalog.For(c).Message(ctx, queue, messageID)
	if err != nil {
		return m, err
	}

	var v api.Validator
	if claimTime.IsZero() {
		v.Invalid("claim_time", "is required; copy it from the message that GetMessage or ListMessages returns")
	}
	claimTime = v.Time("claim_time", claimTime)
	if err := v.Err(); err != nil {
		return m, err
	}

	call, cancel := b.db.Statement(ctx)
	defer cancel()
	began := b.now()
	res, err = b.db.Revoke(call, storage.RevokeParams{Ref: ref, ClaimTime: claimTime, Refund: refund})
	if err != nil {
		return m, err
	}

	b.db.Clock.Observe(res.Now, b.now())
	b.recorder.Queue(ref.QueueID, queue).Revoked(&res)
	if !res.Revoked {
		return m, notRevoked(&res.Message, claimTime)
	}

	b.forgetLeases(ref)
	b.claimChanged(ref)
	// Wake waiting claim requests even if the message is now finished: the revocation may have
	// unblocked its ordering key or freed a max_in_flight slot.
	b.Announce(ref.QueueID, began, res.Now)

	api.OmitContent(&res.Message)
	res.Message.Status = res.Message.StatusAt(res.Now)
	return res.Message, nil
}

// notRevoked explains why m no longer has the claim that was made at claimTime.
func notRevoked(m *storage.Message, claimTime time.Time) error {
	state := api.StateName(m.State)
	var why string
	switch {
	case m.State != storage.StateProcessing:
		why = "the message is " + state
	case m.ClaimTime.Equal(claimTime):
		why = "the lease has already expired"
	default:
		why = "the message's current claim was made at " + api.FormatTime(m.ClaimTime) + ", not at " + api.FormatTime(claimTime)
	}
	return api.Errorf(api.ReasonMessageState, "no claim to revoke: %s; nothing changed", why).With("state", strings.ToUpper(state))
}

// claimChanged notifies all replicas that a message's claim was revoked or that its cancellation
// was requested. The replica that serves the worker's stream then rereads the claim from the
// database and tells the worker (T6).
func (b *Broker) claimChanged(ref storage.Ref) {
	b.leases.Changed([]storage.Ref{ref})
	b.dispatch.AnnounceClaim(ref)
}
