package mysql

import (
	"context"
	"database/sql"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// selectRowCount follows each write if the engine has CountByRow.
const selectRowCount = ";\nSELECT ROW_COUNT()"

var writeStatement = regexp.MustCompile(`^(INSERT|REPLACE|UPDATE|DELETE)\s`)

// withSQLServerBranches returns a variant of e that takes the branches of package sqlengine that
// otherwise only SQL Server takes, so that tests can run them without SQL Server. The variant does
// not imitate SQL Server's locking: its reads still return the committed versions of locked rows.
func withSQLServerBranches(e sqlengine.Engine) *sqlengine.Engine {
	e.ReadsSkipLocked = true
	e.ShareClaims = false
	e.Qualifier = ""
	e.Begin = beginVariant
	e.ClaimLock = func(tx sqlengine.Querier, queueID int64) sqlengine.Querier {
		t := tx.(*variantTx) //nolint:forcetypeassert // beginVariant returned it.
		t.lockQueue = queueID
		return t
	}

	e.CountByRow = true
	e.Compile = func(text string) (string, func([]sqlengine.Arg) []any, error) {
		if writeStatement.MatchString(text) {
			text += selectRowCount
		}
		return sqlengine.Positional(text)
	}

	// These three functions build their own queries from statements that return no count.
	e.Join = func(calls []sqlengine.Call) (string, []any) {
		calls = slices.Clone(calls)
		for i := range calls {
			calls[i].Text = strings.TrimSuffix(calls[i].Text, selectRowCount)
		}
		return join(calls)
	}
	e.Insert = func(ctx context.Context, q sqlengine.Querier, st sqlengine.Statement, rows []sqlengine.MessageRow) ([]int64, error) {
		st.Text = strings.TrimSuffix(st.Text, selectRowCount)
		return insert(ctx, q, st, rows)
	}
	e.InsertAndCommit = func(ctx context.Context, conn *sql.Conn, st sqlengine.Statement, row sqlengine.MessageRow, next sqlengine.Call) (int64, error) {
		st.Text = strings.TrimSuffix(st.Text, selectRowCount)
		next.Text = strings.TrimSuffix(next.Text, selectRowCount)
		return insertAndCommit(ctx, conn, st, row, next)
	}
	return &e
}

// variantTx is a transaction that can take a queue's claim lock. As on SQL Server, it can only roll
// back after a statement has failed.
type variantTx struct {
	tx *transaction
	// lockQueue is the queue whose claim lock the next statement takes, or 0.
	lockQueue int64
	// locked is set if the session may hold a claim lock.
	locked bool
	failed bool
}

var errAborted = errors.New("an earlier statement in the transaction failed")

func beginVariant(_ context.Context, conn *sql.Conn) (sqlengine.Transaction, error) {
	return &variantTx{tx: &transaction{Conn: conn}}, nil
}

// run takes the claim lock if it is due, and calls send.
func (t *variantTx) run(ctx context.Context, send func() error) error {
	if t.failed {
		return errAborted
	}
	err := t.lock(ctx)
	if err == nil {
		err = send()
	}
	t.failed = err != nil
	return err
}

func (t *variantTx) lock(ctx context.Context) error {
	if t.lockQueue == 0 {
		return nil
	}
	queueID := t.lockQueue
	t.lockQueue = 0
	t.locked = true
	// All databases of a server share these names.
	rows, err := sqlrows.Text(ctx, t.tx, "SELECT GET_LOCK(CONCAT(?, ':', DATABASE()), 1)", queueID)
	if err == nil && rows[0][0] != "1" {
		return sqlengine.ErrBusy
	}
	return err
}

// unlock releases the claim lock, which belongs to the session and so outlasts the transaction.
func (t *variantTx) unlock(ctx context.Context) {
	if !t.locked {
		return
	}
	t.locked = false
	if _, err := t.tx.Conn.ExecContext(ctx, "DO RELEASE_ALL_LOCKS()"); err != nil {
		sqlengine.Discard(t.tx.Conn)
	}
}

// ExecContext implements sqlengine.Querier.
func (t *variantTx) ExecContext(ctx context.Context, query string, args ...any) (res sql.Result, err error) {
	err = t.run(ctx, func() error {
		res, err = t.tx.ExecContext(ctx, query, args...)
		return err
	})
	return res, err
}

// QueryContext implements sqlengine.Querier.
func (t *variantTx) QueryContext(ctx context.Context, query string, args ...any) (rows *sql.Rows, err error) {
	err = t.run(ctx, func() error {
		rows, err = t.tx.QueryContext(ctx, query, args...) //nolint:rowserrcheck,sqlclosecheck // The caller reads and closes the rows.
		return err
	})
	return rows, err
}

// Commit implements sqlengine.Transaction.
func (t *variantTx) Commit(ctx context.Context) error {
	if t.failed {
		return errAborted
	}
	defer t.unlock(ctx)
	return t.tx.Commit(ctx)
}

// Rollback implements sqlengine.Transaction.
func (t *variantTx) Rollback(ctx context.Context) error {
	defer t.unlock(ctx)
	return t.tx.Rollback(ctx)
}
