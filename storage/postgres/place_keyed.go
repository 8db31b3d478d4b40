package postgres

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Dispositions of an incoming row, determined by its idempotency key.
const (
	verdictPlace     int16 = 1
	verdictDuplicate int16 = 2
	verdictReused    int16 = 3
)

// lockedRow is an incoming row that this transaction has locked.
type taken struct {
	ownRow

	message storage.NewMessage // only the queue, the keys and the hash are set
}

// ingestKeyed ingests rows that have ordering or idempotency keys.
func (s *Store) placeKeyed(ctx context.Context, batch []incoming, out *storage.IngestResult) error {
	return retryKeyed(ctx, "ingest", false, 0, func(storage.LockWait) (bool, error) { return s.placeKeyedOnce(ctx, batch, out) })
}

// ingestKeyedOnce runs one transaction. It locks the ordering keys and then the rows (D12),
// allocates positions, locks the idempotency keys and inserts the messages. It rolls back and
// returns true if an idempotency key was deleted concurrently.
func (s *Store) placeKeyedOnce(ctx context.Context, batch []incoming, out *storage.IngestResult) (again bool, err error) {
	var keys []core.Key
	for _, r := range batch {
		if r.orderingKey != "" {
			keys = append(keys, core.Key{QueueID: r.queueID, Name: r.orderingKey})
		}
	}
	var (
		res   storage.IngestResult
		heads []int32
	)
	err = s.converse(ctx, "ingest", func(send func(...step) error) (bool, error) {
		res, heads, again = storage.IngestResult{}, nil, false
		rows, err := s.takeIncoming(send, keys, batch)
		if err != nil || len(rows) == 0 {
			return false, err
		}
		// Wait only briefly for a locked idempotency key, so that it delays neither the other rows
		// nor transactions that need these ordering keys (E6). The next Ingest tries again.
		messages := core.Map(rows, func(r taken) storage.NewMessage { return r.message })
		locked := s.takeKeys(messages, 0, false)
		if err := send(append(atMost(briefly), locked.steps...)...); err != nil {
			return false, err
		}
		plan := planKeyed(messages, locked)
		if again = plan.again; again {
			return false, nil
		}
		steps := append(atMost(ownKeyWait), s.reassignKeys(&plan)...)
		xids, seqs := namesOf(rows, func(r taken) ownRow { return r.ownRow })
		steps = append(steps, step{sql: s.sql.own.insert, args: []any{xids, seqs, locked.positions, decideKeyed(&plan, &res)}, scan: each(nil, func(r pgx.Rows) error {
			var (
				gone    int64
				queueID *int32
				at      *time.Time
			)
			if err := r.Scan(&res.Now, &gone, &queueID, &at); err != nil {
				return err
			}
			if queueID != nil {
				res.Ready = append(res.Ready, storage.QueueReady{QueueID: *queueID, ReadyTime: at.UTC()})
			}
			return nil
		})})
		if len(keys) > 0 {
			steps = append(steps, s.promoteStep(&heads))
		}
		return true, send(steps...)
	})
	if err != nil || again {
		return again, err
	}
	res.Now = res.Now.UTC()
	core.AddIngested(out, res)
	out.Ready = core.AddReady(out.Ready, out.Now, heads...)
	return false, nil
}

// lockIncoming locks the ordering keys and then the rows. It returns the rows sorted by transaction
// id and insertion order.
func (s *Store) takeIncoming(send func(...step) error, keys []core.Key, batch []incoming) ([]taken, error) {
	var (
		steps      []step
		rows       []taken
		xids, seqs = namesOf(batch, func(r incoming) ownRow { return r.ownRow })
	)
	if len(keys) > 0 {
		steps = s.takeNames(core.SortKeys(slices.Clone(keys)), ownKeyWait)
	}
	err := send(append(steps, step{sql: s.sql.own.take, args: []any{xids, seqs}, scan: each(nil, func(r pgx.Rows) error {
		var (
			row               taken
			ordering, idemKey *string
			hash              []byte
		)
		if err := r.Scan(&row.xid, &row.seq, &row.message.QueueID, &ordering, &idemKey, &hash); err != nil {
			return err
		}
		row.message.OrderingKey, row.message.IdempotencyKey = orZero(ordering), orZero(idemKey)
		copy(row.message.ContentHash[:], hash)
		rows = append(rows, row)
		return nil
	})})...)
	number := func(r taken) uint64 {
		n, _ := strconv.ParseUint(r.xid, 10, 64) // an xid8 is always a decimal number
		return n
	}
	slices.SortFunc(rows, func(a, b taken) int {
		return cmp.Or(cmp.Compare(number(a), number(b)), cmp.Compare(a.seq, b.seq))
	})
	return rows, err
}

// decideKeyed returns the disposition of each row and counts them in res.
func decideKeyed(plan *keyedPlan, res *storage.IngestResult) []int16 {
	verdicts := slices.Repeat([]int16{verdictDuplicate}, len(plan.Items))
	for _, i := range plan.New {
		verdicts[i] = verdictPlace
	}
	for i, item := range plan.Items {
		if item.Status == storage.EnqueueKeyReused {
			verdicts[i] = verdictReused
			res.Reused++
		}
	}
	res.Inserted, res.Duplicates = len(plan.New), len(plan.Items)-len(plan.New)-res.Reused
	return verdicts
}
