package postgres

import (
	"context"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// generation is a period in which the database was not restored, failed over or moved. When a new
// generation begins, the store checks its sequences and discards its scan cursors.
type generation struct {
	id string // from the generation statement of checks.sql
	// position is the last value read from the message position sequence. If a later read returns a
	// lower value, the database has lost writes and a new generation begins.
	position atomic.Int64
}

// generationKey is a key in a connection's CustomData. Its value is the *generation that the
// connection saw at its last check for a restore or failover.
const generationKey = "generation"

// beforeWrite ensures that the database's sequences have been checked since the last restore or
// failover, so that a write cannot reuse an id. It runs a query only before the connection's first
// write in each generation.
func (s *Store) beforeWrite(ctx context.Context, conn *pgxpool.Conn) error {
	if conn.Conn().PgConn().CustomData()[generationKey] == s.generation.Load() {
		return nil
	}
	return s.readGeneration(ctx, conn)
}

// readGeneration uses conn to check whether the database may have been restored or failed over
// since the last check. If so, it advances the sequences past the ids in use and clears
// s.emptyKeys. The store's writes fail until the sequences have been advanced.
func (s *Store) readGeneration(ctx context.Context, conn *pgxpool.Conn) error {
	run := func(steps ...step) error {
		if s.pooled.Load() {
			steps = s.inTransaction(begin, steps)
		}
		return classify("check counters", s.send(ctx, conn, false, steps), false)
	}

	var (
		id                 string
		previous, position int64
	)
	g := s.generation.Load()
	if g != nil {
		previous = g.position.Load()
	}
	err := run(step{sql: s.schema.Rewrite(checkSQL("generation")), scan: scanOne(func(r pgx.Rows) error { return r.Scan(&id, &position) })})
	if err != nil {
		return err
	}

	if g == nil || g.id != id || position < previous {
		s.generation.CompareAndSwap(g, nil)
		query := func(_ context.Context, sql string) (rows [][]string, err error) {
			err = run(step{sql: sql, scan: scanText(&rows)})
			return rows, err
		}
		if err := s.expected.RepairCounters(ctx, query, s.log, func(sql string) error { return run(step{sql: sql}) }); err != nil {
			return err
		}

		s.emptyKeys.reset()
		g = &generation{id: id}
		s.generation.CompareAndSwap(nil, g)
	}

	g.position.Store(position)
	conn.Conn().PgConn().CustomData()[generationKey] = g
	return nil
}

// restoreGuard is a WITH query that makes a statement fail while pg_restore is running. The
// query names indexes that do not exist until pg_restore has loaded the rows. PostgreSQL must
// resolve those names, but it never executes the query, because the statement does not read from it.
const restoreGuard = `restored AS (SELECT 'queuebox.queue_pkey'::regclass, 'queuebox.message_pkey'::regclass,
 'queuebox.completed_pkey'::regclass, 'queuebox.dead_pkey'::regclass, 'queuebox.large_payload_pkey'::regclass,
 'queuebox.ordering_key_name_key'::regclass, 'queuebox.idempotency_key_pkey'::regclass, 'queuebox.batch_pkey'::regclass,
 'queuebox.group_count_pkey'::regclass)`

var modifiesRows = regexp.MustCompile(`(INSERT INTO|UPDATE|DELETE FROM) \w+\.`)

// guardWrite adds guard to the WITH clause of a statement that modifies rows. It leaves DO blocks
// unchanged, because they cannot have a WITH clause.
func guardWrite(sql, guard string) string {
	if !modifiesRows.MatchString(sql) || strings.HasPrefix(sql, "DO ") {
		return sql
	}
	for _, with := range []string{"WITH RECURSIVE", "WITH"} {
		if rest, ok := strings.CutPrefix(sql, with); ok {
			return with + " " + guard + "," + rest
		}
	}
	return "WITH " + guard + "\n" + sql
}
