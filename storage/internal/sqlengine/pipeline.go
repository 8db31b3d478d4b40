package sqlengine

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// step is one statement in a pipeline, a sequence of statements that can be sent to the database in
// one round trip.
type step struct {
	q    statement
	args []Arg
	// Exactly one callback is set. For a query, the rows callback receives each result row. For a
	// write, the changed callback receives the number of matched rows.
	rows    func(rows Row) error
	changed func(n int64) error
}

// queryStep returns a step that runs q and passes each result row to the rows callback.
func queryStep(q statement, args []Arg, rows func(rows Row) error) step {
	return step{q: q, args: args, rows: rows}
}

// execStep returns a write step that stores the number of matched rows in n.
func execStep(q statement, n *int64, args ...Arg) step {
	return step{q: q, args: args, changed: func(matched int64) error {
		*n = matched
		return nil
	}}
}

// expectStep returns a write step that fails with ErrConflict unless it matches exactly the given
// number of rows.
func expectStep(q statement, rows int, args ...Arg) step {
	return step{q: q, args: args, changed: func(n int64) error {
		if n != int64(rows) {
			return ErrConflict
		}
		return nil
	}}
}

// writeSteps returns the steps that run q for rows, each of which must match one row of a table.
// There are none if rows is empty.
func (c *session) writeSteps(q statement, rows [][]any, more ...Arg) []step {
	return core.Map(splitList(rows), func(part [][]any) step {
		return expectStep(q, len(part), append(args(c.list(part)), more...)...)
	})
}

// clockStep returns a step that reads the database clock.
func clockStep(now *time.Time) step {
	return queryStep(qNow, nil, func(rows Row) error {
		err := rows.Scan(now)
		*now = now.UTC()
		return err
	})
}

// maxPipelineBytes limits the total argument size of a pipeline sent in one round trip. The steps
// of a larger pipeline are sent one at a time. Sending them together could fail: a driver uses a
// prepared statement if the arguments are too large to interpolate into the SQL text, and a
// prepared statement cannot contain multiple statements.
const maxPipelineBytes = 4 << 20

// pipeline runs steps in order, in one round trip unless the store was created by NewWithRunner or
// the arguments exceed maxPipelineBytes. Each step remains a separate statement that sees the data
// committed before it starts, exactly as if sent alone. If a step's callback fails, later steps may
// already have run, so the caller must roll back.
func (c *session) pipeline(ctx context.Context, steps ...step) error {
	conn, pooled := c.conn.(poolConn)
	if !pooled || len(steps) < 2 {
		return c.runSequentially(ctx, steps)
	}

	calls := make([]Call, len(steps))
	bytes := 0
	for i, st := range steps {
		compiled, err := conn.statement(st.q)
		if err != nil {
			return err
		}
		calls[i] = st.call(compiled)
		for _, v := range calls[i].Args {
			bytes += byteSize(v)
		}
	}
	if bytes > maxPipelineBytes {
		return c.runSequentially(ctx, steps)
	}

	text, all := c.store.engine.Join(calls)
	rows, err := conn.q.QueryContext(ctx, text, all...)
	if err != nil {
		return fmt.Errorf("pipeline starting with %s: %w", steps[0].q, err)
	}
	defer func() { _ = rows.Close() }()

	for i, st := range steps {
		if i > 0 && !rows.NextResultSet() {
			return fmt.Errorf("%s: %w", st.q, cmp.Or(rows.Err(), errors.New("missing result set")))
		}
		if err := st.read(rows); err != nil {
			discardResults(rows)
			return fmt.Errorf("%s: %w", st.q, err)
		}
	}

	// Read past the last result set to detect a trailing error.
	if rows.NextResultSet() {
		return fmt.Errorf("%s: more result sets than statements", steps[len(steps)-1].q)
	}
	return rows.Err()
}

// pipelineAll is like pipeline, for any number of steps. SQL Server accepts at most 2,100
// parameters in one round trip.
func (c *session) pipelineAll(ctx context.Context, steps []step) error {
	for chunk := range slices.Chunk(steps, 200) {
		if err := c.pipeline(ctx, chunk...); err != nil {
			return err
		}
	}
	return nil
}

// discardResults reads all remaining rows. Closing them unread would cost a round trip on SQL
// Server, because the driver cancels the query.
func discardResults(rows *sql.Rows) {
	for more := true; more; {
		more = rows.Next() || rows.NextResultSet()
	}
}

// call binds the step's arguments to its compiled statement.
func (st step) call(c compiled) Call {
	return Call{Text: c.text, Args: c.bind(st.args), Write: st.rows == nil}
}

// read consumes the step's result set.
func (st step) read(rows *sql.Rows) error {
	var count int64
	found := false
	for rows.Next() {
		found = true
		var err error
		if st.rows != nil {
			err = st.rows(rows)
		} else {
			err = rows.Scan(&count)
		}
		if err != nil {
			return err
		}
	}

	switch {
	case rows.Err() != nil:
		return rows.Err()
	case st.rows != nil:
		return nil
	case !found:
		return sql.ErrNoRows
	}
	return st.changed(count)
}

func (c *session) runSequentially(ctx context.Context, steps []step) error {
	for _, st := range steps {
		if st.rows != nil {
			if err := c.each(ctx, st.q, st.args, st.rows); err != nil {
				return err
			}
			continue
		}

		n, err := c.exec(ctx, st.q, st.args...)
		if err == nil {
			err = st.changed(n)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// byteSize estimates the size of an argument once it is interpolated into SQL.
func byteSize(v any) int {
	switch v := v.(type) {
	case string:
		return len(v)
	case []byte:
		return len(v)
	default:
		return 0
	}
}
