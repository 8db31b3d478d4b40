// Command secure connects with TLS and a token, enqueues one message and runs a worker. See
// docs/guides/secure.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	queuebox "github.com/queuebox/queuebox/client/go"
)

func main() {
	server := flag.String("server", "127.0.0.1:7420", "address of queuebox-server")
	caFile := flag.String("ca-cert", "tls.crt", "certificate of the server or its CA")
	tokenFile := flag.String("token-file", "mailer.token", "file that contains the token")
	flag.Parse()
	if err := run(*server, *caFile, *tokenFile); err != nil {
		log.Fatal(err)
	}
}

func run(server, caFile, tokenFile string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := queuebox.Dial(server, queuebox.WithCAFile(caFile), queuebox.WithToken(queuebox.TokenFile(tokenFile)))
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	mail := queuebox.NewQueue[string](client, "mail.welcome").WithCodec(queuebox.RawCodec{})
	if _, err := mail.Enqueue(ctx, "hello"); err != nil {
		return err
	}
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	mail.Handle(worker, func(_ context.Context, job *queuebox.Job[string]) error {
		fmt.Println("received", job.Data)
		return nil
	})
	return worker.Run(ctx)
}
