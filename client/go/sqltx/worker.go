package sqltx

import (
	"context"
	"database/sql"
	"database/sql/driver"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
)

// RunRowLock consumes config.Queue until ctx is done. It claims, handles and settles each message
// in one READ COMMITTED transaction, so a crash leaves the message unchanged and does not count as
// an attempt. Each running handler holds a connection, so the pool must allow more than
// config.Concurrency connections. On SQLite and SQL Server, RunRowLock returns
// [queuebox.ErrUnimplemented].
//
// If handler returns nil, its writes commit with the completion. Otherwise the writes are rolled
// back and the message is retried, or dead-lettered if the error comes from [queuebox.Reject].
// [queuebox.Snooze] counts as a failed attempt here, like [queuebox.RetryAfter]. A handler that
// tries to commit or roll back tx fails. MySQL cannot refuse the commit, so there the message is
// dead-lettered at once, with the reason code "handler_committed".
//
// RunRowLock returns an error at once if the queue does not exist or has a concurrency or rate
// limit, or if the database would end a transaction within config.HandlerTimeout. After startup, it
// logs any database error and tries again. A lost connection cancels its handler with
// [queuebox.ErrClaimLost]. RunRowLock uses the fields Queue, Concurrency, HandlerTimeout,
// StopTimeout, WorkerID and Logger of config. See docs/concepts/claim-forms.md for the trade-offs.
//
// The options that apply are [WithSchema] and [WithTasks]. A message of any other task is retried
// with an error that names the task.
func RunRowLock(ctx context.Context, db *sql.DB, c *queuebox.Client, config queuebox.WorkerConfig,
	handler func(ctx context.Context, tx *sql.Tx, m *queuebox.Message) error, opts ...Option,
) error {
	w := optionsOf(opts).worker(c, config, db.Stats().MaxOpenConnections)
	return w.RunRowLock(ctx, func(m *queuebox.Message) clienttx.DB {
		work := func(ctx context.Context, tx *sql.Tx) error { return handler(ctx, tx, m) }
		return &database[*sql.Tx]{begin: db.BeginTx, work: work, options: &sql.TxOptions{Isolation: sql.LevelReadCommitted}}
	})
}

// RunAdvisoryLock consumes config.Queue until ctx is done. It runs a [queuebox.Worker] with
// config.ExpireOnClose set. For each message, it calls key and takes an advisory lock on the
// result; if key is nil, it locks the message ID. A dedicated connection holds the lock while the
// handler runs, so messages with equal keys are not handled concurrently, even after a lease
// expires. If another handler holds the lock, the message returns to the queue and is redelivered
// after a delay, which grows while the lock stays busy.
//
// If handler succeeds, RunAdvisoryLock calls [Complete] on that connection with the Work that
// handler returned. The Work may be nil. The handler must not settle h itself. The handler's errors
// and context behave as they do for a [queuebox.Handler]. If the connection fails, the handler's
// context is cancelled with a cause that matches [queuebox.ErrClaimLost].
//
// It returns an error at once if the pool is no larger than config.Concurrency or connects through
// a transaction-mode pooler. On SQLite, keys are locked within this process and a handler holds no
// connection. On SQL Server, RunAdvisoryLock returns [queuebox.ErrUnimplemented]. See
// docs/concepts/claim-forms.md for the trade-offs.
//
// The options that apply are [WithSchema] and [WithTasks]. A message of any other task returns to
// the queue, as described at [queuebox.NewTask].
func RunAdvisoryLock(ctx context.Context, db *sql.DB, c *queuebox.Client, config queuebox.WorkerConfig,
	key func(*queuebox.Message) string, handler func(ctx context.Context, h *queuebox.Handle) (Work, error), opts ...Option,
) error {
	w := clienttx.AdvisoryWorker[Work]{
		Worker: optionsOf(opts).worker(c, config, db.Stats().MaxOpenConnections),
		Key:    key, Handler: handler,
		Connect: func(ctx context.Context) (clienttx.Session[Work], error) {
			conn, err := db.Conn(ctx)
			return session{conn}, err
		},
	}
	return w.Run(ctx)
}

func (o options) worker(c *queuebox.Client, config queuebox.WorkerConfig, poolSize int) clienttx.Worker {
	return clienttx.Worker{Client: c, Config: config, PoolSize: poolSize, SchemaName: o.schema.Name, Tasks: o.tasks}
}

// session implements clienttx.Session with database/sql.
type session struct{ conn *sql.Conn }

func (s session) Bool(ctx context.Context, text string, arg []byte) (result bool, err error) {
	err = s.conn.QueryRowContext(ctx, text, arg).Scan(&result)
	return result, err
}

func (s session) Ping(ctx context.Context) error { return s.conn.PingContext(ctx) }

func (s session) DB(work Work) clienttx.DB {
	return &database[*sql.Tx]{begin: s.conn.BeginTx, work: work}
}

func (s session) Close(discard bool) {
	if discard {
		_ = s.conn.Raw(func(any) error { return driver.ErrBadConn })
	}
	_ = s.conn.Close()
}
