// Command clienttx is a shop that uses QueueBox as its transactional outbox. An order and its
// message commit together. A worker then completes the message in the transaction that writes the
// shipment, so every order ships exactly once.
//
// The shop and the server must use the same PostgreSQL database:
//
//	export QUEUEBOX_STORAGE=postgres://localhost/shop
//	go run ./cmd/queuebox-server migrate
//	go run ./examples/clienttx order teapot # needs no server
//	go run ./cmd/queuebox-server &
//	go run ./examples/clienttx work
//
// On MySQL, SQL Server and SQLite, use package sqltx in the same way.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/pgxtx"
)

// The shipments table has no unique constraint, so a second shipment of an order would show.
const tables = `
	CREATE TABLE IF NOT EXISTS orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL);
	CREATE TABLE IF NOT EXISTS shipments (order_id bigint NOT NULL REFERENCES orders)`

// Order is the payload of a message.
type Order struct {
	ID   int64  `json:"id"`
	Item string `json:"item"`
}

type shop struct {
	db     *pgxpool.Pool
	orders *queuebox.Queue[Order]
	out    io.Writer
}

// placeOrder commits an order and its message, or neither.
func (s *shop) placeOrder(ctx context.Context, item string) error {
	tx, err := s.db.Begin(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback(ctx) }()

	order := Order{Item: item}
	if err := tx.QueryRow(ctx, "INSERT INTO orders (item) VALUES ($1) RETURNING id", item).Scan(&order.ID); err != nil {
		return err
	}
	reference, err := s.orders.EnqueueTx(ctx, pgxtx.Wrap(tx), order)
	if err != nil {
		return err
	}
	if err := tx.Commit(ctx); err != nil {
		return err
	}
	_, _ = fmt.Fprintf(s.out, "placed order %d with reference %s\n", order.ID, reference.IdempotencyKey)
	return nil
}

// ship commits a shipment and the completion of its message. If the worker has lost its claim, it
// commits neither, and another attempt ships the order.
func (s *shop) ship(ctx context.Context, job *queuebox.Job[Order]) error {
	_, err := pgxtx.Complete(ctx, s.db, job.Handle, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "INSERT INTO shipments (order_id) VALUES ($1)", job.Data.ID)
		return err
	})
	if err == nil {
		_, _ = fmt.Fprintf(s.out, "shipped order %d: %s\n", job.Data.ID, job.Data.Item)
	}
	return err
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Stdout, os.Getenv("QUEUEBOX_STORAGE"), os.Getenv("QUEUEBOX_SERVER"), os.Args[1:]...)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "clienttx:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, database, server string, args ...string) error {
	order, work := len(args) == 2 && args[0] == "order", len(args) == 1 && args[0] == "work"
	if database == "" || (!order && !work) {
		return errors.New(`set QUEUEBOX_STORAGE to a postgres:// URL, and run "clienttx order ITEM" or "clienttx work"`)
	}
	db, err := pgxpool.New(ctx, database)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.Exec(ctx, tables); err != nil {
		return err
	}
	client, err := queuebox.Dial(server) // connects on first use
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	s := &shop{db: db, orders: queuebox.NewQueue[Order](client, "orders"), out: out}
	if order {
		return s.placeOrder(ctx, args[1])
	}
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	s.orders.Handle(worker, s.ship)
	return worker.Run(ctx)
}
