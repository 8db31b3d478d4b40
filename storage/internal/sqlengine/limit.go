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
	qLimitExpired statement = "limit_expired"
	qLimitSlotAdd statement = "limit_slot_add"
	qLimitSlotSet statement = "limit_slot_set"
	qLimitClear   statement = "limit_clear"
	qLimitBucket  statement = "limit_bucket"
)

// limited reports whether the queue has an in-flight or rate limit.
func limited(q storage.Queue) bool { return q.MaxInFlight > 0 || q.MaxClaimsPerSecond > 0 }

// limitRow is a queue's row in claim_limit.
type limitRow struct {
	inFlight bool
	bucket   storage.Bucket
	// needsBackfill is set when it is time to search for leases that were granted before the
	// in-flight limit took effect, and to add claim_slot rows for them.
	needsBackfill bool
}

// lockLimit locks the queue's claim_limit row, which exists if the queue has ever had a limit. This
// must be the transaction's first row lock, unless the transaction is creating the queue.
func (c *session) lockLimit(ctx context.Context, queueID int64) (row limitRow, found bool, err error) {
	err = c.one(ctx, qLimitLock, args(arg("queue_id", queueID)), &row.inFlight, &row.bucket.Rate, &row.bucket.Full, &row.needsBackfill)
	if errors.Is(err, sql.ErrNoRows) {
		return row, false, nil
	}
	return row, err == nil, err
}

// syncLimit makes the claim_limit row match the queue's settings. Call it in the transaction that
// creates or updates the queue.
func (c *session) syncLimit(ctx context.Context, q storage.Queue) error {
	row, found, err := c.lockLimit(ctx, q.ID)
	inFlight := q.MaxInFlight > 0
	switch {
	case err != nil:
	case !found && limited(q):
		_, err = c.exec(ctx, qLimitAdd, arg("queue_id", q.ID), arg("in_flight", inFlight))
	case found && row.inFlight != inFlight:
		if _, err = c.exec(ctx, qLimitSet, arg("queue_id", q.ID), arg("in_flight", inFlight)); err == nil && !inFlight {
			_, err = c.exec(ctx, qLimitClear, arg("queue_id", q.ID))
		}
	}
	return err
}

// allowance tracks how many messages one Claim call may lease under a queue's limits (L1, L2). The
// lock on the claim_limit row serializes the queue's Claim calls across replicas, so each call sees
// the leases that earlier calls granted.
type allowance struct {
	session *session
	// queue holds the queue's settings, read after locking its claim_limit row.
	queue storage.Queue
	// allowed is the number of messages that the claim may take. If the claim requested more, the
	// reason field names the limit responsible.
	allowed int
	reason  storage.Limit
	// wrote is set if checking the limits changed any rows. The transaction must then commit even
	// if it claims no messages.
	wrote bool

	bucket storage.Bucket
	// slots holds the queue's claim_slot rows. firstEnd is the earliest time at which one of their
	// active leases expires.
	slots    []slot
	firstEnd time.Time
}

// slot is a row of claim_slot, which tracks one lease for the in-flight limit.
type slot struct {
	number int32
	id     int64
	// active is set while the slot's message is leased. If a client transaction settles the
	// message, the slot stays active until Store.ApplyMarks processes the settlement.
	active bool
}

// readAllowance locks the queue's claim_limit row and computes how many of the wanted messages may
// be claimed. The result is valid until the transaction ends. After leasing messages, the caller
// must record them with allowance.spend.
func (c *session) readAllowance(ctx context.Context, queueID int64, want int) (*allowance, error) {
	row, found, err := c.lockLimit(ctx, queueID)
	if err != nil {
		return nil, err
	}

	l := &allowance{session: c, allowed: want}
	if l.queue, err = c.queueByID(ctx, queueID); err != nil {
		return nil, err
	}
	if !limited(l.queue) || l.queue.Paused {
		return l, nil
	}

	if !found {
		// The queue has no claim_limit row yet if someone set its limit by editing the queue table.
		if err := c.syncLimit(ctx, l.queue); err != nil {
			return nil, err
		}
		l.wrote = true
		if row, found, err = c.lockLimit(ctx, queueID); err != nil {
			return nil, err
		}
		if !found {
			return nil, ErrConflict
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
		if leased, err = l.countLeases(ctx, row.needsBackfill); err != nil {
			return nil, err
		}
	}

	l.allowed, l.reason = core.Allow(want, l.queue.MaxInFlight, leased, l.bucket, now)
	return l, nil
}

// countLeases returns the number of active leases in the queue. If fill is set, it first adds
// claim_slot rows for leases that predate the in-flight limit.
func (l *allowance) countLeases(ctx context.Context, fill bool) (leased int, err error) {
	expired, err := l.readSlots(ctx)
	if err == nil && fill {
		if err = l.backfill(ctx); err == nil {
			expired, err = l.readSlots(ctx)
		}
	}
	if err != nil {
		return 0, err
	}

	if len(expired) > 0 {
		// A lease that appears expired may still count toward the limit, because an uncommitted
		// transaction may have renewed it or settled the message. Such a transaction holds the
		// message's row lock, so treat the lease as expired only if the row can be locked now.
		slices.Sort(expired)
		ended, err := l.session.queryIDSet(ctx, qLimitExpired, l.session.ids(expired))
		if err != nil {
			return 0, err
		}
		for i := range l.slots {
			l.slots[i].active = l.slots[i].active && !ended[l.slots[i].id]
		}
	}

	for _, s := range l.slots {
		if s.active {
			leased++
		}
	}
	return leased, nil
}

// readSlots loads the queue's claim_slot rows and returns the ids of the messages whose leases
// appear expired.
func (l *allowance) readSlots(ctx context.Context) (expired []int64, err error) {
	l.slots = nil
	l.firstEnd = time.Time{}
	err = l.session.each(ctx, qLimitSlots, args(arg("queue_id", l.queue.ID)), func(rows Row) error {
		var (
			s          slot
			leaseState int
			end        sql.NullTime
		)
		if err := rows.Scan(&s.number, &s.id, &leaseState, &end); err != nil {
			return err
		}

		switch leaseState {
		case 1:
			expired = append(expired, s.id)
		case 2:
			l.firstEnd = core.Earlier(l.firstEnd, utc(end))
		}
		s.active = leaseState > 0
		l.slots = append(l.slots, s)
		return nil
	})
	return expired, err
}

// backfill records in claim_slot the leases that were granted before the in-flight limit took
// effect (L1).
func (l *allowance) backfill(ctx context.Context) error {
	queue := arg("queue_id", l.queue.ID)
	ids, err := l.session.queryIDs(ctx, qLimitLeased, queue)
	if err != nil {
		return err
	}

	if err := l.assignSlots(ctx, ids); err != nil {
		return err
	}

	l.wrote = true
	_, err = l.session.exec(ctx, qLimitFilled, queue)
	return err
}

// assignSlots gives each message a claim_slot row. A message keeps its row if it has one. Otherwise
// assignSlots reuses an inactive row or inserts a new one.
func (l *allowance) assignSlots(ctx context.Context, ids []int64) error {
	slotByID := make(map[int64]int, len(l.slots))
	var free []int
	next := int32(1)
	for i, s := range l.slots {
		slotByID[s.id] = i
		next = max(next, s.number+1)
	}

	for _, id := range ids {
		if i, ok := slotByID[id]; ok {
			l.slots[i].active = true
		}
	}

	for i, s := range l.slots {
		if !s.active {
			free = append(free, i)
		}
	}

	var set, add [][]any
	for _, id := range ids {
		if _, ok := slotByID[id]; ok {
			continue
		}

		if len(free) > 0 {
			s := &l.slots[free[0]]
			s.id = id
			s.active = true
			set = append(set, []any{s.number, id})
			free = free[1:]
			continue
		}

		l.slots = append(l.slots, slot{next, id, true})
		add = append(add, []any{next, id})
		next++
	}

	queue := arg("queue_id", l.queue.ID)
	if len(set) > 0 {
		if _, err := l.session.exec(ctx, qLimitSlotSet, queue, l.session.list(set)); err != nil {
			return err
		}
	}
	if len(add) > 0 {
		if _, err := l.session.exec(ctx, qLimitSlotAdd, queue, l.session.list(add)); err != nil {
			return err
		}
	}
	return nil
}

// spend counts the newly leased messages toward the queue's in-flight and rate limits. It records
// in res which limit, if any, reduced the number of messages claimed.
func (l *allowance) spend(ctx context.Context, claimed []storage.Claimed, res *storage.ClaimResult) error {
	if len(claimed) < l.allowed {
		l.reason = storage.LimitNone // the queue ran out of messages before the limit applied
	}

	if len(claimed) > 0 && l.queue.MaxInFlight > 0 {
		ids := make([]int64, len(claimed))
		for i, m := range claimed {
			ids[i] = core.IDOf(m.Message.Ref.Position)
			l.firstEnd = core.Earlier(l.firstEnd, m.Message.LeaseEnd)
		}
		if err := l.assignSlots(ctx, ids); err != nil {
			return err
		}
	}

	if len(claimed) > 0 && l.queue.MaxClaimsPerSecond > 0 {
		// Read the clock again before charging the rate limit's token bucket. With the time from
		// the start of the claim, the bucket would refill while the claim runs and admit the next
		// claim too early.
		now, err := l.session.now(ctx)
		if err != nil {
			return err
		}
		l.bucket = l.bucket.Take(now, len(claimed))
		_, err = l.session.exec(ctx, qLimitBucket, arg("queue_id", l.queue.ID), arg("rate", l.bucket.Rate), arg("full_ns", l.bucket.Full))
		if err != nil {
			return err
		}
	}

	res.Limit = l.reason
	if l.reason != storage.LimitNone {
		res.More = false
		res.End = false
		res.LimitEnd = l.firstEnd
	}
	if l.reason == storage.LimitRate {
		res.LimitEnd = l.bucket.Next()
	}
	return nil
}
