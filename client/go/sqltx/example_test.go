package sqltx_test

import (
	"context"
	"database/sql"
	"log"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

// The examples need a running server, so go test compiles them but does not run them.
var (
	client *queuebox.Client
	db     *sql.DB
)

// The invoice and the completion commit together. If the claim is lost, neither is written.
func ExampleComplete() {
	orders := queuebox.NewQueue[string](client, "orders")
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	orders.Handle(worker, func(ctx context.Context, job *queuebox.Job[string]) error {
		_, err := sqltx.Complete(ctx, db, job.Handle, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO invoices (order_id) VALUES ($1)", job.Data)
			return err
		})
		return err
	})
	if err := worker.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// The message is enqueued only if the order commits.
func ExampleWrap() {
	orders := queuebox.NewQueue[string](client, "orders")
	placeOrder := func(ctx context.Context, id string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES ($1)", id); err != nil {
			return err
		}
		if _, err := orders.EnqueueTx(ctx, sqltx.Wrap(tx, sqltx.Postgres), id); err != nil {
			return err
		}
		return tx.Commit()
	}
	err := placeOrder(context.Background(), "order-17")
	if err != nil {
		log.Fatal(err)
	}
}

// The claim, the invoice and the completion are one transaction. A crash undoes all three.
func ExampleRunRowLock() {
	config := queuebox.WorkerConfig{Queue: "orders", Concurrency: 2}
	err := sqltx.RunRowLock(context.Background(), db, client, config, func(ctx context.Context, tx *sql.Tx, m *queuebox.Message) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO invoices (order_id) VALUES ($1)", string(m.Payload))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

// Two exports for one account never run at the same time, and no transaction is open while they run.
func ExampleRunAdvisoryLock() {
	config := queuebox.WorkerConfig{Queue: "exports", Concurrency: 2}
	account := func(m *queuebox.Message) string { return "account/" + string(m.Payload) }
	err := sqltx.RunAdvisoryLock(context.Background(), db, client, config, account, func(_ context.Context, h *queuebox.Handle) (sqltx.Work, error) {
		id := string(h.Message().Payload)
		log.Println("exporting account", id) // slow work belongs here
		return func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO exports (account_id) VALUES ($1)", id)
			return err
		}, nil
	})
	if err != nil {
		log.Fatal(err)
	}
}
