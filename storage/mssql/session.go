package mssql

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"time"

	mssqldb "github.com/microsoft/go-mssqldb"

	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// commitGrace is how long a commit may continue after its context ends. Interrupting it would leave
// the outcome unknown (D8).
const commitGrace = time.Second

// transaction implements sqlengine.Transaction. It uses the driver's transaction API instead of
// sending BEGIN TRANSACTION, so that the driver notices when an error makes the server roll back
// (XACT_ABORT). Otherwise, the statements after such an error would each commit on their own.
type transaction struct {
	tx *sql.Tx
	// end cancels the BeginTx context, which is the only way to interrupt Commit or Rollback.
	end context.CancelFunc
	// failed is set after a statement error. The transaction can then only roll back.
	failed bool
}

var _ sqlengine.Transaction = (*transaction)(nil)

// begin starts a READ COMMITTED transaction. If the connection is reused from the pool, the driver
// resets its session state in the same round trip.
func begin(ctx context.Context, conn *sql.Conn) (sqlengine.Transaction, error) {
	txCtx, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, end)
	tx, err := conn.BeginTx(txCtx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err == nil && !stop() {
		// ctx ended just as BeginTx succeeded, so database/sql is already rolling back.
		err = errors.Join(ctx.Err(), tx.Rollback())
	}
	if err != nil {
		stop()
		end()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, err
	}

	return &transaction{tx: tx, end: end}, nil
}

// ExecContext implements sqlengine.Querier.
func (t *transaction) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	res, err := t.tx.ExecContext(ctx, query, args...)
	t.failed = t.failed || err != nil
	return res, err
}

// QueryContext implements sqlengine.Querier.
func (t *transaction) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	rows, err := t.tx.QueryContext(ctx, query, args...)
	t.failed = t.failed || err != nil
	return rows, err
}

var errFailed = errors.New("cannot commit: an earlier statement in the transaction failed")

// Commit implements sqlengine.Transaction.
func (t *transaction) Commit(ctx context.Context) error {
	if t.failed || ctx.Err() != nil {
		err := ctx.Err()
		if err == nil {
			err = errFailed
		}
		return &rolledBackError{err: errors.Join(err, t.Rollback(ctx))}
	}

	defer t.end()
	ended := make(chan struct{})
	defer close(ended)
	defer context.AfterFunc(ctx, func() {
		timer := time.NewTimer(commitGrace)
		defer timer.Stop()
		select {
		case <-ended:
		case <-timer.C:
			t.end()
		}
	})()

	return t.tx.Commit()
}

// Rollback implements sqlengine.Transaction. It succeeds if the server has already rolled back.
func (t *transaction) Rollback(ctx context.Context) error {
	defer t.end()
	defer context.AfterFunc(ctx, t.end)()
	if err := t.tx.Rollback(); !errors.Is(err, sql.ErrTxDone) && errorNumber(err) != errNoRollback {
		return err
	}
	return nil
}

// checkWritable implements sqlengine.Engine.CheckWritable.
func checkWritable(ctx context.Context, q sqlengine.Querier) error {
	var updateability string
	if err := queryRow(ctx, q, checkSQL("writable"), &updateability); err != nil {
		return err
	}
	if updateability != "READ_ONLY" {
		return nil
	}
	return core.ReadOnly(errors.New("the database is a secondary replica or is set to READ_ONLY"))
}

// queryRow runs a query and scans its single row.
func queryRow(ctx context.Context, q sqlengine.Querier, text string, dest ...any) (err error) {
	query, bind, err := compile(text)
	if err != nil {
		return err
	}

	rows, err := q.QueryContext(ctx, query, bind(nil)...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()

	err = sql.ErrNoRows
	for rows.Next() {
		if err = rows.Scan(dest...); err != nil {
			return err
		}
	}
	return cmp.Or(rows.Err(), err)
}

// call runs a stored procedure by RPC and returns its return code.
func call(ctx context.Context, q sqlengine.Querier, procedure string, args ...any) (int, error) {
	var code mssqldb.ReturnStatus
	_, err := q.ExecContext(ctx, procedure, append(args, &code)...)
	return int(code), err
}
