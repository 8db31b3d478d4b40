package postgres

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ClaimFacts implements core.ClaimDriver. It uses one statement, so it sees all tables at the same
// point in time.
func (s claimDriver) ClaimFacts(ctx context.Context, claims []storage.HeldClaim, durable bool) ([]core.Facts, time.Time, error) {
	out := make([]core.Facts, len(claims))
	var now time.Time
	steps := []step{s.sql.Diagnose.each(heldArgsOf(claims), nil, func(row *factsRow) error {
		now = row.Now
		out[row.Ord-1] = row.facts(claims[row.Ord-1].Ref)
		return nil
	})}
	if durable {
		steps = append(steps, s.sql.AwaitStandby.exec(none{}))
	}

	err := s.read(ctx, "diagnose claims", steps...)
	return out, now, err
}

// factsRow is a row of "diagnose". A message is in at most one of the message, completed and dead
// tables. The TokenMatches columns of the other tables are NULL.
type factsRow struct {
	Now, CreateTime time.Time
	Ord             int

	// The row in the message table, with its settlement mark.
	TokenMatches              sql.NullBool
	State                     storage.State
	Attempt                   int32
	Outcome                   storage.Outcome
	MarkAction                storage.Action
	MarkDeadReason            storage.DeadReason
	SettleTime, AvailableTime time.Time

	// The claim's settlement in the history, and the number of those of other claims.
	HistoryAction                           storage.Action
	HistoryOutcome                          storage.Outcome
	HistoryDeadReason                       storage.DeadReason
	HistorySettleTime, HistoryAvailableTime time.Time
	OtherTokens                             int64

	// The row in the completed table.
	CompletedTokenMatches sql.NullBool
	CompletedTime         time.Time
	FollowUps             []int64

	// The row in the dead table.
	DeadTokenMatches sql.NullBool
	DeadState        storage.State
	DeadAction       storage.Action
	DeadReason       storage.DeadReason
	DeadTime         time.Time
}

func (r *factsRow) facts(ref storage.Ref) core.Facts {
	f := core.Facts{Found: true, OtherTokens: r.OtherTokens > 0, History: core.Record{
		Action:        r.HistoryAction,
		Outcome:       r.HistoryOutcome,
		DeadReason:    r.HistoryDeadReason,
		SettleTime:    r.HistorySettleTime,
		AvailableTime: r.HistoryAvailableTime,
	}}

	switch {
	case r.TokenMatches.Valid:
		f.State = r.State
		f.TokenMatches = r.TokenMatches.Bool
		f.Attempt = r.Attempt
		if f.State == storage.StateSettling {
			f.Row = core.Record{
				Action:        r.MarkAction,
				Outcome:       r.Outcome,
				DeadReason:    r.MarkDeadReason,
				SettleTime:    r.SettleTime,
				AvailableTime: r.AvailableTime,
			}
		}
	case r.CompletedTokenMatches.Valid:
		f.State = storage.StateCompleted
		f.TokenMatches = r.CompletedTokenMatches.Bool
		f.Row = core.Record{
			Action:     storage.ActionComplete,
			Outcome:    storage.OutcomeCompleted,
			SettleTime: r.CompletedTime,
			FollowUps:  fromFollowUps(r.FollowUps),
		}
	case r.DeadTokenMatches.Valid:
		f.State = r.DeadState
		f.TokenMatches = r.DeadTokenMatches.Bool
		f.Row = core.Record{
			Action:     r.DeadAction,
			Outcome:    core.OutcomeOf(r.DeadState),
			DeadReason: r.DeadReason,
			SettleTime: r.DeadTime,
		}
	default:
		f.Found = false
	}

	if f.Found && !f.SameMessage(ref, r.CreateTime) {
		return core.Facts{}
	}
	return f
}

func heldArgsOf(claims []storage.HeldClaim) heldArgs {
	args := newHeldArgs(len(claims))
	for _, c := range claims {
		args.add(c.Ref, c.Token)
	}
	return args
}
