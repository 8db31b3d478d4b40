package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Revoke implements [storage.Operator]. It reads and revokes the claim under one write lock, so the
// claim cannot be replaced in between.
func (s *Store) Revoke(ctx context.Context, p storage.RevokeParams) (storage.RevokeResult, error) {
	var res storage.RevokeResult
	err := s.write(ctx, "revoke", func(txCtx context.Context, c *session) (txAction, error) {
		res = storage.RevokeResult{}
		var err error
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		if err := c.revoke(txCtx, p, &res); err != nil {
			return rollback, err
		}
		res.Message, err = c.message(txCtx, p.Ref, false)
		return txAction(res.Revoked), err
	})
	if err != nil {
		return storage.RevokeResult{}, err
	}
	return res, nil
}

// revoke ends the message's claim if it has a live lease.
func (c *session) revoke(ctx context.Context, p storage.RevokeParams, res *storage.RevokeResult) error {
	var token []byte
	var attempt core.Attempt
	err := c.one(ctx, qRevokeRead, args(p.Ref.QueueID, p.Ref.Position),
		&token, &res.WorkerID, &attempt.CancelRequested, &attempt.Expired, &attempt.Number, &attempt.Max)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	res.Revoked = true
	outcome, reason := core.DecideRevoke(p.Refund, attempt)
	keyed, err := c.keyedRows(ctx, fmt.Sprintf("[%d]", p.Ref.Position))
	if err != nil {
		return err
	}
	var at int64
	var ready any
	if outcome == storage.OutcomeReleased {
		err = c.one(ctx, qRevokeRequeue, args(p.Ref.QueueID, p.Ref.Position, p.Refund), &at)
		ready, res.Ready = at, true
	} else {
		state := core.StateAfter(outcome)
		err = c.one(ctx, qRevokeDead, args(p.Ref.QueueID, p.Ref.Position, state, reason, p.Refund), &at)
		if err == nil {
			_, err = c.remove(ctx, []int64{p.Ref.Position})
		}
		if err == nil && state == storage.StateDead {
			err = c.block(ctx, keyed)
		}
	}
	if err != nil {
		return err
	}
	keys := make(keySet)
	keys.add(keyed)
	next, err := c.promote(ctx, keys.sorted())
	if err != nil {
		return err
	}
	res.Ready = res.Ready || len(next) > 0
	_, err = c.exec(ctx, qSettleHistory, p.Ref.QueueID, p.Ref.Position, token, storage.ActionRevoke, outcome, reason, at, ready)
	return err
}
