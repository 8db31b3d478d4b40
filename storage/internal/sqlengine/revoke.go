package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRevokeRead    statement = "revoke_read"
	qRevokeRequeue statement = "revoke_requeue"
)

// Revoke implements storage.Operator. It locks the message's row before reading the claim (S13), so
// the claim cannot change between the read and the revocation.
func (s *Store) Revoke(ctx context.Context, p storage.RevokeParams) (storage.RevokeResult, error) {
	var out storage.RevokeResult
	ready, err := s.withMessageLock(ctx, "revoke", p.Ref, func(c *session, keys lockedKeys, locked bool) (txAction, error) {
		out = storage.RevokeResult{}
		v := rollback
		if locked {
			var err error
			if v, err = c.revoke(ctx, p, &out, keys); err != nil {
				return rollback, err
			}
		}

		// After a restore or failover, a different message can have the row id that p.Ref names
		// (I4). In that case this read fails, because the create time differs, and the revocation
		// is rolled back.
		var err error
		if out.Message, err = c.message(ctx, p.Ref, false); err != nil {
			return rollback, err
		}

		if out.Now.IsZero() {
			out.Now, err = c.now(ctx)
		}
		return v, err
	})
	if err != nil {
		return storage.RevokeResult{}, err
	}

	out.Ready = out.Ready || len(ready) > 0
	if out.Message.Blocked && out.Message.InGroup() {
		// The group may have admitted the message again. The revocation has committed either way.
		if m, err := s.GetMessage(ctx, p.Ref, false); err == nil && m.State == storage.StatePending {
			out.Message = m
		}
	}
	return out, nil
}

// revoke ends the claim that p names, if it is live, and requeues or finishes the message as
// core.DecideRevoke directs. It records the claim's token in the settlement history, so that the
// worker's next call reports LostRevoked.
func (c *session) revoke(ctx context.Context, p storage.RevokeParams, out *storage.RevokeResult, keys lockedKeys) (txAction, error) {
	var (
		token   [16]byte
		t       ties
		attempt core.Attempt
		now     time.Time
		claimed sql.NullTime
	)
	err := c.one(ctx, qRevokeRead, args(arg("queue_id", p.Ref.QueueID), arg("id", core.IDOf(p.Ref.Position))),
		t.after(&now, c.store.engine.Values.ScanToken(&token), &out.WorkerID,
			&attempt.CancelRequested, &attempt.Expired, &attempt.Number, &attempt.Max, &claimed)...)
	if errors.Is(err, sql.ErrNoRows) {
		return rollback, nil
	}
	if err != nil {
		return rollback, err
	}

	if !utc(claimed).Equal(p.ClaimTime) {
		out.WorkerID = ""
		return rollback, nil
	}
	if !keys.has(t.key) {
		return rollback, ErrConflict
	}

	out.Revoked = true
	out.Now = now.UTC()
	attempt.Replaced = t.replaced
	outcome, reason := core.DecideRevoke(p.Refund, attempt)
	end := deadMove{ref: p.Ref, ties: t, state: core.StateAfter(outcome), reason: reason, action: storage.ActionRevoke, refund: p.Refund}

	clock := arg("now", c.store.engine.Values.Time(out.Now))
	var available any
	if outcome == storage.OutcomeReleased {
		available = jsonTime(out.Now)
		err = c.execExpect(ctx, qRevokeRequeue, 1, arg("queue_id", p.Ref.QueueID), arg("id", core.IDOf(p.Ref.Position)),
			arg("token", c.store.engine.Values.Token(token)), arg("refund", p.Refund), clock)
		if err == nil {
			err = c.awaitSlots(ctx, requeued{ties: t, queueID: p.Ref.QueueID, id: core.IDOf(p.Ref.Position)})
		}
	} else {
		err = c.moveToDead(ctx, out.Now, []deadMove{end})
		if err == nil && t.key.Valid && outcome == storage.OutcomeDead {
			err = c.blockKeys(ctx, []deadHead{{keyID: t.key.Int64, ref: p.Ref}})
		}
	}
	if err != nil {
		return rollback, err
	}

	history := [][]any{{
		core.IDOf(p.Ref.Position), c.store.engine.Values.TokenText(token), p.Ref.QueueID, available,
		storage.ActionRevoke, outcome, end.reason,
	}}
	if err := c.execExpect(ctx, qSettleHistory, 1, c.list(history), clock); err != nil {
		return rollback, err
	}

	_, err = c.promote(ctx, keys)
	out.Ready = outcome == storage.OutcomeReleased
	return commit, err
}
