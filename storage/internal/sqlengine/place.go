package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qOwnIncoming       statement = "ingest_scan"
	qOwnKeyed          statement = "ingest_scan_keyed"
	qOwnTake           statement = "ingest_lock"
	qOwnIncomingDelete statement = "ingest_delete"
	qOwnRefuse         statement = "ingest_reject"
	qOwnReused         statement = "ingest_reused"
	qOwnReusedHeads    statement = "ingest_reused_heads"
)

// clientTxRows limits the rows that one transaction of Ingest or Finish processes.
const ownRows = 200

// incoming summarizes a row of the incoming table.
type incoming struct {
	id          int64
	queueID     int32
	orderingKey string
	idempotent  bool
	bytes       int64
}

func (r incoming) plain() bool { return r.orderingKey == "" && !r.idempotent }

// Ingest implements storage.ClientTx. It scans without locking and then ingests in small
// transactions. Rows with keys use separate ones, so that a locked key cannot delay the other rows.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	var (
		out  storage.IngestResult
		rows []incoming
	)
	limit := max(p.Limit, 1)
	s.moveBound(ctx, "place", s.incomingBound, qOwnIncomingFirst)
	from := s.incomingBound.start()
	err := s.read(ctx, "ingest: scan", func(c *session) error {
		rows = nil
		err := c.each(ctx, qOwnIncoming, args(a("from", from), a("limit", limit)), func(r *sql.Rows) error {
			var row incoming
			err := r.Scan(&row.id, &row.queueID, &row.orderingKey, &row.idempotent, &row.bytes)
			rows = append(rows, row)
			return err
		})
		if err == nil {
			out.Now, err = c.now(ctx)
		}
		return err
	})
	if err != nil || len(rows) == 0 {
		return out, err
	}
	s.incomingBound.saw(rows[0].id, rows[len(rows)-1].id)
	// Every batch rescans from this id, so that it cannot overtake rows of the same ordering key
	// that an earlier batch failed to ingest.
	first := rows[0].id
	var plain, keyed []incoming
	for _, r := range rows {
		if r.plain() {
			plain = append(plain, r)
		} else {
			keyed = append(keyed, r)
		}
	}
	for _, left := range [][]incoming{plain, keyed} {
		for batch := range core.Batches(left, ownRows, func(r *incoming) int64 { return r.bytes }) {
			if failed := s.placeOrSplit(ctx, first, batch, &out); failed != nil && err == nil {
				err = failed
			}
		}
	}
	out.More = err == nil && len(rows) >= limit && out.Inserted+out.Duplicates+out.Reused+out.Refused > 0
	return out, err
}

// ingestOrSplit ingests a batch. After a lock timeout or an invalid row, it bisects the batch so
// that the other rows proceed. A row whose queue does not exist is rejected.
func (s *Store) placeOrSplit(ctx context.Context, first int64, batch []incoming, out *storage.IngestResult) error {
	err := s.placeSome(ctx, first, batch, out)
	switch {
	case err == nil, ctx.Err() != nil, errors.Is(err, storage.ErrOutcomeUnknown):
		return err
	case errors.Is(err, storage.ErrUnavailable) && !errors.Is(err, storage.ErrLocked):
		return err
	case len(batch) > 1:
		half := len(batch) / 2
		return errors.Join(s.placeOrSplit(ctx, first, batch[:half], out), s.placeOrSplit(ctx, first, batch[half:], out))
	case errors.Is(err, storage.ErrQueueNotFound):
		return s.write(ctx, "ingest: reject", func(c *session) (verdict, error) {
			n, err := c.refuse(ctx, batch[0].id, batch[0].queueID, "the queue does not exist")
			out.Refused += n
			return commit, err
		})
	}
	return err
}

// reject flags an incoming row so that later scans skip it, and returns the number of rows flagged.
func (c *session) refuse(ctx context.Context, id int64, queueID int32, why string) (int, error) {
	n, err := c.change(ctx, qOwnRefuse, a("id", id), a("reason", c.s.engine.Values.Text(why)))
	if err == nil && n > 0 {
		c.s.log.ErrorContext(ctx, "rejected an invalid row in the incoming table", "id", id, "queue_id", queueID, "error", why)
	}
	return int(n), err
}

// ingestBatch ingests a batch. Rows with locked ordering keys are retried a few times and then left
// for the next call.
func (s *Store) placeSome(ctx context.Context, first int64, batch []incoming, out *storage.IngestResult) error {
	for range keyRetry().Attempts(ctx) {
		if busy, err := s.placeOnce(ctx, first, batch, out); err != nil || !busy {
			return err
		}
	}
	return nil
}

// ingestOnce runs one ingest transaction. It locks the free ordering keys, then the incoming rows,
// then their idempotency keys (D12). busy reports that an ordering key was skipped.
func (s *Store) placeOnce(ctx context.Context, first int64, batch []incoming, out *storage.IngestResult) (busy bool, err error) {
	var res storage.IngestResult
	err = s.write(ctx, "place", func(c *session) (verdict, error) {
		res, busy = storage.IngestResult{}, false
		var names []core.Key
		for _, r := range batch {
			if r.orderingKey != "" {
				names = append(names, core.Key{QueueID: r.queueID, Name: r.orderingKey})
			}
		}
		keys, err := c.lockNames(ctx, names, skipTaken)
		if err != nil {
			return rollback, err
		}
		busy = !hasAll(keys, names)
		rows, err := c.takeIncoming(ctx, first, batch, keys)
		if err != nil || len(rows) == 0 {
			return rollback, err
		}
		if err := c.placeRows(ctx, rows, keys, &res); err != nil {
			return rollback, err
		}
		heads, _, err := c.promote(ctx, keys.ids)
		res.Ready = core.AddReady(res.Ready, res.Now, heads...)
		return commit, err
	})
	if err != nil {
		return false, err
	}
	core.AddIngested(out, res)
	return busy, nil
}

// incomingMessage is the full content of a locked incoming row.
type arrival struct {
	storage.NewMessage

	id      int64
	created time.Time
	encoded column.Encoded
	// invalid is the reason to reject the row, or nil.
	unreadable error
}

// lockIncoming locks incoming rows in id order, skipping those that another replica has locked. For
// each ordering key in keys, it returns every row up to the end of the batch, but stops at the
// first skipped one to preserve the key's order. Other rows are returned only if they are in the
// batch.
func (c *session) takeIncoming(ctx context.Context, first int64, batch []incoming, keys lockedKeys) ([]arrival, error) {
	mine := make(map[int64]bool, len(batch))
	for _, r := range batch {
		mine[r.id] = true
	}
	type seen struct {
		id  int64
		key core.Key
	}
	var (
		rows []seen
		list []int64
	)
	if batch[0].plain() {
		for _, r := range batch {
			rows = append(rows, seen{id: r.id})
		}
	} else {
		err := c.each(ctx, qOwnKeyed, args(a("from", first), a("last", batch[len(batch)-1].id)), func(r *sql.Rows) error {
			var row seen
			err := r.Scan(&row.id, &row.key.QueueID, &row.key.Name)
			_, locked := keys.named[row.key]
			if locked && row.key.Name != "" || row.key.Name == "" && mine[row.id] {
				rows = append(rows, row)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	for _, r := range rows {
		list = append(list, r.id)
	}
	if len(list) == 0 {
		return nil, nil
	}
	taken := make(map[int64]arrival, len(list))
	err := c.each(ctx, qOwnTake, args(c.ids(list)), func(r *sql.Rows) error {
		row, err := scanArrival(r)
		taken[row.id] = row
		return err
	})
	if err != nil {
		return nil, err
	}
	var (
		out     []arrival
		stopped = make(map[core.Key]bool)
	)
	for _, r := range rows {
		row, ok := taken[r.id]
		switch {
		case !ok && r.key.Name != "":
			stopped[r.key] = true
		case ok && !stopped[r.key]:
			out = append(out, row)
		}
	}
	return out, nil
}

func scanArrival(r *sql.Rows) (arrival, error) {
	var (
		m                 arrival
		delay             sql.NullInt64
		available, expire sql.NullTime
	)
	err := r.Scan(&m.id, &m.QueueID, &m.created, &delay, &available, &expire, &m.Priority, &m.MaxAttempts, &m.IdempotencyKey,
		&m.OrderingKey, &m.WireBytes, &m.ContentType, &m.encoded.Attributes, &m.encoded.Metadata, &m.Payload)
	if err != nil {
		return m, err
	}
	m.created, m.AvailableTime, m.ExpireTime = m.created.UTC(), utc(available), utc(expire)
	if delay.Valid {
		// The delay runs from the client's enqueue statement.
		m.AvailableTime = m.created.Add(microseconds(delay.Int64))
	}
	m.unreadable = m.encoded.DecodeIncoming(&m.NewMessage)
	return m, nil
}

// ingestRows turns locked incoming rows into messages and deletes the rows.
func (c *session) placeRows(ctx context.Context, rows []arrival, keys lockedKeys, res *storage.IngestResult) error {
	b := &batch{c: c, tries: len(keys.named) > 0}
	var gone []int64
	for _, r := range rows {
		if r.unreadable != nil {
			n, err := c.refuse(ctx, r.id, r.QueueID, r.unreadable.Error())
			if err != nil {
				return err
			}
			res.Refused += n
			continue
		}
		gone = append(gone, r.id)
		b.messages = append(b.messages, r.NewMessage)
		b.encoded = append(b.encoded, r.encoded)
		b.created = append(b.created, r.created)
	}
	if len(gone) == 0 {
		return nil
	}
	if err := b.decide(ctx); err != nil {
		return err
	}
	// The producer has already committed and cannot receive an error. A row that reuses a key is
	// therefore inserted in order and dead-lettered at once (E3).
	var reused []int
	for i, item := range b.Items {
		if item.Status == storage.EnqueueKeyReused {
			reused = append(reused, i)
		}
	}
	b.New = append(b.New, reused...)
	slices.Sort(b.New)
	res.Reused = len(reused)
	res.Inserted = len(b.New) - len(reused)
	res.Duplicates = len(b.messages) - len(b.New)
	if err := b.put(ctx, keys.named); err != nil {
		return err
	}
	res.Now = b.now
	var what []burial
	for _, i := range b.New {
		if slices.Contains(reused, i) {
			what = append(what, burial{ref: b.Items[i].Ref, state: storage.StateDead, reason: storage.DeadReasonKeyReused})
			continue
		}
		res.Ready = core.AddReady(res.Ready, b.Items[i].ReadyTime, b.Items[i].Ref.QueueID)
	}
	if err := c.buryReused(ctx, b.now, what); err != nil {
		return err
	}
	return c.exactly(ctx, qOwnIncomingDelete, len(gone), c.ids(gone))
}

// deadLetterReused dead-letters messages that reused an idempotency key. A head blocks its ordering
// key like any other dead head (O7).
func (c *session) buryReused(ctx context.Context, now time.Time, what []burial) error {
	if len(what) == 0 {
		return nil
	}
	ids := make([]int64, len(what))
	for i, b := range what {
		ids[i] = idOf(b.ref.Position)
	}
	if err := c.exactly(ctx, qOwnReused, len(ids), c.ids(ids)); err != nil {
		return err
	}
	var heads []died
	err := c.each(ctx, qOwnReusedHeads, args(c.ids(ids)), func(rows *sql.Rows) error {
		var (
			id int64
			d  died
		)
		err := rows.Scan(&id, &d.keyID)
		d.ref = what[slices.Index(ids, id)].ref
		heads = append(heads, d)
		return err
	})
	if err != nil {
		return err
	}
	if err := c.bury(ctx, now, what); err != nil {
		return err
	}
	return c.block(ctx, heads)
}
