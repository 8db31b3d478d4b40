package sqlite

import (
	"bytes"
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	stageReady   = 0
	stageDelayed = 1
	stageParked  = 2
)

// Enqueue implements storage.Messages.
func (s *Store) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	encoded := column.EncodeAll(p.Messages)
	var res storage.EnqueueResult
	err := s.write(ctx, "enqueue", func(txCtx context.Context, c *session) (txAction, error) {
		b := newEnqueueBatch(c)
		var err error
		res, err = b.run(ctx, txCtx, p.Messages, encoded)
		if err != nil || b.reused || b.inserted == 0 {
			return rollback, err
		}
		return commit, s.admit(txCtx, c, p.Messages)
	})
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return res, nil
}

// orderingKey identifies an ordering key within a queue.
type orderingKey struct {
	queueID int64
	key     string
}

// enqueueBatch inserts messages within one transaction.
type enqueueBatch struct {
	c *session
	// maxAttempts caches each queue's MaxAttempts setting.
	maxAttempts map[int64]int32
	// keys holds the row id of each ordering key that this batch has added a message to.
	keys     map[orderingKey]int64
	reused   bool
	inserted int
	// pending buffers rows for a multi-row INSERT.
	pending []enqueueRow
}

func newEnqueueBatch(c *session) *enqueueBatch {
	return &enqueueBatch{c: c, maxAttempts: make(map[int64]int32), keys: make(map[orderingKey]int64)}
}

func (b *enqueueBatch) run(ctx, txCtx context.Context, messages []storage.NewMessage, encoded []column.Encoded) (storage.EnqueueResult, error) {
	res := storage.EnqueueResult{Items: make([]storage.Enqueued, len(messages))}
	var err error
	if res.Now, err = b.c.now(txCtx); err != nil {
		return res, err
	}
	var last int64
	if err := b.c.one(txCtx, qEnqueueIDs, args(len(messages)), &last); err != nil {
		return res, err
	}
	id := last - int64(len(messages))
	for i := range messages {
		if err := ctx.Err(); err != nil {
			return res, err
		}
		id++
		if res.Items[i], err = b.add(txCtx, &messages[i], encoded[i], id, res.Now.UnixMilli()); err != nil {
			return res, err
		}
	}
	if err := b.flush(txCtx, 1); err != nil {
		return res, err
	}
	if b.reused {
		// A message reused an idempotency key with different content, so the batch will be rolled back.
		// Clear every result that refers to a row that the batch inserted.
		for i := range res.Items {
			if res.Items[i].Status == storage.EnqueueInserted || core.IDOf(res.Items[i].Ref.Position) > last-int64(len(messages)) {
				res.Items[i] = storage.Enqueued{Status: keepReused(res.Items[i].Status)}
			}
		}
	}
	return res, nil
}

// keepReused returns st if it is EnqueueKeyReused, and otherwise the zero status.
func keepReused(st storage.EnqueueStatus) storage.EnqueueStatus {
	if st == storage.EnqueueKeyReused {
		return st
	}
	return 0
}

func (b *enqueueBatch) add(ctx context.Context, m *storage.NewMessage, encoded column.Encoded, id, now int64) (storage.Enqueued, error) {
	maxAttempts, err := b.queue(ctx, m.QueueID)
	if err != nil {
		return storage.Enqueued{}, err
	}
	if m.MaxAttempts != 0 {
		maxAttempts = m.MaxAttempts
	}
	ref := storage.Ref{QueueID: m.QueueID, Position: core.PositionOf(id, m.OrderingKey != ""), Created: fromMillis(now).UnixMicro()}
	if m.IdempotencyKey != "" {
		held, err := b.takeIdempotencyKey(ctx, m, ref.Position, now)
		if err != nil || held.Status != 0 {
			return held, err
		}
	}
	ready, stage := now, stageReady
	if m.Delay > 0 {
		ready = now + toMillis(m.Delay)
	} else if at, ok := toInstant(m.AvailableTime).(int64); ok && at > now {
		ready = at
	}
	if ready > now {
		stage = stageDelayed
	}
	keyID, behind, err := b.orderingKey(ctx, m)
	if err != nil {
		return storage.Enqueued{}, err
	}
	if behind {
		stage = stageParked
	}
	keyed := m.IdempotencyKey != "" || keyID.Valid
	err = b.buffer(ctx, enqueueRow{
		shared: enqueueShared{m.QueueID, stage, m.Priority, ready, maxAttempts, now, toInstant(m.ExpireTime), m.ContentType, keyed},
		id:     id, keyID: keyID, message: m, encoded: encoded,
	})
	if err != nil {
		return storage.Enqueued{}, err
	}
	b.inserted++
	return storage.Enqueued{
		Status:    storage.EnqueueInserted,
		Ref:       ref,
		State:     storage.StatePending,
		ReadyTime: fromMillis(ready),
	}, nil
}

// queue returns the queue's MaxAttempts setting, or ErrQueueNotFound.
func (b *enqueueBatch) queue(ctx context.Context, id int64) (int32, error) {
	if n, ok := b.maxAttempts[id]; ok {
		return n, nil
	}
	q, err := b.c.queue(ctx, id)
	if err != nil {
		return 0, err
	}
	b.maxAttempts[id] = q.MaxAttempts
	return q.MaxAttempts, nil
}

// orderingKey returns the row id of m's ordering key, creating the row if needed. The id is NULL if
// m has no ordering key. The boolean result reports whether m must wait for an earlier message with
// the same key.
func (b *enqueueBatch) orderingKey(ctx context.Context, m *storage.NewMessage) (id sql.NullInt64, behind bool, err error) {
	if m.OrderingKey == "" {
		return id, false, nil
	}
	k := orderingKey{m.QueueID, m.OrderingKey}
	if id.Int64, id.Valid = b.keys[k]; id.Valid {
		return id, true, nil
	}
	id.Valid = true
	a := args(m.QueueID, m.OrderingKey)
	err = b.c.one(ctx, qOrderingKeyGet, a, &id.Int64, &behind)
	if errors.Is(err, sql.ErrNoRows) {
		err = b.c.one(ctx, qOrderingKeyPut, a, &id.Int64)
	}
	b.keys[k] = id.Int64
	return id, behind, err
}

// takeIdempotencyKey records that m's idempotency key belongs to the message at the given position,
// and returns a result whose Status is zero. If another message has the key and is not past its
// retention period, takeIdempotencyKey changes nothing and returns a result for that message.
func (b *enqueueBatch) takeIdempotencyKey(ctx context.Context, m *storage.NewMessage, position, now int64) (storage.Enqueued, error) {
	// Most keys are new, so inserting before reading saves a search of the index.
	row := args(m.QueueID, m.IdempotencyKey, position, m.ContentHash[:], now)
	if n, err := b.c.exec(ctx, qIdempotencyInsert, row...); err != nil || n == 1 {
		return storage.Enqueued{}, err
	}
	// The key already exists and may belong to a buffered message of this batch. Insert the buffered
	// messages so that lookupIdempotencyKey can find that message.
	if err := b.flush(ctx, 1); err != nil {
		return storage.Enqueued{}, err
	}
	held, err := b.lookupIdempotencyKey(ctx, m)
	if err == nil && held.Status == 0 {
		_, err = b.c.exec(ctx, qIdempotencyUpdate, row...)
	}
	return held, err
}

// lookupIdempotencyKey returns the message that m's idempotency key refers to. The key must exist.
// Status is 0 if that message was deleted or is past retention (E5).
func (b *enqueueBatch) lookupIdempotencyKey(ctx context.Context, m *storage.NewMessage) (storage.Enqueued, error) {
	var position int64
	var hash []byte
	err := b.c.one(ctx, qIdempotencyGet, args(m.QueueID, m.IdempotencyKey), &position, &hash)
	if err != nil {
		return storage.Enqueued{}, err
	}
	held := storage.Enqueued{Ref: storage.Ref{QueueID: m.QueueID, Position: position}}
	err = b.c.one(ctx, qMessageState, args(m.QueueID, position), &held.Ref.Created, &held.State)
	if errors.Is(err, sql.ErrNoRows) {
		return storage.Enqueued{}, nil
	}
	if err != nil {
		return storage.Enqueued{}, err
	}
	held.Status = storage.EnqueueDuplicate
	if !bytes.Equal(hash, m.ContentHash[:]) {
		held.Status = storage.EnqueueKeyReused
		b.reused = true
	}
	return held, nil
}
