package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// clientTxRows is the maximum number of rows per Ingest or Finish transaction.
const clientTxRows = 200

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(p storage.TransactionSQLParams) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "blob", Millis: "integer", Time: sqlfile.EpochMillis}
	return sqlfile.ClientStatements(p, types, func(name string) string { return s.queries[query(name)] })
}

// hasWork runs the existence query q on a snapshot, without taking the write lock.
func (s *Store) hasWork(ctx context.Context, op string, q query) (exists bool, now time.Time, err error) {
	err = s.read(ctx, op, func(c *session) error {
		if now, err = c.now(ctx); err != nil {
			return err
		}
		return c.one(ctx, q, nil, &exists)
	})
	return exists, now, err
}

// Ingest implements [storage.ClientTx]. SQLite has a single writer, so row order in the incoming
// table is commit order.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	var res storage.IngestResult
	exists, now, err := s.hasWork(ctx, "ingest", qIngestExists)
	res.Now = now
	if err != nil || !exists {
		return res, err
	}
	limit := min(max(p.Limit, 1), clientTxRows)
	err = s.write(ctx, "ingest", func(txCtx context.Context, c *session) (txAction, error) {
		res = storage.IngestResult{}
		rows, err := c.incoming(txCtx, limit)
		if err != nil {
			return rollback, err
		}
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		b := ingestBatch{
			enqueueBatch: enqueueBatch{c: c, maxAttempts: make(map[int32]int32), keys: make(map[orderingKey]int64)},
			now:          res.Now, touched: make(keySet), log: s.log,
		}
		for i := range rows {
			if err := ctx.Err(); err != nil {
				return rollback, err
			}
			if err := b.ingest(txCtx, &rows[i], &res); err != nil {
				return rollback, err
			}
		}
		if err := b.flush(txCtx, 1); err != nil {
			return rollback, err
		}
		heads, err := c.promote(txCtx, b.touched.sorted())
		res.Ready = core.AddReady(res.Ready, res.Now, heads...)
		res.More = len(rows) >= limit
		return commit, err
	})
	if err != nil {
		return storage.IngestResult{Now: now}, err
	}
	return res, nil
}

// incomingRow is a message enqueued by a client transaction and not yet ingested.
type incomingRow struct {
	storage.NewMessage

	id      int64
	created int64
	encoded column.Encoded
	// invalid is the reason that the row cannot be ingested, or nil.
	invalid error
}

func (c *session) incoming(ctx context.Context, limit int) ([]incomingRow, error) {
	var all []incomingRow
	err := c.each(ctx, qIngestScan, args(limit), func(rows *row) error {
		var (
			r                        incomingRow
			delay, available, expire sql.NullInt64
		)
		err := rows.Scan(&r.id, &r.QueueID, &r.created, &delay, &available, &expire, &r.Priority, &r.MaxAttempts, &r.IdempotencyKey,
			&r.OrderingKey, &r.WireBytes, &r.ContentType, &r.encoded.Attributes, &r.encoded.Metadata, &r.Payload)
		if err != nil {
			return err
		}
		// The delay starts at the client's statement, not at ingest.
		if delay.Valid {
			available = sql.NullInt64{Int64: r.created + delay.Int64, Valid: true}
		}
		r.AvailableTime, r.ExpireTime = fromNullMillis(available), fromNullMillis(expire)
		r.invalid = r.encoded.DecodeIncoming(&r.NewMessage)
		all = append(all, r)
		return nil
	})
	return all, err
}

// refuse flags an invalid row so that later Ingest calls skip it.
func (b *ingestBatch) refuse(ctx context.Context, r *incomingRow, why string, res *storage.IngestResult) error {
	if _, err := b.c.exec(ctx, qIngestReject, r.id, why); err != nil {
		return err
	}
	res.Refused++
	b.log.ErrorContext(ctx, "skipping invalid row in the incoming table; inspect and delete it", "id", r.id, "queue_id", r.QueueID, "error", why)
	return nil
}

// ingestBatch holds the state of one Ingest transaction.
type ingestBatch struct {
	enqueueBatch

	now     time.Time
	touched keySet
	log     *slog.Logger
}

// ingest converts one incoming row to a message, or flags it as invalid.
func (b *ingestBatch) ingest(ctx context.Context, r *incomingRow, res *storage.IngestResult) error {
	if r.invalid != nil {
		return b.refuse(ctx, r, r.invalid.Error(), res)
	}
	if _, err := b.queue(ctx, r.QueueID); errors.Is(err, storage.ErrQueueNotFound) {
		return b.refuse(ctx, r, "queue does not exist", res)
	} else if err != nil {
		return err
	}
	var position int64
	if err := b.c.one(ctx, qEnqueuePositions, args(1), &position); err != nil {
		return err
	}
	b.created = r.created
	item, err := b.add(ctx, &r.NewMessage, r.encoded, position, b.now.UnixMilli())
	if err != nil {
		return err
	}
	switch item.Status {
	case storage.EnqueueInserted:
		res.Inserted++
		res.Ready = core.AddReady(res.Ready, item.ReadyTime, r.QueueID)
	case storage.EnqueueDuplicate:
		res.Duplicates++
	case storage.EnqueueKeyReused:
		res.Reused++
		if err := b.insertReused(ctx, r, position); err != nil {
			return err
		}
	case storage.EnqueueLocked: // impossible with a single writer
	}
	_, err = b.c.exec(ctx, qIngestDelete, r.id)
	return err
}

// insertReused stores a row with a conflicting idempotency key as a dead message (E3). If it would
// have been the head of its ordering key, it blocks the key like any dead head (O7).
func (b *ingestBatch) insertReused(ctx context.Context, r *incomingRow, position int64) error {
	maxAttempts := b.maxAttempts[r.QueueID]
	if r.MaxAttempts != 0 {
		maxAttempts = r.MaxAttempts
	}
	now := b.now.UnixMilli()
	ready := now
	if at, ok := toInstant(r.AvailableTime).(int64); ok && at > now {
		ready = at
	}
	_, err := b.c.exec(ctx, qIngestReused, position, r.QueueID, now, maxAttempts, r.Priority, ready, r.created,
		toInstant(r.ExpireTime), r.ContentType, r.IdempotencyKey, r.OrderingKey, r.WireBytes,
		nullText(r.encoded.Attributes), len(r.Payload), blob(r.Payload), nullText(r.encoded.Metadata))
	if err != nil || r.OrderingKey == "" {
		return err
	}
	keyID, behind, err := b.orderingKey(ctx, &r.NewMessage)
	if err != nil {
		return err
	}
	b.touched[keyID.Int64] = struct{}{}
	if behind {
		return nil
	}
	_, err = b.c.exec(ctx, qKeyBlock, keyID.Int64, position)
	return err
}

// markedRow is a settlement mark joined with its message.
type markedRow struct {
	id             int64
	ref            storage.Ref
	state          sql.NullInt16
	outcome        sql.NullInt16
	action         sql.NullInt16
	deadReason     storage.DeadReason
	settled, ready sql.NullInt64
	token          []byte
}

// Finish implements storage.ClientTx.
func (s *Store) Finish(ctx context.Context, p storage.FinishParams) (storage.FinishResult, error) {
	var res storage.FinishResult
	exists, now, err := s.hasWork(ctx, "finish", qMarkExists)
	res.Now = now
	if err != nil || !exists {
		return res, err
	}
	limit := min(max(p.Limit, 1), clientTxRows)
	err = s.write(ctx, "finish", func(txCtx context.Context, c *session) (txAction, error) {
		res = storage.FinishResult{}
		var err error
		if res.Now, err = c.now(txCtx); err != nil {
			return rollback, err
		}
		var marks []markedRow
		err = c.each(txCtx, qMarkScan, args(limit), func(rows *row) error {
			var m markedRow
			err := rows.Scan(&m.id, &m.ref.QueueID, &m.ref.Position, &m.state, &m.outcome, &m.action, &m.deadReason, &m.settled, &m.ready, &m.token)
			marks = append(marks, m)
			return err
		})
		if err != nil {
			return rollback, err
		}
		keys := make(keySet)
		for i := range marks {
			if err := ctx.Err(); err != nil {
				return rollback, err
			}
			if err := c.finish(txCtx, &marks[i], keys, &res); err != nil {
				return rollback, err
			}
		}
		heads, err := c.promote(txCtx, keys.sorted())
		res.Ready = core.AddReady(res.Ready, res.Now, heads...)
		res.More = len(marks) >= limit
		return commit, err
	})
	if err != nil {
		return storage.FinishResult{Now: now}, err
	}
	return res, nil
}

// finish applies a settlement mark and deletes it. If the message is no longer settling, it only
// deletes the mark.
func (c *session) finish(ctx context.Context, m *markedRow, keys keySet, res *storage.FinishResult) error {
	if m.state.Valid && storage.State(m.state.Int16) == storage.StateSettling {
		outcome := storage.Outcome(m.outcome.Int16)
		if err := c.finishAs(ctx, m, outcome, keys, res); err != nil {
			return err
		}
		if outcome != storage.OutcomeCompleted {
			_, err := c.exec(ctx, qSettleHistory, m.ref.QueueID, m.ref.Position, m.token, m.action.Int16, outcome, m.deadReason, m.settled, m.ready)
			if err != nil {
				return err
			}
		}
		res.Finished = append(res.Finished, storage.FinishedMark{Ref: m.ref, Outcome: outcome})
	}
	_, err := c.exec(ctx, qMarkDelete, m.id)
	return err
}

func (c *session) finishAs(ctx context.Context, m *markedRow, outcome storage.Outcome, keys keySet, res *storage.FinishResult) error {
	switch outcome {
	case storage.OutcomeRetried:
		var ready int64
		var key sql.NullInt64
		if err := c.one(ctx, qFinishRetry, args(m.ref.Position, res.Now.UnixMilli()), &ready, &key); err != nil {
			return err
		}
		if key.Valid {
			keys[key.Int64] = struct{}{}
		}
		res.Ready = core.AddReady(res.Ready, fromMillis(ready), m.ref.QueueID)
		return nil
	case storage.OutcomeCompleted:
		if _, err := c.exec(ctx, qFinishComplete, m.ref.Position); err != nil {
			return err
		}
	default:
		state := core.StateAfter(outcome)
		if _, err := c.exec(ctx, qFinishDead, m.ref.Position, state); err != nil {
			return err
		}
	}
	gone, err := c.remove(ctx, []int64{m.ref.Position})
	if err != nil {
		return err
	}
	keys.add(gone)
	if outcome == storage.OutcomeDead {
		return c.block(ctx, gone)
	}
	return nil
}
