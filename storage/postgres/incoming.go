package postgres

import (
	"cmp"
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ListIncoming implements storage.ClientTx. Each statement reads one snapshot, so it never returns
// a row without the earlier rows of its ordering key.
func (s *Store) ListIncoming(ctx context.Context, f storage.IncomingFilter) (rows []storage.Incoming, err error) {
	var (
		next string
		list step
	)
	limit := int64(max(f.Limit, 1))
	page := incomingPageArgs{Queue: f.Queue, After: f.After, IdempotencyKey: f.IdempotencyKey, Limit: limit}
	reset := func() { rows = nil }
	add := func(row *incomingRow) error { //nolint:unparam // a statement's reader has this signature
		if row.XID != "" {
			rows = append(rows, row.incoming())
		}
		return nil
	}

	switch {
	case len(f.Keys) > 0:
		list = s.sql.IncomingByKey.each(incomingByKeyArgs{
			Queues:       core.Map(f.Keys, func(k storage.OrderingKey) string { return k.Queue }),
			OrderingKeys: core.Map(f.Keys, func(k storage.OrderingKey) string { return k.Name }),
			Limit:        limit,
		}, reset, add)
	case f.Refused:
		list = s.sql.IncomingRefused.each(page, reset, add)
	case f.Queue != "":
		args := incomingWaitingArgs{incomingPageArgs: page, FromXID: s.incomingCursor.scanStart(s.generation.Load())}
		list = s.sql.IncomingWaiting.each(args, reset, add)
	default:
		list = s.sql.IngestScan.each(s.incomingScan(int(limit)), reset, func(row *ingestScanRow) error {
			next = row.NextXID
			return add(&row.incomingRow)
		})
	}

	if err := s.read(ctx, "list incoming", list); err != nil {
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
	var rows []refusedCountRow
	err := s.read(ctx, "count refused", s.sql.IncomingCountRefused.all(limitArgs{Limit: storage.MaxRefusedQueues}, &rows))
	counts := map[string]int64{}
	for _, row := range rows {
		counts[row.Queue] = row.Count
	}
	return counts, err
}

// ResolveRefused implements storage.ClientTx.
func (s *Store) ResolveRefused(ctx context.Context, p storage.RefusedParams) (storage.RefusedResult, error) {
	return core.ResolveRefused(ctx, ingestDriver{s}, p)
}

type incomingByKeyArgs struct {
	Queues, OrderingKeys []string
	Limit                int64
}

type incomingWaitingArgs struct {
	incomingPageArgs
	FromXID string
}

type ingestScanRow struct {
	NextXID     string // where the next scan starts
	incomingRow        // zero if there is none
}

type refusedCountRow struct {
	Queue string
	Count int64
}
