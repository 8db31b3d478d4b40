package main

import (
	"database/sql"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/queueboxtest"
)

func TestAnOrderIsShipped(t *testing.T) {
	pool, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	check(err)
	pool.SetMaxOpenConns(1) // temporary tables belong to one connection
	_, err = pool.Exec("SET search_path = pg_temp; " + schema)
	check(err)
	useDatabase(pool)
	recorder := queueboxtest.NewSQLRecorder(t, pool)
	orders = queuebox.NewQueue[Order](recorder.Client, "orders")

	for _, body := range []string{`{"item": "tea"}`, `{"item": "sold-out"}`} {
		postOrder(httptest.NewRecorder(), httptest.NewRequest("POST", "/orders", strings.NewReader(body)))
	}
	placed, err := queueboxtest.Decode(orders, recorder.Messages())
	if err != nil || len(placed) != 1 {
		t.Fatalf("enqueued %v, %v; want only the tea", placed, err)
	}

	report, err := queueboxtest.Run(t.Context(), orders, ship, placed[0])
	if err != nil || report.Outcome != queuebox.OutcomeCompleted {
		t.Fatalf("got %+v, %v", report, err)
	}
	var shipped Order
	if err := pool.QueryRow("SELECT order_id FROM shipments").Scan(&shipped.ID); err != nil || shipped != placed[0] {
		t.Fatalf("shipped %v, %v; want %v", shipped, err, placed[0])
	}
}
