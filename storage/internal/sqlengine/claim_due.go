package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qClaimDue         statement = "claim_due"
	qClaimDuePriority statement = "claim_due_priority"
	qClaimDueLevel    statement = "claim_due_level"
	qClaimDueRange    statement = "claim_due_range"
)

const (
	// dueBatch is how many due messages a claim takes from an index, unless it wants more. The limit
	// keeps the claim short when many delays end at once.
	dueBatch = 200
	// maxDueLevels is how many priorities a claim visits one at a time. With more, it is cheaper to
	// read past the index entries that are not due.
	maxDueLevels = 64
)

// noteDelayed records the earliest ready time of the queue's delayed messages. c.res.Now and
// c.paused must be set. FirstDue covers all of a claim's polls, because another claim may move a
// message to a priority that an earlier poll has passed.
func (c *claimer) noteDelayed(next sql.NullTime) {
	c.res.NextReady = utc(next)
	c.due = next.Valid && !next.Time.After(c.res.Now)
	c.res.DueEnd = !c.due && !c.paused
	if c.due {
		c.res.FirstDue = core.Earlier(c.res.FirstDue, c.res.NextReady)
	}
}

// lockDue locks delayed messages that are due, among them the first limit in claim order (C9). It
// also reports whether more may be due.
func (c *claimer) lockDue(ctx context.Context, limit int) (due []candidate, more bool, err error) {
	if !c.due {
		return nil, false, nil
	}

	now := arg("now", c.session.store.engine.Values.Time(c.res.Now))
	err = c.lock(ctx, qClaimDue, &due, args(arg("queue_id", c.params.QueueID), now, arg("limit", int64(limit))))
	if err != nil {
		return nil, false, err
	}
	if c.idConflict {
		return nil, false, nil
	}

	more = len(due) == limit
	if more {
		// The others became due later, so only a higher priority can put one ahead of these.
		lowest := slices.MaxFunc(due, compareCandidates)
		higher, err := c.lockDueByPriority(ctx, lowest.negPriority-1, limit)
		if err != nil {
			return nil, false, err
		}
		due = append(due, higher...)
		slices.SortFunc(due, compareCandidates)
		due = slices.CompactFunc(due, func(a, b candidate) bool { return a.id == b.id })
	}

	for i := range due {
		due[i].delayed = true
	}
	return due, more, nil
}

// lockDueByPriority locks up to limit due messages in claim order, down to the negated priority
// last.
func (c *claimer) lockDueByPriority(ctx context.Context, last int64, limit int) (due []candidate, err error) {
	now := arg("now", c.session.store.engine.Values.Time(c.res.Now))
	first := int64(math.MinInt32)
	for range maxDueLevels {
		var ready time.Time
		list := args(arg("queue_id", c.params.QueueID), arg("neg_priority", first), arg("last_neg_priority", last))
		err := c.session.one(ctx, qClaimDuePriority, list, &first, &ready)
		if errors.Is(err, sql.ErrNoRows) {
			return due, nil
		}
		if err == nil && !ready.After(c.res.Now) {
			err = c.lock(ctx, qClaimDueLevel, &due, args(
				arg("queue_id", c.params.QueueID), now, arg("neg_priority", first), arg("limit", int64(limit-len(due))),
			))
		}
		if err != nil {
			return due, err
		}
		if len(due) == limit {
			return due, nil
		}

		first++
	}

	err = c.lock(ctx, qClaimDueRange, &due, args(
		arg("queue_id", c.params.QueueID), now, arg("neg_priority", first), arg("last_neg_priority", last),
		arg("limit", int64(limit-len(due))),
	))
	return due, err
}

// moveDue moves due messages to the ready set, the index that claims scan.
func (c *claimer) moveDue(ctx context.Context, due []candidate) error {
	if len(due) == 0 {
		return nil
	}

	list := make([][]any, len(due))
	for i, m := range due {
		list[i] = []any{m.id, jsonTime(m.ready)}
	}

	c.moved = true
	return c.session.execExpect(ctx, qClaimMove, len(due), c.session.list(list))
}
