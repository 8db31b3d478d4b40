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

type Order struct {
	ID      int64
	Gift    bool `json:"gift"`
	Carrier string
}

var (
	db               *gorm.DB
	orders, receipts *queuebox.Queue[Order]
)

// way stores an order and enqueues its messages.
type way func(db *gorm.DB, item string) error

func (place way) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var form struct{ Item string }
	if err := json.NewDecoder(r.Body).Decode(&form); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if err := place(db.WithContext(r.Context()), form.Item); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func insert(tx *gorm.DB, item string) (Order, error) {
	order := Order{Gift: true, Carrier: "post"}
	if item == "ice" {
		order.Carrier = "courier"
	}
	err := tx.Raw("INSERT INTO orders (item) VALUES (?) RETURNING id", item).Scan(&order.ID).Error
	return order, err
}

func enqueue(tx *gorm.DB, q *queuebox.Queue[Order], order Order) error {
	_, err := q.EnqueueTx(tx.Statement.Context, gormtx.Wrap(tx), order)
	return err
}

func checkStock(item string) error {
	if item == "sold-out" {
		return errors.New("sold out")
	}
	return nil
}

func withReceipt(db *gorm.DB, item string) error {
	return db.Transaction(func(tx *gorm.DB) error {
		order, err := insert(tx, item)
		return errors.Join(err, enqueue(tx, orders, order), enqueue(tx, receipts, order), checkStock(item))
	})
}

func afterCommit(db *gorm.DB, item string) error {
	var order Order
	err := db.Transaction(func(tx *gorm.DB) (err error) {
		order, err = insert(tx, item)
		return errors.Join(err, checkStock(item))
	})
	if err != nil {
		return err
	}
	return enqueue(db, orders, order)
}

// inSavepoint commits the outer transaction even if the inner one fails.
func inSavepoint(db *gorm.DB, item string) error {
	var inner error
	outer := db.Transaction(func(tx *gorm.DB) error {
		inner = tx.Transaction(func(tx *gorm.DB) error {
			order, err := insert(tx, item)
			return errors.Join(err, enqueue(tx, orders, order), checkStock(item))
		})
		return nil
	})
	return errors.Join(inner, outer)
}

// hooked is a row of orders that enqueues in the transaction that GORM opens for Create.
type hooked struct {
	ID   int64
	Item string
}

// AfterCreate is a GORM hook.
func (h *hooked) AfterCreate(tx *gorm.DB) error {
	return errors.Join(enqueue(tx, orders, Order{ID: h.ID}), checkStock(h.Item))
}

func inHook(db *gorm.DB, item string) error {
	return db.Table("orders").Create(&hooked{Item: item}).Error
}

func insertInto(table string) queuebox.JobHandler[Order] {
	return func(ctx context.Context, job *queuebox.Job[Order]) error {
		_, err := gormtx.Complete(ctx, db, job.Handle, func(tx *gorm.DB) error {
			return tx.Exec("INSERT INTO "+table+" VALUES (?)", job.Data.ID).Error
		})
		return err
	}
}

func main() {
	client, err := queuebox.Dial("")
	check(err)
	db, err = gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	check(err)
	orders = queuebox.NewQueue[Order](client, "orders").WithSettings(queuebox.QueueSettings{MaxAttempts: new(int32(7))})
	receipts = queuebox.NewTask[Order](orders, "receipt")
	if os.Args[1] == "web" {
		check(db.Exec(schema).Error)
		http.Handle("POST /orders", way(withReceipt))
		http.Handle("POST /orders/after-commit", way(afterCommit))
		http.Handle("POST /orders/savepoint", way(inSavepoint))
		http.Handle("POST /orders/hook", way(inHook))
		http.HandleFunc("GET /ways", func(w http.ResponseWriter, _ *http.Request) {
			check(json.NewEncoder(w).Encode([]string{"after-commit", "savepoint", "hook"}))
		})
		log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
	}
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	orders.Handle(worker, insertInto("shipments"))
	receipts.Handle(worker, insertInto("receipts"))
	check(worker.Run(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
