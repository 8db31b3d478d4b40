package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// sessionSettings configures each session. Behind a pooler, transactionSettings is used instead.
// The planner options keep query plans stable although table statistics change rapidly. The
// timeouts limit lock waits and end the transactions of an unreachable QueueBox replica, which
// releases their locks.
//
// With enable_sort off, the planner prefers any index that provides the requested order. A
// statement that looks up a list of ids and has an ORDER BY must therefore use a LATERAL subquery.
// Otherwise, the planner may scan the whole of such an index instead of looking up each id.
const sessionSettings = `SELECT set_config('default_transaction_isolation', 'read committed', false),
 set_config('plan_cache_mode', 'force_generic_plan', false),
 set_config('enable_seqscan', 'off', false), set_config('enable_bitmapscan', 'off', false),
 set_config('enable_hashjoin', 'off', false), set_config('enable_mergejoin', 'off', false),
 set_config('enable_sort', 'off', false), set_config('jit', 'off', false), set_config('lock_timeout', '2s', false),
 set_config('idle_in_transaction_session_timeout', '10s', false)`

// preferLZ4 makes a session compress large payloads with LZ4, which is several times as fast as the
// default method. The statement changes nothing if PostgreSQL lacks LZ4 or the operator has chosen
// a method. Behind a pooler, the store omits the statement, because reading pg_settings in every
// transaction would be too slow.
const preferLZ4 = `SELECT set_config(name, 'lz4', false) FROM pg_settings
 WHERE name = 'default_toast_compression' AND source = 'default' AND 'lz4' = ANY (enumvals)`

// transactionSettings replaces sessionSettings behind a pooler and lasts for one transaction. It
// also sets the output formats, because results then arrive as text.
const transactionSettings = `SELECT set_config('plan_cache_mode', 'force_generic_plan', true),
 set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
 set_config('enable_hashjoin', 'off', true), set_config('enable_mergejoin', 'off', true),
 set_config('enable_sort', 'off', true), set_config('jit', 'off', true), set_config('lock_timeout', '2s', true),
 set_config('idle_in_transaction_session_timeout', '10s', true),
 set_config('bytea_output', 'hex', true), set_config('extra_float_digits', '1', true)`

const lockTimeout = `SELECT set_config('lock_timeout', $1, true)`

const (
	begin         = "BEGIN ISOLATION LEVEL READ COMMITTED"
	beginSnapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
)

// step is one statement of a transaction. Its scan function runs again if the transaction is
// retried, so it must first discard any earlier results.
type step struct {
	sql  string
	args []any
	scan func(pgx.Rows) error
	// retryOnly marks a step that runs only when the transaction is retried.
	retryOnly bool
	// then, if set, ends the round trip. It is called after scan, and returns the steps to run before
	// those that follow this one.
	then func() []step
	// last drops the steps that follow this one, if a continuation has returned it.
	last bool
}

// andThen returns st with a continuation.
func (st step) andThen(next func() []step) step {
	st.then = next
	return st
}

// onScanned returns st with a function that runs once its rows have been read.
func (st step) onScanned(done func()) step {
	scan := st.scan
	st.scan = func(rows pgx.Rows) error {
		if err := scan(rows); err != nil {
			return err
		}
		done()
		return nil
	}
	return st
}

// after returns a step that has no statement, but only a continuation.
func after(next func() []step) step { return step{then: next} }

// rollback returns the steps with which a continuation abandons its transaction.
func rollback() []step { return []step{{sql: "ROLLBACK", last: true}} }

// registerTypes configures the encoding of parameters on a new connection.
func registerTypes(_ context.Context, c *pgx.Conn) error {
	// Behind a connection pooler, pgx does not ask the server for parameter types, so register the
	// UUID types explicitly.
	c.TypeMap().RegisterDefaultPgType([][16]byte(nil), "_uuid")
	c.TypeMap().RegisterDefaultPgType([]*[16]byte(nil), "_uuid")
	c.TypeMap().RegisterDefaultPgType([16]byte{}, "uuid")
	return nil
}

// setLockTimeout returns a step that sets lock_timeout for the rest of the transaction. If wait is
// zero, it returns no steps.
func setLockTimeout(wait storage.LockWait) []step {
	if wait <= 0 {
		return nil
	}
	return []step{{sql: lockTimeout, args: []any{lockTimeoutArg(wait)}}}
}

// lockTimeoutArg formats wait as an argument for a statement that sets lock_timeout. If wait is
// zero, it returns "", which tells the statement to leave lock_timeout unchanged.
func lockTimeoutArg(wait storage.LockWait) string {
	if wait <= 0 {
		return ""
	}
	return strconv.FormatInt(max(1, wait.Milliseconds()), 10)
}

// read runs read-only steps. It retries once if the connection breaks.
func (s *Store) read(ctx context.Context, op string, steps ...step) error {
	return s.run(ctx, op, false, steps)
}

// write runs steps in one transaction, in one round trip unless a step has a continuation.
func (s *Store) write(ctx context.Context, op string, steps ...step) error {
	return s.run(ctx, op, true, steps)
}

func (s *Store) run(ctx context.Context, op string, write bool, steps []step) error {
	return s.withConn(ctx, op, write, func(conn *pgxpool.Conn, rerun bool) error {
		return s.sendTransaction(ctx, conn, rerun, steps)
	})
}

// sendTransaction runs steps as one transaction, which is implicit unless a pooler is in use or the
// steps need several round trips.
func (s *Store) sendTransaction(ctx context.Context, conn *pgxpool.Conn, rerun bool, steps []step) error {
	if s.pooled.Load() || slices.ContainsFunc(steps, continues) {
		steps = s.inTransaction(begin, steps)
	}
	return s.send(ctx, conn, rerun, steps)
}

// inTransaction puts steps between the given BEGIN statement and a COMMIT.
func (s *Store) inTransaction(sql string, steps []step) []step {
	return slices.Concat(s.beginSteps(sql), steps, []step{{sql: "COMMIT"}})
}

// beginSteps returns the steps that open a transaction with the given BEGIN statement. Behind a
// pooler, the steps also apply transactionSettings. Call beginSteps after acquiring the connection,
// because the store detects a pooler when it connects.
func (s *Store) beginSteps(sql string) []step {
	if s.pooled.Load() {
		return []step{{sql: sql}, {sql: transactionSettings}}
	}
	return []step{{sql: sql}}
}

// snapshot runs read-only steps in one round trip. It uses a REPEATABLE READ transaction so that
// all steps see the same data.
func (s *Store) snapshot(ctx context.Context, op string, steps ...step) error {
	return s.withConn(ctx, op, false, func(conn *pgxpool.Conn, rerun bool) error {
		return s.send(ctx, conn, rerun, s.inTransaction(beginSnapshot, steps))
	})
}

// transact runs a transaction in two round trips. It sends the given steps, then calls next and
// sends the steps that next returns. If next returns false, transact rolls back and returns nil.
func (s *Store) transact(ctx context.Context, op string, first []step, next func() (steps []step, commit bool)) error {
	return s.withConn(ctx, op, true, func(conn *pgxpool.Conn, rerun bool) error {
		if err := s.send(ctx, conn, rerun, append(s.beginSteps(begin), first...)); err != nil {
			return err
		}

		steps, commit := next()
		if !commit {
			return s.send(ctx, conn, rerun, []step{{sql: "ROLLBACK"}})
		}
		return s.send(ctx, conn, rerun, append(steps, step{sql: "COMMIT"}))
	})
}

// withConn calls f to run a transaction on a connection from s.pool. It calls f again if a retry is
// safe (D8), and converts the final error with classify.
func (s *Store) withConn(ctx context.Context, op string, write bool, f func(conn *pgxpool.Conn, rerun bool) error) error {
	err := core.RunTx(ctx, func(rerun bool) error {
		conn, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		defer conn.Release()

		if write {
			if err := s.beforeWrite(ctx, conn); err != nil {
				return err
			}
		}

		err = f(conn, rerun)
		if !rerun && keyConflict(err) && !conn.Conn().IsClosed() {
			// Another transaction created or deleted an ordering key that f needs. That transaction has
			// already ended, so retry without a delay.
			err = f(conn, true)
		}
		return err
	}, func(err error) core.Failure {
		_, connecting := errors.AsType[*connectError](err)
		brokenRead := !write && (!rolledBack(err) || (!connecting && code(err) == ""))
		switch {
		case retryable(err):
			return core.Conflict
		case strayCancel(err), hasCode(err, codeReadOnlyTransaction), brokenRead:
			return core.Interrupted
		}
		return core.Final
	})
	if code(err) != "" {
		s.schemaMonitor.Reset()
	}
	return classify(op, err, write)
}

// strayCancel reports whether a statement may have been cancelled by a late request meant for the
// connection's previous user. A statement timeout has the same SQLSTATE and is likely to recur, so
// the statement is retried only once.
func strayCancel(err error) bool { return code(err) == codeQueryCanceled }

func (s *Store) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	conn, err := s.conns.Acquire(ctx)
	if err != nil {
		return nil, &connectError{err: err}
	}
	return conn, nil
}

func continues(st step) bool { return st.then != nil }

// send runs steps and their continuations. rerun is true on retries.
func (s *Store) send(ctx context.Context, conn *pgxpool.Conn, rerun bool, steps []step) error {
	for len(steps) > 0 {
		i := slices.IndexFunc(steps, continues)
		if i < 0 {
			return s.sendBatch(ctx, conn, rerun, steps)
		}
		if err := s.sendBatch(ctx, conn, rerun, steps[:i+1]); err != nil {
			return err
		}

		steps = slices.Concat(steps[i].then(), steps[i+1:])
		if end := slices.IndexFunc(steps, func(st step) bool { return st.last }); end >= 0 {
			steps = steps[:end+1]
		}
	}
	return nil
}

// sendBatch pipelines steps in one round trip. Without BEGIN they form an implicit transaction.
func (s *Store) sendBatch(ctx context.Context, conn *pgxpool.Conn, rerun bool, steps []step) error {
	b := &pgx.Batch{}
	for _, st := range steps {
		if st.sql == "" || (st.retryOnly && !rerun) {
			continue
		}
		q := b.Queue(st.sql, st.args...)
		if st.scan != nil {
			q.Query(st.scan)
		}
	}
	if b.Len() == 0 {
		return nil
	}

	err := conn.SendBatch(ctx, b).Close()
	err = cmp.Or(checkReplicated(conn.Conn().PgConn()), err)
	if err == nil {
		return nil
	}

	switch code(err) {
	case codeReadOnlyTransaction:
		s.reconnect()
	case codeAdminShutdown, codeCrashShutdown:
		// The other pooled connections are broken too, so discard them now.
		s.pool.Reset()
	}

	if !conn.Conn().IsClosed() && conn.Conn().PgConn().TxStatus() != 'I' {
		// Roll back so that the pool can reuse the connection.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_, _ = conn.Exec(ctx, "ROLLBACK", pgx.QueryExecModeExec)
	}
	return err
}
