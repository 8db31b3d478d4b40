package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qUnclaim     statement = "unclaim"
	qUnclaimLock statement = "unclaim_lock"
	qHistoryLive statement = "history_live"
	qHistoryDead statement = "history_dead"
	qRefundLive  statement = "refund_live"
	qRefundDead  statement = "refund_dead"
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
	_, err := s.change(ctx, "unclaim", TxShort, func(c *session) (_ txAction, err error) {
		res = storage.UnclaimResult{}
		// Lock the ordering keys, because undoing a claim can change which message of a key is
		// delivered next. If an older message was redriven during the claim, it goes first (O7).
		keys, err := c.lockKeys(ctx, refs, waitLocked)
		if err != nil {
			return rollback, err
		}

		var (
			locked []requeued
			rows   [][]any
			call   storedCall
			n      int64
			steps  = []step{clockStep(&res.Now)}
			id     = args(arg("queue_id", p.QueueID), c.list([][]any{{s.engine.Values.TokenText(p.ClaimID)}}))
		)

		if p.ClaimID != (storage.ClaimID{}) {
			steps = append(steps, queryStep(qClaimCallLock, id, func(rows Row) error {
				return rows.Scan(s.engine.Values.ScanToken(new([16]byte)), &call.worker, &call.replayed, &call.held)
			}))
		}

		if len(claims) > 0 {
			steps = append(steps, queryStep(qUnclaimLock, args(c.list(c.claimsToLock(claims))), func(r Row) error {
				var i int
				m := requeued{queueID: p.QueueID}
				err := r.Scan(m.after(&i, new(time.Time))...)
				m.id = core.IDOf(claims[i].Ref.Position)
				locked = append(locked, m)
				rows = append(rows, c.claimRow(claims[i]))
				return err
			}))
		}

		if err := c.pipeline(ctx, steps...); err != nil {
			return rollback, err
		}
		if call.replayed {
			return rollback, nil
		}

		if len(locked) < len(claims) {
			if err := c.refund(ctx, p, refs); err != nil {
				return commit, err
			}
			if len(locked) == 0 {
				return commit, nil
			}
		}

		steps = []step{execStep(qUnclaim, &n, c.list(rows))}
		if p.ClaimID != (storage.ClaimID{}) && len(locked) > 0 {
			steps = append(steps, execStep(qClaimCallDrop, new(int64), id...))
		}
		if err := c.pipeline(ctx, steps...); err != nil {
			return rollback, err
		}
		res.Unclaimed = int(n)

		if err := c.afterUnclaim(ctx, locked, keys, res.Now); err != nil {
			return rollback, err
		}
		_, err = c.promote(ctx, keys)
		return commit, err
	})
	if err != nil {
		return storage.UnclaimResult{}, err
	}
	return res, nil
}

// afterUnclaim cancels the unclaimed messages that a newer version has replaced, and makes the other
// members of groups wait.
func (c *session) afterUnclaim(ctx context.Context, unclaimed []requeued, keys lockedKeys, now time.Time) error {
	var (
		moves   []deadMove
		pending []requeued
	)
	for _, m := range unclaimed {
		switch {
		case !keys.has(m.key):
			return ErrConflict
		case m.replaced:
			ref := storage.Ref{QueueID: m.queueID, Position: core.PositionOf(m.id, true)}
			moves = append(moves, deadMove{ref: ref, ties: m.ties, state: storage.StateCancelled})
		default:
			pending = append(pending, m)
		}
	}

	if err := c.moveToDead(ctx, now, moves); err != nil {
		return err
	}
	return c.awaitSlots(ctx, pending...)
}

// refund takes back the attempts of the claims whose expiry is in their message's history.
func (c *session) refund(ctx context.Context, p storage.UnclaimParams, refs []storage.Ref) error {
	live := map[int64][][]any{} // the new histories, by message id
	dead := map[int64][][]any{}
	scan := func(into map[int64][][]any) func(Row) error {
		return func(rows Row) error {
			var i int
			var history sql.NullString
			err := rows.Scan(&i, &history)
			if kept, found := core.WithoutLapse(column.DecodeAttempts(history.String), p.ClaimTimes[refs[i]]); found {
				into[core.IDOf(refs[i].Position)] = core.Map(kept, column.AttemptEntry)
			}
			return err
		}
	}

	rows := make([][]any, len(refs))
	for i, ref := range refs {
		rows[i] = []any{i, ref.QueueID, core.IDOf(ref.Position)}
	}
	err := c.pipeline(ctx, queryStep(qHistoryLive, args(c.list(rows)), scan(live)), queryStep(qHistoryDead, args(c.list(rows)), scan(dead)))
	if err != nil {
		return err
	}

	writes := make([]step, 0, len(live)+len(dead))
	for id, history := range live {
		writes = append(writes, expectStep(qRefundLive, 1, c.jsonArg("history", history), arg("id", id)))
	}
	for id, history := range dead {
		writes = append(writes, expectStep(qRefundDead, 1, c.jsonArg("history", history), arg("id", id)))
	}
	return c.pipelineAll(ctx, writes)
}
