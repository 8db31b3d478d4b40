package pgxtx

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
)

// RunRowLock consumes config.Queue until ctx is done. It claims, handles and settles each message
// in one READ COMMITTED transaction, so a crash leaves the message unchanged and does not count as
// an attempt. Each running handler holds a connection, so the pool must allow more than
// config.Concurrency connections.
//
// If handler returns nil, its writes commit with the completion. Otherwise its writes are rolled
// back and the message is retried, or dead-lettered if the error came from [queuebox.Reject].
// [queuebox.Snooze] acts like [queuebox.RetryAfter]. A handler that tries to commit or roll back
// tx fails.
//
// RunRowLock returns an error at once if the queue does not exist or has a concurrency or rate
// limit, or if the database would end a transaction within config.HandlerTimeout. After startup, it
// logs any database error and tries again. A lost connection cancels its handler with
// [queuebox.ErrClaimLost]. RunRowLock uses the fields Queue, Concurrency, HandlerTimeout,
// StopTimeout, WorkerID and Logger of config. See docs/concepts/claim-forms.md for the trade-offs.
//
// The options that apply are [WithSchema] and [WithTasks]. A message of any other task is retried
// with an error that names the task.
func RunRowLock(ctx context.Context, pool *pgxpool.Pool, c *queuebox.Client, config queuebox.WorkerConfig,
	handler func(ctx context.Context, tx pgx.Tx, m *queuebox.Message) error, opts ...Option,
) error {
	w := optionsOf(opts).worker(c, config, int(pool.Stat().MaxConns()))
	return w.RunRowLock(ctx, func(m *queuebox.Message) clienttx.DB {
		work := func(ctx context.Context, tx pgx.Tx) error { return handler(ctx, tx, m) }
		return &database{db: pool, work: work, options: pgx.TxOptions{IsoLevel: pgx.ReadCommitted}}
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
// a transaction-mode pooler. See docs/concepts/claim-forms.md for the trade-offs.
//
// The options that apply are [WithSchema] and [WithTasks]. A message of any other task returns to
// the queue, as described at [queuebox.NewTask].
func RunAdvisoryLock(ctx context.Context, pool *pgxpool.Pool, c *queuebox.Client, config queuebox.WorkerConfig,
	key func(*queuebox.Message) string, handler func(ctx context.Context, h *queuebox.Handle) (Work, error), opts ...Option,
) error {
	w := clienttx.AdvisoryWorker[Work]{
		Worker: optionsOf(opts).worker(c, config, int(pool.Stat().MaxConns())),
		Key:    key, Handler: handler,
		Connect: func(ctx context.Context) (clienttx.Session[Work], error) {
			conn, err := pool.Acquire(ctx)
			return session{conn}, err
		},
	}
	return w.Run(ctx)
}

func (o options) worker(c *queuebox.Client, config queuebox.WorkerConfig, poolSize int) clienttx.Worker {
	return clienttx.Worker{Client: c, Config: config, PoolSize: poolSize, SchemaName: o.schema.Name, Tasks: o.tasks}
}

// session implements clienttx.Session with pgx.
type session struct{ conn *pgxpool.Conn }

func (s session) Bool(ctx context.Context, sql string, arg []byte) (result bool, err error) {
	err = s.conn.QueryRow(ctx, sql, arg).Scan(&result)
	return result, err
}

func (s session) Ping(ctx context.Context) error { return s.conn.Ping(ctx) }

func (s session) DB(work Work) clienttx.DB { return &database{db: s.conn, work: work} }

func (s session) Close(discard bool) {
	if discard {
		_ = s.conn.Conn().Close(context.Background())
	}
	s.conn.Release()
}
