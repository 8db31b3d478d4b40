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
		m.CancelRequested = !m.finished()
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
		if m.State != storage.StateProcessing || !t.fence(m) {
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
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BatchResult, error) {
	return s.pager().Redrive(ctx, p, func(ctx context.Context, p storage.RedriveParams, rows []core.Match) (storage.BatchResult, error) {
		return s.changePage(ctx, "redrive", core.Dead, p.Filter, rows, func(t *tx, q *queue, page []*message) error {
			for i, m := range page {
				m.redrive(q, p.MaxAttempts, t.now.Add((p.Delay + time.Duration(i)*p.Step).Truncate(tick)), t.now)
			}
			return nil
		})
	})
}

// redrive makes a dead or canceled message pending and allows it the given number of further
// attempts. If attempts is 0, the number is the queue's MaxAttempts setting.
func (m *message) redrive(q *queue, attempts int32, ready, now time.Time) {
	if attempts == 0 {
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
	m.FinishTime = time.Time{}
	m.schedule(ready, now)
	awaitsGroup := m.Flow.AfterGroup != "" && m.Flow.Outcome == nil
	if m.OrderingKey != "" || awaitsGroup {
		m.park()
	}
}

const maxPurgedSettlements = 10 * maintenanceBatch

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BatchResult, error) {
	return s.pager().Purge(ctx, p, func(ctx context.Context, table core.Table, f storage.ListMessagesParams, rows []core.Match) (storage.BatchResult, error) {
		return s.changePage(ctx, "purge", table, f, rows, func(t *tx, q *queue, page []*message) error {
			var ranges []bson.D
			for _, m := range page {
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
	})
}

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BatchResult, error) {
	return s.pager().Reschedule(ctx, p, func(ctx context.Context, p storage.RescheduleParams, rows []core.Match) (storage.BatchResult, error) {
		return s.changePage(ctx, "reschedule", core.Pending, p.Filter, rows, func(t *tx, _ *queue, page []*message) error {
			for _, m := range page {
				parked := m.Stage == stageParked || storage.IsGroup(m.OrderingKey)
				m.schedule(p.ReadyTime.UTC(), t.now)
				if parked {
					m.park()
				}
			}
			return nil
		})
	})
}

// changePage reloads the messages listed in rows and passes them to change, all in one transaction.
// It omits messages that no longer match f or that another transaction has locked.
func (s *Store) changePage(
	ctx context.Context, op string, table core.Table, f storage.ListMessagesParams, rows []core.Match, change func(*tx, *queue, []*message) error,
) (res storage.BatchResult, err error) {
	var last *tx
	refs := core.Map(rows, func(r core.Match) storage.Ref {
		return storage.Ref{QueueID: f.QueueID, Position: r.ID, Created: r.CreateTime.UnixMicro()}
	})
	err = s.write(ctx, op, f.QueueID, func(t *tx, q *queue) error {
		last, res = t, storage.BatchResult{Now: t.now}
		if err := t.load(q.Queue, refs, false); err != nil {
			return err
		}
		var page []*message
		for _, ref := range refs {
			switch m := t.messages[messageID(ref)]; {
			case m == nil || m.ref() != ref || !m.inTable(view{q, t.now}, table, &f):
			case t.locked[m.ID]:
				res.Left++
			default:
				page = append(page, m)
			}
		}
		res.Count = len(page)
		return change(t, q, page)
	})
	if err != nil {
		return storage.BatchResult{}, ignoreDeleted(err)
	}
	res.Ready = len(last.ready) > 0
	if keys := last.delayed; len(keys) > 0 {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			err = s.write(ctx, op, f.QueueID, func(t *tx, q *queue) error {
				last = t
				return t.repair(q, keys)
			})
			return len(last.delayed) > 0, err
		})
	}
	return res, nil
}

func tableStates(table core.Table) []storage.State {
	switch table {
	case core.Completed:
		return []storage.State{storage.StateCompleted}
	case core.Dead:
		return []storage.State{storage.StateDead, storage.StateCancelled}
	default:
		return []storage.State{storage.StatePending}
	}
}

// inTable reports whether the message matches f, is within its retention period and has one of the
// states that table represents (see tableStates).
func (m *message) inTable(v view, table core.Table, f *storage.ListMessagesParams) bool {
	out := m.public(v, false)
	return slices.Contains(tableStates(table), m.State) && m.retained(v.queue, v.now) && core.Matches(f, &out)
}

func (s *Store) pager() core.Pager {
	return core.Pager{
		TxRows: maintenanceBatch, DryRunRows: 10_000, Now: s.Now, Scan: s.scanTable,
		Details: func(ctx context.Context, _ core.Table, id int64, positions []int64, visit func(int64, *storage.Message)) error {
			refs := core.Map(positions, func(p int64) storage.Ref { return storage.Ref{QueueID: id, Position: p} })
			found, err := s.readMessages(ctx, id, refs)
			for position, m := range found {
				out := m.public(view{queue: new(queue)}, false) // the queue's settings do not affect these details
				visit(position, &out)
			}
			return classify("read messages", err)
		},
	}
}

func (s *Store) scanTable(ctx context.Context, table core.Table, f storage.ListMessagesParams, after int64, limit int) (page core.Page, err error) {
	v, err := s.view(ctx, f.QueueID)
	if err != nil {
		return page, classify("scan messages", ignoreDeleted(err))
	}
	inTable := f
	inTable.States = tableStates(table)
	q := v.candidates(&inTable, after, math.MaxInt64, 1)
	read := 0
	q.limit = limit
	err = each(ctx, s, q, func(m *message) bool {
		read++
		if read == limit {
			page.Last = m.ID.Key
		}
		if m.inTable(v, table, &f) {
			page.Rows = append(page.Rows, core.Match{ID: m.ID.Key, CreateTime: m.CreateTime, Bytes: m.PayloadBytes})
		}
		return true
	})
	return page, classify("scan messages", err)
}
