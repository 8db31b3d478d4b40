package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// retainRows and retainBytes limit the rows and payload bytes that one statement deletes.
const retainRows, retainBytes = 1000, 16 << 20

// Retain implements storage.Maintenance. Replicas share the work by skipping each other's locked
// rows.
func (s *Store) Retain(ctx context.Context, p storage.RetainParams) (storage.RetainResult, error) {
	return s.retention.Retain(ctx, p)
}

type retainSearchArgs struct{ Kind string }

type retainSearchRow struct {
	QueueID    int64
	FinishTime time.Time
}

// searchExpired implements core.Retention.Search.
func (s *Store) searchExpired(ctx context.Context, k core.RowKind) (map[int64]time.Time, error) {
	found := map[int64]time.Time{}
	search := s.sql.RetainSearch.each(retainSearchArgs{Kind: k.String()}, nil, func(row *retainSearchRow) error {
		found[row.QueueID] = row.FinishTime
		return nil
	})
	err := s.read(ctx, "retain: search", search)
	return found, err
}

type retainArgs struct {
	QueueID int64
	From    time.Time
	Limit   int64
}

type retainMessagesArgs struct {
	retainArgs
	MaxBytes int64
}

type retainRow struct {
	Deleted  int
	More     bool
	LastTime time.Time
}

// deleteExpired implements core.Retention.Delete.
func (s *Store) deleteExpired(ctx context.Context, k core.RowKind, queueID int64, from time.Time, limit int) (core.DeletedBatch, error) {
	args := retainMessagesArgs{
		retainArgs: retainArgs{QueueID: queueID, From: from, Limit: int64(min(limit, retainRows))},
		MaxBytes:   retainBytes,
	}

	var (
		row    retainRow
		remove step
	)
	switch k {
	case core.CompletedRows:
		remove = s.sql.RetainCompleted.one(args, &row)
	case core.DeadRows:
		remove = s.sql.RetainDead.one(args, &row)
	case core.CancelledRows:
		remove = s.sql.RetainCancelled.one(args, &row)
	default:
		remove = s.sql.RetainHistory.one(args.retainArgs, &row)
	}

	_, err := s.change(ctx, "retain", func(t *transaction) []step {
		return append([]step{remove}, t.finishIf(k == core.DeadRows)...)
	})
	return core.DeletedBatch{Rows: row.Deleted, More: row.More, Last: row.LastTime}, err
}
