package mongodb

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// minSettlementRetention is the minimum time for which the outcome of a claim is kept. A worker
// that retries its request, such as a completion, within that time gets the original result (S5).
const minSettlementRetention = 10 * time.Minute

// cutoff returns the retention cutoff for stage st. A message that finished at or before the cutoff
// is past its retention period. The result is the zero time if the queue keeps the stage's messages
// forever.
func (q *queue) cutoff(st stage, now time.Time) time.Time {
	switch {
	case st != stageDead:
		return now.Add(-q.Settings.CompletedRetention)
	case q.Settings.DeadRetention > 0:
		return now.Add(-q.Settings.DeadRetention)
	default:
		return time.Time{}
	}
}

// deletable returns the stage that holds documents of kind k, and a cutoff time. A document may be
// deleted if its message finished, or its claim ended, at or before the cutoff.
func (q *queue) deletable(k core.RowKind, now time.Time) (stage, time.Time) {
	var st stage
	switch k {
	case core.CompletedRows:
		st = stageCompleted
	case core.DeadRows:
		st = stageDead
	case core.CancelledRows:
		st = stageCancelled
	default:
		st = stageSettlement
	}
	if st == stageCompleted || st == stageSettlement {
		return st, core.Earlier(q.cutoff(st, now), now.Add(-minSettlementRetention))
	}
	return st, q.cutoff(st, now)
}

// Retain implements storage.Maintenance.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return s.retention.Retain(ctx, p)
}

// searchExpired returns the queues that may have documents of kind k to delete. It reads only the
// queue documents. Each of them holds a lower bound ([span.From]) on the times of the queue's
// documents of kind k, and searchExpired compares this bound with the retention cutoff.
func (s *Store) searchExpired(ctx context.Context, k core.RowKind) (map[int64]time.Time, error) {
	now, err := s.Now(ctx)
	if err != nil {
		return nil, err
	}
	st, _ := new(queue).deletable(k, now)
	queues, _, err := search[queue](ctx, s, tasks(taskQueue, maxQueues, "spans.stage", st))
	found := map[int64]time.Time{}
	for _, q := range queues {
		if _, until := q.deletable(k, now); q.Spans.due(st, until) {
			found[q.Queue] = time.Time{}
		}
	}
	return found, classify("find expired messages", err)
}

func (s *Store) deleteExpired(ctx context.Context, k core.RowKind, queueID int64, _ time.Time, limit int) (batch core.DeletedBatch, err error) {
	limit = min(limit, maintenanceBatch)
	err = s.write(ctx, "retain", queueID, func(t *tx, q *queue) error {
		batch = core.DeletedBatch{}
		st, until := q.deletable(k, t.now)
		if !q.Spans.due(st, until) {
			return nil
		}

		e := &q.Spans.of(st)[0]
		all := e.query(q.Queue, time.Time{})
		from := e.From
		var size int64
		all.limit = limit + 1

		next := func(due time.Time, bytes int64) step {
			if due.After(until) {
				return stop
			}
			size += bytes
			if batch.Rows == limit || (batch.Rows > 0 && size > core.TxBytes) {
				batch.More = true
				return stop
			}
			batch.Rows++
			return take
		}

		var (
			ids []id[[]byte]
			err error
		)
		if st == stageSettlement {
			_, err = scan(t, e, all, func(r *settlement) time.Time { return r.Due }, func(r *settlement) step {
				result := next(r.Due, 0)
				if result == take {
					ids = append(ids, r.ID)
				}
				return result
			})
		} else {
			_, err = t.scanMessages(e, all, func(m *message) step {
				result := next(m.Due, m.PayloadBytes)
				m.removed = result == take
				return result
			})
		}

		t.commit = !e.From.Equal(from) // save the advanced e.From, or searchExpired would keep returning this queue
		t.deleteRecords(q, st, ids)
		return err
	})
	if err != nil {
		return core.DeletedBatch{}, ignoreDeleted(err)
	}

	return batch, nil
}
