package postgres

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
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

	queueID int32
	ordered bool
	key     string
	hash    []byte
}

// ingestKeyed ingests rows that have ordering or idempotency keys.
func (s *Store) placeKeyed(ctx context.Context, batch []incoming, out *storage.IngestResult) error {
	for range keyTries {
		if again, err := s.placeKeyedOnce(ctx, batch, out); err != nil || !again {
			return err
		}
	}
	return fmt.Errorf("postgres: ingest: %w: an idempotency key was deleted concurrently", storage.ErrUnavailable)
}

// ingestKeyedOnce runs one transaction. It locks the ordering keys and then the rows (D12),
// allocates positions, locks the idempotency keys and inserts the messages. It rolls back and
// returns true if an idempotency key was deleted concurrently.
func (s *Store) placeKeyedOnce(ctx context.Context, batch []incoming, out *storage.IngestResult) (again bool, err error) {
	var keys []namedKey
	for _, r := range batch {
		if r.orderingKey != "" {
			keys = append(keys, namedKey{queueID: r.queueID, name: r.orderingKey})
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
		positions, held, err := s.drawKeyed(send, rows)
		if err != nil {
			return false, err
		}
		var (
			verdicts []int16
			take     keyTake
		)
		if verdicts, take, again = decideKeyed(rows, positions, held, &res); again {
			return false, nil
		}
		steps := atMost(ownKeyWait) // reserveIncoming lowered the timeout
		if len(take.ids) > 0 {
			steps = append(steps, step{sql: s.sql.enqueueKeysTake, args: []any{take.ids, take.keys, take.positions, take.hashes}})
		}
		xids, seqs := namesOf(rows, func(r taken) ownRow { return r.ownRow })
		steps = append(steps, step{sql: s.sql.own.insert, args: []any{xids, seqs, positions, verdicts}, scan: each(nil, func(r pgx.Rows) error {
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
	out.Inserted += res.Inserted
	out.Duplicates += res.Duplicates
	out.Reused += res.Reused
	if !res.Now.IsZero() {
		out.Now = res.Now.UTC()
	}
	for _, r := range res.Ready {
		out.Ready = earliest(out.Ready, r)
	}
	for _, id := range heads {
		out.Ready = earliest(out.Ready, storage.QueueReady{QueueID: id, ReadyTime: out.Now})
	}
	return false, nil
}

// lockIncoming locks the ordering keys and then the rows. It returns the rows sorted by transaction
// id and insertion order.
func (s *Store) takeIncoming(send func(...step) error, keys []namedKey, batch []incoming) ([]taken, error) {
	var (
		steps      []step
		rows       []taken
		xids, seqs = namesOf(batch, func(r incoming) ownRow { return r.ownRow })
	)
	if len(keys) > 0 {
		steps = s.takeNames(uniqueKeys(slices.Clone(keys)), ownKeyWait)
	}
	err := send(append(steps, step{sql: s.sql.own.take, args: []any{xids, seqs}, scan: each(nil, func(r pgx.Rows) error {
		var (
			row               taken
			ordering, idemKey *string
		)
		if err := r.Scan(&row.xid, &row.seq, &row.queueID, &ordering, &idemKey, &row.hash); err != nil {
			return err
		}
		row.ordered, row.key = ordering != nil, text(idemKey)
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

// reserveIncoming allocates positions for rows and locks their idempotency keys. It waits only
// briefly for a key, so that it does not block users of the locked ordering keys (E6).
func (s *Store) drawKeyed(send func(...step) error, rows []taken) ([]int64, map[queueKey]heldKey, error) {
	var (
		ids       = make([]int32, len(rows))
		keys      = make([]string, len(rows))
		hashes    = make([][]byte, len(rows))
		ordered   = make([]bool, len(rows))
		positions = make([]int64, len(rows))
		held      = make(map[queueKey]heldKey)
	)
	for i, r := range rows {
		ids[i], keys[i], hashes[i], ordered[i] = r.queueID, r.key, r.hash, r.ordered
	}
	err := send(append(
		atMost(briefly),
		step{sql: s.sql.enqueueKeys, args: []any{ids, keys, hashes, ordered}, scan: each(nil, func(r pgx.Rows) error {
			var ord, position, n int64
			if err := r.Scan(&ord, &position, &n); err != nil {
				return err
			}
			positions[ord-1] = position
			return nil
		})},
		step{sql: s.sql.enqueueKeysLock, args: []any{ids, keys}},
		step{sql: s.sql.enqueueKeysRead, args: []any{ids, keys}, scan: each(nil, func(r pgx.Rows) error {
			var k queueKey
			var h heldKey
			if err := r.Scan(&k.queueID, &k.key, &h.position, &h.hash, &h.state); err != nil {
				return err
			}
			held[k] = h
			return nil
		})},
	)...)
	return positions, held, err
}

// keyTakeovers lists expired idempotency keys to reassign, as statement arguments.
type keyTake struct {
	ids       []int32
	keys      []string
	positions []int64
	hashes    [][]byte
}

// decideKeyed returns the disposition of each row and counts them in res.
func decideKeyed(rows []taken, positions []int64, held map[queueKey]heldKey, res *storage.IngestResult) (verdicts []int16, take keyTake, again bool) {
	verdicts = make([]int16, len(rows))
	mine := make(map[queueKey][]byte) // content hash of the row that owns each key
	for i, r := range rows {
		k := queueKey{queueID: r.queueID, key: r.key}
		same := func(hash []byte) {
			verdicts[i] = verdictReused
			if bytes.Equal(hash, r.hash) {
				verdicts[i] = verdictDuplicate
			}
		}
		verdicts[i] = verdictPlace
		if r.key != "" {
			h, ok := held[k]
			first, before := mine[k]
			switch {
			case before:
				same(first)
			case !ok:
				return nil, keyTake{}, true
			case h.position == positions[i]:
				mine[k] = r.hash
			case h.state == nil:
				mine[k] = r.hash
				take.ids, take.keys = append(take.ids, r.queueID), append(take.keys, r.key)
				take.positions, take.hashes = append(take.positions, positions[i]), append(take.hashes, r.hash)
			default:
				same(h.hash)
			}
		}
		switch verdicts[i] {
		case verdictPlace:
			res.Inserted++
		case verdictDuplicate:
			res.Duplicates++
		default:
			res.Reused++
		}
	}
	return verdicts, take, false
}
