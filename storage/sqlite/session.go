package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
)

// session is a connection and its prepared statements. It is not safe for concurrent use. It calls
// the driver directly because database/sql added about 10% to the cost of a batch.
type session struct {
	conn driver.Conn
	// stmts holds the prepared statements by their text.
	stmts map[string]statement
	// broken means that the transaction state is unknown and the session must be discarded.
	broken bool
	// limited means that Store.limitGrowth has set a size limit on this connection.
	limited bool
	// truncateWAL asks the writer to empty the WAL file after the current transaction.
	truncateWAL bool
}

type statement interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
}

func openSession(ctx context.Context, connector driver.Connector) (*session, error) {
	conn, err := connector.Connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", classify(err))
	}
	return &session{conn: conn, stmts: make(map[string]statement)}, nil
}

func (c *session) close() error {
	errs := make([]error, 0, len(c.stmts)+1)
	for _, st := range c.stmts {
		errs = append(errs, st.Close())
	}
	return errors.Join(append(errs, c.conn.Close())...)
}

// prepare returns the prepared statement for text, which is kept until the session is closed, and
// converts args to driver values.
func (c *session) prepare(text string, args []any) (statement, []driver.NamedValue, error) {
	st, ok := c.stmts[text]
	if !ok {
		prepared, err := c.conn.Prepare(text)
		if err != nil {
			return nil, nil, fmt.Errorf("prepare: %w", err)
		}
		if st, ok = prepared.(statement); !ok {
			return nil, nil, errors.Join(fmt.Errorf("prepare: %T does not support contexts", prepared), prepared.Close())
		}
		c.stmts[text] = st
	}
	bound := make([]driver.NamedValue, len(args))
	for i, a := range args {
		v, err := toValue(a)
		if err != nil {
			return nil, nil, fmt.Errorf("argument %d: %w", i+1, err)
		}
		bound[i] = driver.NamedValue{Ordinal: i + 1, Value: v}
	}
	return st, bound, nil
}

// exec runs a statement. If that is an INSERT, UPDATE or DELETE, it returns the number of affected
// rows. For any other kind, SQLite reports the count of an earlier statement.
func (c *session) exec(ctx context.Context, text string, args ...any) (int64, error) {
	st, bound, err := c.prepare(text, args)
	if err != nil {
		return 0, err
	}
	res, err := st.ExecContext(ctx, bound)
	if err != nil {
		return 0, err
	}
	return res.RowsAffected()
}

// control runs a statement without parameters or results, such as BEGIN or SAVEPOINT.
func (c *session) control(ctx context.Context, text string) error {
	_, err := c.exec(ctx, text)
	return err
}

// pragma runs a PRAGMA to completion and ignores its rows. It does not keep the statement.
func (c *session) pragma(ctx context.Context, text string) error {
	text = "PRAGMA " + text
	st, _, err := c.prepare(text, nil)
	if err != nil {
		return err
	}
	defer delete(c.stmts, text)
	return errors.Join(c.each(ctx, text, nil, func(*row) error { return nil }), st.Close())
}

// one scans the only result row of a query without parameters into dest, or returns sql.ErrNoRows.
func (c *session) one(ctx context.Context, text string, dest ...any) error {
	found := false
	err := c.each(ctx, text, nil, func(r *row) error {
		found = true
		return r.Scan(dest...)
	})
	if err == nil && !found {
		return sql.ErrNoRows
	}
	return err
}

// each calls fn for every result row, stopping early if fn returns an error.
func (c *session) each(ctx context.Context, text string, args []any, fn func(r *row) error) error {
	st, bound, err := c.prepare(text, args)
	if err != nil {
		return err
	}
	rows, err := st.QueryContext(ctx, bound)
	if err != nil {
		return err
	}
	err = eachRow(ctx, rows, fn)
	closed := rows.Close()
	if err == nil {
		err = closed
	}
	return err
}

// eachRow calls fn for every row in rows. It checks for cancellation between rows, because the
// driver does not.
func eachRow(ctx context.Context, rows driver.Rows, fn func(r *row) error) error {
	r := row{values: make([]driver.Value, len(rows.Columns()))}
	for {
		switch err := rows.Next(r.values); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
		if err := fn(&r); err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}
