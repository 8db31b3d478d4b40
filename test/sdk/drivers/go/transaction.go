package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/pgxtx"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

// The driver uses pgxtx on PostgreSQL and sqltx on MySQL.

func (db *database) connectPostgres(ctx context.Context) *pgx.Conn {
	conn, err := pgx.Connect(ctx, fmt.Sprintf("host='%s' port=%s user='%s' password='%s' dbname='%s' sslmode=disable",
		db.Host, db.Port, db.User, db.Password, db.Name))
	check(err)
	return conn
}

func (db *database) openMySQL() *sql.DB {
	config := mysql.NewConfig()
	config.Net, config.Addr = "tcp", net.JoinHostPort(db.Host, db.Port.String())
	config.User, config.Passwd, config.DBName = db.User, db.Password, db.Name
	config.InterpolateParams = true // saves the round trip that prepares each statement
	connector, err := mysql.NewConnector(config)
	check(err)
	return sql.OpenDB(connector)
}

func (d *driver) enqueueTx(ctx context.Context, q *queuebox.ResultQueue[any, any], c *command) (object, error) {
	enqueue := func(tx queuebox.Tx, commit func() error) (object, error) {
		target, err := q.EnqueueTx(ctx, tx, c.Message.data(c.Codec), c.Message.options()...)
		if err == nil && c.Commit && commit != nil {
			err = commit()
		}
		return object{"reference": target.IdempotencyKey}, err
	}
	if d.database.Engine == "mysql" {
		db := d.database.openMySQL()
		defer func() { _ = db.Close() }()
		if c.Autocommit {
			return enqueue(sqltx.Wrap(db, sqltx.MySQL), nil)
		}
		tx, err := db.BeginTx(ctx, nil)
		check(err)
		defer func() { _ = tx.Rollback() }()
		_, err = tx.ExecContext(ctx, c.SQL)
		check(err)
		return enqueue(sqltx.Wrap(tx, sqltx.MySQL), tx.Commit)
	}
	conn := d.database.connectPostgres(ctx)
	defer func() { _ = conn.Close(ctx) }()
	if c.Autocommit {
		return enqueue(pgxtx.Wrap(conn), nil)
	}
	tx, err := conn.Begin(ctx)
	check(err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, c.SQL)
	check(err)
	return enqueue(pgxtx.Wrap(tx), func() error { return tx.Commit(ctx) })
}

var errRollback = errors.New("rollback requested")

func (d *driver) completeTx(ctx context.Context, job *queuebox.Job[[]step], s *step) error {
	if err := d.queue(job.Queue, "json", "").SetResult(job.Handle, s.Value); err != nil {
		return err
	}
	hold := func(_ any, err error) error {
		if err != nil {
			return err
		}
		event("tx_open", job.Message, object{})
		s.awaitGate()
		if !s.Commit {
			return errRollback
		}
		return nil
	}
	if d.database.Engine == "mysql" {
		db := d.database.openMySQL()
		defer func() { _ = db.Close() }()
		_, err := sqltx.Complete(ctx, db, job.Handle, func(ctx context.Context, tx *sql.Tx) error { return hold(tx.ExecContext(ctx, s.SQL)) })
		return err
	}
	conn := d.database.connectPostgres(ctx)
	defer func() { _ = conn.Close(ctx) }()
	_, err := pgxtx.Complete(ctx, conn, job.Handle, func(ctx context.Context, tx pgx.Tx) error { return hold(tx.Exec(ctx, s.SQL)) })
	return err
}
