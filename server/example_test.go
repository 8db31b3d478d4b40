package server_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// This example runs QueueBox inside the program, without a listener, and processes one message.
func Example() {
	dir, err := os.MkdirTemp("", "queuebox")
	check(err)
	defer func() { check(os.RemoveAll(dir)) }()

	ctx := context.Background()
	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "queuebox.db")})
	check(err)
	cfg := server.DefaultConfig()
	cfg.Store = store
	srv, err := server.New(cfg)
	check(err)
	client, err := srv.Client()
	check(err)
	serverCtx, stopServer := context.WithCancel(ctx)
	serverDone := make(chan error)
	go func() { serverDone <- srv.Run(serverCtx) }()

	admin := queueboxv1.NewAdminServiceClient(client.Conn())
	_, err = admin.CreateQueue(ctx, &queueboxv1.CreateQueueRequest{
		Queue: &queueboxv1.Queue{Queue: "greetings", MaxAttempts: new(int32(5))},
	})
	check(err)

	greetings := queuebox.NewResultQueue[string, string](client, "greetings")
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Concurrency: 10})
	greetings.Handle(worker, func(_ context.Context, job *queuebox.Job[string]) (string, error) {
		return "Hello, " + job.Data, nil
	})
	workerCtx, stopWorker := context.WithCancel(ctx)
	workerDone := make(chan error)
	go func() { workerDone <- worker.Run(workerCtx) }()

	greeting, err := greetings.Call(ctx, "Ada")
	check(err)
	fmt.Println(greeting)

	stopWorker()
	check(<-workerDone)
	stopServer()
	check(<-serverDone)
	check(store.Close())
	// Output: Hello, Ada
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
