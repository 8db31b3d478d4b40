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

type Order struct{ ID int64 }

var db = sqlx.MustOpen("pgx", os.Getenv("DATABASE_URL"))
var orders *queuebox.Queue[Order]

func postOrder(w http.ResponseWriter, r *http.Request) {
	var form struct{ Item string }
	if err := json.NewDecoder(r.Body).Decode(&form); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if err := place(r.Context(), form.Item); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func place(ctx context.Context, item string) error {
	tx, err := db.BeginTxx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var order Order
	if err := tx.GetContext(ctx, &order, "INSERT INTO orders (item) VALUES ($1) RETURNING id", item); err != nil {
		return err
	}
	if _, err := orders.EnqueueTx(ctx, sqltx.Wrap(tx, sqltx.Postgres), order); err != nil {
		return err
	}
	if item == "sold-out" {
		return errors.New("sold out") // rolls back the row and the message
	}
	return tx.Commit()
}

func ship(ctx context.Context, job *queuebox.Job[Order]) error {
	_, err := sqltx.CompleteWith(ctx, db.BeginTxx, sqltx.Postgres, job.Handle, func(ctx context.Context, tx *sqlx.Tx) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO shipments VALUES ($1)", job.Data.ID)
		return err
	})
	return err
}

func main() {
	client, err := queuebox.Dial("")
	check(err)
	orders = queuebox.NewQueue[Order](client, "orders").WithSettings(queuebox.QueueSettings{MaxAttempts: new(int32(10))})
	if os.Args[1] == "web" {
		db.MustExec(schema)
		http.HandleFunc("POST /orders", postOrder)
		log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
	}
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	orders.Handle(worker, ship)
	check(worker.Run(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
