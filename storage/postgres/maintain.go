package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

const (
	// partitionsAheadServe is how many hours ahead a replica creates partitions.
	partitionsAheadServe = 3
	maintainBatch        = 500
	maintainBatches      = 20
	maintainRateBatch    = 2000
	maintainRateBatches  = 200
)

// partitionedTables returns the tables that are partitioned by hour.
func partitionedTables() []string { return []string{"completed", "settlement"} }

// Maintain implements storage.Maintenance. It deletes obsolete rows from claim_call, claim_rate and
// claim_slot, and creates upcoming partitions. The first call also starts the vacuum loop.
func (s *Store) Maintain(ctx context.Context) error {
	s.startVacuum() //nolint:contextcheck // The loop runs until Close.
	for _, m := range []struct {
		sql            string
		rows, attempts int
	}{
		{s.sql.maintainCalls, maintainBatch, maintainBatches},
		// Every claim on a queue with an in-flight or rate limit adds a claim_rate row, so allow
		// more batches for that table.
		{s.sql.maintainRates, maintainRateBatch, maintainRateBatches},
		{s.sql.maintainSlots, maintainRateBatch, maintainBatches},
	} {
		for range m.attempts {
			var gone int64
			err := s.write(ctx, "maintain", step{sql: m.sql, args: []any{int64(m.rows)}, scan: func(rows pgx.Rows) error {
				rows.Close()
				gone = rows.CommandTag().RowsAffected()
				return rows.Err()
			}})
			if err != nil {
				return err
			}
			if gone < int64(m.rows) {
				break
			}
		}
	}
	conn, err := s.acquire(ctx)
	if err != nil {
		return classify("maintain", err, false)
	}
	defer conn.Release()
	err = createPartitions(ctx, conn.Conn(), s.schema, s.sql.partitions, partitionsAheadServe, s.log, func() {
		s.denied.Do(func() { warnDenied(ctx, s.log) })
	})
	return classify("maintain: partitions", err, true)
}

func warnDenied(ctx context.Context, log *slog.Logger) {
	log.WarnContext(ctx, "the role cannot create partitions, so rows will go to the default partition, which is slower to clean up; "+
		"run 'queuebox-server migrate' daily as the table owner; see docs/reference/postgres.md")
}

// createPartitions creates the missing partitions for the next hours. If the role lacks the
// privilege, it runs the denied callback and returns nil, and rows go to the default partition.
func createPartitions(ctx context.Context, conn *pgx.Conn, schema sqlfile.Schema, list string, ahead int32, log *slog.Logger, denied func()) error {
	for _, table := range partitionedTables() {
		rows, err := conn.Query(ctx, list, ahead, table)
		if err != nil {
			return err
		}
		type partition struct {
			from, to time.Time
			name     string
		}
		missing, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (p partition, err error) {
			return p, r.Scan(&p.from, &p.to, &p.name)
		})
		if err != nil {
			return err
		}
		for _, p := range missing {
			err := createPartition(ctx, conn, schema, table, p.name, p.from, p.to)
			switch code(err) {
			case codeInsufficientPrivilege:
				denied()
				return nil
			case codeLockNotAvailable, codeDuplicateTable, codeUniqueViolation, codeCheckViolation, codeDeadlockDetected:
				// The table is busy, another replica created the partition, or the default
				// partition already has rows for that hour.
				log.DebugContext(ctx, "partition not created", "partition", p.name, "code", code(err))
				continue
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// createPartition creates a table and attaches it in one transaction. Attaching blocks only the
// default partition, whereas CREATE TABLE ... PARTITION OF would block all writers.
func createPartition(ctx context.Context, conn *pgx.Conn, schema sqlfile.Schema, table, name string, from, to time.Time) error {
	full := pgx.Identifier{string(schema), name}.Sanitize()
	parent := pgx.Identifier{string(schema), table}.Sanitize()
	const stamp = "2006-01-02 15:04:05+00"
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	for _, sql := range []string{
		"SET LOCAL lock_timeout = '100ms'",
		// Serialize replicas to avoid catalog conflicts.
		schema.Rewrite("SELECT pg_advisory_xact_lock(7420742074207422)"),
		fmt.Sprintf("CREATE TABLE %s (LIKE %s INCLUDING ALL)", full, parent),
		fmt.Sprintf("ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM ('%s') TO ('%s')",
			parent, full, from.UTC().Format(stamp), to.UTC().Format(stamp)),
	} {
		if _, err := tx.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return tx.Commit(ctx)
}
