package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// maintainCallRows limits the rows that one statement deletes from claim_call. maintainUsageRows
// does the same for claim_usage.
const maintainCallRows, maintainUsageRows = 500, 2000

// Maintain implements storage.Maintenance. It deletes obsolete rows from claim_call and
// claim_usage. The first call also starts the vacuum loop.
func (s *Store) Maintain(ctx context.Context) error {
	s.startVacuum() //nolint:contextcheck // The loop runs until Close.
	return core.RunSteps(ctx, s.callCleanup(), s.usageCleanup())
}

type maintainCallsArgs struct {
	Limit int64
	From  time.Time
}

type maintainCallsRow struct {
	More     bool
	LastTime time.Time
}

// callCleanup returns the step that deletes old claim_call rows, which record the result of a Claim
// request in case it is retried. Each batch starts where the previous one ended, so that it does
// not rescan deleted rows.
func (s *Store) callCleanup() core.Step {
	last := maintainCallsRow{LastTime: time.Unix(0, 0)}
	return core.Step{Name: "claim_call", Batch: func(ctx context.Context) (bool, error) {
		args := maintainCallsArgs{Limit: maintainCallRows, From: last.LastTime}
		if err := s.write(ctx, "maintain", s.sql.MaintainCalls.one(args, &last)); err != nil {
			return false, err
		}
		return last.More, nil
	}}
}

// usageCleanup returns the step that deletes obsolete rows from claim_usage, the table that enforces
// queue limits.
func (s *Store) usageCleanup() core.Step {
	return core.Step{Name: "claim_usage", Batch: func(ctx context.Context) (more bool, err error) {
		remove := s.sql.MaintainUsage.exec(limitArgs{Limit: maintainUsageRows})
		remove.scan = func(rows pgx.Rows) error {
			rows.Close()
			more = rows.CommandTag().RowsAffected() == maintainUsageRows
			return rows.Err()
		}
		err = s.write(ctx, "maintain", remove)
		return more, err
	}}
}
