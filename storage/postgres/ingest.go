package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Ingest implements storage.ClientTx.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	return core.Ingest(ctx, ingestDriver{s}, p)
}

// ResolveRefused implements storage.ClientTx.
func (s *Store) ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error) {
	return core.ResolveRefused(ctx, ingestDriver{s}, p)
}

// ListIncoming implements storage.ClientTx. Each statement reads one snapshot, so it never returns
// a row without the earlier rows of its ordering key.
func (s *Store) ListIncoming(ctx context.Context, f storage.IncomingFilter) (rows []storage.Incoming, err error) {
	var (
		next  string
		limit = int64(max(f.Limit, 1))
		n     int // the number of columns that precede incoming_columns
		list  step
	)
	switch {
	case len(f.Keys) > 0:
		queues := core.Map(f.Keys, func(k storage.OrderingKey) string { return k.Queue })
		names := core.Map(f.Keys, func(k storage.OrderingKey) string { return k.Name })
		list = step{sql: s.sql["incoming_by_key"], args: []any{queues, names, limit}}
	case f.Refused:
		list = step{sql: s.sql["incoming_refused"], args: []any{f.Queue, f.After, f.IdempotencyKey, limit}}
	case f.Queue != "":
		list = step{sql: s.sql["incoming_waiting"], args: []any{f.Queue, f.After, f.IdempotencyKey, limit, s.incomingCursor.scanStart(s.generation.Load())}}
	default:
		list, n = step{sql: s.sql["ingest_scan"], args: []any{s.incomingCursor.scanStart(s.generation.Load()), limit}}, 1
	}
	list.scan = scanEach(func() { rows = nil }, func(r pgx.Rows) error {
		row := rawRow(r)
		if n > 0 {
			next = row.text(0)
		}
		if !row.null(n) {
			rows = append(rows, storage.Incoming{
				Row: row.text(n), Seq: row.int(n + 1), Queue: row.text(n + 2), QueueID: row.int(n + 3), IdempotencyKey: row.text(n + 4),
				OrderingKey: row.text(n + 5), PayloadBytes: row.int(n + 6), CreateTime: row.time(n + 7).UTC(), Refusal: row.text(n + 8),
			})
		}
		return row.err
	})
	if err = s.read(ctx, "list incoming", list); err != nil {
		s.incomingCursor.reset()
		return nil, err
	}
	if next != "" {
		s.incomingCursor.set(next)
	}
	slices.SortFunc(rows, func(a, b storage.Incoming) int { return cmp.Compare(a.Seq, b.Seq) })
	return rows, nil
}

// CountRefused implements storage.ClientTx.
func (s *Store) CountRefused(ctx context.Context) (map[string]int64, error) {
	counts := map[string]int64{}
	return counts, s.read(ctx, "count refused", step{
		sql: s.sql["incoming_count_refused"], args: []any{int64(storage.MaxRefusedQueues)},
		scan: scanEach(func() { clear(counts) }, func(r pgx.Rows) error {
			row := rawRow(r)
			counts[row.text(0)] = row.int(1)
			return row.err
		}),
	})
}

// ingestDriver implements core.IngestDriver. The Row field of its rows is their transaction id.
type ingestDriver struct{ *Store }

// incomingIDs returns the first two arguments of the statements that take a list of rows.
func incomingIDs(rows []storage.Incoming, rest ...any) []any {
	xids, seqs := splitRowIDs(rows, func(r storage.Incoming) rowID {
		xid, _ := r.Row.(string)
		return rowID{xid, r.Seq}
	})
	return append([]any{xids, seqs}, rest...)
}

func scanCount(n *int) func(pgx.Rows) error {
	return scanOne(func(r pgx.Rows) error { return r.Scan(n) })
}

func (s ingestDriver) RefuseIncoming(ctx context.Context, rows []storage.Incoming, reason string) (n int, err error) {
	var steps []step
	missing := rows[0].QueueID == 0
	if missing {
		steps = append(steps, step{sql: s.sql["queue_lock"]})
	}
	steps = append(steps, step{sql: s.sql["incoming_refuse"], args: incomingIDs(rows, reason, missing), scan: scanCount(&n)})
	if err := s.write(ctx, "ingest: refuse", steps...); err != nil {
		return 0, err
	}
	return n, nil
}

func (s ingestDriver) ResolveIncoming(ctx context.Context, rows []storage.Incoming, discard bool) (n int, err error) {
	sql := s.sql["incoming_retry"]
	if discard {
		sql = s.sql["incoming_discard"]
	}
	if err := s.write(ctx, "resolve incoming", step{sql: sql, args: incomingIDs(rows), scan: scanCount(&n)}); err != nil {
		return 0, err
	}
	return n, nil
}

func (s ingestDriver) MoveIncoming(ctx context.Context, rows []storage.Incoming) (res storage.IngestResult, err error) {
	err = mapMissingQueue("ingest", retryKeyed(ctx, "ingest", false, 0, func(storage.LockWait) (again bool, err error) {
		res, again, err = s.moveOnce(ctx, rows)
		return again, err
	}))
	if c := code(err); errors.Is(err, storage.ErrRefused) && c != "" && (c[:2] == classData || c[:2] == classIntegrity) {
		err = &core.InvalidRowError{Reason: "the database rejected the message with SQLSTATE " + c + "; see the database's log"}
	}
	return res, err
}

// moveOnce runs one transaction of MoveIncoming. It locks the ordering keys and then the incoming
// rows (D12), allocates message positions, locks the idempotency keys and inserts the messages. It
// rolls back and sets again if an idempotency key was deleted concurrently.
func (s *Store) moveOnce(ctx context.Context, batch []storage.Incoming) (res storage.IngestResult, again bool, err error) {
	var heads []int64
	err = s.withTx(ctx, "ingest", func(send func(...step) error) (bool, error) {
		res, heads, again = storage.IngestResult{}, nil, false
		rows, messages, err := s.lockIncoming(send, batch)
		if err != nil || len(rows) == 0 {
			return false, err
		}
		// Wait only briefly for a locked idempotency key. A long wait would delay the rest of the
		// batch and any transaction that needs the ordering keys locked above (E6).
		locked := s.reserve(messages, 0, false)
		if err := send(append(setLockTimeout(briefLockTimeout), locked.steps...)...); err != nil {
			return false, err
		}
		plan := planKeyed(messages, locked, time.Time{}) // the time is unused; each row has its own create time
		if again = plan.again; again {
			return false, nil
		}
		queues := core.Map(rows, func(r storage.Incoming) int64 { return r.QueueID })
		steps := append(setLockTimeout(clientKeyTimeout), s.reassignKeys(&plan)...)
		steps = append(steps, s.blockQueueDeletion(queues), step{
			sql: s.sql["ingest"], args: incomingIDs(rows, locked.positions, dispositions(&plan, messages, &res), queues),
			scan: scanEach(nil, func(r pgx.Rows) error {
				row := rawRow(r)
				if res.Now = row.time(0).UTC(); !row.null(2) {
					res.Ready = append(res.Ready, storage.QueueReady{QueueID: row.int(2), ReadyTime: row.time(3).UTC()})
				}
				return row.err
			}),
		})
		if rows[0].OrderingKey != "" {
			inserted := core.Map(plan.New, func(i int) storage.NewMessage { return messages[i] })
			positions := core.Map(plan.New, func(i int) int64 { return locked.positions[i] })
			replace := s.replaceSteps(inserted, positions, func(ref storage.Ref, ready time.Time) {
				res.Ready = core.AddReady(res.Ready, ready, ref.QueueID)
			})
			steps = slices.Concat(steps, replace, []step{s.promoteStep(&heads)}, s.admitIf(orderingKeys(messages).hasGroup(), &heads))
		}
		return true, send(steps...)
	})
	res.Ready = core.AddReady(res.Ready, res.Now, heads...)
	return res, again, err
}

// lockIncoming locks the ordering keys of a batch and then its rows. It returns the rows that are
// still waiting, and for each a message that holds only its queue, keys, flow and content hash.
func (s *Store) lockIncoming(send func(...step) error, batch []storage.Incoming) (rows []storage.Incoming, messages []storage.NewMessage, err error) {
	all := core.Map(batch, func(r storage.Incoming) storage.NewMessage {
		return storage.NewMessage{QueueID: r.QueueID, OrderingKey: r.OrderingKey, IdempotencyKey: r.IdempotencyKey}
	})
	lock := step{sql: s.sql["ingest_lock"], args: incomingIDs(batch), scan: scanEach(nil, func(r pgx.Rows) error {
		row := rawRow(r)
		if i := row.int(0) - 1; row.err == nil {
			copy(all[i].ContentHash[:], row.bytes(1))
			all[i].SetKey(batch[i].OrderingKey, storage.DecodeFlow(row.text(2)))
			rows, messages = append(rows, batch[i]), append(messages, all[i])
		}
		return row.err
	})}
	err = send(append(s.beginKeyed(orderingKeys(all), clientKeyTimeout), lock)...)
	return rows, messages, err
}

// A disposition tells the statement "ingest" what to do with a row.
const (
	dispositionInsert    int16 = 1
	dispositionDuplicate int16 = 2
	dispositionReused    int16 = 3
)

// dispositions returns whether each incoming row is to be inserted, dropped as a duplicate or
// dead-lettered for reusing an idempotency key. It stores the totals in res.
func dispositions(plan *keyedPlan, messages []storage.NewMessage, res *storage.IngestResult) []int16 {
	out := slices.Repeat([]int16{dispositionDuplicate}, len(plan.Items))
	for _, i := range plan.New {
		out[i] = dispositionInsert
		res.InsertedQueues = append(res.InsertedQueues, messages[i].QueueID)
	}
	for i, item := range plan.Items {
		if item.Status == storage.EnqueueKeyReused {
			out[i] = dispositionReused
			res.Reused++
			res.ReusedQueues = append(res.ReusedQueues, messages[i].QueueID)
		}
	}
	res.Inserted, res.Duplicates = len(plan.New), len(plan.Items)-len(plan.New)-res.Reused
	return out
}
