package sqlengine

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qClaimPoll     statement = "claim_poll"
	qClaimLock     statement = "claim_lock"
	qClaimUnleased statement = "claim_unleased"
	qClaimMove     statement = "claim_move"
	qClaimExpired  statement = "claim_expired"
	qClaimLease    statement = "claim_lease"
	qClaimRead     statement = "claim_read"
	qClaimNext     statement = "claim_next"
)

// maxClaimAttempts limits the attempts that one Claim call makes. Claim starts over when a
// concurrent request has used the same claim id.
const maxClaimAttempts = 5

// Claim implements storage.Messages. It first reads the queue without locks, and returns early if
// there is nothing to claim and no request repeats an earlier claim id. Otherwise a transaction
// locks messages, starting at the first claimable one that the read found. The transaction then
// writes their leases and reads the messages back. Concurrent claims on different queues may share
// the read and the transaction; see [Engine.ShareClaims].
func (s *Store) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	if len(p.Calls) == 0 {
		return storage.ClaimResult{}, nil
	}
	if s.db == nil {
		p.Gate = nil // concurrent claims share the transaction of a single writer
	}

	k := &claimer{params: p}
	err := s.joinShared(ctx, k)
	for n := 0; err == nil && !k.served && n < maxClaimAttempts; n++ {
		err = p.Alone(func() error { return s.claimOnce(ctx, k) })
	}
	if err == nil && !k.served {
		err = fmt.Errorf("%s: claim: %w: every attempt conflicted with a concurrent call using the same claim id", s.engine.Name, storage.ErrLostRace)
	}

	s.chooseSharing(k)
	if err != nil {
		return core.FailedClaim(k.res, err)
	}
	return k.res, nil
}

// claimOnce makes one attempt to serve k in a transaction of its own.
func (s *Store) claimOnce(ctx context.Context, k *claimer) error {
	if err := s.read(ctx, "claim", func(c *session) error { return k.probe(ctx, c) }); err != nil {
		return err
	}

	hasWork := !k.paused && (k.due || k.from != nil)
	if !k.hasReplay && !hasWork {
		k.res.End = !k.paused
		k.served = true
		return nil
	}

	probed := *k
	err := s.write(ctx, "claim", func(c *session) (txAction, error) {
		*k = probed
		k.session = c
		k.res.Calls = core.ServedCalls(len(k.params.Calls))
		return k.run(ctx)
	})
	k.served = !k.idConflict
	return err
}

// claimer holds the working state of a Store.Claim call. The state is reset if the call starts
// over.
type claimer struct {
	session *session
	params  storage.ClaimParams
	res     storage.ClaimResult
	// served reports that res is final, and selected lists the messages that it leases.
	served   bool
	selected []candidate

	// The probe method sets the following fields.
	//
	//	paused, limited: the queue is paused, or has an in-flight or rate limit
	//	due:             a delayed message has reached its ready time
	//	from:            the ranges to scan, starting at the first claimable message
	//	hasReplay:       one of the claim ids was used before
	//	maxAttemptUS:    the queue's maximum attempt duration in microseconds, or 0
	//	maxAttempts:     the queue's attempt limit, or 0
	paused, limited bool
	due             bool
	from            []segment
	hasReplay       bool
	maxAttemptUS    int64
	maxAttempts     int32

	// idConflict reports that a concurrent request inserted one of this batch's claim ids after the
	// probe method checked them.
	idConflict bool
	size       core.ResponseSize
	// moved reports that this transaction updated messages in the requeue or moveDue method, and so
	// must commit even if it claims nothing.
	moved bool
	// reservations holds the statement, not yet sent, that inserts the new claim ids into the
	// claim_call table. It is sent together with the first statement that locks messages.
	reservations []step
}

// segment is a contiguous range of the ready set, the index that claims scan. The index is sorted
// by negated priority and then ready time. The range starts at (negPriority, ready) and ends with
// the messages whose negated priority equals last.
type segment struct {
	negPriority int64
	ready       time.Time
	last        int64
}

// earliest precedes every stored time and is valid on all engines.
var earliest = time.Date(1970, 1, 1, 0, 0, 0, 0, time.UTC)

// segments returns the index ranges that a claim scans for ready messages. For a priority that has
// a cursor, the ranges omit the messages whose ready time is before the cursor's.
func segments(cursors []storage.ScanCursor) []segment {
	sorted := slices.Clone(cursors)
	slices.SortFunc(sorted, func(a, b storage.ScanCursor) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), a.ReadyTime.Compare(b.ReadyTime))
	})

	all := []segment{{negPriority: math.MinInt32 - 1, ready: earliest, last: math.MaxInt32 + 1}}
	for _, h := range sorted {
		negPriority := -int64(h.Priority)
		end := &all[len(all)-1]
		if negPriority == end.negPriority {
			continue // of two cursors for one priority, keep the earlier
		}
		next := segment{negPriority: negPriority, ready: h.ReadyTime, last: end.last}
		end.last = negPriority - 1
		all = append(all, next)
	}
	return all
}

// probe checks, without locking, whether the queue has claimable messages and whether any request
// repeats an earlier claim id. It also fills in c.res, so that Claim can return without a
// transaction if there is nothing to do.
func (c *claimer) probe(ctx context.Context, sess *session) error {
	p := c.params
	*c = claimer{session: sess, params: p}
	c.res.Calls = core.ServedCalls(len(p.Calls))
	v := sess.store.engine.Values
	ids := sess.namedList("claim_ids", c.claimIDs(nil))
	parts := segments(p.ScanFrom)

	// Check parts[0] and parts[1] together, so that a queue with one priority needs only one
	// statement. parts[1] starts at the first scan cursor, and parts[0] covers all higher priorities.
	for n := min(1, len(parts)-1); n < len(parts); n++ {
		part := parts[n]
		first := part.negPriority
		if n == 1 {
			first = parts[0].negPriority
		}

		var (
			next, ready sql.NullTime
			negPriority sql.NullInt64
			known       int64
			inFlight    int32
			perSecond   float64
		)
		err := sess.one(
			ctx, qClaimPoll,
			args(
				arg("queue_id", p.QueueID), arg("first_neg_priority", first), arg("last_neg_priority", part.last),
				arg("neg_priority", part.negPriority), arg("ready_time", v.Time(part.ready)), ids,
			),
			&c.res.Now, &c.paused, &inFlight, &perSecond, &c.maxAttemptUS, &c.maxAttempts, &next, &negPriority, &ready, &known,
		)
		if errors.Is(err, sql.ErrNoRows) {
			return storage.ErrQueueNotFound
		}
		if err != nil {
			return err
		}

		c.res.Now = c.res.Now.UTC()
		c.noteDelayed(next)
		c.hasReplay = known > 0
		c.limited = inFlight > 0 || perSecond > 0

		if negPriority.Valid {
			if negPriority.Int64 < part.negPriority {
				n = 0
			}
			c.from = slices.Clone(parts[n:])
			c.from[0].negPriority = negPriority.Int64
			c.from[0].ready = ready.Time
			break
		}
		if c.paused {
			break
		}
	}
	return nil
}

// run is the body of the claim transaction.
func (c *claimer) run(ctx context.Context) (txAction, error) {
	hasWork := !c.paused && (c.due || c.from != nil)
	if err := c.serialize(ctx, hasWork); err != nil {
		return rollback, err
	}

	wrote, err := c.replay(ctx)
	if err != nil {
		return rollback, err
	}

	want := core.Wanted(c.params.Calls, c.res.Calls)
	if !hasWork || want == 0 {
		return txAction(wrote), nil
	}

	// The queue's in-flight and rate limits may allow fewer messages than the requests want.
	allowed := want
	var l *allowance
	if c.limited {
		if l, err = c.session.readAllowance(ctx, c.params.QueueID, want); err != nil {
			return rollback, err
		}
		allowed = l.allowed
		wrote = wrote || l.wrote
		if l.queue.Paused {
			return txAction(wrote), nil
		}
	}

	if allowed > 0 {
		c.reserveClaimIDs()
	}
	selected, err := c.selectCandidates(ctx, allowed)
	if err != nil {
		return rollback, err
	}
	if c.idConflict {
		return rollback, nil
	}

	claimed := c.assign(selected)
	var steps []step
	if c.due && len(selected) < want {
		steps = append(steps, c.nextReadyStep())
	}

	// A claim_call row was inserted in advance for each new claim id. Before committing, fill in
	// those rows, or delete them for requests that received no messages.
	wrote = wrote || c.moved || len(selected) > 0
	if allowed > 0 && wrote {
		steps = append(steps, c.recordCalls()...)
	}
	if err := c.session.lease(ctx, []*claimer{c}, steps); err != nil {
		return rollback, err
	}

	if l != nil {
		if err := l.spend(ctx, claimed, &c.res); err != nil {
			return rollback, err
		}
	}
	return txAction(wrote), nil
}

// serialize takes the queue-wide locks that must precede all other locks in a claim transaction. It
// makes the next statement take Engine.ClaimLock, if the engine has one. If a request repeats an
// earlier claim id and the queue has an in-flight or rate limit, it also locks the queue's
// claim_limit row. It takes no lock if there is nothing to claim.
func (c *claimer) serialize(ctx context.Context, hasWork bool) error {
	if !hasWork {
		return nil
	}
	if lock := c.session.store.engine.ClaimLock; lock != nil {
		c.session.conn = poolConn{c.session.store, lock(c.session.querier(), c.params.QueueID)}
	}
	if c.limited && c.hasReplay {
		_, _, err := c.session.lockLimit(ctx, c.params.QueueID)
		return err
	}
	return nil
}

// nextReadyStep reads the earliest ready time among the messages that are still delayed.
func (c *claimer) nextReadyStep() step {
	c.res.NextReady = time.Time{}
	list := args(arg("queue_id", c.params.QueueID), arg("now", c.session.store.engine.Values.Time(c.res.Now)))
	return queryStep(qClaimNext, list, func(rows Row) error {
		err := rows.Scan(&c.res.NextReady)
		c.res.NextReady = c.res.NextReady.UTC()
		return err
	})
}

// candidate is a locked message that the claim may lease.
type candidate struct {
	id                      int64
	keyed                   bool
	negPriority             int64
	ready                   time.Time
	payloadBytes, wireBytes int64
	claimable, delayed      bool
	// previousWorker is the ID of the worker whose lease on the message has expired. It is NULL if
	// the message has no expired lease.
	previousWorker sql.NullString
}

func scanCandidate(rows Row) (m candidate, err error) {
	err = rows.Scan(&m.id, &m.negPriority, &m.ready, &m.payloadBytes, &m.wireBytes, &m.claimable, &m.previousWorker, &m.keyed)
	m.ready = m.ready.UTC()
	return m, err
}

func compareCandidates(x, y candidate) int {
	return cmp.Or(cmp.Compare(x.negPriority, y.negPriority), x.ready.Compare(y.ready), cmp.Compare(x.id, y.id))
}

// selectCandidates locks messages in claim order and returns as many as fit in the response (C13),
// up to limit. It considers both the ready set (the index that claims scan) and delayed messages
// whose delay has elapsed. It moves such delayed messages to the ready set if it does not select
// them.
func (c *claimer) selectCandidates(ctx context.Context, limit int) ([]candidate, error) {
	if limit == 0 {
		return nil, nil
	}

	candidates, moreDue, err := c.lockDue(ctx, max(limit, dueBatch))
	if err != nil {
		return nil, err
	}
	if c.idConflict {
		return nil, nil
	}

	ready, err := c.lockReady(ctx, limit)
	if err != nil {
		return nil, err
	}
	if c.idConflict {
		return nil, nil
	}
	candidates = append(candidates, ready...)
	slices.SortFunc(candidates, compareCandidates)

	var selected, unselected []candidate
	truncated := false
	for _, m := range candidates {
		hasRoom := !truncated && len(selected) < limit
		if m.claimable && hasRoom && c.size.Add(&c.params, m.wireBytes, m.payloadBytes) {
			selected = append(selected, m)
			continue
		}
		truncated = truncated || m.claimable
		if m.delayed {
			unselected = append(unselected, m)
		}
	}

	c.res.DueEnd = !moreDue
	c.res.More = len(ready) >= limit || moreDue || truncated
	c.res.End = !c.res.More && len(unselected) == 0
	return selected, c.moveDue(ctx, unselected)
}

// lockReady locks and returns up to limit claimable messages from the index ranges in c.from. If it
// finds messages that need requeueing, it moves them to the back of the queue and scans again (C9).
// Once core.MayRequeue returns false, lockReady returns those messages without moving them.
func (c *claimer) lockReady(ctx context.Context, limit int) (ready []candidate, err error) {
	v := c.session.store.engine.Values
	parts := c.from
	rounds := 0
	for len(parts) > 0 && len(ready) < limit {
		var found []candidate
		part := parts[0]
		err := c.lock(ctx, qClaimLock, &found, args(
			arg("queue_id", c.params.QueueID), arg("neg_priority", part.negPriority), arg("ready_time", v.Time(part.ready)), arg("last_neg_priority", part.last),
			arg("limit", int64(limit-len(ready))),
		))
		if err != nil {
			return nil, err
		}
		if c.idConflict {
			return nil, nil
		}

		if core.MayRequeue(rounds, c.res.Requeued) && slices.ContainsFunc(found, func(m candidate) bool { return !m.claimable }) {
			if err := c.requeue(ctx, part); err != nil {
				return nil, err
			}
			rounds++
			continue
		}

		for i := range found {
			found[i].claimable = true
		}
		ready = append(ready, found...)
		parts = parts[1:]
	}
	return ready, nil
}

// requeue finds messages with expired leases near the start of part. It sets their ready time to
// the current time, which puts them behind the messages that are already waiting. It skips rows
// that another transaction has locked.
func (c *claimer) requeue(ctx context.Context, part segment) error {
	var ids []int64
	positions := map[int64]int64{}
	err := c.session.each(ctx, qClaimUnleased, args(
		arg("queue_id", c.params.QueueID), arg("neg_priority", part.negPriority), arg("ready_time", c.session.store.engine.Values.Time(part.ready)),
		arg("last_neg_priority", part.last), arg("limit", int64(core.RequeueWindow)),
	), func(rows Row) error {
		var (
			id             int64
			keyed, expired bool
		)
		err := rows.Scan(&id, &keyed, &expired)
		if expired {
			ids = append(ids, id)
			positions[id] = core.PositionOf(id, keyed)
		}
		return err
	})
	if err != nil {
		return err
	}

	locked, now, err := c.session.tryLockMessages(ctx, ids)
	var list [][]any
	for _, id := range ids {
		if row := locked[id]; row.free && row.stage == stageReady {
			list = append(list, []any{id, jsonTime(now)})
			c.res.Requeued = append(c.res.Requeued, positions[id])
		}
	}
	if err != nil {
		return err
	}
	if len(list) == 0 {
		return nil
	}

	c.moved = true
	return c.session.execExpect(ctx, qClaimMove, len(list), c.session.list(list))
}

// lock runs a query that locks messages and appends them to *into. The first call also inserts the
// new claim ids. If a claim id already exists, lock sets c.idConflict and the caller must roll
// back.
func (c *claimer) lock(ctx context.Context, q statement, into *[]candidate, list []Arg) error {
	reservations := c.reservations
	c.reservations = nil
	err := c.session.pipeline(ctx, append(reservations, queryStep(q, list, func(rows Row) error {
		m, err := scanCandidate(rows)
		*into = append(*into, m)
		return err
	}))...)
	if err != nil && len(reservations) > 0 && c.session.store.runner.Duplicate(err) {
		c.idConflict = true
		return nil
	}
	return err
}

// assign distributes the selected messages among the batch's Claim requests, in request order. The
// returned claims identify the message and any previous worker; the lease method fills in the rest.
func (c *claimer) assign(selected []candidate) []storage.Claimed {
	c.selected = selected
	claimed := make([]storage.Claimed, len(selected))
	for i, m := range selected {
		claimed[i].Message.Ref.Position = core.PositionOf(m.id, m.keyed)
		claimed[i].Reclaimed = m.previousWorker.Valid
		claimed[i].PreviousWorkerID = m.previousWorker.String
		_, _ = rand.Read(claimed[i].Token[:]) // never fails
	}

	rest := claimed
	for i, call := range c.params.Calls {
		if n := min(call.Max, len(rest)); n > 0 && c.res.Calls[i].Status == storage.ClaimServed {
			c.res.Calls[i].Messages = rest[:n:n]
			rest = rest[n:]
		}
	}
	return claimed
}

// lease writes a lease for each message that the claimers have assigned, and then reads the
// messages into their results. The statements in extra are sent together with the lease update.
func (c *session) lease(ctx context.Context, claimers []*claimer, extra []step) error {
	var (
		v      = c.store.engine.Values
		steps  []step
		leases [][]any
		ids    []int64
		unread = map[storage.Token]*storage.Claimed{}
	)
	for _, k := range claimers {
		steps = append(steps, k.moveSelected(k.selected)...)
		steps = append(steps, k.recordExpired(k.selected)...)
		for i, out := range k.res.Calls {
			if out.Status != storage.ClaimServed {
				continue
			}
			lease := ceilDuration(core.FirstLease(k.params.Calls[i].Lease, microseconds(k.maxAttemptUS)))
			for n := range out.Messages {
				m := &out.Messages[n]
				id := core.IDOf(m.Message.Ref.Position)
				ids = append(ids, id)
				unread[m.Token] = m
				leases = append(leases, []any{id, v.TokenText(m.Token), lease.Microseconds(), k.params.Calls[i].WorkerID, k.maxAttempts})
			}
		}
	}

	if len(ids) > 0 {
		live := newLiveScanner(v)
		steps = append(steps, expectStep(qClaimLease, len(ids), c.list(leases)), queryStep(qClaimRead, args(c.ids(ids)), func(rows Row) error {
			m, err := live.scanClaimed(rows)
			if into := unread[m.Token]; into != nil {
				into.Message = m.Message
				delete(unread, m.Token)
			}
			return err
		}))
	}

	err := c.pipeline(ctx, append(steps, extra...)...)
	if err == nil && len(unread) > 0 {
		err = fmt.Errorf("cannot read back %d of %d leased messages", len(unread), len(ids))
	}
	return err
}

// moveSelected returns a step that moves the delayed messages among selected to the ready set. It
// returns nil if there are none, or if claim_lease moves them.
func (c *claimer) moveSelected(selected []candidate) []step {
	var list [][]any
	for _, m := range selected {
		if m.delayed && c.session.store.limits.MoveBeforeLease {
			list = append(list, []any{m.id, jsonTime(m.ready)})
		}
	}

	if len(list) == 0 {
		return nil
	}
	return []step{expectStep(qClaimMove, len(list), c.session.list(list))}
}

// recordExpired returns a step that records the expired leases of the selected messages as failed
// attempts (S16). It returns nil if there are none.
func (c *claimer) recordExpired(selected []candidate) []step {
	var ids []int64
	for _, m := range selected {
		if m.previousWorker.Valid {
			ids = append(ids, m.id)
		}
	}

	if len(ids) == 0 {
		return nil
	}
	return []step{expectStep(qClaimExpired, len(ids), c.session.ids(ids), arg("max_attempt_us", c.maxAttemptUS))}
}
