package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Ingest implements storage.ClientTx.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	return core.Ingest(ctx, ingestDriver{s}, &s.ingestTurns, p)
}

type incomingPageArgs struct {
	Queue          string
	After          int64
	IdempotencyKey string
	Limit          int64
}

// incomingRow holds the columns of the fragment incoming_columns.
type incomingRow struct {
	XID                                         string
	Seq, QueueID, PayloadBytes                  int64
	Queue, IdempotencyKey, OrderingKey, Refusal string
	GroupKey, BatchQueue, BatchKey              string
	BatchQueueID                                int64
	BatchInherited, Replaced                    bool
	CreateTime                                  time.Time
}

func (r *incomingRow) incoming() storage.Incoming {
	return storage.Incoming{
		Row:            r.XID,
		Seq:            r.Seq,
		Queue:          r.Queue,
		QueueID:        r.QueueID,
		IdempotencyKey: r.IdempotencyKey,
		OrderingKey:    r.OrderingKey,
		GroupKey:       r.GroupKey,
		Batch:          storage.BatchRef{QueueID: r.BatchQueueID, Queue: r.BatchQueue, Key: r.BatchKey},
		BatchInherited: r.BatchInherited,
		Replaced:       r.Replaced,
		PayloadBytes:   r.PayloadBytes,
		CreateTime:     r.CreateTime,
		Refusal:        r.Refusal,
	}
}

// ingestDriver implements core.IngestDriver. The Row field of its rows is their transaction id.
type ingestDriver struct{ *Store }

func (s ingestDriver) ListByQueue(ctx context.Context, after string, limit int) ([]storage.Incoming, error) {
	args := queueScanArgs[string]{xidScanArgs: s.incomingScan(limit), After: after}
	return listRows(ctx, s.Store, &s.sql.IngestScanQueues, args)
}

type incomingKeysArgs struct {
	Queue, After string
	Limit        int64
}

func (s ingestDriver) ListByKey(ctx context.Context, queue, after string, limit int) ([]storage.Incoming, error) {
	return listRows(ctx, s.Store, &s.sql.IngestScanKeys, incomingKeysArgs{Queue: queue, After: after, Limit: int64(limit)})
}

type withoutKeyArgs struct {
	xidScanArgs
	Queue string
}

func (s ingestDriver) ListWithoutKey(ctx context.Context, queue string, limit int) ([]storage.Incoming, error) {
	args := withoutKeyArgs{xidScanArgs: s.incomingScan(limit), Queue: queue}
	return listRows(ctx, s.Store, &s.sql.IngestScanWithoutKey, args)
}

func (s *Store) incomingScan(limit int) xidScanArgs {
	return xidScanArgs{FromXID: s.incomingCursor.scanStart(s.generation.Load()), Limit: int64(limit)}
}

// listRows runs a statement that lists incoming rows, and returns them in Seq order.
func listRows[A any](ctx context.Context, s *Store, list *statement[A, incomingRow], args A) ([]storage.Incoming, error) {
	var rows []incomingRow
	if err := s.read(ctx, "list incoming", list.all(args, &rows)); err != nil {
		return nil, err
	}
	slices.SortFunc(rows, func(a, b incomingRow) int { return cmp.Compare(a.Seq, b.Seq) })
	return core.Map(rows, func(r incomingRow) storage.Incoming { return r.incoming() }), nil
}

// incomingIDs returns the arguments that identify rows.
func incomingIDs(rows []storage.Incoming) rowIDsArgs {
	ids := rowIDsArgs{XIDs: make([]string, len(rows)), Seqs: make([]int64, len(rows))}
	for i, r := range rows {
		ids.XIDs[i], _ = r.Row.(string)
		ids.Seqs[i] = r.Seq
	}
	return ids
}

type refuseArgs struct {
	rowIDsArgs
	Reason    string
	IfMissing bool
}

func (s ingestDriver) RefuseIncoming(ctx context.Context, rows []storage.Incoming, reason string) (n int, err error) {
	var steps []step
	missing := rows[0].QueueID == 0
	if missing {
		steps = append(steps, s.sql.QueueLock.exec(none{}))
	}

	args := refuseArgs{rowIDsArgs: incomingIDs(rows), Reason: reason, IfMissing: missing}
	steps = append(steps, s.sql.IncomingRefuse.one(args, &n))
	if err := s.write(ctx, "ingest: refuse", steps...); err != nil {
		return 0, err
	}
	return n, nil
}

func (s ingestDriver) ResolveIncoming(ctx context.Context, rows []storage.Incoming, discard bool) (n int, err error) {
	if discard {
		return s.discard(ctx, rows)
	}
	if err := s.write(ctx, "resolve incoming", s.sql.IncomingRetry.one(incomingIDs(rows), &n)); err != nil {
		return 0, err
	}
	return n, nil
}

// discard deletes rows, which their batches count as cancelled.
func (s ingestDriver) discard(ctx context.Context, rows []storage.Incoming) (int, error) {
	var deleted []int64
	members := map[int64]storage.Incoming{}
	for _, r := range rows {
		if r.Batch.Key != "" {
			members[r.Seq] = r
		}
	}

	_, err := s.change(ctx, "resolve incoming", func(t *transaction) []step {
		remove := s.sql.IncomingDiscard.all(incomingIDs(rows), &deleted).onScanned(func() {
			for _, seq := range deleted {
				t.batches.Discard(members[seq].Batch, members[seq].BatchInherited)
			}
		})
		return append([]step{remove}, t.finishIf(len(members) > 0)...)
	})
	if err != nil {
		return 0, err
	}
	return len(deleted), nil
}

// MoveIncoming waits once for locked ordering keys and groups, and then leaves their rows.
// Splitting the batch to find those keys would repeat the wait at every level.
func (s ingestDriver) MoveIncoming(ctx context.Context, rows []storage.Incoming) (out core.Moved, err error) {
	out.IngestResult, err = s.move(ctx, rows)
	if !errors.Is(err, storage.ErrLocked) {
		return out, err
	}

	var keys []core.Key
	for _, r := range rows {
		keys = append(keys, lockedBy(r)...)
	}
	find := s.sql.IngestLockedKeys.all(namedKeys(core.SortKeys(keys)).args(), &out.Locked)
	if err := s.write(ctx, "ingest: find locked keys", find); err != nil {
		return out, err
	}
	if len(out.Locked) == 0 {
		return out, err
	}

	var free []storage.Incoming
	for _, r := range rows {
		switch {
		case !slices.ContainsFunc(lockedBy(r), func(k core.Key) bool { return slices.Contains(out.Locked, k) }):
			free = append(free, r)
		case r.OrderingKey != "":
			// The key's later rows must wait too, even if they are in other groups.
			out.Locked = core.Union(out.Locked, core.Key{QueueID: r.QueueID, Name: r.OrderingKey})
		}
	}
	if len(free) == 0 {
		out.Left = true
		return out, nil
	}

	out.IngestResult, err = s.move(ctx, free)
	out.Left = true
	return out, err
}

// lockedBy returns the ordering key and the group that ingesting r may lock.
func lockedBy(r storage.Incoming) (keys []core.Key) {
	if r.OrderingKey != "" {
		keys = append(keys, core.Key{QueueID: r.QueueID, Name: r.OrderingKey})
	}
	if r.GroupKey != "" || r.OrderingKey == "" {
		keys = append(keys, groupKey(r.QueueID, r.GroupKey))
	}
	return keys
}

// messageOf returns a message that has only the queue and keys of r.
func messageOf(r storage.Incoming) storage.NewMessage {
	return storage.NewMessage{
		QueueID:        r.QueueID,
		OrderingKey:    r.OrderingKey,
		GroupKey:       r.GroupKey,
		Batch:          r.Batch,
		IdempotencyKey: r.IdempotencyKey,
	}
}

func (s ingestDriver) move(ctx context.Context, rows []storage.Incoming) (res storage.IngestResult, err error) {
	err = mapMissingQueue("ingest", retryWithKeys(ctx, "ingest", false, 0, func(storage.LockWait) (again bool, err error) {
		res, again, err = s.moveOnce(ctx, rows)
		return again, err
	}))

	c := code(err)
	invalidRow := errors.Is(err, storage.ErrRefused) && c != "" && (c[:2] == classData || c[:2] == classIntegrity)
	if invalidRow {
		err = &core.InvalidRowError{Reason: "the database rejected the message with SQLSTATE " + c + "; see the database's log"}
	}
	return res, err
}
