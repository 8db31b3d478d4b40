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
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Queue: "orders"})
	err := worker.Run(context.Background(), func(ctx context.Context, h *queuebox.Handle) error {
		_, err := sqltx.Complete(ctx, db, h, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO invoices (order_id) VALUES ($1)", string(h.Message().Payload))
			return err
		})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}

// The message is enqueued only if the order commits.
func ExampleEnqueue() {
	placeOrder := func(ctx context.Context, id string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES ($1)", id); err != nil {
			return err
		}
		if err := sqltx.Enqueue(ctx, tx, client, "orders", queuebox.NewMessage{Payload: []byte(id)}); err != nil {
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
