package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
)

// CorrectTimes implements storage.Maintenance.
func (s *Store) CorrectTimes(ctx context.Context, p storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	var row correctTimesRow
	args := correctTimesArgs{refArgs: newRefArgs(p.After), Limit: int64(max(p.Limit, 1))}
	err := s.write(ctx, "correct times", s.sql.CorrectTimes.one(args, &row))
	return storage.CorrectTimesResult{Found: row.Found, Next: storage.Ref{QueueID: row.QueueID, Position: row.Position}}, err
}

type correctTimesArgs struct {
	refArgs
	Limit int64
}

type correctTimesRow struct {
	Found             bool
	QueueID, Position int64
}
