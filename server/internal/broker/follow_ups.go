package broker

import (
	"context"
	"errors"
	"slices"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/storage"
)

// resolveFollowUps looks up or creates the destination queues of s.FollowUps, the messages to
// enqueue when s completes its message. i is the index of s in the request. resolveFollowUps
// reserves room for them in held, and reports whether s should be sent to storage.
//
// Before it creates a queue, resolveFollowUps verifies the claim, because a failed settlement does
// not undo the creation. Without this check, a caller with stale or forged claim tokens could create
// queues until MaxQueues is reached. It also verifies the claim before it refuses s for a limit,
// because a repeated completion needs no room (S5).
func (b *settleBatch) resolveFollowUps(ctx context.Context, i int, s *storage.Settlement, held *catalog.Reservation) (bool, error) {
	r := b.catalog.For(b.caller.As(access.ActFollowUp))
	queues := make(map[string]storage.Queue, 1)
	missing, err := r.FindTargets(ctx, s.FollowUps, queues)
	if err != nil {
		return false, err
	}

	refusal := b.admitFollowUps(ctx, i, s.FollowUps, queues, held)
	if refusal == nil && len(missing) == 0 {
		return true, nil
	}

	// An earlier item of this request may end the same claim, so verify it only after that item.
	if slices.ContainsFunc(b.pending, func(p storage.Settlement) bool { return p.Ref == s.Ref && p.Token == s.Token }) {
		b.postponed = append(b.postponed, i)
		return false, nil
	}

	item := &b.out.Items[i]
	claim := storage.HeldClaim{Ref: s.Ref, Token: s.Token}
	state, err := b.verifyClaim(ctx, claim)
	if err != nil {
		return false, err
	}
	switch state.Status {
	case storage.ItemApplied:
	case storage.ItemSettled, storage.ItemAlreadySettled:
		// The claim is already settled, so no queue is needed. Send the settlement without its
		// follow-ups to get the recorded result from storage (S5, S6).
		s.FollowUps = nil
		return true, nil
	default:
		if b.queue.MaxAttemptDuration > 0 {
			b.markTimedOut(ctx, b.queue.ID, 1, func(int) (storage.Ref, *storage.LostCause) { return s.Ref, &state.Cause })
		}
		item.Status = state.Status
		item.Cause = state.Cause
		item.Err = api.ItemError(state.Status, state.Cause, state.Outcome)
		b.recorder.Queue(b.queue.ID, b.queue.Name).Refused(state.Status)
		return false, nil
	}

	if refusal != nil {
		item.Err = b.noRoom(ctx, i, refusal)
		return false, nil
	}

	if k := conflictingKey(s.FollowUps); k >= 0 {
		item.Err = b.followUpError(i, k, "idempotency_key", api.KeyReused())
		b.recorder.Queue(b.queue.ID, b.queue.Name).Refused(storage.ItemKeyReused)
		return false, nil
	}

	first := missing[0]
	if b.in[i].ExistingQueuesOnly {
		item.Err = b.followUpError(i, first.Index, first.Field, api.QueueNotFound(first.Name))
		return false, nil
	}

	k, err := b.unknownBatch(ctx, s.FollowUps)
	if err != nil {
		return false, err
	}
	if k >= 0 {
		item.Err = b.itemError(ctx, i, s, &storage.Settled{Status: storage.ItemBatchUnknown, Refused: k})
		b.recorder.Queue(b.queue.ID, b.queue.Name).Refused(storage.ItemBatchUnknown)
		return false, nil
	}

	if b.rejectedQueueCount > 0 && len(missing) >= b.rejectedQueueCount {
		item.Err = b.followUpError(i, first.Index, first.Field, b.queueRejection)
		return false, nil
	}
	t, err := r.CreateTargets(ctx, s.FollowUps, missing, queues, &b.queueBudget)
	if e, ok := errors.AsType[*api.Error](err); ok {
		if e.Reason == api.ReasonQueueLimit {
			b.rejectedQueueCount = len(missing)
			b.queueRejection = e
		}
		item.Err = b.followUpError(i, t.Index, t.Field, e)
		return false, nil
	}
	if err != nil {
		return false, err
	}

	if !b.in[i].UnlimitedFollowUps {
		if refusal := b.catalog.Reserve(ctx, held, queues, s.FollowUps, b.in[i].Queue); refusal != nil {
			item.Err = b.noRoom(ctx, i, refusal)
		}
	}
	return item.Err == nil, nil
}

// admitFollowUps applies the limits of an enqueue to the follow-ups ms of item i. All
// follow-ups of a request count as one call, like a batch.
func (b *settleBatch) admitFollowUps(ctx context.Context, i int, ms []storage.NewMessage, queues map[string]storage.Queue, held *catalog.Reservation) error {
	if b.in[i].UnlimitedFollowUps {
		return nil
	}

	if p := b.caller.Principal; p != nil && !b.rateChecked {
		b.rateChecked = true
		b.rateRefusal = b.access.AllowCall(p)
	}
	if b.rateRefusal != nil {
		return b.rateRefusal
	}

	return b.catalog.Admit(ctx, &b.caller, held, queues, ms, b.in[i].Queue)
}

// noRoom returns the error for item i, whose follow-ups a limit has refused.
func (b *settleBatch) noRoom(ctx context.Context, i int, refusal error) error {
	e := api.AsError(b.access.OverQuota(ctx, new(b.caller.As(access.ActFollowUp)), b.in[i].Queue, refusal)).At(b.path(i) + "follow_ups")
	e.Message += stillHeld
	return e
}

const stillHeld = "; the message was not completed and the claim is still held"

// verifyClaim checks a claim in the database. The result has Status ItemApplied if the claim is
// held and its lease has not expired.
func (b *settleBatch) verifyClaim(ctx context.Context, claim storage.HeldClaim) (storage.Renewed, error) {
	call, cancel := b.db.Statement(ctx)
	defer cancel()
	res, err := b.db.CheckClaims(call, []storage.HeldClaim{claim})
	if err != nil {
		return storage.Renewed{}, err
	}
	if res.Items[0].Status != storage.ItemApplied {
		return res.Items[0], nil
	}

	// CheckClaims can report a claim as held after its lease has expired, so compare the end of the
	// lease with the database time.
	m, err := b.db.GetMessage(call, claim.Ref, false)
	if err != nil && !errors.Is(err, storage.ErrMessageNotFound) {
		return storage.Renewed{}, err
	}
	now, err := b.db.Now(call)
	if err != nil {
		return res.Items[0], err
	}
	if m.LeaseEnd.After(now) {
		return res.Items[0], nil
	}

	// The lease appears to have expired, but a concurrent renewal may be about to commit. Attempt a
	// renewal to find out: it waits for the row lock, and changes nothing if the lease has expired.
	res, err = b.renewLeases(call, b.caller, []storage.Renewal{{Ref: claim.Ref, Token: claim.Token, MaxLease: b.queue.MaxLease}})
	if err != nil {
		return storage.Renewed{}, err
	}
	return res.Items[0], nil
}

// followUpError returns a copy of e that names the offending field by its full path. i is the index
// of the settlement and k the index of the follow-up.
func (b *settleBatch) followUpError(i, k int, field string, e *api.Error) error {
	e = e.At(b.path(i) + api.ItemPrefix("follow_ups", k) + field)
	e.Message += stillHeld
	return e
}

// itemError returns the error for the result r of item i, which was sent to storage as s.
func (b *settleBatch) itemError(ctx context.Context, i int, s *storage.Settlement, r *storage.Settled) error {
	switch r.Status {
	case storage.ItemKeyReused:
		return b.followUpError(i, r.Refused, "idempotency_key", api.KeyReused())
	case storage.ItemBatchUnknown:
		return b.followUpError(i, r.Refused, "after_batch", api.BatchUnknown(s.FollowUps[r.Refused].Queue))
	case storage.ItemBatchClosed:
		return b.followUpError(i, r.Refused, b.closedField(ctx, &s.FollowUps[r.Refused]), api.BatchClosed())
	default:
		return api.ItemError(r.Status, r.Cause, r.Outcome)
	}
}

// afterFollowUps records the follow-ups ms of an applied settlement.
func (b *settleBatch) afterFollowUps(ctx context.Context, ms []storage.NewMessage, r *storage.Settled) {
	b.recorder.Enqueued(ms, func(i int) bool { return r.Duplicates[i] })
	b.tracer.FollowUpsEnqueued(ctx, ms, r)

	for _, id := range r.ReplacedQueues {
		i := slices.IndexFunc(ms, func(m storage.NewMessage) bool { return m.QueueID == id })
		b.recorder.Queue(id, ms[i].Queue).Replaced(1)
	}
	for i := range ms {
		b.noteKeys(&ms[i], max(ms[i].Delay, ms[i].AvailableTime.Sub(r.SettleTime)))
	}
}
