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

// ClaimFacts implements core.ClaimDriver. It looks for each claim among unfinished messages, then
// in the settlement history, then among finished messages. A concurrent redrive can return a dead
// letter to its queue between these queries. If a claim is still not found, ClaimFacts therefore
// checks the unfinished messages a second time.
func (s claimDriver) ClaimFacts(ctx context.Context, claims []storage.HeldClaim, _ bool) ([]core.Facts, time.Time, error) {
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
				claimedBefore := f.State == storage.StatePending && f.Attempt > 0
				tokenUnknown := !f.TokenMatches && f.History.Action == 0
				return claimedBefore && !f.Locked && tokenUnknown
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

// diagnosis collects the stored state of claims from the diagnose_* queries. The first column of
// each result row is an index into claims. A claim's Ref encodes both the message id and whether
// the message is keyed. The queries match only the id, so readLive and readFinished ignore a row
// that disagrees with the Ref about that.
type diagnosis struct {
	claims []storage.HeldClaim
	facts  []core.Facts
}

func (d diagnosis) readLive(c *session, list [][]any) step {
	return queryStep(qDiagnoseLive, args(c.list(list)), func(rows Row) error {
		var (
			i                       int
			keyed                   bool
			delay                   sql.NullInt64
			outcome, action, reason sql.NullInt16
			settled                 sql.NullTime
			created                 time.Time
		)
		f := core.Facts{Found: true}
		err := rows.Scan(&i, &created, &keyed, &f.Locked, &f.State, &f.TokenMatches, &f.Attempt, &outcome, &action, &reason, &settled, &delay)
		if err != nil {
			return err
		}
		if keyed != core.Keyed(d.claims[i].Ref) || !f.SameMessage(d.claims[i].Ref, created) {
			return nil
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
		r.SettleTime = utc(settled)
		r.AvailableTime = utc(available)
		d.facts[i].History = r
		return err
	})
}

func (d diagnosis) readFinished(c *session, list [][]any) step {
	return queryStep(qDiagnoseFinished, args(c.list(list)), func(rows Row) error {
		var (
			i         int
			keyed     bool
			settled   sql.NullTime
			followUps sql.NullString
			created   time.Time
		)
		f := core.Facts{Found: true}
		err := rows.Scan(&i, &created, &keyed, &f.State, &f.TokenMatches, &f.Row.Action, &f.Row.DeadReason, &settled, &followUps)
		if err != nil {
			return err
		}
		if keyed != core.Keyed(d.claims[i].Ref) || !f.SameMessage(d.claims[i].Ref, created) {
			return nil
		}

		f.Row.SettleTime = utc(settled)
		f.Row.Outcome = core.OutcomeOf(f.State)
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
