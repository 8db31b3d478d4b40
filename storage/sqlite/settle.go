package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"sort"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Settle implements [storage.Messages]. Completions without a result or follow-ups are applied in
// bulk. Other items, and messages that appear more than once, are applied one by one in request
// order. Leases are checked only after the write lock is acquired (S13).
func (s *Store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	res := storage.SettleResult{Items: make([]storage.Settled, len(p.Items))}
	err := s.write(ctx, "settle", func(txCtx context.Context, c *session) (txAction, error) {
		var err error
		var keys keySet
		if res.Now, keys, err = c.beginSettle(txCtx); err != nil {
			return rollback, err
		}
		if err := c.completeAll(txCtx, res.Now, keys, p.Items, res.Items); err != nil {
			return rollback, err
		}
		v := rollback
		for i, it := range p.Items {
			if res.Items[i].Status == 0 {
				if err := ctx.Err(); err != nil {
					return rollback, err
				}
				if len(it.FollowUps) > 0 {
					var queues []int64
					res.Items[i], queues, err = c.completeWith(ctx, txCtx, res.Now, keys, it)
					res.Ready = core.Union(res.Ready, queues...)
				} else {
					res.Items[i], err = c.settle(txCtx, res.Now, keys, it)
				}
				if err != nil {
					return rollback, err
				}
			}
			if res.Items[i].Status == storage.ItemApplied {
				v = commit
			}
		}
		heads, err := c.promote(txCtx, keys.sorted())
		res.Ready = core.Union(res.Ready, heads...)
		return v, err
	})
	if err != nil {
		return storage.SettleResult{}, err
	}
	return res, nil
}

// beginSettle returns the database time and an empty keySet. The set is nil if the database has no
// ordering keys, which lets Settle skip its ordering key lookups.
func (c *session) beginSettle(ctx context.Context) (time.Time, keySet, error) {
	var ms int64
	var exists bool
	if err := c.one(ctx, qSettleBegin, nil, &ms, &exists); err != nil || !exists {
		return fromMillis(ms), nil, err
	}
	return fromMillis(ms), make(keySet), nil
}

// completeAll applies, in bulk for each queue, the completions that have no result or follow-ups.
// If it does not apply items[i], out[i].Status stays zero.
func (c *session) completeAll(ctx context.Context, now time.Time, keys keySet, items []storage.Settlement, out []storage.Settled) error {
	index := make(map[int64]int, len(items))
	for i, it := range items {
		if _, ok := index[core.IDOf(it.Ref.Position)]; ok {
			i = -1 // the batch settles this message more than once
		}
		index[core.IDOf(it.Ref.Position)] = i
	}
	queues := make(map[int64]*claimList, 1)
	for i, it := range items {
		if it.Action != storage.ActionComplete || len(it.Result) > 0 || len(it.FollowUps) > 0 || index[core.IDOf(it.Ref.Position)] != i {
			continue
		}
		q := queues[it.Ref.QueueID]
		if q == nil {
			q = &claimList{}
			queues[it.Ref.QueueID] = q
		}
		q.positions = append(q.positions, it.Ref.Position)
		q.tokens = append(q.tokens, it.Token[:]...)
	}
	for queueID, q := range queues {
		sort.Sort(q)
		done, err := c.complete(ctx, now, keys, queueID, *q, nil)
		if err != nil {
			return err
		}
		for _, id := range done {
			out[index[id]] = completedAt(now)
		}
	}
	return nil
}

func completedAt(t time.Time) storage.Settled {
	return storage.Settled{Status: storage.ItemApplied, Outcome: storage.OutcomeCompleted, SettleTime: t}
}

// complete moves messages with valid claims to the completed table and returns their ids.
func (c *session) complete(ctx context.Context, now time.Time, keys keySet, queueID int64, claims claimList, result []byte) ([]int64, error) {
	done, err := c.copyCompleted(ctx, now, queueID, claims, result)
	if err != nil || len(done) == 0 {
		return nil, err
	}
	if keys == nil {
		return done, c.drop(ctx, done)
	}
	gone, err := c.remove(ctx, done)
	keys.add(gone)
	return done, err
}

// copyCompleted copies messages with valid claims to the completed table and returns their ids.
// Usually the row count shows that all messages were copied. Otherwise an extra query finds out
// which ones were.
func (c *session) copyCompleted(ctx context.Context, now time.Time, queueID int64, claims claimList, result []byte) ([]int64, error) {
	var done []int64
	ids := core.Map(claims.positions, core.IDOf)
	for _, r := range runsOf(ids) {
		var (
			part = claims.part(r)
			n    int64
			list string
			err  error
		)
		if r.contiguous {
			keyed := core.Map(part.positions, func(position int64) byte { return byte(position & 1) })
			n, err = c.exec(ctx, qCompleteCopyRun, queueID, r.first, part.tokens, now.UnixMilli(), nullBlob(result), r.last, keyed)
		} else if list, err = toJSON(part.positions); err == nil {
			n, err = c.exec(ctx, qCompleteCopy, queueID, list, part.tokens, now.UnixMilli(), nullBlob(result))
		}
		if err != nil {
			return nil, err
		}
		if n == int64(len(part.positions)) {
			done = append(done, ids[r.from:r.to]...)
			continue
		}
		if list, err = idList(ids[r.from:r.to]); err != nil {
			return nil, err
		}
		err = c.each(ctx, qCompleteCopied, args(list), func(rows *row) error {
			var id int64
			err := rows.Scan(&id)
			done = append(done, id)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return done, nil
}

// remove deletes the given rows from the message table, after the caller has copied them to the
// completed or dead table. It returns the rows that have an ordering key, so that the caller can
// make each key's next message claimable.
func (c *session) remove(ctx context.Context, ids []int64) ([]keyedRow, error) {
	list, err := idList(ids)
	if err != nil {
		return nil, err
	}
	gone, err := c.keyedRows(ctx, list)
	if err != nil {
		return nil, err
	}
	return gone, c.drop(ctx, ids)
}

// drop deletes the given rows from the message table. Unlike remove, it does not look up their
// ordering keys.
func (c *session) drop(ctx context.Context, ids []int64) error {
	for _, r := range runsOf(ids) {
		var n int64
		var err error
		if r.contiguous {
			n, err = c.exec(ctx, qCompleteDeleteRun, r.first, r.last)
		} else {
			var list string
			if list, err = idList(ids[r.from:r.to]); err == nil {
				n, err = c.exec(ctx, qMessageDelete, list)
			}
		}
		if err == nil && n != int64(r.to-r.from) {
			err = fmt.Errorf("delete finished messages from the message table: deleted %d rows, expected %d", n, r.to-r.from)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// settle applies one settlement, or reports why it could not be applied.
func (c *session) settle(ctx context.Context, now time.Time, keys keySet, it storage.Settlement) (storage.Settled, error) {
	var res storage.Settled
	var err error
	switch it.Action {
	case storage.ActionComplete:
		var done []int64
		done, err = c.complete(ctx, now, keys, it.Ref.QueueID, claimList{[]int64{it.Ref.Position}, it.Token[:]}, it.Result)
		if len(done) > 0 {
			res = completedAt(now)
		}
	case storage.ActionRetry, storage.ActionRelease:
		res, err = c.retryOrRelease(ctx, keys, it)
	case storage.ActionDeadLetter:
		res, err = c.moveToDead(ctx, keys, it, storage.StateDead, storage.DeadReasonRejected)
	default:
		err = fmt.Errorf("unknown action %d", it.Action)
	}
	if err != nil || res.Status != 0 {
		return res, err
	}
	facts, err := c.claimFacts(ctx, it.Ref, it.Token)
	return facts.Settled(it.Action), err
}

// claimState holds the fields that determine the outcome of a retry or release.
type claimState struct {
	core.Attempt
	policy storage.RetryPolicy
	key    sql.NullInt64
}

// loadClaim reads the state of the claim that the given settlement refers to. It returns
// sql.ErrNoRows if the claim token is no longer valid or the lease has expired.
func (c *session) loadClaim(ctx context.Context, it storage.Settlement) (claimState, error) {
	var h claimState
	var minDelay, maxDelay int64
	err := c.one(ctx, qSettleRead, args(it.Ref.QueueID, it.Ref.Position, it.Token[:]),
		&h.CancelRequested, &h.Expired, &h.Number, &h.Max, &minDelay, &maxDelay, &h.policy.Multiplier, &h.policy.Jitter, &h.key)
	h.policy.Min, h.policy.Max = fromDuration(minDelay), fromDuration(maxDelay)
	return h, err
}

// retryOrRelease makes a message pending again. It finishes the message instead if cancellation was
// requested (S14), if the message has expired (E7), or if this is a retry and no attempts are left
// (S4). The result's Status is 0 if the worker does not hold the claim.
func (c *session) retryOrRelease(ctx context.Context, keys keySet, it storage.Settlement) (storage.Settled, error) {
	h, err := c.loadClaim(ctx, it)
	if errors.Is(err, sql.ErrNoRows) {
		return storage.Settled{}, nil
	}
	if err != nil {
		return storage.Settled{}, err
	}
	if h.key.Valid {
		// Make Settle choose the ordering key's claimable message again. An older message with this
		// key may have been redriven from the dead letters while this one was claimed. The older
		// message must then be delivered first (O7).
		keys[h.key.Int64] = struct{}{}
	}
	delay := toMillis(it.Delay)
	outcome, reason := core.Decide(it.Action, h.Attempt)
	if state := core.StateAfter(outcome); state != storage.StatePending {
		return c.moveToDead(ctx, keys, it, state, reason)
	}
	if outcome == storage.OutcomeReleased {
		return c.requeue(ctx, it, qSettleRelease, outcome, args(it.Ref.QueueID, it.Ref.Position, it.Token[:], delay))
	}
	if !it.HasDelay {
		delay = backoff(h.policy, h.Number, rand.Float64()) //nolint:gosec // jitter does not need a secure source
	}
	return c.requeue(ctx, it, qSettleRetry, storage.OutcomeRetried,
		args(it.Ref.QueueID, it.Ref.Position, it.Token[:], delay, it.Error, it.ReasonCode))
}

// backoff returns the retry delay in milliseconds.
func backoff(p storage.RetryPolicy, attempt int32, draw float64) int64 {
	return p.Backoff(attempt, draw).Milliseconds()
}

// requeue runs statement q, which makes the message pending again. It records the outcome in the
// settlement table, so that a repeated request gets the same response (S5).
func (c *session) requeue(ctx context.Context, it storage.Settlement, q query, outcome storage.Outcome, a []any) (storage.Settled, error) {
	var ready, now int64
	err := c.one(ctx, q, a, &ready, &now)
	if errors.Is(err, sql.ErrNoRows) {
		return storage.Settled{}, nil
	}
	if err != nil {
		return storage.Settled{}, err
	}
	_, err = c.exec(ctx, qSettleRecord, it.Ref.QueueID, it.Ref.Position, it.Token[:], it.Action, outcome,
		storage.DeadReasonNone, now, ready)
	return storage.Settled{
		Status:        storage.ItemApplied,
		Outcome:       outcome,
		SettleTime:    fromMillis(now),
		AvailableTime: fromMillis(ready),
	}, err
}

// moveToDead moves a dead or cancelled message to the dead table and records the settlement.
func (c *session) moveToDead(ctx context.Context, keys keySet, it storage.Settlement, state storage.State, reason storage.DeadReason) (storage.Settled, error) {
	var now int64
	err := c.one(ctx, qSettleDead,
		args(it.Ref.QueueID, it.Ref.Position, it.Token[:], reason, it.Error, it.ReasonCode, it.Action, state), &now)
	if errors.Is(err, sql.ErrNoRows) {
		return storage.Settled{}, nil
	}
	if err != nil {
		return storage.Settled{}, err
	}
	gone, err := c.remove(ctx, []int64{core.IDOf(it.Ref.Position)})
	if err != nil {
		return storage.Settled{}, err
	}
	keys.add(gone)
	if state == storage.StateDead {
		if err := c.block(ctx, gone); err != nil {
			return storage.Settled{}, err
		}
	}
	outcome := core.OutcomeOf(state)
	_, err = c.exec(ctx, qSettleRecord, it.Ref.QueueID, it.Ref.Position, it.Token[:], it.Action, outcome,
		reason, now, nil)
	return storage.Settled{
		Status:     storage.ItemApplied,
		Outcome:    outcome,
		DeadReason: reason,
		SettleTime: fromMillis(now),
	}, err
}
