// This worker is the last step of the pipeline in examples/polyglot/README.md. It writes the
// receipt, which the server stores as the message's result.
package main

import (
	"context"
	"fmt"
	"log"
	"os/signal"
	"syscall"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type payment struct {
	Customer string `json:"customer"`
	Cents    int    `json:"cents"`
}

func writeReceipt(_ context.Context, job *queuebox.Job[payment]) (string, error) {
	fmt.Println("Go          writing the receipt")
	return fmt.Sprintf("%s paid $%d.%02d", job.Data.Customer, job.Data.Cents/100, job.Data.Cents%100), nil
}

func main() {
	client, err := queuebox.Dial("")
	if err != nil {
		log.Fatal(err)
	}
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	queuebox.NewResultQueue[payment, string](client, "receipts").Handle(worker, writeReceipt)

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // A second signal exits immediately.
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
