package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qLimitLock    statement = "limit_lock"
	qLimitAdd     statement = "limit_add"
	qLimitSet     statement = "limit_set"
	qLimitLeased  statement = "limit_leased"
	qLimitFilled  statement = "limit_filled"
	qLimitSlots   statement = "limit_slots"
	qLimitOver    statement = "limit_expired"
	qLimitSlotAdd statement = "limit_slot_add"
	qLimitSlotSet statement = "limit_slot_set"
	qLimitForget  statement = "limit_clear"
	qLimitBucket  statement = "limit_bucket"
)

// limited reports whether the queue has an in-flight or rate limit.
func limited(q storage.Queue) bool { return q.MaxInFlight > 0 || q.MaxClaimsPerSecond > 0 }

// limitRow is a queue's row in claim_limit.
type limitRow struct {
	inFlight bool
	bucket   storage.Bucket
	// needsBackfill is set while leases granted before the limit took effect may lack slots.
	due bool
}

// lockLimit locks the queue's limit row, which exists if the queue ever had a limit. It must be the
// transaction's first row lock.
func (c *session) lockLimit(ctx context.Context, queueID int32) (row limitRow, found bool, err error) {
	err = c.one(ctx, qLimitLock, args(a("queue_id", queueID)), &row.inFlight, &row.bucket.Rate, &row.bucket.Full, &row.due)
	if errors.Is(err, sql.ErrNoRows) {
		return row, false, nil
	}
	return row, err == nil, err
}

// syncLimit updates the limit row in the transaction that created or changed the queue.
func (c *session) noteLimit(ctx context.Context, q storage.Queue) error {
	row, found, err := c.lockLimit(ctx, q.ID)
	counts := q.MaxInFlight > 0
	switch {
	case err != nil:
	case !found && limited(q):
		_, err = c.change(ctx, qLimitAdd, a("queue_id", q.ID), a("in_flight", counts))
	case found && row.inFlight != counts:
		if _, err = c.change(ctx, qLimitSet, a("queue_id", q.ID), a("in_flight", counts)); err == nil && !counts {
			_, err = c.change(ctx, qLimitForget, a("queue_id", q.ID))
		}
	}
	return err
}

// allowance is what a queue's limits permit one claim to take (L1, L2). The lock on claim_limit
// serializes the queue's claims across replicas, so each sees the leases of those before it.
type limits struct {
	c *session
	// queue holds the settings as read under the lock.
	queue storage.Queue
	// allowed is the number of messages that the claim may take. If it wanted more, reason is the
	// limit that applies.
	allowed int
	why     storage.Limit
	// wrote is set if the transaction must commit even if it claims nothing.
	wrote bool

	bucket storage.Bucket
	// slots holds all of the queue's slots, and firstEnd the earliest end of an active lease.
	slots    []slot
	firstEnd time.Time
}

// slot is a row of claim_slot, which tracks one lease for the in-flight limit.
type slot struct {
	number int32
	id     int64
	// active is set while the slot's message is leased.
	counts bool
}

// readAllowance locks the queue's limit row and computes how many of the wanted messages the claim
// may take. The result holds until commit. The claim must call spend after leasing.
func (c *session) limit(ctx context.Context, queueID int32, want int) (*limits, error) {
	row, found, err := c.lockLimit(ctx, queueID)
	if err != nil {
		return nil, err
	}
	l := &limits{c: c, allowed: want}
	if l.queue, err = c.queueByID(ctx, queueID); err != nil {
		return nil, err
	}
	if !limited(l.queue) || l.queue.Paused {
		return l, nil
	}
	if !found {
		// A limit that was set directly in the database has no row yet.
		if err := c.noteLimit(ctx, l.queue); err != nil {
			return nil, err
		}
		l.wrote = true
		if row, found, err = c.lockLimit(ctx, queueID); err != nil {
			return nil, err
		}
		if !found {
			return nil, errAgain
		}
	}
	now, err := c.now(ctx)
	if err != nil {
		return nil, err
	}
	if l.queue.MaxClaimsPerSecond > 0 {
		l.bucket = row.bucket.At(l.queue.MaxClaimsPerSecond, now)
	}
	leased := 0
	if l.queue.MaxInFlight > 0 {
		if leased, err = l.count(ctx, row.due); err != nil {
			return nil, err
		}
	}
	l.allowed, l.why = core.Allow(want, l.queue.MaxInFlight, leased, l.bucket, now)
	return l, nil
}

// countLeases returns the number of active leases.
func (l *limits) count(ctx context.Context, fill bool) (leased int, err error) {
	over, err := l.look(ctx)
	if err == nil && fill {
		if err = l.fill(ctx); err == nil {
			over, err = l.look(ctx)
		}
	}
	if err != nil {
		return 0, err
	}
	if len(over) > 0 {
		// An uncommitted transaction may have renewed or marked a lease that appears expired. Treat
		// it as expired only if its row can be locked.
		slices.Sort(over)
		ended, err := l.c.idsOf(ctx, qLimitOver, l.c.ids(over))
		if err != nil {
			return 0, err
		}
		for i := range l.slots {
			l.slots[i].counts = l.slots[i].counts && !ended[l.slots[i].id]
		}
	}
	for _, s := range l.slots {
		if s.counts {
			leased++
		}
	}
	return leased, nil
}

// readSlots loads the slots and returns the messages whose leases appear expired.
func (l *limits) look(ctx context.Context) (over []int64, err error) {
	l.slots, l.firstEnd = nil, time.Time{}
	err = l.c.each(ctx, qLimitSlots, args(a("queue_id", l.queue.ID)), func(rows *sql.Rows) error {
		var (
			s    slot
			held int
			end  sql.NullTime
		)
		if err := rows.Scan(&s.number, &s.id, &held, &end); err != nil {
			return err
		}
		switch held {
		case 1:
			over = append(over, s.id)
		case 2:
			l.firstEnd = core.Earlier(l.firstEnd, utc(end))
		}
		s.counts = held > 0
		l.slots = append(l.slots, s)
		return nil
	})
	return over, err
}

// backfill assigns slots to leases granted before the limit took effect (L1).
func (l *limits) fill(ctx context.Context) error {
	queue := a("queue_id", l.queue.ID)
	ids, err := l.c.queryIDs(ctx, qLimitLeased, queue)
	if err != nil {
		return err
	}
	if err := l.give(ctx, ids); err != nil {
		return err
	}
	l.wrote = true
	_, err = l.c.change(ctx, qLimitFilled, queue)
	return err
}

// assignSlots gives each message a slot. It prefers the message's existing slot, then an inactive
// one, then a new one.
func (l *limits) give(ctx context.Context, ids []int64) error {
	has := make(map[int64]int, len(l.slots))
	var free []int
	next := int32(1)
	for i, s := range l.slots {
		has[s.id] = i
		next = max(next, s.number+1)
	}
	for _, id := range ids {
		if i, there := has[id]; there {
			l.slots[i].counts = true
		}
	}
	for i, s := range l.slots {
		if !s.counts {
			free = append(free, i)
		}
	}
	var set, add [][]any
	for _, id := range ids {
		if _, there := has[id]; there {
			continue
		}
		if len(free) > 0 {
			s := &l.slots[free[0]]
			s.id, s.counts = id, true
			set, free = append(set, []any{s.number, id}), free[1:]
			continue
		}
		l.slots = append(l.slots, slot{next, id, true})
		add = append(add, []any{next, id})
		next++
	}
	queue := a("queue_id", l.queue.ID)
	if len(set) > 0 {
		if _, err := l.c.change(ctx, qLimitSlotSet, queue, l.c.list(set)); err != nil {
			return err
		}
	}
	if len(add) > 0 {
		if _, err := l.c.change(ctx, qLimitSlotAdd, queue, l.c.list(add)); err != nil {
			return err
		}
	}
	return nil
}

// spend charges the leased messages against the limits and records in res which limit, if any,
// restricted the claim.
func (l *limits) spend(ctx context.Context, taken []storage.Claimed, res *storage.ClaimResult) error {
	if len(taken) < l.allowed {
		l.why = storage.LimitNone // the queue ran out of messages before the limit applied
	}
	if len(taken) > 0 && l.queue.MaxInFlight > 0 {
		ids := make([]int64, len(taken))
		for i, m := range taken {
			ids[i] = idOf(m.Message.Ref.Position)
			l.firstEnd = core.Earlier(l.firstEnd, m.Message.LeaseEnd)
		}
		if err := l.give(ctx, ids); err != nil {
			return err
		}
	}
	if len(taken) > 0 && l.queue.MaxClaimsPerSecond > 0 {
		// Read the clock again, so that time spent waiting before the leases earns no tokens.
		now, err := l.c.now(ctx)
		if err != nil {
			return err
		}
		l.bucket = l.bucket.Take(now, len(taken))
		_, err = l.c.change(ctx, qLimitBucket, a("queue_id", l.queue.ID), a("rate", l.bucket.Rate), a("full_ns", l.bucket.Full))
		if err != nil {
			return err
		}
	}
	res.Limit = l.why
	if l.why != storage.LimitNone {
		res.More, res.End, res.LimitEnd = false, false, l.firstEnd
	}
	if l.why == storage.LimitRate {
		res.LimitEnd = l.bucket.Next()
	}
	return nil
}
