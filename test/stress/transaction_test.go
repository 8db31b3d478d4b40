package stress

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

// transact runs work in a client transaction and commits it. A deadlock is a violation.
func (a *actor) transact(ctx context.Context, work func(context.Context, *sql.Tx) error) (err error) {
	defer func() {
		if err != nil && deadlockText.MatchString(err.Error()) {
			a.history.Fail(Deadlock, "in a client transaction: %v", err)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	tx, err := a.db.Load().BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := work(ctx, tx); err != nil {
		return err
	}
	if err = tx.Commit(); err == nil {
		a.count(transactions, 1)
	}
	return err
}

// enqueueWithSQL enqueues m in a client transaction and reports whether that committed.
func (a *actor) enqueueWithSQL(ctx context.Context, m *queueboxv1.EnqueueRequest) bool {
	return a.enqueueBetween(ctx, m, func(*sql.Tx) {}, func() {})
}

// enqueueBetween is like enqueueWithSQL, but calls before and after around the enqueue statement.
// The recorded span lasts from that statement to the acknowledgement of the commit.
func (a *actor) enqueueBetween(ctx context.Context, m *queueboxv1.EnqueueRequest, before func(*sql.Tx), after func()) bool {
	var start time.Duration
	err := a.transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		before(tx)
		start = a.history.Now()
		_, err := a.engine.Enqueue(ctx, tx, e2e.Message{
			Queue:       m.GetQueue(),
			Payload:     string(m.GetPayload()),
			OrderingKey: m.GetOrderingKey(),
			GroupKey:    m.GetGroupKey(),
			BatchKey:    m.GetBatchKey(),
			BatchQueue:  m.GetBatchQueue(),
			MaxAttempts: m.GetMaxAttempts(),
		})
		if err == nil {
			after()
		}
		return err
	})
	if err == nil {
		a.recordEnqueue(start, m, "")
	}
	return err == nil
}

// enqueueInTurn enqueues messages with one ordering key, each as soon as the previous one has
// committed (O10). One transaction is open throughout: it begins first and enqueues second.
// Sometimes another message commits between its enqueue and its commit, and may take either place.
func (a *actor) enqueueInTurn(ctx context.Context, queue string) {
	key := fmt.Sprint("key-", a.IntN(keyCount))
	next := func() *queueboxv1.EnqueueRequest {
		m := a.newMessage(queue)
		m.OrderingKey = key
		return m
	}
	send := func() bool {
		if a.oneIn(2) {
			return a.enqueueWithSQL(ctx, next())
		}
		return a.enqueue(ctx, a.history.Now(), next())
	}
	committed := a.enqueueBetween(ctx, next(), func(tx *sql.Tx) {
		if a.engine.Name == e2e.EnginePostgres {
			// Take the lower transaction id, and do not wake the replicas, so that the next message
			// finds this one waiting. After an error, the enqueue fails too.
			_, _ = tx.ExecContext(ctx, "SELECT pg_current_xact_id(), set_config('queuebox.notify', 'off', true)")
		}
		send()
	}, func() {
		if !a.history.SingleWriter && a.oneIn(3) {
			send()
		}
	})
	if committed && send() {
		a.count(turns, 1)
	}
}
