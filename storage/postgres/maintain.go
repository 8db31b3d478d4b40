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

// callCleanup returns the step that deletes old claim_call rows, which record the result of a Claim
// request in case it is retried. Each batch starts where the previous one ended, so that it does
// not rescan deleted rows.
func (s *Store) callCleanup() core.Step {
	from := time.Unix(0, 0)
	return core.Step{Name: "claim_call", Batch: func(ctx context.Context) (more bool, err error) {
		err = s.write(ctx, "maintain", step{sql: s.sql["maintain_calls"], args: []any{int64(maintainCallRows), from}, scan: scanOne(func(r pgx.Rows) error {
			return r.Scan(&more, &from)
		})})
		return more, err
	}}
}

// usageCleanup returns the step that deletes obsolete rows from claim_usage, the table that enforces
// queue limits.
func (s *Store) usageCleanup() core.Step {
	return core.Step{Name: "claim_usage", Batch: func(ctx context.Context) (more bool, err error) {
		err = s.write(ctx, "maintain", step{sql: s.sql["maintain_usage"], args: []any{int64(maintainUsageRows)}, scan: func(rows pgx.Rows) error {
			rows.Close()
			more = rows.CommandTag().RowsAffected() == maintainUsageRows
			return rows.Err()
		}})
		return more, err
	}}
}
