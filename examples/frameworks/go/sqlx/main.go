package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/jmoiron/sqlx"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
)

const schema = `CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, item text);
	CREATE TABLE IF NOT EXISTS shipments (order_id bigint)`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sqlx.Open("pgx", os.Getenv("DATABASE_URL"))
	check(err)
	client, err := queuebox.Dial("")
	check(err)
	orders := queuebox.NewQueue[int64, any](client, "orders")

	if os.Args[1] == "worker" {
		worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
		orders.Handle(worker, func(ctx context.Context, job *queuebox.Job[int64]) (any, error) {
			_, err := sqltx.CompleteWith(ctx, db.BeginTxx, sqltx.Postgres, job.Handle, func(ctx context.Context, tx *sqlx.Tx) error {
				_, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES ($1)", job.Data)
				return err
			})
			return nil, err
		})
		check(worker.Run(ctx))
		return
	}

	db.MustExec(schema)
	place := func(ctx context.Context, item string) error {
		tx, err := db.BeginTxx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		var id int64
		if err := tx.GetContext(ctx, &id, "INSERT INTO orders (item) VALUES ($1) RETURNING id", item); err != nil {
			return err
		}
		if _, err := orders.EnqueueTx(ctx, sqltx.Wrap(tx, sqltx.Postgres), id); err != nil {
			return err
		}
		if item == "sold-out" {
			return errors.New("sold out") // rolls back the row and the message
		}
		return tx.Commit()
	}
	http.HandleFunc("POST /orders", func(w http.ResponseWriter, r *http.Request) {
		var order struct{ Item string }
		if err := json.NewDecoder(r.Body).Decode(&order); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if err := place(r.Context(), order.Item); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	go func() { check(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil)) }()
	<-ctx.Done()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
