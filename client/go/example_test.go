package queuebox_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The examples need a running server, so go test compiles them but does not run them.
var (
	ctx    = context.Background()
	client *queuebox.Client // from Dial
	handle *queuebox.Handle // from Client.Claim, or a handler's argument
	worker *queuebox.Worker // from NewWorker
)

func sendMail(context.Context, *queuebox.Message) error { return nil }

// This example enqueues a message and runs a worker until the process is interrupted.
func Example() {
	client, err := queuebox.Dial("127.0.0.1:7420")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	if _, err := client.Enqueue(ctx, "mail", queuebox.NewMessage{Payload: []byte("hello")}); err != nil {
		log.Print(err)
		return
	}

	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Queue: "mail", Concurrency: 10})
	err = worker.Run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
		return sendMail(ctx, h.Message()) // nil completes the message; an error retries it
	})
	if err != nil {
		log.Print(err)
	}
}

func ExampleDial_tls() {
	client, err := queuebox.Dial("queuebox.example.com:7420",
		queuebox.WithCAFile("ca.crt"), // or WithTLS(nil) to trust the system's CAs
		queuebox.WithToken(queuebox.StaticToken(os.Getenv("QUEUEBOX_TOKEN"))))
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()
}

// An idempotency key makes an enqueue safe to retry.
func ExampleClient_Enqueue() {
	result, err := client.Enqueue(ctx, "mail", queuebox.NewMessage{
		Payload:        []byte(`{"order": 17}`),
		IdempotencyKey: "receipt-17",
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result.MessageID, "duplicate:", result.Duplicate)
}

// This example enqueues a reminder that becomes claimable in an hour and expires after a day. It is
// delivered before messages with a lower priority.
func ExampleClient_Enqueue_scheduled() {
	_, err := client.Enqueue(ctx, "mail", queuebox.NewMessage{
		Payload:    []byte("reminder"),
		Delay:      time.Hour,
		Priority:   10,
		ExpireTime: time.Now().Add(24 * time.Hour),
	})
	if err != nil {
		log.Fatal(err)
	}
}

// A batch is atomic. Messages that share an ordering key are processed one at a time, in order.
func ExampleClient_EnqueueBatch() {
	_, err := client.EnqueueBatch(ctx, "orders", []queuebox.NewMessage{
		{Payload: []byte("created"), OrderingKey: "order-17"},
		{Payload: []byte("paid"), OrderingKey: "order-17"},
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Cancel() {
	state, err := client.Cancel(ctx, "mail", queuebox.CancelTarget{IdempotencyKey: "receipt-17"})
	if err != nil {
		log.Fatal(err)
	}
	if state == queuebox.StateProcessing {
		fmt.Println("the worker was asked to stop but may still complete the message")
	}
}

func ExampleClient_Claim() {
	handles, err := client.Claim(ctx, queuebox.ClaimOptions{Queue: "mail", Max: 10, Wait: queuebox.WaitForever})
	if err != nil {
		log.Fatal(err)
	}
	for _, h := range handles {
		if err = sendMail(h.Context(), h.Message()); err == nil {
			_, err = h.Complete(ctx)
		} else {
			_, err = h.Retry(ctx, queuebox.RetryOptions{Error: err.Error()})
		}
		if err != nil {
			log.Print(err) // for example, ErrClaimLost
		}
	}
}

// Administrative RPCs use the generated stubs.
func ExampleClient_Conn() {
	admin := queueboxv1.NewAdminServiceClient(client.Conn())
	resp, err := admin.ListQueues(ctx, &queueboxv1.ListQueuesRequest{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(resp.GetQueues())
}

// After an interrupt, handlers get 80% of StopTimeout (48 seconds) to finish, and Run returns
// within a minute.
func ExampleWorker_Run_gracefulShutdown() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Queue: "mail", StopTimeout: time.Minute})
	err := worker.Run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
		return sendMail(ctx, h.Message())
	})
	if err != nil {
		log.Print(err) // ErrStopped if a handler ignored its context
	}
}

// Polling works through proxies that do not support gRPC streams.
func ExampleDelivery() {
	worker = queuebox.NewWorker(client, queuebox.WorkerConfig{Queue: "mail", Delivery: queuebox.DeliverPoll})
}

func ExampleRetryAfter() {
	err := worker.Run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
		if err := sendMail(ctx, h.Message()); err != nil {
			return queuebox.RetryAfter(err, 5*time.Minute)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleReject() {
	err := worker.Run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
		if len(h.Message().Payload) == 0 {
			return queuebox.Reject("EMPTY", errors.New("message has no body"))
		}
		return sendMail(ctx, h.Message())
	})
	if err != nil {
		log.Fatal(err)
	}
}

// This example completes a message, stores a result and enqueues a follow-up, all in one
// transaction.
func ExampleHandle_Complete() {
	next := queuebox.FollowUp{Queue: "shipping", NewMessage: queuebox.NewMessage{Payload: []byte("order-17")}}
	settled, err := handle.Complete(ctx, queuebox.WithResult([]byte("paid")), queuebox.WithFollowUps(next))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(settled.FollowUpIDs)
}

// Release postpones a message without counting the delivery toward its attempt limit. This is
// useful after hitting a rate limit, for example.
func ExampleHandle_Release() {
	_, err := handle.Release(ctx, 30*time.Second)
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleHandle_CancelRequested() {
	err := worker.Run(ctx, func(ctx context.Context, h *queuebox.Handle) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			select {
			case <-h.CancelRequested():
				cancel()
			case <-ctx.Done():
			}
		}()
		// If the handler returns an error after a cancellation request, the server cancels the
		// message instead of retrying it.
		return sendMail(ctx, h.Message())
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleError() {
	_, err := client.Enqueue(ctx, "mail", queuebox.NewMessage{Delay: -time.Second})
	if e, ok := errors.AsType[*queuebox.Error](err); ok {
		for _, v := range e.Violations {
			fmt.Println(v.Field, v.Description)
		}
	}
}
