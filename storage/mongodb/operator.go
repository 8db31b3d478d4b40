package mongodb

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// withMessage loads a message and calls change on it, in a transaction that locks the message
// before committing. If an application's transaction has locked the message, withMessage retries
// for up to core.LockTimeout.
func (s *Store) withMessage(ctx context.Context, op string, ref storage.Ref, change func(*tx, *queue, *message)) (last *tx, err error) {
	err = s.whenUnlocked(ctx, func() error {
		return s.write(ctx, op, ref.QueueID, func(t *tx, q *queue) error {
			if err := t.load(q.Queue, []storage.Ref{ref}, false); err != nil {
				return err
			}
			switch m := t.messages[messageID(ref)]; {
			case m == nil || m.ref() != ref || !m.retained(q, t.now):
				return storage.ErrMessageNotFound
			case t.locked[m.ID]:
				return errMessageLocked
			default:
				last = t
				t.checks = append(t.checks, m)
				change(t, q, m)
				return nil
			}
		})
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		err = storage.ErrMessageNotFound
	}
	return last, err
}

// Cancel implements storage.Operator.
func (s *Store) Cancel(ctx context.Context, ref storage.Ref) (res storage.CancelResult, err error) {
	res.Ref = ref
	t, err := s.withMessage(ctx, "cancel", ref, func(t *tx, q *queue, m *message) {
		if m.Mark != nil {
			t.finishMark(q, m) // apply the application's settlement first; it may leave m pending
		}
		if !m.finished() {
			m.requestCancel()
		}
		if m.free(t.now) {
			m.terminate(q, t.now)
		}
		res.State = m.State
		t.commit = true // commit even if unchanged, to wait until an earlier cancel is durable
	})
	if err != nil {
		return storage.CancelResult{}, err
	}
	res.Ready = len(t.ready) > 0
	res.Now = t.now
	return res, nil
}

// Revoke implements storage.Operator.
func (s *Store) Revoke(ctx context.Context, p storage.RevokeParams) (res storage.RevokeResult, err error) {
	t, err := s.withMessage(ctx, "revoke", p.Ref, func(t *tx, q *queue, m *message) {
		res = storage.RevokeResult{Now: t.now}
		if m.State != storage.StateProcessing || !m.ClaimTime.Equal(p.ClaimTime) || !t.fence(m) {
			return
		}
		rec := core.Record{Action: storage.ActionRevoke, SettleTime: t.now}
		rec.Outcome, rec.DeadReason = core.DecideRevoke(p.Refund, m.attempt(t.now))
		res.Revoked = true
		res.WorkerID = m.WorkerID
		res.Ready = rec.Outcome == storage.OutcomeReleased
		m.recordFailure(storage.AttemptRevoked, t.now, "")
		token := storage.Token(m.Token)
		if p.Refund {
			m.Attempt--
		}
		if res.Ready {
			m.release(t.now, t.now)
		} else {
			m.finish(q, core.StateAfter(rec.Outcome), rec.DeadReason, t.now)
		}
		t.record(q, m, token, rec)
	})
	if err != nil {
		return storage.RevokeResult{}, err
	}
	if !res.Revoked {
		res.Message, err = s.GetMessage(ctx, p.Ref, false) // read it again: the transaction did not load its Result field
		return res, err
	}
	res.Message = t.messages[messageID(p.Ref)].public(view{t.queues[p.Ref.QueueID], t.now}, false)
	res.Ready = res.Ready || len(t.ready) > 0
	return res, nil
}

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	// A version that was replaced while it ran must not follow the newer one (DB4).
	seen := slices.DeleteFunc(core.InState(p.Messages, storage.StateDead), func(m storage.Message) bool {
		return m.Flow.ReplacedBy != storage.Ref{}
	})
	var skipped []storage.Ref
	res, err := s.changeInBulk(ctx, "redrive", p.QueueID, seen, func(t *tx, q *queue, batch []*message) (err error) {
		if skipped, err = t.cancelledCallbacks(batch); err != nil {
			return err
		}
		batch = slices.DeleteFunc(batch, func(m *message) bool { return slices.Contains(skipped, m.ref()) })
		for i, m := range batch {
			m.redrive(q, p.MaxAttempts, t.now.Add((p.Delay + time.Duration(i)*p.Step).Truncate(tick)), t.now)
		}
		return nil
	})
	res.Changed = slices.DeleteFunc(res.Changed, func(ref storage.Ref) bool { return slices.Contains(skipped, ref) })
	res.Ready = len(res.Changed) > 0
	return res, err
}

// cancelledCallbacks returns the callbacks among ms that their batches would never release (F7).
func (t *tx) cancelledCallbacks(ms []*message) (refs []storage.Ref, _ error) {
	callbacks := slices.DeleteFunc(slices.Clone(ms), func(m *message) bool { return m.Flow.AfterBatch == "" })
	keys := core.Map(callbacks, func(m *message) core.Key { return core.Key{QueueID: m.Queue, Name: m.Flow.AfterBatch} })
	if err := t.loadBatches(keys); err != nil {
		return nil, err
	}
	for i, m := range callbacks {
		if t.records[keys[i]].Cancelled {
			refs = append(refs, m.ref())
		}
	}
	return refs, nil
}

// redrive makes a dead or canceled message pending and allows it the given number of further
// attempts. If attempts is 0, the number is the queue's MaxAttempts setting.
func (m *message) redrive(q *queue, attempts int32, ready, now time.Time) {
	m.InheritsLimit = attempts == 0
	m.LimitBase = m.Attempt
	if m.InheritsLimit {
		attempts = q.Settings.MaxAttempts
	}
	m.MaxAttempts = 0
	if attempts > 0 {
		m.MaxAttempts = int32(min(int64(m.Attempt)+int64(attempts), math.MaxInt32))
	}
	if m.expired(now) {
		m.ExpireTime = time.Time{}
	}
	if m.Action != 0 {
		m.Token = nil // keep the token only if the claim ended by lease expiry (S8)
		m.Action = 0
	}
	m.State = storage.StatePending
	m.DeadReason = storage.DeadReasonNone
	if m.ReasonCode == storage.CodeUnhandled {
		m.ReasonCode = ""
	}
	m.FinishTime = time.Time{}
	m.schedule(ready, now)
	m.Flow = flow(storage.Flow(m.Flow).Revived())
	if m.ordered() || m.Flow.AfterBatch != "" {
		m.park()
	}
}

const maxPurgedSettlements = 10 * maintenanceBatch

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BulkResult, error) {
	seen, _ := core.Purgeable(p.Messages)
	return s.changeInBulk(ctx, "purge", p.QueueID, seen, func(t *tx, q *queue, batch []*message) error {
		var ranges []bson.D
		for _, m := range batch {
			m.removed = true
			if m.Settlements > 0 {
				next := storage.Ref{QueueID: q.Queue, Position: m.ID.Key + 1}
				ranges = append(ranges, doc("_id", doc("$gte", settlementID(m.ref(), storage.Token{}), "$lt", settlementID(next, storage.Token{}))))
			}
		}
		if ranges == nil {
			return nil
		}
		// A message can have any number of settlements. Retention deletes those beyond the limit.
		history, err := find[settlement](t.ctx, s, query{index: indexID, limit: maxPurgedSettlements, filter: doc("queue", q.Queue, "$or", ranges)})
		t.deleteRecords(q, stageSettlement, core.Map(history, func(h *settlement) id[[]byte] { return h.ID }))
		return err
	})
}

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BulkResult, error) {
	seen := core.InState(p.Messages, storage.StatePending)
	res, err := s.changeInBulk(ctx, "reschedule", p.QueueID, seen, func(t *tx, _ *queue, batch []*message) error {
		for _, m := range batch {
			m.reschedule(p.ReadyTime.UTC(), t.now)
		}
		return nil
	})
	res.Ready = len(res.Changed) > 0
	return res, err
}

// CancelMessages implements storage.Operator.
func (s *Store) CancelMessages(ctx context.Context, p storage.CancelParams) (storage.BulkResult, error) {
	var running []storage.Ref
	seen := core.InState(p.Messages, storage.StatePending, storage.StateProcessing)
	res, err := s.changeInBulk(ctx, "cancel messages", p.QueueID, seen, func(t *tx, q *queue, batch []*message) error {
		running = nil
		for _, m := range batch {
			m.requestCancel()
			if m.free(t.now) {
				m.terminate(q, t.now)
				continue
			}
			running = append(running, m.ref())
			// The request may exist already. Lock the message and commit even so, as Cancel does.
			t.checks = append(t.checks, m)
			t.commit = true
		}
		return nil
	})
	if len(res.Changed) == 0 {
		return res, err
	}
	res.Changed = slices.DeleteFunc(res.Changed, func(ref storage.Ref) bool { return slices.Contains(running, ref) })
	res.StopRequested = running
	return res, nil
}

// changeInBulk reloads messages and passes them to change, all in one transaction. It omits those
// that are no longer as they were seen or that another transaction has locked.
func (s *Store) changeInBulk(
	ctx context.Context, op string, queueID int64, seen []storage.Message, change func(*tx, *queue, []*message) error,
) (res storage.BulkResult, err error) {
	var last *tx
	seen = slices.DeleteFunc(seen, func(m storage.Message) bool { return m.Ref.QueueID != queueID })
	err = s.write(ctx, op, queueID, func(t *tx, q *queue) error {
		last = t
		res = storage.BulkResult{Now: t.now}
		if err := t.load(q.Queue, core.Refs(seen), false); err != nil {
			return err
		}
		var batch []*message
		for i := range seen {
			m := t.unlocked(seen[i].Ref)
			if m == nil || m.Mark != nil {
				continue
			}
			stored := m.public(view{q, t.now}, false)
			if core.Unchanged(&seen[i], &stored) {
				batch = append(batch, m)
			}
		}
		batch = batch[:core.Fit(batch, storage.MaxChange, core.TxBytes, func(m **message) int64 { return (*m).PayloadBytes })]
		for _, m := range batch {
			res.Changed = append(res.Changed, m.ref())
		}
		return change(t, q, batch)
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		now, err := s.Now(ctx)
		return storage.BulkResult{Now: now}, err
	}
	if err != nil {
		return storage.BulkResult{}, err
	}
	res.Ready = len(last.ready) > 0
	if keys := last.delayed; len(keys) > 0 {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			err = s.write(ctx, op, queueID, func(t *tx, q *queue) error {
				last = t
				return t.repair(q, keys)
			})
			return len(last.delayed) > 0, err
		})
	}
	return res, nil
}
