package sqlengine

import (
	"context"
	"database/sql"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qSettleLock    statement = "settle_lock"
	qSettlePolicy  statement = "settle_policy"
	qSettleError   statement = "settle_error"
	qCompleteCopy  statement = "complete_copy"
	qSettleDead    statement = "settle_dead"
	qSettleRequeue statement = "settle_requeue"
	qSettleHistory statement = "settle_history"
)

// settleRow is a locked message whose token matches a settlement.
type settleRow struct {
	ties

	item     int // index of the settlement
	leaseEnd time.Time
	ready    time.Time
	attempt  core.Attempt
}

// decision is the outcome to write for a settleRow.
type decision struct {
	settleRow

	outcome   storage.Outcome
	reason    storage.DeadReason
	available time.Time // next ready time after a retry or release
}

// settle applies the items at the given indexes. The caller must have locked their ordering keys.
//
// settle stores a result in out for each item that was applied or whose lease had expired. An item
// gets no result if another transaction has locked its row, its token does not match, or an earlier
// item settled the same message.
func (c *session) settle(
	ctx context.Context, items []storage.Settlement, indexes []int, keys lockedKeys, out *storage.SettleResult,
) (txAction, error) {
	found, now, err := c.lockSettleRows(ctx, items, indexes)
	if err != nil {
		return rollback, err
	}
	if len(found) == 0 {
		return rollback, nil
	}
	out.Now = now

	var all []decision
	settled := make(map[int64]bool, len(found))
	for _, f := range found {
		it := &items[f.item]
		switch {
		case f.keyed() != core.Keyed(it.Ref): // the settlement refers to a different message
		case !keys.has(f.key):
			return rollback, ErrConflict // the message was redriven after the ordering keys were locked
		case settled[it.Ref.Position]:
		case it.Action < storage.ActionComplete || it.Action > storage.ActionRelease:
			return rollback, fmt.Errorf("unknown settlement action %d", it.Action)
		case !f.leaseEnd.After(now):
			// Fence: the lease has expired and this transaction has locked the row, so no
			// concurrent renewal can extend it. The claim is lost.
			out.Items[f.item] = storage.Settled{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
		default:
			settled[it.Ref.Position] = true
			outcome, reason := core.Decide(it.Action, f.attempt)
			all = append(all, decision{settleRow: f, outcome: outcome, reason: reason})
		}
	}
	if len(all) == 0 {
		return rollback, nil
	}

	if err := c.schedule(ctx, items, all, now); err != nil {
		return rollback, err
	}
	if err := c.apply(ctx, items, all, now); err != nil {
		return rollback, err
	}

	var pending []requeued
	for _, d := range all {
		ref := items[d.item].Ref
		if d.available.IsZero() {
			c.noteEnd(ref.QueueID, d.ties, core.StateAfter(d.outcome))
		} else {
			pending = append(pending, requeued{ties: d.ties, queueID: ref.QueueID, id: core.IDOf(ref.Position)})
		}

		out.Items[d.item] = storage.Settled{
			Status: storage.ItemApplied, Outcome: d.outcome, DeadReason: d.reason, SettleTime: now, AvailableTime: d.available,
		}
	}
	return commit, c.awaitSlots(ctx, pending...)
}

// lockSettleRows locks the messages whose tokens match, skipping locked rows. It returns them in
// item order, with the database time.
func (c *session) lockSettleRows(ctx context.Context, items []storage.Settlement, indexes []int) ([]settleRow, time.Time, error) {
	rows := make([][]any, len(indexes))
	for k, i := range indexes {
		it := &items[i]
		rows[k] = []any{i, it.Ref.QueueID, core.IDOf(it.Ref.Position), c.store.engine.Values.TokenText(it.Token)}
	}

	var (
		found []settleRow
		now   time.Time
	)
	err := c.each(ctx, qSettleLock, args(c.list(rows)), func(rows Row) error {
		var f settleRow
		var at, end, ready sql.NullTime
		err := rows.Scan(f.after(
			&f.item, &at, &end, &ready, &f.attempt.CancelRequested, &f.attempt.Expired, &f.attempt.Number, &f.attempt.Max,
		)...)
		f.attempt.Replaced = f.replaced
		f.leaseEnd = utc(end)
		f.ready = utc(ready)
		if utc(at).After(now) {
			now = utc(at)
		}
		found = append(found, f)
		return err
	})

	slices.SortFunc(found, func(a, b settleRow) int { return a.item - b.item })
	return found, now, err
}

// schedule sets the next ready time of retried and released messages: the old one (S20), or else
// one from the item's delay or the queue's retry policy.
func (c *session) schedule(ctx context.Context, items []storage.Settlement, all []decision, now time.Time) error {
	var queues []int64
	for _, d := range all {
		if it := &items[d.item]; d.outcome == storage.OutcomeRetried && !it.HasDelay {
			queues = core.Union(queues, it.Ref.QueueID)
		}
	}

	policies := make(map[int64]storage.RetryPolicy, len(queues))
	if len(queues) > 0 {
		err := c.each(ctx, qSettlePolicy, args(c.ids(queues)), func(rows Row) error {
			var (
				id           int64
				lower, upper int64
				p            storage.RetryPolicy
			)
			err := rows.Scan(&id, &lower, &upper, &p.Multiplier, &p.Jitter)
			p.Min = microseconds(lower)
			p.Max = microseconds(upper)
			policies[id] = p
			return err
		})
		if err != nil {
			return err
		}
	}

	for i := range all {
		d := &all[i]
		it := &items[d.item]
		switch {
		case d.outcome != storage.OutcomeRetried && d.outcome != storage.OutcomeReleased:
		case it.KeepsPlace() && !d.group.Valid:
			d.available = core.Earlier(d.ready, now) // the clock may have been set back (D20)
		case d.outcome == storage.OutcomeReleased || it.HasDelay:
			d.available = now.Add(max(it.Delay, 0).Truncate(time.Microsecond))
		default:
			d.available = now.Add(policies[it.Ref.QueueID].Backoff(d.attempt.Number, rand.Float64()).Truncate(time.Microsecond)) //nolint:gosec // Jitter need not be unpredictable.
		}
	}
	return nil
}

// apply writes the settlement outcomes to the database. The statements check each claim's token and
// lease again. If a lease has expired in the meantime, the transaction is retried (S2).
func (c *session) apply(ctx context.Context, items []storage.Settlement, all []decision, now time.Time) error {
	var (
		completed, dead, pending [][]any
		errorTexts               [][]any
		history                  = make([][]any, 0, len(all))
		finished                 []int64
		heads                    []deadHead
		clock                    = arg("now", c.store.engine.Values.Time(now))
	)
	for _, d := range all {
		it := &items[d.item]
		id := core.IDOf(it.Ref.Position)
		token := c.store.engine.Values.TokenText(it.Token)
		if it.Error != "" && (it.Action == storage.ActionComplete || it.Action == storage.ActionRelease) {
			errorTexts = append(errorTexts, []any{id, it.Ref.QueueID, token, it.Error, it.ReasonCode})
		}

		switch d.outcome {
		case storage.OutcomeCompleted:
			completed = append(completed, []any{id, it.Ref.QueueID, token, resultText(it.Result)})
			finished = append(finished, id)
			continue
		case storage.OutcomeDead, storage.OutcomeCancelled:
			state := core.StateAfter(d.outcome)
			dead = append(dead, []any{
				id, it.Ref.QueueID, token, state, d.reason, it.Action, nullText(it.Error), it.ReasonCode,
			})
			finished = append(finished, id)
			if d.isHead() && state == storage.StateDead {
				heads = append(heads, deadHead{keyID: d.key.Int64, ref: it.Ref})
			}
		default:
			pending = append(pending, []any{
				id, it.Ref.QueueID, token, jsonTime(d.available), it.Action, nullText(it.Error), it.ReasonCode,
			})
		}

		var available any
		if !d.available.IsZero() {
			available = jsonTime(d.available)
		}
		history = append(history, []any{id, token, it.Ref.QueueID, available, it.Action, d.outcome, d.reason})
	}

	var steps []step
	for rows := errorTexts; len(rows) > 0; {
		n := rowsPerList(rows)
		steps = append(steps, expectStep(qSettleError, n, c.list(rows[:n:n])))
		rows = rows[n:]
	}

	for _, part := range []struct {
		q    statement
		rows [][]any
	}{{qCompleteCopy, completed}, {qSettleDead, dead}, {qSettleRequeue, pending}, {qSettleHistory, history}} {
		for rows := part.rows; len(rows) > 0; {
			n := rowsPerList(rows)
			steps = append(steps, expectStep(part.q, n, c.list(rows[:n:n]), clock))
			rows = rows[n:]
		}
	}

	if len(finished) > 0 {
		steps = append(steps, expectStep(qMessageDelete, len(finished), c.ids(finished)))
	}

	if err := c.pipeline(ctx, steps...); err != nil {
		return err
	}
	return c.blockKeys(ctx, heads)
}

// resultText formats a completion result for a JSON list: hexadecimal, or null if empty.
func resultText(result []byte) any {
	if len(result) == 0 {
		return nil
	}
	return hex.EncodeToString(result)
}

func nullText(s string) any {
	if s == "" {
		return nil
	}
	return s
}
