// Package gormtx enqueues and completes messages inside a GORM transaction. It is a module of its
// own, so that other users of the client do not depend on GORM.
package gormtx

import (
	"context"
	"database/sql"

	"gorm.io/gorm"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

// Wrap adapts tx for [queuebox.Queue.EnqueueTx]. If tx comes from DB.Transaction or DB.Begin, or is
// the argument of a hook, the message shares the fate of that transaction. Otherwise it commits at
// once. The enqueue fails with tx.Error if that is set, and fails if the transaction has ended. In a
// dry run, such as DB.ToSQL, it writes nothing.
func Wrap(tx *gorm.DB, opts ...sqltx.Option) queuebox.Tx {
	if tx.Error != nil || tx.DryRun {
		return inert{tx.Error}
	}
	pool := tx.Statement.ConnPool
	// When GORM ends the transaction of a hook, it points the hook's argument back at the pool.
	_, began := tx.InstanceGet("gorm:started_transaction")
	if _, open := pool.(gorm.TxCommitter); began && !open {
		return inert{sql.ErrTxDone}
	}
	if prepared, ok := pool.(*gorm.PreparedStmtDB); ok {
		pool = prepared.ConnPool // sqltx must recognize a pool, to commit several messages together
	}
	return sqltx.Wrap(pool, dialectOf(tx), opts...)
}

// inert writes nothing, and returns err.
type inert struct{ err error }

func (i inert) Insert(context.Context, string, []queuebox.NewMessage) error { return i.err }

// Complete runs work and completes the message in one new transaction; see [sqltx.Complete]. The
// db argument must not be in a transaction already.
func Complete(ctx context.Context, db *gorm.DB, h *queuebox.Handle, work func(tx *gorm.DB) error, opts ...sqltx.Option) (queuebox.Settled, error) {
	if _, ok := db.Statement.ConnPool.(gorm.TxCommitter); ok {
		return queuebox.Settled{}, clienttx.InvalidArgument("complete", "db", "is in a transaction; Complete begins its own")
	}
	pool, err := db.DB()
	if err != nil {
		return queuebox.Settled{}, err
	}
	return sqltx.CompleteWith(ctx, pool.BeginTx, dialectOf(db), h, func(ctx context.Context, tx *sql.Tx) error {
		session := db.WithContext(ctx) // has its own Statement
		session.Statement.ConnPool = tx
		return work(session)
	}, opts...)
}

func dialectOf(db *gorm.DB) sqltx.Dialect {
	if db.Name() == "sqlserver" {
		return sqltx.SQLServer
	}
	return sqltx.Dialect(db.Name())
}
