package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qEnqueueQueues statement = "enqueue_queues"
	qEnqueueKeys   statement = "enqueue_keys"
)

// Enqueue implements storage.Messages. A small batch without ordering or idempotency keys takes two
// round trips: one reads the clock and queue settings, and the other inserts and commits. A single
// small message whose only key is a new idempotency key also takes two. Any other batch uses a
// transaction that locks its keys first.
func (s *Store) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	if len(p.Messages) == 0 {
		now, err := s.Now(ctx)
		return storage.EnqueueResult{Now: now}, err
	}

	if p.FindLocked && p.LockWait > 0 {
		out, found, err := s.findLocked(ctx, p.Messages)
		if err != nil {
			return out, err
		}
		if found {
			return out, nil
		}
	}

	names := core.OrderingKeys(p.Messages)
	fresh := batch{messages: p.Messages, encoded: column.EncodeAll(p.Messages), noWait: p.LockWait > 0 || len(names) > 0}

	var b batch
	enqueue := func(policy lockPolicy) error {
		if s.db != nil && fresh.isSingleInsert() { // only a pool has round trips to save
			done, err := s.enqueueDirectly(ctx, &b, fresh)
			if err != nil {
				return err
			}
			if done {
				return nil
			}
		}

		_, err := s.change(ctx, "enqueue", TxEnqueue, func(c *session) (txAction, error) {
			b = fresh
			b.session = c
			return b.enqueue(ctx, names, policy)
		})
		return err
	}

	var err error
	if p.LockWait <= 0 && len(names) > 0 {
		err = core.RetryLocked(ctx, core.LockTimeout, func(time.Duration) error { return enqueue(waitLocked) })
	} else {
		err = s.withKeyTimeout(ctx, p.LockWait, enqueue)
	}
	if err != nil {
		return storage.EnqueueResult{}, err
	}

	return storage.EnqueueResult{Items: b.Items, Now: b.now}, nil
}

// enqueueDirectly enqueues a batch for which isSingleInsert is true, and stores the result in b. It
// does nothing and returns false if the idempotency key exists, because that case needs a
// transaction that keeps the key's row locked. A new idempotency key needs no lock: if two requests
// insert it concurrently, one fails with a unique violation.
func (s *Store) enqueueDirectly(ctx context.Context, b *batch, fresh batch) (done bool, err error) {
	var rows []MessageRow
	err = s.autocommit(ctx, "enqueue", func(c *session) error {
		*b = fresh
		b.session = c
		owners, err := b.lockIdempotencyKeys(ctx, b.queuesStep())
		done = len(owners) == 0
		if err != nil {
			return err
		}
		if !done {
			return nil
		}

		b.planWith(nil)
		rows, err = b.buildRows(ctx, nil)
		return err
	}, func(c *session) (err error) {
		var ids []int64
		switch m := &b.messages[0]; {
		case !done:
			return nil
		case m.IdempotencyKey == "":
			ids, err = c.insert(ctx, rows)
		default:
			ids, err = c.insertWithKey(ctx, rows[0], m.ContentHash[:])
		}
		if err == nil {
			b.recordInserted(rows, ids)
		}
		return err
	})
	return done, err
}

// enqueue is the body of an Enqueue transaction. names lists the batch's ordering keys.
func (b *batch) enqueue(ctx context.Context, names []core.Key, policy lockPolicy) (txAction, error) {
	keys, err := b.session.lockNames(ctx, names, policy)
	if err == nil && len(keys.byName) < len(names) {
		err = errKeyLocked
	}
	if err == nil {
		err = b.plan(ctx, b.queuesStep())
	}
	if err != nil {
		return rollback, err
	}

	if b.Reused {
		return rollback, b.checkQueues(ctx)
	}

	if err := b.insertNew(ctx, keys.byName); err != nil {
		return rollback, err
	}
	if len(b.New) == 0 {
		return rollback, nil
	}

	if err := b.cancelInherited(ctx); err != nil {
		return rollback, err
	}
	if err := b.replace(ctx, keys.byName); err != nil {
		return commit, err
	}
	if len(b.ended) == 0 {
		return commit, nil
	}

	_, err = b.session.promote(ctx, keys)
	return commit, err
}

// isSingleInsert reports whether one round trip can insert and commit the batch. The messages must
// fit in one INSERT and must not be keyed. An idempotency key is allowed only if the batch has
// exactly one message.
func (b *batch) isSingleInsert() bool {
	rows := make([]MessageRow, len(b.messages))
	for i := range b.messages {
		m := &b.messages[i]
		rows[i].Payload = m.Payload
		rows[i].Encoded = b.encoded[i]
		keyNeedsTransaction := m.IdempotencyKey != "" && (len(rows) > 1 || rows[i].size() > maxInsertBytes)
		if m.Keyed() || rows[i].Flow.Valid || keyNeedsTransaction {
			return false
		}
	}
	return rowsPerInsert(rows) == len(rows)
}

// batch holds the messages that one transaction enqueues. They come from Enqueue, from a completion
// that enqueues follow-up messages (S10), or from a client transaction by way of Ingest (E12). The
// caller locks the ordering keys, calls plan to lock the idempotency keys, and then calls
// insertNew. To keep the lock order, the caller may lock message rows only after plan returns.
type batch struct {
	session  *session
	messages []storage.NewMessage
	encoded  []column.Encoded
	// rows holds the row of the incoming table that each message comes from. Only Ingest sets it. If
	// rows is nil, the messages get the current database time as their create time.
	rows []incomingMessage

	// noWait makes the transaction fail at once if an idempotency key is locked. It is set if the
	// request has its own lock timeout (LockWait), which is too short for the database to enforce.
	// It is also set if the transaction has locked ordering keys, because those keys would stay
	// locked during the wait and block other transactions (E6).
	noWait bool

	// The queuesStep method reads the database time and the settings of the queues.
	queueDefaults

	core.EnqueuePlan
	// Indexes of the new messages whose idempotency key row must be updated or inserted.
	updateKeys, insertKeys []int

	// ties holds the ties with which each new message was inserted, and ended those messages that
	// the transaction has since finished.
	ties  map[int]ties
	ended map[int]bool
	// refusal is the status of the first message that a batch has refused, or 0.
	refusal storage.EnqueueStatus
}

// queueDefaults holds the result of enqueue_queues.
type queueDefaults struct {
	now time.Time
	// attemptLimits maps the id of each queue that exists to its MaxAttempts setting.
	attemptLimits map[int64]int32
	defaultGroup  map[int64]bool
}

func (d *queueDefaults) has(queueID int64) bool {
	_, ok := d.attemptLimits[queueID]
	return ok
}

// readStep returns a step that fills in d for the given queues.
func (d *queueDefaults) readStep(c *session, ids []int64) step {
	d.attemptLimits = make(map[int64]int32, len(ids))
	return queryStep(qEnqueueQueues, args(c.ids(ids)), func(rows Row) error {
		var (
			id           int64
			maxAttempts  int32
			defaultGroup bool
		)
		err := rows.Scan(&d.now, &id, &maxAttempts, &defaultGroup)
		d.now = d.now.UTC()
		d.attemptLimits[id] = maxAttempts
		if defaultGroup {
			put(&d.defaultGroup, id, true)
		}
		return err
	})
}

// put stores a value in a map, which it creates if necessary.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

func (c *session) newBatch(messages []storage.NewMessage) *batch {
	return &batch{session: c, messages: messages, encoded: column.EncodeAll(messages)}
}

// insertNew inserts the new messages and their idempotency keys. The keys argument maps ordering
// keys to their ids. If there are no new messages, insertNew only reads the clock and the queues.
func (b *batch) insertNew(ctx context.Context, keys map[core.Key]int64) error {
	rows, err := b.buildRows(ctx, keys)
	if err != nil {
		return err
	}
	if len(rows) == 0 {
		return nil
	}

	ids, err := b.session.insert(ctx, rows)
	if err != nil {
		return err
	}

	b.recordInserted(rows, ids)
	return b.storeKeys(ctx)
}

// buildRows returns the rows to insert for the new messages.
func (b *batch) buildRows(ctx context.Context, keys map[core.Key]int64) ([]MessageRow, error) {
	if err := b.checkQueues(ctx); err != nil {
		return nil, err
	}
	if len(b.New) == 0 {
		return nil, nil
	}

	occupied, err := b.occupiedKeys(ctx, keys)
	if err != nil {
		return nil, err
	}

	rows := make([]MessageRow, 0, len(b.New))
	for _, i := range b.New {
		m := &b.messages[i]
		maxAttempts := b.attemptLimits[m.QueueID]
		if m.MaxAttempts != 0 {
			maxAttempts = m.MaxAttempts
		}

		row := MessageRow{
			QueueID: m.QueueID, Stage: stageReady, Priority: m.Priority, ReadyTime: b.now, CreateTime: b.now,
			ExpireTime: ceil(m.ExpireTime), MaxAttempts: maxAttempts, WireBytes: max(m.WireBytes, int64(len(m.Payload))),
			IdempotencyKey: m.IdempotencyKey, Encoded: b.encoded[i], Payload: m.Payload, InheritsLimit: m.MaxAttempts == 0,
		}

		grouped := m.InGroup()
		if b.rows != nil {
			row.CreateTime = b.rows[i].created
			grouped = grouped || (m.OrderingKey == "" && b.defaultGroup[m.QueueID]) // G4
		}
		row.Group = sql.NullString{String: m.GroupKey, Valid: grouped}

		at := ceil(m.AvailableTime)
		if m.Delay > 0 {
			at = b.now.Add(ceilDuration(m.Delay))
		}
		// A message that was ready when a client transaction enqueued it must not become delayed,
		// even if the clock has since been set back. Therefore compare with CreateTime as well.
		if at.After(b.now) && at.After(row.CreateTime) {
			row.ReadyTime = at
			row.Stage = stageDelayed
		}

		behind := false
		if m.OrderingKey != "" {
			var ok bool
			row.KeyID = keys[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}]
			if behind, ok = occupied[row.KeyID]; !ok {
				// SweepKeys deleted the ordering key's row before this transaction locked it.
				return nil, ErrConflict
			}
			occupied[row.KeyID] = true
		}

		row.AfterBatch = m.AfterBatch
		row.park(behind)
		rows = append(rows, row)
	}
	return rows, nil
}

// park parks a new message that must wait. behind reports that its ordering key is occupied.
func (r *MessageRow) park(behind bool) {
	switch {
	case r.AfterBatch != "":
		r.WaitsFor = waitsForBatch
	case behind:
		r.WaitsFor = waitsForKey
	case !r.Group.Valid:
		return
	case r.Stage == stageDelayed:
		r.WaitsFor = waitsForTime
	default:
		r.WaitsFor = waitsForSlot
	}

	if r.Stage == stageReady {
		r.ReadyTime = r.CreateTime // tells key_promote that there is no delay
	}
	r.Stage = stageParked
}

// neededQueues returns the queues of the messages, and the home queues of the batches that they
// name.
func (b *batch) neededQueues() (ids []int64) {
	for i := range b.messages {
		m := &b.messages[i]
		ids = core.Union(ids, m.QueueID)
		if m.Batch.Key != "" && !m.BatchInherited {
			ids = core.Union(ids, m.Batch.QueueID)
		}
	}
	return ids
}

// queuesStep returns a step that reads the clock and the settings of the needed queues.
func (b *batch) queuesStep() step { return b.readStep(b.session, b.neededQueues()) }

// checkQueues runs queuesStep unless the caller has already done so. It returns ErrQueueNotFound if
// a queue is missing, even if its messages are all duplicates (I2).
func (b *batch) checkQueues(ctx context.Context) error {
	if b.attemptLimits == nil {
		if err := b.session.pipeline(ctx, b.queuesStep()); err != nil {
			return err
		}
	}

	for _, id := range b.neededQueues() {
		if !b.has(id) {
			return storage.ErrQueueNotFound
		}
	}
	return nil
}

// occupiedKeys reports, by ordering key id, whether the key has an unfinished message or is blocked
// by a dead letter. A new message with such a key must be parked, that is, held back from delivery.
func (b *batch) occupiedKeys(ctx context.Context, keys map[core.Key]int64) (map[int64]bool, error) {
	occupied := make(map[int64]bool, len(keys))
	var list []int64
	for _, i := range b.New {
		m := &b.messages[i]
		if m.OrderingKey == "" {
			continue
		}
		id := keys[core.Key{QueueID: m.QueueID, Name: m.OrderingKey}]
		if _, ok := occupied[id]; !ok {
			occupied[id] = false
			list = append(list, id)
		}
	}
	if len(list) == 0 {
		return occupied, nil
	}

	clear(occupied)
	err := b.session.each(ctx, qEnqueueKeys, args(b.session.ids(list)), func(rows Row) error {
		var id int64
		var parked bool
		err := rows.Scan(&id, &parked)
		occupied[id] = parked
		return err
	})
	return occupied, err
}

func (b *batch) recordInserted(rows []MessageRow, ids []int64) {
	for n, i := range b.New {
		row := &rows[n]
		t := row.ties()
		ref := storage.Ref{QueueID: row.QueueID, Position: core.PositionOf(ids[n], t.keyed()), Created: row.CreateTime.UnixMicro()}
		b.Inserted(i, ref, row.ReadyTime)
		if !t.keyed() {
			continue
		}

		put(&b.ties, i, t)
		if t.waitsFor < waitsForKey {
			b.session.noteMember(ref.QueueID, t)
		}
		b.session.batches.Insert(ref, b.messages[i].Flow())
	}
	b.session.arrivals = b
}

// end returns the move that finishes new message i.
func (b *batch) end(i int, state storage.State, reason storage.DeadReason) deadMove {
	put(&b.ended, i, true)
	return deadMove{ref: b.Items[i].Ref, ties: b.ties[i], state: state, reason: reason}
}

// ceil rounds a time up to microseconds, so that no message becomes ready or expires early.
func ceil(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	down := t.UTC().Truncate(time.Microsecond)
	if down.Before(t) {
		return down.Add(time.Microsecond)
	}
	return down
}

func ceilDuration(d time.Duration) time.Duration {
	down := d.Truncate(time.Microsecond)
	if down < d {
		return down + time.Microsecond
	}
	return down
}
