// Package gormtx enqueues and completes messages inside a GORM transaction. It is a module of its
// own, so that other users of the client do not depend on GORM.
package gormtx

import (
	"context"
	"database/sql"

	"gorm.io/gorm"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

// Wrap adapts tx, from DB.Transaction or DB.Begin, for [queuebox.Queue.EnqueueTx]. The enqueue
// fails with tx.Error if that is set, and with [queuebox.ErrInvalidArgument] if tx is not in a
// transaction.
func Wrap(tx *gorm.DB, opts ...sqltx.Option) queuebox.Tx {
	if tx.Error != nil {
		return unusable{tx.Error}
	}
	if open, ok := tx.Statement.ConnPool.(sqltx.Tx); ok {
		return sqltx.Wrap(open, dialectOf(tx), opts...)
	}
	return unusable{queuebox.InvalidArgument("enqueue", "tx", "is not an open transaction; pass the argument of the db.Transaction callback")}
}

type unusable struct{ err error }

func (u unusable) Insert(context.Context, string, []queuebox.NewMessage) error { return u.err }

// Complete runs work and completes the message in one new transaction; see [sqltx.Complete]. The
// db argument must not be in a transaction already.
func Complete(ctx context.Context, db *gorm.DB, h *queuebox.Handle, work func(tx *gorm.DB) error, opts ...sqltx.Option) (queuebox.Settled, error) {
	if _, ok := db.Statement.ConnPool.(gorm.TxCommitter); ok {
		return queuebox.Settled{}, queuebox.InvalidArgument("complete", "db", "is in a transaction; Complete begins its own")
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
