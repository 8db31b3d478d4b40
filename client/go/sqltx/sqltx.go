// Package sqltx settles claims and enqueues messages inside a database/sql transaction, so that
// they commit atomically with your own writes. The server must store its queues in the same
// database.
//
// The package imports no driver. It recognizes errors from pgx, lib/pq, go-sql-driver/mysql,
// go-mssqldb and modernc.org/sqlite. For native pgx, use package pgxtx. See
// docs/guides/client-transactions.md for details.
//
// [RunRowLock] and [RunAdvisoryLock] run workers whose claims are protected by database locks.
package sqltx

import (
	"context"
	"database/sql"
	"errors"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// DB begins transactions. Pass a *sql.DB, or a *sql.Conn that is not used concurrently.
type DB interface {
	BeginTx(ctx context.Context, options *sql.TxOptions) (*sql.Tx, error)
}

// Tx is where an enqueue runs: an open transaction, such as a *sql.Tx or a *sqlx.Tx, or else a
// *sql.DB or *sql.Conn, on which the message commits at once.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// Work performs the writes that commit with the settlement. It is rerun in a new transaction after
// a conflict or an unconfirmed COMMIT, so it must have no side effects outside tx. If it commits or
// rolls back tx, the settlement returns an error. Only PostgreSQL refuses the commit; on other
// engines, it also commits the settlement.
type Work func(ctx context.Context, tx *sql.Tx) error

// Option configures an enqueue or a settlement. Functions ignore the options that do not apply.
type Option func(*options)

type options struct {
	tx     *sql.TxOptions
	schema clienttx.Schema
	tracer queuebox.Tracer
	tasks  []string
}

// WithTxOptions configures the transaction of a settlement. All isolation levels are supported.
func WithTxOptions(o sql.TxOptions) Option { return func(s *options) { s.tx = &o } }

// WithSchema names the schema that contains QueueBox's tables on PostgreSQL and SQL Server. The
// default is "queuebox". On MySQL it names their database, which by default is the connection's.
func WithSchema(name string) Option { return func(s *options) { s.schema.Name = name } }

// WithDialect sets the dialect of a settlement. It is needed only if [DialectOf] does not recognize
// the driver, for example because a tracing library wraps it.
func WithDialect(d Dialect) Option { return func(s *options) { s.schema.Dialect = string(d) } }

// WithTasks names the tasks that the handler of [RunRowLock] or [RunAdvisoryLock] receives, besides
// the messages without a task. [queuebox.AnyTask] stands for all. See [queuebox.Message.Task].
func WithTasks(names ...string) Option {
	return func(s *options) { s.tasks = append(s.tasks, names...) }
}

// WithTracer makes [Enqueue] start a span and store its trace context in the message. A typed
// queue or a settlement uses the tracer of its client instead.
func WithTracer(t queuebox.Tracer) Option { return func(s *options) { s.tracer = t } }

// Complete runs work and completes the message in one transaction. A database lock protects the
// claim during the transaction, so work may outlast the lease.
//
// In a [queuebox.JobHandler], pass job.Handle as h. The transaction also stores any result passed
// to [queuebox.ResultQueue.SetResult], and enqueues any messages added with [queuebox.Queue.FollowUp] as
// if by [Enqueue]. Once the transaction has committed, the worker discards the result that the
// handler returns.
//
// Complete still runs if ctx has ended with the cause [queuebox.ErrCancelled] or [queuebox.ErrStopped],
// and then has no deadline. If ctx ends otherwise or work fails, it rolls back, resumes lease renewal
// and returns the error. Outside a worker, then settle h, as with [queuebox.Handle.Retry].
// [queuebox.ErrClaimLost] means that the claim was already lost and nothing was committed.
// [queuebox.ErrOutcomeUnknown] means that the COMMIT could not be confirmed.
func Complete(ctx context.Context, db DB, h *queuebox.Handle, work Work, opts ...Option) (queuebox.Settled, error) {
	o := optionsOf(opts)
	return o.settle(ctx, db, h, clienttx.Complete(), work)
}

// FullTx is a transaction with the methods of a *sql.Tx that a settlement needs.
type FullTx interface {
	Tx
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	Commit() error
	Rollback() error
}

// CompleteWith is like [Complete] for a library with its own transaction type. For sqlx, pass
// db.BeginTxx as begin.
func CompleteWith[T FullTx](ctx context.Context, begin func(context.Context, *sql.TxOptions) (T, error), d Dialect,
	h *queuebox.Handle, work func(ctx context.Context, tx T) error, opts ...Option,
) (queuebox.Settled, error) {
	o := optionsOf(opts)
	o.schema.Dialect = string(d)
	return clienttx.Settle(ctx, &database[T]{begin, work, o.tx}, o.schema, h, clienttx.Complete())
}

// Retry is like [Complete] but schedules the message for redelivery. The outcome is DEAD if the
// message has no delivery attempts left, and CANCELLED if its cancellation was requested. See
// [queuebox.Handle.Retry] for cause.
func Retry(ctx context.Context, db DB, h *queuebox.Handle, cause error, work Work, opts ...Option) (queuebox.Settled, error) {
	return optionsOf(opts).settle(ctx, db, h, clienttx.Retry(decision.ForRetry(cause)), work)
}

// DeadLetter is like [Complete] but dead-letters the message.
func DeadLetter(ctx context.Context, db DB, h *queuebox.Handle, reasonCode string, cause error, work Work, opts ...Option) (queuebox.Settled, error) {
	return optionsOf(opts).settle(ctx, db, h, clienttx.DeadLetter(reasonCode, errtext.Describe(cause)), work)
}

// Enqueue adds a message to a queue if tx commits. No server has to be running, and the queue need
// not exist. The result identifies the message in calls to Wait and Cancel. See
// [queuebox.EnqueueTx] for details, and to enqueue several messages.
func Enqueue(ctx context.Context, tx Tx, d Dialect, queue string, m queuebox.NewMessage, opts ...Option) (queuebox.Target, error) {
	targets, err := queuebox.EnqueueTx(ctx, Wrap(tx, d, opts...), optionsOf(opts).tracer, queue, m)
	if err != nil {
		return queuebox.Target{}, err
	}
	return targets[0], nil
}

// Wrap adapts tx for [queuebox.Queue.EnqueueTx] and [queuebox.EnqueueTx]. Each message takes one
// statement. On a *sql.DB, the messages of one call share a transaction. A *sql.Conn takes only one
// message per call, because a failure could leave some of them committed.
func Wrap(tx Tx, d Dialect, opts ...Option) queuebox.Tx {
	schema := clienttx.Schema{Dialect: string(d), Name: optionsOf(opts).schema.Name}
	return clienttx.Outbox{Schema: schema, Execute: func(ctx context.Context, statements []clienttx.Statement) error {
		if _, open := tx.(interface{ Rollback() error }); open || len(statements) <= 1 {
			return execute(ctx, tx, statements)
		}
		if db, ok := tx.(pool); ok {
			return executeAtomically(ctx, db, statements)
		}
		return clienttx.InvalidArgument("enqueue", "tx", "cannot commit several messages together; pass a transaction or a *sql.DB")
	}}
}

// pool matches a *sql.DB and the types that embed one. It excludes a *sql.Conn, on which the
// application may have begun a transaction with SQL.
type pool interface {
	DB
	Stats() sql.DBStats
}

func execute(ctx context.Context, tx Tx, statements []clienttx.Statement) error {
	for _, s := range statements {
		if _, err := tx.ExecContext(ctx, s.SQL, s.Args...); err != nil {
			return err
		}
	}
	return nil
}

func executeAtomically(ctx context.Context, db pool, statements []clienttx.Statement) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := execute(ctx, tx, statements); err != nil {
		return err
	}
	return tx.Commit()
}

func (o options) settle(ctx context.Context, db DB, h *queuebox.Handle, m clienttx.Mark, work Work) (queuebox.Settled, error) {
	if o.schema.Dialect == "" && !clienttx.IsFake(h) { // a test may use any driver
		d, err := DialectOf(db)
		if err != nil {
			return queuebox.Settled{}, err
		}
		o.schema.Dialect = string(d)
	}
	return clienttx.Settle(ctx, &database[*sql.Tx]{begin: db.BeginTx, work: work, options: o.tx}, o.schema, h, m)
}

func optionsOf(opts []Option) options {
	var o options
	for _, f := range opts {
		f(&o)
	}
	return o
}

// database implements clienttx.DB with database/sql.
type database[T FullTx] struct {
	begin   func(context.Context, *sql.TxOptions) (T, error)
	work    func(context.Context, T) error
	options *sql.TxOptions
}

func (d *database[T]) Begin(ctx context.Context) (clienttx.Tx, error) {
	tx, err := d.begin(ctx, d.options)
	if err != nil {
		return nil, err
	}
	return &transaction[T]{tx: tx, work: d.work}, nil
}

func (d *database[T]) RolledBack(err error) bool { return clienttx.RolledBack(err) }

type transaction[T FullTx] struct {
	tx   T
	work func(context.Context, T) error
}

func (t *transaction[T]) Scan(ctx context.Context, text string, args []any, dest ...any) (bool, error) {
	err := t.tx.QueryRowContext(ctx, text, args...).Scan(dest...)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}

func (t *transaction[T]) Exec(ctx context.Context, text string, args ...any) error {
	_, err := t.tx.ExecContext(ctx, text, args...)
	return err
}

func (t *transaction[T]) HasWork() bool                  { return t.work != nil }
func (t *transaction[T]) Work(ctx context.Context) error { return t.work(ctx, t.tx) }

func (t *transaction[T]) Commit(context.Context) error   { return t.tx.Commit() }
func (t *transaction[T]) Rollback(context.Context) error { return t.tx.Rollback() }
