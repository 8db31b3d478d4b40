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

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	check(err)
	client, err := queuebox.Dial("")
	check(err)
	orders := queuebox.NewQueue[int64, any](client, "orders")

	if os.Args[1] == "worker" {
		worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
		orders.Handle(worker, func(ctx context.Context, job *queuebox.Job[int64]) (any, error) {
			_, err := gormtx.Complete(ctx, db, job.Handle, func(tx *gorm.DB) error {
				return tx.Exec("INSERT INTO shipments VALUES (?)", job.Data).Error
			})
			return nil, err
		})
		check(worker.Run(ctx))
		return
	}

	check(db.Exec(schema).Error)
	place := func(ctx context.Context, item string) error {
		return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			var id int64
			if err := tx.Raw("INSERT INTO orders (item) VALUES (?) RETURNING id", item).Scan(&id).Error; err != nil {
				return err
			}
			if _, err := orders.EnqueueTx(ctx, gormtx.Wrap(tx), id); err != nil {
				return err
			}
			if item == "sold-out" {
				return errors.New("sold out") // rolls back the row and the message
			}
			return nil
		})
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
