package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qIngestKeyRows statement = "ingest_key_rows"
	qIngestLock    statement = "ingest_lock"
	qIngestReused  statement = "ingest_reused"
)

// clientTxRows limits the rows that one transaction of ApplyMarks processes.
const clientTxRows = 200

// Ingest implements storage.ClientTx.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	return core.Ingest(ctx, ingestDriver{s}, &s.ingestTurns, p)
}

// ingestDriver implements core.IngestDriver. The Seq field of its rows is their id.
type ingestDriver struct{ *Store }

// MoveIncoming retries a few times if an ordering key is locked, and then leaves that key's rows.
func (s ingestDriver) MoveIncoming(ctx context.Context, rows []storage.Incoming) (out core.Moved, err error) {
	for range keyRetry().Attempts(ctx) {
		var res storage.IngestResult
		if res, rows, err = s.moveOnce(ctx, rows); err != nil {
			break
		}

		core.AddIngested(&out.IngestResult, res)
		out.Left = out.Left || res.Left
		if len(rows) == 0 {
			return out, nil
		}
	}

	if err != nil && out.Now.IsZero() {
		if errors.Is(err, ErrDatabaseLocked) {
			// Splitting the batch would not help.
			err = fmt.Errorf("ingest: %w: another process holds the write lock", storage.ErrUnavailable)
		}
		return out, err
	}

	out.Left = true // the next call meets the error again
	out.Locked = core.Map(orderingKeys(rows), keyName)
	return out, nil
}

// moveOnce runs one ingest transaction. It locks the ordering keys, then the incoming rows, then
// their idempotency keys. It returns the rows whose ordering key another transaction has
// locked.
func (s *Store) moveOnce(ctx context.Context, listed []storage.Incoming) (res storage.IngestResult, busy []storage.Incoming, err error) {
	var b *batch
	ready, err := s.change(ctx, "ingest", TxShort, func(c *session) (txAction, error) {
		res = storage.IngestResult{}
		busy = nil
		b = &batch{session: c}

		keys, err := c.lockNames(ctx, core.Map(orderingKeys(listed), keyName), skipLocked)
		if err != nil {
			return rollback, err
		}

		var free []storage.Incoming
		for _, r := range listed {
			if _, locked := keys.byName[core.Key{QueueID: r.QueueID, Name: r.OrderingKey}]; locked || r.OrderingKey == "" {
				free = append(free, r)
			} else {
				busy = append(busy, r)
			}
		}

		if b.rows, res.Left, err = c.lockIncoming(ctx, free); err != nil {
			return rollback, err
		}
		if len(b.rows) == 0 {
			return rollback, nil
		}

		if err := b.ingest(ctx, keys, &res); err != nil {
			return rollback, err
		}
		_, err = c.promote(ctx, keys)
		return commit, err
	})
	if err == nil && b.refusal != 0 {
		return storage.IngestResult{}, nil, core.RefusalReason(b.refusal)
	}
	res.Ready = core.AddReady(res.Ready, res.Now, ready...)
	return res, busy, err
}

func keyName(k storage.OrderingKey) core.Key { return core.Key{QueueID: k.QueueID, Name: k.Name} }

// orderingKeys returns the distinct ordering keys of rows.
func orderingKeys(rows []storage.Incoming) (keys []storage.OrderingKey) {
	seen := map[storage.OrderingKey]bool{}
	for _, r := range rows {
		if k := (storage.OrderingKey{Queue: r.Queue, QueueID: r.QueueID, Name: r.OrderingKey}); k.Name != "" && !seen[k] {
			keys = append(keys, k)
			seen[k] = true
		}
	}
	return keys
}

// incomingMessage is the full content of a locked incoming row.
type incomingMessage struct {
	storage.NewMessage

	id      int64
	created time.Time
	encoded column.Encoded
}

// lockIncoming locks and returns the rows of batch that may be ingested now, and reports whether it
// left any. The caller has locked their ordering keys. A row must wait if an earlier row of its key
// is locked or is not in the batch, which happens if the scan missed that row (O10).
func (c *session) lockIncoming(ctx context.Context, batch []storage.Incoming) (rows []incomingMessage, left bool, err error) {
	if len(batch) == 0 {
		return nil, false, nil
	}

	listed := make(map[int64]*storage.Incoming, len(batch))
	for i := range batch {
		listed[batch[i].Seq] = &batch[i]
	}

	locked := make(map[int64]incomingMessage, len(batch))
	err = c.each(ctx, qIngestLock, args(c.incomingIDs(batch)), func(r Row) error {
		m, err := scanIncoming(r, listed)
		locked[m.id] = m
		return err
	})

	keys := orderingKeys(batch)
	if err == nil && len(keys) > 0 {
		stopped := map[storage.OrderingKey]bool{}
		err = c.each(ctx, qIngestKeyRows, args(c.keyList(keys), arg("last", batch[len(batch)-1].Seq)), func(r Row) error {
			var (
				id  int64
				key storage.OrderingKey
			)
			err := r.Scan(&id, &key.Queue, &key.Name)
			if _, ok := locked[id]; !ok || stopped[key] {
				stopped[key] = true
				left = left || listed[id] != nil
				delete(locked, id)
			}
			return err
		})
	} else {
		left = len(locked) < len(batch)
	}

	for _, r := range batch {
		if m, ok := locked[r.Seq]; ok {
			rows = append(rows, m)
		}
	}
	return rows, left, err
}

// scanIncoming reads a row of ingest_lock. listed supplies the other columns, by id.
func scanIncoming(r Row, listed map[int64]*storage.Incoming) (m incomingMessage, err error) {
	var (
		delay             sql.NullInt64
		available, expire sql.NullTime
	)
	err = r.Scan(slices.Concat([]any{&m.id, &delay, &available, &expire, &m.Priority, &m.MaxAttempts},
		column.Targets(&m.encoded), []any{&m.Payload})...)
	if err != nil {
		return m, err
	}

	in := listed[m.id]
	m.Queue = in.Queue
	m.QueueID = in.QueueID
	m.IdempotencyKey = in.IdempotencyKey
	m.OrderingKey = in.OrderingKey
	m.GroupKey = in.GroupKey
	m.Batch = in.Batch
	m.created = in.CreateTime

	m.AvailableTime = utc(available)
	m.ExpireTime = utc(expire)
	if delay.Valid {
		// Measure the delay from the time at which the client enqueued the message.
		m.AvailableTime = m.created.Add(microseconds(delay.Int64))
	}
	return m, nil
}

// decodeRows sets the messages of b from its rows. It returns the indexes of those that a newer
// version has replaced while they were refused.
func (b *batch) decodeRows() (replaced []int, err error) {
	for i, r := range b.rows {
		if err := r.encoded.DecodeIncoming(&r.NewMessage); err != nil {
			return nil, &core.InvalidRowError{Reason: err.Error()}
		}

		stored := storage.DecodeFlow(r.encoded.Flow.String)
		flow := r.Flow()
		flow.ReplacedBy = stored.ReplacedBy
		r.encoded.Flow = column.EncodeFlow(flow)
		if flow.ReplacedBy != (storage.Ref{}) {
			r.Payload = nil
			replaced = append(replaced, i)
		}

		b.messages = append(b.messages, r.NewMessage)
		b.encoded = append(b.encoded, r.encoded)
	}
	return replaced, nil
}

// ingest turns the locked incoming rows of b into messages and deletes the rows.
func (b *batch) ingest(ctx context.Context, keys lockedKeys, res *storage.IngestResult) error {
	c := b.session
	b.noWait = len(keys.byName) > 0
	replaced, err := b.decodeRows()
	if err != nil {
		return err
	}

	if err := b.plan(ctx); err != nil {
		return err
	}

	// The producer has already committed and cannot receive an error. A row that reuses an
	// idempotency key with different content is therefore inserted and immediately dead-lettered
	// (E3).
	var reused []int
	for i, item := range b.Items {
		if item.Status == storage.EnqueueKeyReused && slices.Contains(replaced, i) {
			b.New = append(b.New, i)
		} else if item.Status == storage.EnqueueKeyReused {
			reused = append(reused, i)
			res.ReusedQueues = append(res.ReusedQueues, b.messages[i].QueueID)
		}
	}
	b.New = append(b.New, reused...)
	slices.Sort(b.New)

	res.Reused = len(reused)
	res.Inserted = len(b.New) - len(reused)
	res.Duplicates = len(b.messages) - len(b.New)
	for i := range b.messages {
		if _, stored := slices.BinarySearch(b.New, i); !stored {
			res.DuplicateQueues = append(res.DuplicateQueues, b.messages[i].QueueID)
			c.batches.Drop(b.messages[i].Batch)
		}
	}

	replaced = slices.DeleteFunc(replaced, func(i int) bool { return !slices.Contains(b.New, i) })
	if err := b.insertNew(ctx, keys.byName); err != nil {
		return err
	}
	res.Now = b.now

	if err := b.deadLetterReused(ctx, reused); err != nil {
		return err
	}

	var moves []deadMove
	for _, i := range replaced {
		moves = append(moves, b.end(i, storage.StateCancelled, storage.DeadReasonNone))
	}
	if err := c.moveToDead(ctx, b.now, moves); err != nil {
		return err
	}

	if err := b.cancelInherited(ctx); err != nil {
		return err
	}
	if err := b.replace(ctx, keys.byName); err != nil {
		return err
	}

	for _, i := range b.New {
		if slices.Contains(reused, i) {
			continue
		}
		res.InsertedQueues = append(res.InsertedQueues, b.messages[i].QueueID)
		res.ReplacedQueues = core.AddReplaced(res.ReplacedQueues, b.messages[i].QueueID, b.Items[i].Replaced)
		at := b.Items[i].ReadyTime
		if !b.messages[i].ReplacePending { // a replacement may take an earlier place (DB2)
			at = core.Later(at, b.now)
		}
		res.Ready = core.AddReady(res.Ready, at, b.Items[i].Ref.QueueID)
	}

	ids := core.Map(b.rows, func(r incomingMessage) int64 { return r.id })
	c.removals = append(c.removals, expectStep(qIncomingDelete, len(ids), c.ids(ids), refusedArg(false)))
	return nil
}

// deadLetterReused dead-letters new messages that reused an idempotency key. If such a message is
// first in line for its ordering key, it can block that key like any other dead letter (O7).
func (b *batch) deadLetterReused(ctx context.Context, reused []int) error {
	var heads []deadHead
	ids := make([][]any, 0, len(reused))
	moves := make([]deadMove, 0, len(reused))
	for _, i := range reused {
		m := b.end(i, storage.StateDead, storage.DeadReasonKeyReused)
		ids = append(ids, []any{core.IDOf(m.ref.Position)})
		moves = append(moves, m)
		if m.ties.isHead() {
			heads = append(heads, deadHead{keyID: m.ties.key.Int64, ref: m.ref})
		}
	}

	if err := b.session.pipeline(ctx, b.session.writeSteps(qIngestReused, ids)...); err != nil {
		return err
	}
	if err := b.session.moveToDead(ctx, b.now, moves); err != nil {
		return err
	}
	return b.session.blockKeys(ctx, heads)
}
