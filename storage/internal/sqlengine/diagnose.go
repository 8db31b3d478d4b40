package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qDiagnoseLive     statement = "diagnose_live"
	qDiagnoseHistory  statement = "diagnose_history"
	qDiagnoseFinished statement = "diagnose_finished"
	qDiagnoseOthers   statement = "diagnose_others"
)

// ClaimFacts implements core.ClaimDriver. It searches the live, history and finished tables in
// turn, each time only for the claims that are still unexplained. The queries do not share a
// snapshot, so it reads the live table again in case a redrive moved a message back.
func (s claimDriver) ClaimFacts(ctx context.Context, claims []storage.HeldClaim) ([]core.Facts, time.Time, error) {
	d := diagnosis{claims: claims, facts: make([]core.Facts, len(claims))}
	unexplained := func(f *core.Facts) bool { return !f.Found && f.History.Action == 0 }
	var now time.Time
	err := s.read(ctx, "diagnose claims", func(c *session) error {
		clear(d.facts)
		for _, stage := range []struct {
			read   func(*session, [][]any) step
			needed func(*core.Facts) bool
		}{
			{d.readLive, unexplained},
			{d.readHistory, func(f *core.Facts) bool { return !f.Held() }},
			{d.readFinished, unexplained},
			{d.readLive, unexplained},
			{d.readOthers, func(f *core.Facts) bool {
				return f.State == storage.StatePending && f.Attempt > 0 && !f.Locked && !f.TokenMatches && f.History.Action == 0
			}},
		} {
			var list [][]any
			for i, h := range claims {
				if stage.needed(&d.facts[i]) {
					list = append(list, append([]any{i}, c.claimRow(h)...))
				}
			}
			if len(list) == 0 {
				continue
			}
			if err := c.pipeline(ctx, stage.read(c, list), clockStep(&now)); err != nil {
				return err
			}
		}
		return nil
	})
	return d.facts, now, err
}

// diagnosis collects the results of the diagnose_* queries, whose first column is an index into
// claims. The queries match by message id alone, so a message is ignored if it and the claim's
// position disagree about whether it has an ordering key.
type diagnosis struct {
	claims []storage.HeldClaim
	facts  []core.Facts
}

func (d diagnosis) readLive(c *session, list [][]any) step {
	return queryStep(qDiagnoseLive, args(c.list(list)), func(rows Row) error {
		var (
			i                       int
			key, delay              sql.NullInt64
			outcome, action, reason sql.NullInt16
			settled                 sql.NullTime
		)
		f := core.Facts{Found: true}
		err := rows.Scan(&i, &key, &f.Locked, &f.State, &f.TokenMatches, &f.Attempt, &outcome, &action, &reason, &settled, &delay)
		if err != nil || key.Valid != core.Keyed(d.claims[i].Ref) {
			return err
		}
		if f.State == storage.StateSettling {
			f.Row = core.Record{
				Action: storage.Action(action.Int16), Outcome: storage.Outcome(outcome.Int16),
				DeadReason: storage.DeadReason(reason.Int16), SettleTime: utc(settled),
			}
			if delay.Valid {
				f.Row.AvailableTime = utc(settled).Add(microseconds(delay.Int64))
			}
		}
		d.facts[i] = f
		return nil
	})
}

func (d diagnosis) readHistory(c *session, list [][]any) step {
	return queryStep(qDiagnoseHistory, args(c.list(list)), func(rows Row) error {
		var i int
		var r core.Record
		var settled, available sql.NullTime
		err := rows.Scan(&i, &r.Action, &r.Outcome, &r.DeadReason, &settled, &available)
		r.SettleTime, r.AvailableTime = utc(settled), utc(available)
		d.facts[i].History = r
		return err
	})
}

func (d diagnosis) readFinished(c *session, list [][]any) step {
	return queryStep(qDiagnoseFinished, args(c.list(list)), func(rows Row) error {
		var (
			i         int
			hasKey    bool
			settled   sql.NullTime
			followUps sql.NullString
		)
		f := core.Facts{Found: true}
		err := rows.Scan(&i, &hasKey, &f.State, &f.TokenMatches, &f.Row.Action, &f.Row.DeadReason, &settled, &followUps)
		if err != nil || hasKey != core.Keyed(d.claims[i].Ref) {
			return err
		}
		f.Row.SettleTime, f.Row.Outcome = utc(settled), core.OutcomeOf(f.State)
		f.Row.FollowUps, err = core.DecodeRefs(followUps.String)
		d.facts[i] = f
		return err
	})
}

func (d diagnosis) readOthers(c *session, list [][]any) step {
	return queryStep(qDiagnoseOthers, args(c.list(list)), func(rows Row) error {
		var i int
		err := rows.Scan(&i)
		d.facts[i].OtherTokens = true
		return err
	})
}
