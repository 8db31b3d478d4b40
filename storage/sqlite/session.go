package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// session is a connection and its prepared statements. It is not safe for concurrent use. It calls
// the driver directly because database/sql added about 10% to the cost of a batch.
type session struct {
	conn    driver.Conn
	queries map[query]string
	stmts   map[query]*statement
	// broken means that the transaction state is unknown and the session must be discarded.
	broken bool
	// limited means that Store.limitGrowth has set a size limit on this connection.
	limited bool
	// truncateWAL asks the writer to empty the WAL file after the current transaction.
	truncateWAL bool
}

// statement is a prepared statement owned by a session.
type statement struct {
	driverStatement
	// order[i] is the index of the argument that is bound to the i'th placeholder.
	order []int
	// values is the argument buffer, reused across executions.
	values []driver.NamedValue
}

type driverStatement interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
}

func openSession(ctx context.Context, connector driver.Connector, queries map[query]string) (*session, error) {
	conn, err := connector.Connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", classify(err))
	}
	return &session{conn: conn, queries: queries, stmts: make(map[query]*statement)}, nil
}

func (c *session) close() error {
	errs := make([]error, 0, len(c.stmts)+1)
	for _, st := range c.stmts {
		errs = append(errs, st.Close())
	}
	return errors.Join(append(errs, c.conn.Close())...)
}

// prepared returns the cached statement for q, preparing it on first use.
func (c *session) prepared(ctx context.Context, q query) (*statement, error) {
	if st, ok := c.stmts[q]; ok {
		return st, nil
	}
	text, ok := c.queries[q]
	if !ok {
		return nil, fmt.Errorf("statement %s is missing", q)
	}
	return c.prepare(ctx, q, text)
}

func (c *session) prepare(ctx context.Context, q query, text string) (*statement, error) {
	text, order := stripParamNumbers(text)
	return c.prepareAs(ctx, q, text, order)
}

// prepareAs prepares text and caches it as q. Parameter i is bound to argument order[i].
func (c *session) prepareAs(ctx context.Context, q query, text string, order []int) (*statement, error) {
	conn, ok := c.conn.(driver.ConnPrepareContext)
	if !ok {
		return nil, fmt.Errorf("prepare %s: %T does not implement driver.ConnPrepareContext", q, c.conn)
	}
	// The cached statement outlives this call, so ignore the caller's cancellation.
	st, err := conn.PrepareContext(context.WithoutCancel(ctx), text)
	if err != nil {
		return nil, fmt.Errorf("prepare %s: %w", q, err)
	}
	ds, ok := st.(driverStatement)
	if !ok {
		return nil, errors.Join(fmt.Errorf("prepare %s: %T does not support contexts", q, st), st.Close())
	}
	p := &statement{driverStatement: ds, order: order, values: make([]driver.NamedValue, len(order))}
	for i := range p.values {
		p.values[i].Ordinal = i + 1
	}
	c.stmts[q] = p
	return p, nil
}

// bind converts args to driver values in parameter order.
func (st *statement) bind(args []any) ([]driver.NamedValue, error) {
	for i, n := range st.order {
		if n >= len(args) {
			return nil, fmt.Errorf("argument %d is missing", n+1)
		}
		v, err := toValue(args[n])
		if err != nil {
			return nil, fmt.Errorf("argument %d: %w", n+1, err)
		}
		st.values[i].Value = v
	}
	return st.values, nil
}

// control runs a statement without parameters or results, such as BEGIN or SAVEPOINT.
func (c *session) control(ctx context.Context, text string) error {
	st, ok := c.stmts[query(text)]
	if !ok {
		var err error
		if st, err = c.prepare(ctx, query(text), text); err != nil {
			return err
		}
	}
	_, err := st.ExecContext(ctx, nil)
	return err
}

// pragma runs a PRAGMA to completion and ignores its rows. It does not cache the statement.
func (c *session) pragma(ctx context.Context, text string) error {
	q := query("PRAGMA " + text)
	st, err := c.prepare(ctx, q, string(q))
	if err != nil {
		return err
	}
	defer delete(c.stmts, q)
	return errors.Join(c.each(ctx, q, nil, func(*row) error { return nil }), st.Close())
}

// queryText scans the first row of a constant query that has no SQL file.
func (c *session) queryText(ctx context.Context, text query, dest ...any) error {
	if _, ok := c.stmts[text]; !ok {
		if _, err := c.prepare(ctx, text, string(text)); err != nil {
			return err
		}
	}
	return c.one(ctx, text, nil, dest...)
}

// exec runs an INSERT, UPDATE or DELETE and returns the number of affected rows. For any other
// kind of statement, ignore the number: SQLite reports the count from an earlier statement.
func (c *session) exec(ctx context.Context, q query, args ...any) (int64, error) {
	st, err := c.prepared(ctx, q)
	if err != nil {
		return 0, err
	}
	values, err := st.bind(args)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", q, err)
	}
	res, err := st.ExecContext(ctx, values)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", q, err)
	}
	return res.RowsAffected()
}

// one scans the first result row into dest, or returns sql.ErrNoRows.
func (c *session) one(ctx context.Context, q query, args []any, dest ...any) error {
	found := false
	err := c.each(ctx, q, args, func(r *row) error {
		found = true
		if err := r.Scan(dest...); err != nil {
			return err
		}
		return errStopIteration
	})
	if err == nil && !found {
		err = fmt.Errorf("%s: %w", q, sql.ErrNoRows)
	}
	return err
}

// errStopIteration is returned by a row callback to stop early without failing the query.
var errStopIteration = errors.New("stop iteration")

// each calls fn for every result row, stopping early if fn returns an error.
func (c *session) each(ctx context.Context, q query, args []any, fn func(r *row) error) error {
	st, err := c.prepared(ctx, q)
	if err != nil {
		return err
	}
	values, err := st.bind(args)
	if err != nil {
		return fmt.Errorf("%s: %w", q, err)
	}
	rows, err := st.QueryContext(ctx, values)
	if err != nil {
		return fmt.Errorf("%s: %w", q, err)
	}
	err = eachRow(ctx, rows, fn)
	if closed := rows.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return fmt.Errorf("%s: %w", q, err)
	}
	return nil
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
		if err := fn(&r); errors.Is(err, errStopIteration) {
			return nil
		} else if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

func (c *session) now(ctx context.Context) (time.Time, error) {
	var ms int64
	if err := c.one(ctx, qNow, nil, &ms); err != nil {
		return time.Time{}, err
	}
	return fromMillis(ms), nil
}

// queue returns a queue, or ErrQueueNotFound.
func (c *session) queue(ctx context.Context, id int64) (q storage.Queue, err error) {
	err = c.each(ctx, qQueueGetByID, args(id), func(r *row) (err error) {
		q, err = sqlengine.ScanQueue(r)
		return err
	})
	if err == nil && q.ID == 0 {
		err = storage.ErrQueueNotFound
	}
	return q, err
}

func args(a ...any) []any { return a }
