package queuebox_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/queueboxtest"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The examples without output need a server; see TestRunExamples_ExamplesWithServer.
var (
	ctx    = context.Background()
	client *queuebox.Client // from Dial
	handle *queuebox.Handle // from Client.Claim, or a handler's argument

	greetings = queuebox.NewResultQueue[string, string](client, "greetings")
)

func greet(_ context.Context, job *queuebox.Job[string]) (string, error) {
	return "Hello, " + job.Data, nil
}

func sendMail(context.Context, string) error { return nil }

// This example claims a message, works on it while the handle renews the lease, and completes it.
func Example() {
	client, err := queuebox.Dial("") // QUEUEBOX_SERVER, or 127.0.0.1:7420
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	mail := queuebox.NewQueue[string](client, "mail")

	jobs, err := mail.Claim(ctx, queuebox.ClaimOptions{Wait: queuebox.WaitForever})
	if err != nil {
		log.Print(err)
		return
	}
	job := jobs[0]
	h := job.Handle // renews the lease until the message is settled

	err = sendMail(h.Context(), job.Data) // the context ends if the lease is lost
	if err == nil {
		_, err = h.Complete(ctx)
	} else {
		_, err = h.Retry(ctx, err)
	}
	if errors.Is(err, queuebox.ErrClaimLost) {
		log.Print("the lease was lost; another worker may have the message")
	} else if err != nil {
		log.Print(err)
	}
}

// A worker claims and settles for you. This one runs until the process is interrupted.
func ExampleWorker() {
	client, err := queuebox.Dial("") // QUEUEBOX_SERVER, or 127.0.0.1:7420
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	greetings := queuebox.NewResultQueue[string, string](client, "greetings")
	if _, err := greetings.Enqueue(ctx, "Ada"); err != nil {
		log.Print(err)
		return
	}

	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Concurrency: 10})
	greetings.Handle(worker, func(_ context.Context, job *queuebox.Job[string]) (string, error) {
		return "Hello, " + job.Data, nil // an error retries the message
	})
	if err := worker.Run(ctx); err != nil {
		log.Print(err)
	}
}

func ExampleDial_tls() {
	client, err := queuebox.Dial("queuebox.example.com:7420",
		queuebox.WithCAFile("ca.crt"), // omit this option to trust the system's CAs
		queuebox.WithToken(queuebox.TokenFile("mailer.token")))
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()
}

// An idempotency key makes an enqueue safe to retry.
func ExampleQueue_Enqueue() {
	recorder := queueboxtest.NewRecorder() // in place of Dial
	defer recorder.Close()
	type Receipt struct{ Order int }
	receipts := queuebox.NewQueue[Receipt](recorder.Client, "receipts")

	_, err := receipts.Enqueue(ctx, Receipt{Order: 17},
		queuebox.WithIdempotencyKey("receipt-17"), queuebox.WithMaxAttempts(3), queuebox.WithPriority(10))
	if err != nil {
		panic(err)
	}

	m := recorder.Messages()[0]
	fmt.Println(string(m.Payload), m.ContentType, m.IdempotencyKey, m.MaxAttempts, m.Priority)
	// Output: {"Order":17} application/json receipt-17 3 10
}

func ExampleQueue_Enqueue_scheduled() {
	recorder := queueboxtest.NewRecorder() // in place of Dial
	defer recorder.Close()
	reminders := queuebox.NewQueue[string](recorder.Client, "reminders")

	meeting := time.Date(2040, time.May, 1, 9, 0, 0, 0, time.UTC)
	_, err := reminders.Enqueue(ctx, "Ada", queuebox.WithAvailableTime(meeting.Add(-time.Hour)), queuebox.WithExpireTime(meeting))
	if err != nil {
		panic(err)
	}

	m := recorder.Messages()[0]
	fmt.Println(m.AvailableTime.Format(time.Kitchen), m.ExpireTime.Format(time.Kitchen))
	// Output: 8:00AM 9:00AM
}

// A batch is atomic. Messages that share an ordering key are processed one at a time, in order.
func ExampleQueue_EnqueueBatch() {
	recorder := queueboxtest.NewRecorder() // in place of Dial
	defer recorder.Close()
	events := queuebox.NewQueue[string](recorder.Client, "events")

	ordered := []queuebox.EnqueueOption{queuebox.WithOrderingKey("order-17")}
	sent, err := events.EnqueueBatch(ctx, []queuebox.Item[string]{{Data: "created", Options: ordered}, {Data: "paid", Options: ordered}})
	if err != nil {
		panic(err)
	}

	fmt.Println(len(sent), recorder.Messages()[1].OrderingKey)
	// Output: 2 order-17
}

func ExampleQueue_WithCodec() {
	pages := queuebox.NewQueue[[]byte](client, "pages").WithCodec(queuebox.RawCodec{})
	m, err := pages.Encode([]byte("<p>Hello</p>"), queuebox.WithContentType("text/html"))
	if err != nil {
		panic(err)
	}
	fmt.Println(string(m.Payload), m.ContentType)
	// Output: <p>Hello</p> text/html
}

// strictJSON refuses the fields that the payload's type lacks.
type strictJSON struct{ queuebox.JSONCodec }

func (strictJSON) Unmarshal(data []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(v)
}

// A codec can validate payloads. The worker dead-letters those that it refuses.
func ExampleQueue_WithCodec_strict() {
	type Order struct{ ID int }
	orders := queuebox.NewQueue[Order](client, "orders").WithCodec(strictJSON{})
	fmt.Println(orders.Codec().Unmarshal([]byte(`{"ID": 17, "Gift": true}`), new(Order)))
	// Output: json: unknown field "Gift"
}

func ExampleResultQueue_Call() {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	greeting, err := greetings.Call(ctx, "Ada")
	cancel()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(greeting)
}

func ExampleQueue_Wait() {
	sent, err := greetings.Enqueue(ctx, "Ada")
	if err != nil {
		log.Fatal(err)
	}
	greeting, err := greetings.Wait(ctx, sent.Target())
	if failed, ok := errors.AsType[*queuebox.NotCompletedError](err); ok {
		log.Fatalf("the message is %s: %s", failed.State, failed.LastError)
	} else if err != nil {
		log.Fatal(err)
	}
	fmt.Println(greeting)
}

// One worker consumes two queues, each with its own limits.
func ExampleQueue_Handle() {
	bulk := queuebox.NewResultQueue[string, string](client, "greetings.bulk")
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{HandlerTimeout: time.Minute})
	greetings.Handle(worker, greet, queuebox.WithConcurrency(50))
	bulk.Handle(worker, greet, queuebox.WithHandlerTimeout(time.Hour))
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

func ExampleQueue_Cancel() {
	state, err := greetings.Cancel(ctx, queuebox.Target{IdempotencyKey: "greeting-17"})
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
		if err = sendMail(h.Context(), string(h.Message().Payload)); err == nil {
			_, err = h.Complete(ctx)
		} else {
			_, err = h.Retry(ctx, err)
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

// After SIGTERM, handlers get 80% of StopTimeout to finish. Run returns within 9 seconds, before
// "docker stop" kills the process.
func ExampleWorker_Run_gracefulShutdown() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{StopTimeout: 9 * time.Second})
	greetings.Handle(worker, greet)
	if err := worker.Run(ctx); err != nil {
		log.Print(err) // ErrStopped if a handler ignored its context
	}
}

// This example completes a message, stores a result and enqueues a follow-up, all in one
// transaction.
func ExampleHandle_Complete() {
	next := queuebox.FollowUp{Queue: "shipping", NewMessage: queuebox.NewMessage{Payload: []byte("order-17")}}
	if err := errors.Join(handle.SetResult([]byte("paid")), handle.SetFollowUps(next)); err != nil {
		log.Fatal(err)
	}
	settled, err := handle.Complete(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(settled.FollowUpIDs)
}

func ExampleError() {
	recorder := queueboxtest.NewRecorder() // in place of Dial
	defer recorder.Close()
	_, err := recorder.Client.Enqueue(ctx, "mail", queuebox.NewMessage{Delay: -time.Second})
	if e, ok := errors.AsType[*queuebox.Error](err); ok {
		fmt.Println(e.Reason, e.Field())
	}
	// Output: INVALID_ARGUMENT delay_ms
}

func ExampleWithRequestTimeout() {
	client, err := queuebox.Dial("127.0.0.1:1", queuebox.WithRequestTimeout(50*time.Millisecond))
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = client.Close() }()

	_, err = client.Enqueue(ctx, "mail", queuebox.NewMessage{})
	if e, ok := errors.AsType[*queuebox.Error](err); ok {
		fmt.Println("unavailable:", errors.Is(e, queuebox.ErrUnavailable), "maybe applied:", e.MaybeApplied)
	}
	// Output: unavailable: true maybe applied: false
}
