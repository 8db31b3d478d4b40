// Package pgxtx settles claims and enqueues messages inside a pgx transaction, so that they commit
// atomically with your own writes. The server must store its queues in the same PostgreSQL
// database.
//
// See docs/guides/client-transactions.md for details, including the restriction on savepoints.
//
// [RunRowLock] and [RunAdvisoryLock] run workers whose claims are protected by database locks.
package pgxtx

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// DB begins transactions. Pass a *pgxpool.Pool, or a *pgx.Conn that is not used concurrently.
type DB interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}

// Tx is where an enqueue runs: a pgx.Tx, or else a *pgxpool.Pool or *pgx.Conn, on which the message
// commits at once.
type Tx interface {
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
}

// Work performs the writes that commit with the settlement. It is rerun in a new transaction after
// a serialization failure, deadlock or unconfirmed COMMIT, so it must have no side effects outside
// tx. It may use savepoints. If it tries to commit or roll back tx, the settlement fails.
type Work func(ctx context.Context, tx pgx.Tx) error

// Option configures an enqueue or a settlement. Functions ignore the options that do not apply.
type Option func(*options)

type options struct {
	tx     pgx.TxOptions
	schema clienttx.Schema
	tracer queuebox.Tracer
	tasks  []string
}

// WithTxOptions configures the transaction of a settlement. All isolation levels are supported.
func WithTxOptions(o pgx.TxOptions) Option { return func(s *options) { s.tx = o } }

// WithSchema names the schema that contains QueueBox's tables. The default is "queuebox".
func WithSchema(name string) Option { return func(s *options) { s.schema.Name = name } }

// WithTasks names the tasks that the handler of [RunRowLock] or [RunAdvisoryLock] receives, besides
// the messages without a task. [queuebox.AnyTask] stands for all. See [queuebox.Message.Task].
func WithTasks(names ...string) Option {
	return func(s *options) { s.tasks = append(s.tasks, names...) }
}

// WithTracer makes [Enqueue] start a span and store its trace context in the message. A typed
// queue or a settlement uses the tracer of its client instead.
func WithTracer(t queuebox.Tracer) Option { return func(s *options) { s.tracer = t } }

// Complete runs work and completes the message in one transaction.
//
// During the transaction a row lock protects the claim, so work may outlast the lease without
// h.Context being cancelled. Avoid long transactions anyway, because they delay vacuum.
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
func Enqueue(ctx context.Context, tx Tx, queue string, m queuebox.NewMessage, opts ...Option) (queuebox.Target, error) {
	targets, err := queuebox.EnqueueTx(ctx, Wrap(tx, opts...), optionsOf(opts).tracer, queue, m)
	if err != nil {
		return queuebox.Target{}, err
	}
	return targets[0], nil
}

// Wrap adapts tx for [queuebox.Queue.EnqueueTx] and [queuebox.EnqueueTx].
func Wrap(tx Tx, opts ...Option) queuebox.Tx {
	return clienttx.Outbox{Schema: optionsOf(opts).schema, Execute: func(ctx context.Context, statements []clienttx.Statement) error {
		var b pgx.Batch
		for _, s := range statements {
			b.Queue(s.SQL, s.Args...)
		}
		return tx.SendBatch(ctx, &b).Close()
	}}
}

func (o options) settle(ctx context.Context, db DB, h *queuebox.Handle, m clienttx.Mark, work Work) (queuebox.Settled, error) {
	return clienttx.Settle(ctx, &database{db: db, work: work, options: o.tx}, o.schema, h, m)
}

func optionsOf(opts []Option) options {
	o := options{schema: clienttx.Schema{Dialect: clienttx.Postgres}}
	for _, f := range opts {
		f(&o)
	}
	return o
}

// database implements clienttx.DB with pgx.
type database struct {
	db      DB
	work    Work
	options pgx.TxOptions
}

func (d *database) Begin(ctx context.Context) (clienttx.Tx, error) {
	tx, err := d.db.BeginTx(ctx, d.options)
	if err != nil {
		return nil, err
	}
	return &transaction{tx: tx, work: d.work}, nil
}

func (d *database) RolledBack(err error) bool {
	return errors.Is(err, pgx.ErrTxCommitRollback) || pgconn.SafeToRetry(err) || clienttx.RolledBack(err)
}

type transaction struct {
	tx   pgx.Tx
	work Work
}

func (t *transaction) Scan(ctx context.Context, sql string, args []any, dest ...any) (bool, error) {
	err := t.tx.QueryRow(ctx, sql, args...).Scan(dest...)
	if errors.Is(err, pgx.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}

func (t *transaction) Exec(ctx context.Context, sql string, args ...any) error {
	_, err := t.tx.Exec(ctx, sql, args...)
	return err
}

func (t *transaction) HasWork() bool                  { return t.work != nil }
func (t *transaction) Work(ctx context.Context) error { return t.work(ctx, t.tx) }

func (t *transaction) Commit(ctx context.Context) error   { return t.tx.Commit(ctx) }
func (t *transaction) Rollback(ctx context.Context) error { return t.tx.Rollback(ctx) }
