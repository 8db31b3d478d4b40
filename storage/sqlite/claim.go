package sqlite

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// dueLimit caps the number of delayed messages that one claim transaction makes claimable, so that
// the transaction stays short when many delays end at once.
const dueLimit = 1000

const tokenBytes = len(storage.Token{})

// Claim implements storage.Messages.
func (s *Store) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	// Look for messages on a read connection first, so that polling an empty queue does not take
	// the write lock. Skip the check if the previous claim found messages, since this one probably
	// will too.
	if _, ok := s.busy.Load(p.QueueID); !ok {
		res, empty, err := s.precheck(ctx, p)
		if err != nil {
			return storage.ClaimResult{}, err
		}
		if empty {
			return res, nil
		}
	}
	var res storage.ClaimResult
	err := s.write(ctx, "claim", func(txCtx context.Context, c *session) (txAction, error) {
		k := claimTx{c: c, p: p, cursors: cursorTimes(p.ScanFrom)}
		v, err := k.run(ctx, txCtx)
		res = k.res
		return v, err
	})
	if err != nil {
		return storage.ClaimResult{}, err
	}
	s.noteBusy(p.QueueID, res)
	return res, nil
}

func (s *Store) noteBusy(queueID int64, res storage.ClaimResult) {
	for _, call := range res.Calls {
		if len(call.Messages) > 0 {
			s.busy.Store(queueID, true)
			return
		}
	}
	s.busy.Delete(queueID)
}

// precheck uses a read connection to report whether Claim can skip its write transaction. That is
// the case if no message can be leased, no delayed message has become due, and no request is a
// retry of a recorded request. If precheck reports true, it also returns the result for Claim.
func (s *Store) precheck(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, bool, error) {
	var res storage.ClaimResult
	empty := false
	err := s.read(ctx, "claim", func(c *session) error {
		k := claimTx{c: c, p: p, cursors: cursorTimes(p.ScanFrom)}
		var err error
		if k.res.Now, err = c.now(ctx); err != nil {
			return err
		}
		k.res.Calls = core.ServedCalls(len(p.Calls))
		for _, call := range p.Calls {
			known, err := k.known(ctx, call)
			if err != nil || known {
				return err
			}
		}
		q, err := c.queue(ctx, p.QueueID)
		if err != nil {
			return err
		}
		if err := k.nextReady(ctx); err != nil {
			return err
		}
		k.res.End = !q.Paused
		if !q.Paused {
			due := !k.res.NextReady.IsZero() && !k.res.NextReady.After(k.res.Now)
			if due {
				return nil
			}
			found, more, err := k.scan(ctx, 1)
			if err != nil {
				return err
			}
			if len(found) > 0 || more {
				// Messages are ready, but a queue limit may still prevent claiming them.
				k.res.End = false
				allowed, err := k.applyLimits(ctx, q, core.Wanted(k.p.Calls, k.res.Calls))
				if err != nil || allowed > 0 {
					return err
				}
			}
		}
		res, empty = k.res, true
		return nil
	})
	return res, empty, err
}

// claimTx holds the state of one call to Store.Claim, which may serve several Claim requests.
type claimTx struct {
	c       *session
	p       storage.ClaimParams
	cursors map[int32]int64
	res     storage.ClaimResult
	size    core.ResponseSize
	// bucket is the queue's token bucket, if it has a rate limit (L2).
	bucket storage.Bucket
	// expired locates the first message in the latest scan that must be requeued, or is nil if
	// there is none. A message whose lease has expired is requeued behind the waiting messages
	// before it is claimed again (C9).
	expired *storage.ScanCursor
}

func cursorTimes(cursors []storage.ScanCursor) map[int32]int64 {
	m := make(map[int32]int64, len(cursors))
	for _, h := range cursors {
		m[h.Priority] = h.ReadyTime.UnixMilli()
	}
	return m
}

// run performs the claim. The caller holds the write lock.
func (k *claimTx) run(ctx, txCtx context.Context) (txAction, error) {
	var err error
	if k.res.Now, err = k.c.now(txCtx); err != nil {
		return rollback, err
	}
	q, err := k.c.queue(txCtx, k.p.QueueID)
	if err != nil {
		return rollback, err
	}
	k.res.Calls = core.ServedCalls(len(k.p.Calls))
	wrote := false
	for i, call := range k.p.Calls {
		replayed, err := k.replay(txCtx, i, call)
		if err != nil {
			return rollback, err
		}
		wrote = wrote || replayed
	}
	if q.Paused {
		return txAction(wrote), k.nextReady(txCtx)
	}
	want, err := k.applyLimits(txCtx, q, core.Wanted(k.p.Calls, k.res.Calls))
	if err != nil {
		return rollback, err
	}
	if want > 0 {
		moved, err := k.moveDue(txCtx)
		if err != nil {
			return rollback, err
		}
		found, more, err := k.scan(ctx, want)
		for round := 0; err == nil && k.expired != nil && core.MayRequeue(round, k.res.Requeued); round++ {
			if err = k.requeue(txCtx, *k.expired); err == nil {
				found, more, err = k.scan(ctx, want)
			}
		}
		if err != nil {
			return rollback, err
		}
		k.res.More = more || moved == dueLimit
		if err := k.distribute(ctx, txCtx, found, q.MaxAttemptDuration); err != nil {
			return rollback, err
		}
		if err := k.chargeLimits(txCtx, q, want, found); err != nil {
			return rollback, err
		}
		k.res.End = !k.res.More && k.res.Limit == storage.LimitNone
		wrote = wrote || moved > 0 || len(found) > 0
	}
	empty := func(call storage.ClaimOutcome) bool { return len(call.Messages) == 0 }
	if k.res.End || slices.ContainsFunc(k.res.Calls, empty) {
		return txAction(wrote), k.nextReady(txCtx)
	}
	return txAction(wrote), nil
}

// known reports whether the request's claim id is already recorded in the claim_call table.
func (k *claimTx) known(ctx context.Context, call storage.ClaimCall) (bool, error) {
	if call.ClaimID == (storage.ClaimID{}) {
		return false, nil
	}
	known := false
	err := k.c.each(ctx, qClaimCallGet, args(k.p.QueueID, call.ClaimID[:]), func(*row) error {
		known = true
		return nil
	})
	return known, err
}

// replay handles request i if its claim id (the idempotency key of a Claim request) is already
// recorded (C14). A retry by the same worker receives the original messages that it still holds,
// and any other worker gets ClaimIDReused. replay reports whether it wrote to the database.
func (k *claimTx) replay(ctx context.Context, i int, call storage.ClaimCall) (bool, error) {
	if call.ClaimID == (storage.ClaimID{}) {
		return false, nil
	}
	var id int64
	var worker string
	var replayed bool
	var held []byte
	err := k.c.one(ctx, qClaimCallGet, args(k.p.QueueID, call.ClaimID[:]), &id, &worker, &replayed, &held)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	out := &k.res.Calls[i]
	if worker != call.WorkerID {
		out.Status = storage.ClaimIDReused
		return false, nil
	}
	out.Status = storage.ClaimReplayed
	for _, h := range core.DecodeClaims(k.p.QueueID, held) {
		err := k.c.each(ctx, qClaimReplay, args(k.p.QueueID, h.Ref.Position, h.Token[:]), func(rows *row) error {
			m, err := sqlengine.ScanClaimed(engineValues{}, rows)
			out.Messages = append(out.Messages, m)
			return err
		})
		if err != nil {
			return false, err
		}
	}
	if replayed || len(out.Messages) == 0 {
		return false, nil
	}
	_, err = k.c.exec(ctx, qClaimCallReplayed, id)
	return true, err
}

// moveDue makes up to dueLimit delayed messages claimable if their delay has elapsed, and returns
// how many it changed.
func (k *claimTx) moveDue(ctx context.Context) (int64, error) {
	cursors := make(map[string]int64, len(k.cursors))
	for priority, ms := range k.cursors {
		cursors[strconv.Itoa(int(priority))] = ms
	}
	text, err := toJSON(cursors)
	if err != nil {
		return 0, err
	}
	return k.c.exec(ctx, qClaimDue, k.p.QueueID, dueLimit, text, k.res.Now.UnixMilli())
}

// requeue finds messages with expired leases and moves them behind the ready messages of the same
// priority (C9). It checks up to core.RequeueWindow claimable messages of priority from.Priority,
// starting at from.ReadyTime.
func (k *claimTx) requeue(ctx context.Context, from storage.ScanCursor) error {
	list := args(k.p.QueueID, from.Priority, from.ReadyTime.UnixMilli(), core.RequeueWindow, k.res.Now.UnixMilli())
	return k.c.each(ctx, qClaimRequeue, list, func(rows *row) error {
		var position int64
		err := rows.Scan(&position)
		k.res.Requeued = append(k.res.Requeued, position)
		return err
	})
}

// scan returns, in claim order, up to limit claimable messages that fit in the response, and
// reports whether more remain. It queries each priority separately, because k.cursors gives each
// priority a different ready time to start from.
func (k *claimTx) scan(ctx context.Context, limit int) (found []storage.Claimed, more bool, err error) {
	k.size, k.expired = core.ResponseSize{}, nil
	for from := int64(math.MaxInt32); !more; {
		var priority int64
		err := k.c.one(ctx, qClaimPriority, args(k.p.QueueID, from), &priority)
		if errors.Is(err, sql.ErrNoRows) {
			break
		}
		if err != nil {
			return nil, false, err
		}
		cursor, ok := k.cursors[int32(priority)]
		if !ok {
			cursor = math.MinInt64
		}
		// Fetch one extra row to detect whether more remain.
		err = k.c.each(ctx, qClaimScan, args(k.p.QueueID, priority, cursor, limit-len(found)+1, k.res.Now.UnixMilli()), func(rows *row) error {
			m, wire, requeue, err := scanClaimable(rows)
			if err != nil {
				return err
			}
			m.Message.Ref.QueueID, m.Message.Priority = k.p.QueueID, int32(priority)
			if len(found) == limit || !k.size.Add(&k.p, wire, m.Message.PayloadBytes) {
				more = true
				return errStopIteration
			}
			if requeue && k.expired == nil {
				k.expired = &storage.ScanCursor{Priority: m.Message.Priority, ReadyTime: m.Message.ReadyTime}
			}
			found = append(found, m)
			return nil
		})
		if err != nil {
			return nil, false, err
		}
		from = priority - 1
	}
	return found, more, nil
}

// scanClaimable decodes a row of claim_scan.sql. wire is the message's size in a response. requeue
// is true if the message's lease has expired and the message has yet to be moved behind the waiting
// messages.
func scanClaimable(r *row) (c storage.Claimed, wire int64, requeue bool, err error) {
	var (
		encoded                                        column.Encoded
		idempotency, ordering, failure, code, previous sql.NullString
		id, create, ready                              int64
		expire                                         sql.NullInt64
	)
	m := &c.Message
	err = r.Scan(&id, &requeue, &wire, &m.PayloadBytes, &m.ContentType,
		&encoded.Attributes, &encoded.Metadata, &m.Attempt, &m.MaxAttempts, &create, &ready, &expire,
		&idempotency, &ordering, &failure, &code, &m.Payload, &previous)
	if err != nil {
		return c, wire, requeue, err
	}
	m.Ref.Position, m.Ref.Created = core.PositionOf(id, ordering.Valid), fromMillis(create).UnixMicro()
	m.IdempotencyKey, m.OrderingKey = idempotency.String, ordering.String
	m.LastError, m.ReasonCode = core.SanitizeText(failure.String), core.SanitizeText(code.String)
	m.CreateTime, m.ReadyTime = fromMillis(create), fromMillis(ready)
	c.Reclaimed, c.PreviousWorkerID = previous.Valid, previous.String
	m.ExpireTime = fromNullMillis(expire)
	m.Attributes, m.Metadata, err = encoded.Decode()
	return c, wire, requeue, err
}

// distribute divides the messages among the Claim requests, in request order, and leases them.
func (k *claimTx) distribute(ctx, txCtx context.Context, found []storage.Claimed, maxAttempt time.Duration) error {
	for i, call := range k.p.Calls {
		if k.res.Calls[i].Status != storage.ClaimServed || len(found) == 0 {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		call.Lease = core.FirstLease(call.Lease, maxAttempt)
		n := min(call.Max, len(found))
		if err := k.lease(txCtx, call, found[:n:n]); err != nil {
			return err
		}
		k.res.Calls[i].Messages = found[:n:n]
		found = found[n:]
	}
	return nil
}

// lease claims messages for one Claim request and updates them in place with their tokens and
// leases.
func (k *claimTx) lease(ctx context.Context, call storage.ClaimCall, messages []storage.Claimed) error {
	tokens := make([]byte, tokenBytes*len(messages))
	if _, err := rand.Read(tokens); err != nil {
		return err
	}
	for i := range messages {
		if m := &messages[i]; m.Reclaimed {
			if _, err := k.c.exec(ctx, qClaimExpired, core.IDOf(m.Message.Ref.Position)); err != nil {
				return err
			}
		}
	}
	now, length := k.res.Now.UnixMilli(), toMillis(call.Lease)
	for from := 0; from < len(messages); {
		to := endOfRun(messages, from)
		first, last := core.IDOf(messages[from].Message.Ref.Position), core.IDOf(messages[to-1].Message.Ref.Position)
		n, err := k.c.exec(ctx, qClaimLease, first, tokens[tokenBytes*from:tokenBytes*to], now, length, call.WorkerID, last)
		if err != nil {
			return err
		}
		if n != int64(to-from) {
			return fmt.Errorf("lease messages: expected to update %d rows starting at id %d, but updated %d", to-from, first, n)
		}
		from = to
	}
	end := fromMillis(now + length)
	for i := range messages {
		m := &messages[i]
		copy(m.Token[:], tokens[tokenBytes*i:])
		m.Message = core.WithPayload(m.Message, true)
		m.Message.State = storage.StateProcessing
		m.Message.Attempt++
		m.Message.WorkerID = call.WorkerID
		m.Message.ClaimTime, m.Message.LeaseEnd = k.res.Now, end
	}
	if call.ClaimID == (storage.ClaimID{}) {
		return nil
	}
	held := core.EncodeClaims(messages)
	_, err := k.c.exec(ctx, qClaimCallPut, k.p.QueueID, call.ClaimID[:], call.WorkerID, held)
	return err
}

// endOfRun returns the index just past the run of consecutive ids that starts at messages[from].
// One UPDATE can lease a whole run. Runs are common, because messages that are enqueued together
// get consecutive ids and are usually claimed together.
func endOfRun(messages []storage.Claimed, from int) int {
	to := from + 1
	for to < len(messages) && core.IDOf(messages[to].Message.Ref.Position) == core.IDOf(messages[to-1].Message.Ref.Position)+1 {
		to++
	}
	return to
}

// nextReady sets k.res.NextReady to the earliest ready time of the queue's delayed messages.
func (k *claimTx) nextReady(ctx context.Context) error {
	return k.c.each(ctx, qClaimNextReady, args(k.p.QueueID), func(rows *row) error {
		var ms int64
		err := rows.Scan(&ms)
		k.res.NextReady = fromMillis(ms)
		return err
	})
}

// Unclaim implements [storage.Messages]. It undoes the claims of a Claim request, unless a retry of
// that request has already received the messages (C15). Unclaim and the retry cannot race, because
// both read the request's claim_call row under the write lock.
func (s *Store) Unclaim(ctx context.Context, p storage.UnclaimParams) (storage.UnclaimResult, error) {
	var res storage.UnclaimResult
	err := s.write(ctx, "unclaim", func(txCtx context.Context, c *session) (txAction, error) {
		var err error
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		if p.ClaimID != (storage.ClaimID{}) {
			var id int64
			var worker string
			var replayed bool
			var held []byte
			err := c.one(txCtx, qClaimCallGet, args(p.QueueID, p.ClaimID[:]), &id, &worker, &replayed, &held)
			if err != nil && !errors.Is(err, sql.ErrNoRows) {
				return rollback, err
			}
			if replayed {
				return rollback, nil
			}
		}
		keys := make(keySet)
		for _, h := range p.Claims {
			err := c.each(txCtx, qUnclaim, args(h.Ref.QueueID, h.Ref.Position, h.Token[:]), func(rows *row) error {
				var key sql.NullInt64
				err := rows.Scan(&key)
				if key.Valid {
					keys[key.Int64] = struct{}{}
				}
				res.Unclaimed++
				return err
			})
			if err != nil {
				return rollback, err
			}
		}
		_, err = c.promote(txCtx, keys.sorted())
		return txAction(res.Unclaimed > 0), err
	})
	if err != nil {
		return storage.UnclaimResult{}, err
	}
	return res, nil
}
