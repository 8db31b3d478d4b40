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

	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/gormtx"
)

const schema = `CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, item text);
	CREATE TABLE IF NOT EXISTS shipments (order_id bigint)`

type Order struct{ ID int64 }

var db *gorm.DB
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
	return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		var order Order
		if err := tx.Raw("INSERT INTO orders (item) VALUES (?) RETURNING id", item).Scan(&order).Error; err != nil {
			return err
		}
		_, err := orders.EnqueueTx(ctx, gormtx.Wrap(tx), order)
		if err == nil && item == "sold-out" {
			return errors.New("sold out") // rolls back the row and the message
		}
		return err
	})
}

func ship(ctx context.Context, job *queuebox.Job[Order]) error {
	_, err := gormtx.Complete(ctx, db, job.Handle, func(tx *gorm.DB) error {
		return tx.Exec("INSERT INTO shipments VALUES (?)", job.Data.ID).Error
	})
	return err
}

func main() {
	client, err := queuebox.Dial("")
	check(err)
	db, err = gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	check(err)
	orders = queuebox.NewQueue[Order](client, "orders").WithSettings(queuebox.QueueSettings{MaxAttempts: new(int32(10))})
	if os.Args[1] == "web" {
		check(db.Exec(schema).Error)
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
