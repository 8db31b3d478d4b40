package sqlengine

import (
	"context"

	"github.com/queuebox/queuebox/storage"
)

const (
	qUnclaim     statement = "unclaim"
	qUnclaimLock statement = "unclaim_lock"
)

// Unclaim implements storage.Messages. It can race with a retried Claim request that has the same
// claim id. Both lock that id's claim_call row. If the retry locks the row first, Unclaim changes
// nothing. If Unclaim locks it first, the retry is treated as a new request (C15).
func (s *Store) Unclaim(ctx context.Context, p storage.UnclaimParams) (storage.UnclaimResult, error) {
	var claims []storage.HeldClaim
	var refs []storage.Ref
	for _, h := range p.Claims {
		if h.Ref.QueueID == p.QueueID {
			claims = append(claims, h)
			refs = append(refs, h.Ref)
		}
	}
	var res storage.UnclaimResult
	err := s.write(ctx, "unclaim", func(c *session) (_ txAction, err error) {
		res = storage.UnclaimResult{}
		// Lock the ordering keys, because undoing a claim can change which message of a key is
		// delivered next. If an older message was redriven during the claim, it goes first (O7).
		keys, err := c.lockKeys(ctx, refs, waitLocked)
		if err != nil {
			return rollback, err
		}
		var (
			locked []lockedClaim
			calls  = int64(1)
			steps  = []step{clockStep(&res.Now)}
		)
		if p.ClaimID != (storage.ClaimID{}) {
			steps = append(steps, execStep(
				qClaimCallDrop, &calls, arg("queue_id", p.QueueID), c.list([][]any{{s.engine.Values.TokenText(p.ClaimID)}}),
			))
		}
		if len(claims) > 0 {
			steps = append(steps, queryStep(qUnclaimLock, args(c.list(c.claimsToLock(claims))), scanLockedClaims(&locked)))
		}
		if err := c.pipeline(ctx, steps...); err != nil || calls == 0 {
			return rollback, err
		}
		if len(locked) == 0 {
			return commit, nil
		}
		rows := make([][]any, 0, len(locked))
		for _, l := range locked {
			rows = append(rows, c.claimRow(claims[l.item]))
		}
		n, err := c.exec(ctx, qUnclaim, c.list(rows))
		if err != nil {
			return rollback, err
		}
		res.Unclaimed = int(n)
		_, _, err = c.promote(ctx, keys)
		return commit, err
	})
	if err != nil {
		return storage.UnclaimResult{}, err
	}
	return res, nil
}
