package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qIngestScan           statement = "ingest_scan"
	qIngestScanQueues     statement = "ingest_scan_queues"
	qIngestScanKeys       statement = "ingest_scan_keys"
	qIngestScanWithoutKey statement = "ingest_scan_without_key"
	qIncomingByKey        statement = "incoming_by_key"
	qIncomingKeyProbe     statement = "incoming_key_probe"
	qIncomingByQueue      statement = "incoming_by_queue"
	qIncomingCountRefused statement = "incoming_count_refused"
	qIncomingRefuse       statement = "incoming_refuse"
	qIncomingRetry        statement = "incoming_retry"
	qIncomingLock         statement = "incoming_lock"
	qIncomingMembers      statement = "incoming_refused_members"
	qIncomingDelete       statement = "incoming_delete"
)

// ListIncoming implements storage.ClientTx.
func (s *Store) ListIncoming(ctx context.Context, f storage.IncomingFilter) (rows []storage.Incoming, err error) {
	const op = "list incoming"
	f.Limit = max(f.Limit, 1)
	switch {
	case len(f.Keys) > 0 && s.engine.ReadsSkipLocked:
		rows, err = s.listMovingRows(ctx, op, f)
	case len(f.Keys) > 0:
		err = s.read(ctx, op, func(c *session) (err error) {
			rows, err = c.listKeys(ctx, f)
			return err
		})
	case f.Queue != "":
		err = s.read(ctx, op, func(c *session) (err error) {
			rows, err = c.listQueue(ctx, f)
			return err
		})
	default:
		s.advanceCursor(ctx, "ingest", s.incomingCursor, qIngestFirst)
		from := s.incomingCursor.start()
		err = s.read(ctx, op, func(c *session) (err error) {
			rows, err = c.listIncoming(ctx, qIngestScan, arg("from", from), arg("limit", f.Limit))
			return err
		})
		s.incomingCursor.finish(from, err)
		if err == nil && len(rows) > 0 {
			s.incomingCursor.observe(rows[0].Seq, rows[len(rows)-1].Seq)
		}
	}
	return rows, err
}

func (s ingestDriver) ListByQueue(ctx context.Context, after string, limit int) (rows []storage.Incoming, err error) {
	err = s.read(ctx, "list incoming", func(c *session) (err error) {
		rows, err = c.listIncoming(ctx, qIngestScanQueues, arg("after", s.engine.Values.Name(after)), arg("limit", limit))
		return err
	})
	return rows, err
}

func (s ingestDriver) ListByKey(ctx context.Context, queue, after string, limit int) (rows []storage.Incoming, err error) {
	v := s.engine.Values
	err = s.read(ctx, "list incoming", func(c *session) (err error) {
		rows, err = c.listIncoming(ctx, qIngestScanKeys, arg("queue", v.Name(queue)), arg("after", v.Name(after)), arg("limit", limit))
		return err
	})
	return rows, err
}

func (s ingestDriver) ListWithoutKey(ctx context.Context, queue string, limit int) (rows []storage.Incoming, err error) {
	err = s.read(ctx, "list incoming", func(c *session) (err error) {
		rows, err = c.listIncoming(ctx, qIngestScanWithoutKey, arg("queue", s.engine.Values.Name(queue)), arg("limit", limit))
		return err
	})
	return rows, err
}

// listMovingRows lists the rows of f.Keys on an engine whose reads skip the rows that another
// replica is moving. That replica may still roll back, so a skipped row could be overtaken (O10).
// Most keys have no row at all, locked or not, which one read shows. Otherwise the keys' locks rule
// out such a replica.
func (s *Store) listMovingRows(ctx context.Context, op string, f storage.IncomingFilter) (rows []storage.Incoming, err error) {
	var found []int64
	err = s.read(ctx, op, func(c *session) (err error) {
		found, err = c.queryIDs(ctx, qIncomingKeyProbe, c.keyList(f.Keys))
		return err
	})
	if len(found) == 0 && !errors.Is(err, storage.ErrLocked) {
		return nil, err
	}

	err = s.withKeyTimeout(ctx, 100*time.Millisecond, func(policy lockPolicy) error {
		return s.write(ctx, op, func(c *session) (txAction, error) {
			locked, err := c.lockNames(ctx, core.Map(f.Keys, keyName), policy)
			if err != nil {
				return rollback, err
			}
			if len(locked.byName) < len(f.Keys) {
				return rollback, errKeyLocked
			}

			rows, err = c.listKeys(ctx, f)
			return rollback, err // discards the keys that lockNames created
		})
	})
	return rows, err
}

func (c *session) listKeys(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error) {
	return c.listIncoming(ctx, qIncomingByKey, c.keyList(f.Keys), arg("limit", f.Limit))
}

func (c *session) listQueue(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error) {
	v := c.store.engine.Values
	return c.listIncoming(ctx, qIncomingByQueue, refusedArg(f.Refused), arg("queue", v.Name(f.Queue)),
		arg("after", f.After), arg("name", v.Name(f.IdempotencyKey)), arg("limit", f.Limit))
}

func (c *session) listIncoming(ctx context.Context, q statement, params ...Arg) (rows []storage.Incoming, err error) {
	err = c.each(ctx, q, params, func(r Row) error {
		var (
			in                                storage.Incoming
			group, home, batch, flow, refusal sql.NullString
		)
		err := r.Scan(&in.Seq, &in.Queue, &in.QueueID, &in.IdempotencyKey, &in.OrderingKey, &group, &home, &batch, &in.Batch.QueueID,
			&flow, &in.PayloadBytes, &in.CreateTime, &refusal)

		in.GroupKey = group.String
		in.Batch.Queue = home.String
		in.Batch.Key = batch.String
		options := storage.DecodeFlow(flow.String)
		in.BatchInherited = options.BatchInherited
		in.Replaced = options.ReplacedBy != storage.Ref{}
		in.CreateTime = in.CreateTime.UTC()
		in.Refusal = refusal.String
		rows = append(rows, in)
		return err
	})
	return rows, err
}

func refusedArg(refused bool) Arg {
	var value uint8
	if refused {
		value = 1
	}
	return arg("refused", value)
}

func (c *session) incomingIDs(rows []storage.Incoming) Arg {
	return c.ids(core.Map(rows, func(r storage.Incoming) int64 { return r.Seq }))
}

// keyList encodes the :list argument of the fragment rows_of_keys.
func (c *session) keyList(keys []storage.OrderingKey) Arg {
	v := c.store.engine.Values
	return c.list(core.Map(keys, func(k storage.OrderingKey) []any { return []any{v.NameText(k.Queue), v.NameText(k.Name)} }))
}

// CountRefused implements storage.ClientTx.
func (s *Store) CountRefused(ctx context.Context) (map[string]int64, error) {
	counts := map[string]int64{}
	return counts, s.read(ctx, "count refused", func(c *session) error {
		clear(counts)
		return c.each(ctx, qIncomingCountRefused, args(arg("limit", storage.MaxRefusedQueues)), func(r Row) error {
			var (
				queue string
				n     int64
			)
			err := r.Scan(&queue, &n)
			counts[queue] = n
			return err
		})
	})
}

// ResolveRefused implements storage.ClientTx.
func (s *Store) ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error) {
	return core.ResolveRefused(ctx, ingestDriver{s}, p)
}

func (s ingestDriver) RefuseIncoming(ctx context.Context, rows []storage.Incoming, reason string) (int, error) {
	return s.changeIncoming(ctx, "ingest: refuse", func(c *session) (int64, error) {
		first := rows[0]
		homeMissing := first.Batch.Key != "" && first.Batch.QueueID == 0
		if first.QueueID == 0 || homeMissing {
			missing := first.Queue
			if first.QueueID != 0 {
				missing = first.Batch.Queue
			}
			if err := c.one(ctx, qQueueCreateLock, nil, new(int32)); err != nil {
				return 0, err
			}
			if _, err := c.queueByName(ctx, missing); !errors.Is(err, storage.ErrQueueNotFound) {
				return 0, err
			}
		}

		return c.exec(ctx, qIncomingRefuse, c.incomingIDs(rows), arg("reason", s.engine.Values.Text(reason)))
	})
}

func (s ingestDriver) ResolveIncoming(ctx context.Context, rows []storage.Incoming, discard bool) (int, error) {
	defer s.incomingCursor.rescan()
	return s.changeIncoming(ctx, "resolve incoming", func(c *session) (int64, error) {
		if discard {
			return c.discardIncoming(ctx, rows)
		}

		// A transaction that adds a newer version must find the row either refused or waiting (DB1).
		keys := slices.DeleteFunc(orderingKeys(rows), func(k storage.OrderingKey) bool { return k.QueueID == 0 })
		if _, err := c.lockNames(ctx, core.Map(keys, keyName), waitLocked); err != nil {
			return 0, err
		}
		return c.exec(ctx, qIncomingRetry, c.incomingIDs(rows))
	})
}

// discardIncoming deletes rows that are still as they were listed, and reports them to their
// batches.
func (c *session) discardIncoming(ctx context.Context, rows []storage.Incoming) (int64, error) {
	refused := refusedArg(rows[0].Refusal != "")
	ids, err := c.queryIDs(ctx, qIncomingLock, c.incomingIDs(rows), refused)
	if err != nil {
		return 0, err
	}
	if len(ids) == 0 {
		return 0, nil
	}

	slices.Sort(ids)
	for _, r := range rows {
		if _, locked := slices.BinarySearch(ids, r.Seq); locked && r.Batch.QueueID != 0 {
			c.batches.Discard(r.Batch, r.BatchInherited)
		}
	}

	c.removals = append(c.removals, expectStep(qIncomingDelete, len(ids), c.ids(ids), refused))
	return int64(len(ids)), nil
}

// changeIncoming runs change in a transaction and returns the number of rows that it changed.
func (s *Store) changeIncoming(ctx context.Context, op string, change func(*session) (int64, error)) (int, error) {
	var n int64
	_, err := s.change(ctx, op, TxShort, func(c *session) (_ txAction, err error) {
		n, err = change(c)
		return commit, err
	})
	if err != nil {
		return 0, err
	}
	return int(n), nil
}

// retryCreated makes the refused rows wait again that need a queue that this transaction has
// created: its own, and the members of its batches.
func (c *session) retryCreated(ctx context.Context, queue string) error {
	rows, err := c.listQueue(ctx, storage.IncomingFilter{Queue: queue, Refused: true, Limit: core.RetriedOnCreate})
	if err != nil {
		return err
	}

	ids, err := c.queryIDs(ctx, qIncomingMembers, arg("queue", c.store.engine.Values.Name(queue)), arg("limit", core.RetriedOnCreate))
	for _, r := range rows {
		ids = append(ids, r.Seq)
	}
	if err == nil && len(ids) > 0 {
		slices.Sort(ids)
		_, err = c.exec(ctx, qIncomingRetry, c.ids(slices.Compact(ids)))
	}
	return err
}
