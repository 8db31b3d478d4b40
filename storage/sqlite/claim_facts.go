package sqlite

import (
	"bytes"
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// claimFacts reads the rows that explain why a claim is not held. It must run in the transaction
// whose claim check failed, so that it reads the same data as that check.
func (c *session) claimFacts(ctx context.Context, ref storage.Ref, token storage.Token) (f core.Facts, err error) {
	var (
		created         int64
		rowToken        []byte
		settled, ready  sql.NullInt64
		outcome, action sql.NullInt16
		followUps       sql.NullString
	)
	claim := args(ref.QueueID, ref.Position, token[:])
	err = c.one(ctx, qDiagnoseHistory, claim, &f.History.Action, &f.History.Outcome, &f.History.DeadReason, &settled, &ready)
	if !errors.Is(err, sql.ErrNoRows) {
		f.History.SettleTime, f.History.AvailableTime = fromNullMillis(settled), fromNullMillis(ready)
		return f, err
	}
	err = c.one(ctx, qDiagnoseLive, claim, &created, &f.State, &rowToken, &f.Attempt, &outcome, &action, &settled, &ready, &f.Row.DeadReason)
	if errors.Is(err, sql.ErrNoRows) {
		err = c.one(ctx, qDiagnoseFinished, claim, &created, &f.State, &rowToken, &settled, &f.Row.Action, &f.Row.DeadReason, &followUps)
		f.Row.Outcome = core.OutcomeOf(f.State)
	}
	f.Found, f.TokenMatches = err == nil, bytes.Equal(rowToken, token[:])
	f.Row.SettleTime, f.Row.AvailableTime = fromNullMillis(settled), fromNullMillis(ready)
	switch {
	case err != nil:
	case !f.SameMessage(ref, fromMillis(created)):
		return core.Facts{}, nil
	case f.State == storage.StateSettling:
		f.Row.Action, f.Row.Outcome = storage.Action(action.Int16), storage.Outcome(outcome.Int16)
	case f.State == storage.StatePending:
		err = c.one(ctx, qDiagnoseOthers, claim, &f.OtherTokens)
	case f.State == storage.StateCompleted:
		f.Row.FollowUps, err = core.DecodeRefs(followUps.String)
	}
	if errors.Is(err, sql.ErrNoRows) {
		return f, nil
	}
	return f, err
}
