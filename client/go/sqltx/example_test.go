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
	db     sqltx.DB
)

// The invoice and the completion commit together. If the claim is lost, neither is written.
func ExampleComplete() {
	orders := queuebox.NewQueue[string, any](client, "orders")
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	orders.Handle(worker, func(ctx context.Context, job *queuebox.Job[string]) (any, error) {
		_, err := sqltx.Complete(ctx, db, job.Handle, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO invoices (order_id) VALUES ($1)", job.Data)
			return err
		})
		return nil, err
	})
	if err := worker.Run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// The message is enqueued only if the order commits.
func ExampleEnqueue() {
	orders := queuebox.NewQueue[string, any](client, "orders")
	placeOrder := func(ctx context.Context, id string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES ($1)", id); err != nil {
			return err
		}
		m, err := orders.Encode(id)
		if err != nil {
			return err
		}
		if err := sqltx.Enqueue(ctx, tx, client, orders.Name(), m); err != nil {
			return err
		}
		if err := sqltx.Notify(ctx, tx, client, "orders"); err != nil {
			return err
		}
		return tx.Commit()
	}
	err := placeOrder(context.Background(), "order-17")
	if err != nil {
		log.Fatal(err)
	}
}
