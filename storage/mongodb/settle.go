package mongodb

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Settle implements storage.Messages.
func (s *Store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	return s.claimWriter.Settle(ctx, p)
}

// claimDriver implements core.ClaimDriver.
type claimDriver struct{ *Store }

// fenced groups the claims by queue and runs one or more transactions for each group. Each attempt
// at a transaction first resets every claim's result by calling refuse with a zero status, which
// means that the outcome is not known yet. fenced then calls apply for each claim whose token is
// current and whose lease is live. If only the lease has expired, it calls refuse with ItemLost.
//
// A transaction can fail or be retried, so each call to apply or refuse must overwrite the claim's
// earlier result.
func (d claimDriver) fenced(
	ctx context.Context, op string, claims []storage.HeldClaim, mode core.LockMode,
	apply func(t *tx, q *queue, i int, m *message) error, refuse func(i int, status storage.ItemStatus, cause storage.LostCause),
) (ready []int64, now time.Time, err error) {
	if mode.WaitForRow {
		if err := d.WaitRow(ctx, claims[0].Ref); err != nil {
			return nil, now, err
		}
	}

	for groups := slices.Collect(maps.Values(byQueue(claims, heldRef))); len(groups) > 0; groups = groups[1:] {
		var last *tx
		indexes, fit := groups[0], 0
		id := claims[indexes[0]].Ref.QueueID
		failure := d.write(ctx, op, id, func(t *tx, q *queue) error {
			last = t
			if err := t.load(id, core.Map(indexes, func(i int) storage.Ref { return claims[i].Ref }), false); err != nil {
				return err
			}

			fit = core.Fit(indexes, len(indexes), maxUpdateBytes, func(i *int) int64 {
				if m := t.messages[messageID(claims[*i].Ref)]; m != nil {
					return m.PayloadBytes
				}
				return 0
			})

			for _, i := range indexes {
				refuse(i, 0, 0)
			}
			for _, i := range indexes[:fit] {
				// Fence: a renewal or settlement needs the current claim's token and a live lease.
				switch m := t.unlocked(claims[i].Ref); {
				case !m.claimedWith(claims[i].Token):
				case !t.fence(m):
					refuse(i, storage.ItemLost, storage.LostLeaseExpired)
				default:
					if err := apply(t, q, i, m); err != nil {
						return err
					}
				}
			}
			return nil
		})
		switch {
		case failure == nil:
			ready = append(ready, last.ready...)
			now = core.Later(now, last.now)
			if fit < len(indexes) {
				groups = append(groups, indexes[fit:])
			}
			continue
		case errors.Is(failure, storage.ErrQueueNotFound):
		case last != nil && (errors.Is(failure, errShardDown) || errors.Is(failure, errQueueLocked)):
			err = failure
			// The cause may be the home queue of a batch, which not all of the messages need.
			if parts := byHome(indexes, func(i int) *message { return last.messages[messageID(claims[i].Ref)] }); len(parts) > 1 {
				groups = append(groups, parts...)
			}
		case errors.Is(failure, storage.ErrUnavailable) || errors.Is(failure, storage.ErrRefused):
			err = failure
		default:
			return nil, now, failure
		}

		for _, i := range indexes {
			refuse(i, 0, 0)
			if !errors.Is(failure, storage.ErrQueueNotFound) {
				refuse(i, storage.ItemUnknown, 0)
			}
		}
	}

	if now.IsZero() {
		return nil, now, err
	}
	return ready, now, nil // some transactions committed, so their results must be reported
}

func (d claimDriver) TrySettle(ctx context.Context, items []storage.Settlement, mode core.LockMode) (res storage.SettleResult, err error) {
	res.Items = make([]storage.Settled, len(items))
	claims := core.Map(items, func(it storage.Settlement) storage.HeldClaim { return storage.HeldClaim{Ref: it.Ref, Token: it.Token} })
	res.Ready, res.Now, err = d.fenced(ctx, "settle", claims, mode, func(t *tx, q *queue, i int, m *message) (err error) {
		res.Items[i], err = t.settle(q, m, &items[i])
		return err
	}, func(i int, status storage.ItemStatus, cause storage.LostCause) {
		res.Items[i] = storage.Settled{Status: status, Cause: cause}
	})
	return res, err
}

func (d claimDriver) TryComplete(ctx context.Context, it *storage.Settlement, _ core.LockMode) (res storage.SettleResult, err error) {
	var last *tx
	own := it.Ref.QueueID
	err = d.transact(ctx, "complete", append([]int64{own}, queuesOf(it.FollowUps)...), func(t *tx) error {
		last = t
		res = storage.SettleResult{Items: make([]storage.Settled, 1), Now: t.now}
		if err := t.load(own, []storage.Ref{it.Ref}, false); err != nil {
			return err
		}

		m := t.unlocked(it.Ref)
		out := &res.Items[0]
		// Fence: a completion with follow-ups needs the current claim's token and a live lease.
		if !t.queues[own].exists() || !m.claimedWith(it.Token) {
			return nil
		}
		if !t.fence(m) {
			*out = storage.Settled{Status: storage.ItemLost, Cause: storage.LostLeaseExpired}
			return nil
		}

		if *out, err = t.settle(t.queues[own], m, it); err != nil {
			return err
		}

		plan, refused, err := t.enqueue(it.FollowUps)
		if err != nil {
			return err
		}
		t.ready = core.AddFollowUps(out, plan.Items)
		if refused {
			return errRollback
		}
		m.FollowUps = out.FollowUps
		return nil
	})
	if err != nil {
		return storage.SettleResult{}, err
	}

	res.Ready = last.ready
	return res, nil
}

// settle ends the claim on m with the action in it.Action, such as completing or retrying the
// message. The caller must have checked the claim's token and lease.
func (t *tx) settle(q *queue, m *message, it *storage.Settlement) (storage.Settled, error) {
	if it.Action < storage.ActionComplete || it.Action > storage.ActionRelease {
		return storage.Settled{}, fmt.Errorf("%w: unknown settlement action %d", storage.ErrRefused, it.Action)
	}
	rec := m.settle(q, it, t.now, t.now)
	t.record(q, m, it.Token, rec)
	return storage.Settled{
		Status: storage.ItemApplied, Outcome: rec.Outcome, DeadReason: rec.DeadReason, SettleTime: rec.SettleTime, AvailableTime: rec.AvailableTime,
	}, nil
}

// record stores how the claim with the given token ended. A completion needs no settlement
// document, because the completed message keeps the token and the finish time.
func (t *tx) record(q *queue, m *message, token storage.Token, rec core.Record) {
	if m.finished() {
		m.Action = rec.Action
	}
	if rec.Action == storage.ActionComplete {
		return
	}
	m.Settlements++
	t.insertRecord(q, place{stage: stageSettlement, due: rec.SettleTime}, &settlement{
		ID: settlementID(m.ref(), token), Queue: q.Queue, Stage: stageSettlement, Due: rec.SettleTime,
		Action: rec.Action, Outcome: rec.Outcome, DeadReason: rec.DeadReason, AvailableTime: rec.AvailableTime,
	})
}

func positionKey(position int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(position)) }

func settlementID(ref storage.Ref, token storage.Token) id[[]byte] {
	return id[[]byte]{ref.QueueID, kindSettlement, append(positionKey(ref.Position), token[:]...)}
}

// WaitRow implements core.ClaimDriver. It polls until the message is unlocked, because a MongoDB
// transaction cannot wait for a lock.
func (d claimDriver) WaitRow(ctx context.Context, ref storage.Ref) error {
	return d.whenUnlocked(ctx, func() error {
		return ignoreDeleted(d.write(ctx, "wait for message", ref.QueueID, func(t *tx, _ *queue) error {
			if t.locked[messageID(ref)] {
				return errMessageLocked
			}
			t.checks = []*message{{ID: messageID(ref)}}
			return nil
		}))
	})
}

var errMessageLocked = fmt.Errorf("%w: another transaction has locked the message", storage.ErrLocked)

// whenUnlocked repeats try while it fails with errMessageLocked, for up to core.LockTimeout.
func (s *Store) whenUnlocked(ctx context.Context, try func() error) (err error) {
	wait, cancel := context.WithTimeout(ctx, core.LockTimeout)
	defer cancel()
	err = try()
	if !errors.Is(err, errMessageLocked) {
		return err
	}
	for range (retry.Policy{Delay: 5 * time.Millisecond, MaxDelay: 50 * time.Millisecond, JitterPercent: 50}).Retries(wait) {
		if err = try(); !errors.Is(err, errMessageLocked) {
			break
		}
	}
	return err
}

// ClaimFacts implements core.ClaimDriver. It ignores the durable argument, because it always reads
// majority-committed data, which survives a failover.
func (d claimDriver) ClaimFacts(ctx context.Context, claims []storage.HeldClaim, _ bool) ([]core.Facts, time.Time, error) {
	facts := make([]core.Facts, len(claims))
	now, err := d.Now(ctx)
	for id, indexes := range byQueue(claims, heldRef) {
		if err == nil {
			err = ignoreDeleted(d.readFacts(ctx, id, claims, indexes, facts, now))
		}
	}
	return facts, now, classify("read claims", err)
}

// readFacts fills in facts[i] for each i in indexes. Each such claims[i] must belong to the given
// queue. The messages are read before the settlement records. Thus, if a message shows that its
// claim was settled, the second read finds the record of that settlement.
func (d claimDriver) readFacts(ctx context.Context, queue int64, claims []storage.HeldClaim, indexes []int, facts []core.Facts, now time.Time) error {
	q, err := d.readQueue(ctx, queue)
	if err != nil {
		return err
	}
	found, err := d.readMessages(ctx, queue, core.Map(indexes, func(i int) storage.Ref { return claims[i].Ref }))
	if err != nil {
		return err
	}
	ids := core.Map(indexes, func(i int) id[[]byte] { return settlementID(claims[i].Ref, claims[i].Token) })
	history, err := findIDs[settlement](ctx, d.Store, queue, ids, false)
	if err != nil {
		return err
	}
	for n, i := range indexes {
		f := &facts[i]
		if m := found[claims[i].Ref.Position]; m != nil {
			*f = m.facts(q, claims[i], now)
		}
		if k := slices.IndexFunc(history, func(h *settlement) bool { return slices.Equal(h.ID.Key, ids[n].Key) }); k >= 0 {
			h := history[k]
			f.History = core.Record{Action: h.Action, Outcome: h.Outcome, DeadReason: h.DeadReason, SettleTime: h.Due, AvailableTime: h.AvailableTime}
		}
	}
	return nil
}

func (m *message) facts(q *queue, claim storage.HeldClaim, now time.Time) core.Facts {
	f := core.Facts{Found: m.retained(q, now), TokenMatches: m.hasToken(claim.Token), State: m.State, Attempt: m.Attempt, OtherTokens: m.Settlements > 0}
	switch {
	case !f.SameMessage(claim.Ref, m.CreateTime):
		return core.Facts{}
	case m.Mark != nil:
		settled := *m
		f.Row = settled.applyMark(q, m.Mark.Time)
	case m.Action != 0:
		f.Row = core.Record{Action: m.Action, Outcome: core.OutcomeOf(m.State), DeadReason: m.DeadReason, SettleTime: m.FinishTime, FollowUps: m.FollowUps}
	}
	return f
}
