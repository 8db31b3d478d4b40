package queueboxtest_test

import (
	"context"
	"fmt"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/queueboxtest"
)

var greetings = queuebox.NewResultQueue[string, string](nil, "greetings")

func greet(_ context.Context, job *queuebox.Job[string]) (string, error) {
	return fmt.Sprintf("Hello, %s (attempt %d)", job.Data, job.Attempt), nil
}

func ExampleRun() {
	report, err := queueboxtest.RunResult(context.Background(), greetings, greet, "Ada")
	if err != nil {
		panic(err)
	}
	fmt.Println(report.Outcome, report.Result)
	// Output: COMPLETED Hello, Ada (attempt 1)
}

func ExampleRunMessage() {
	ctx := context.Background()
	got, _ := queueboxtest.RunResultMessage(ctx, greetings, greet, queuebox.Message{Payload: []byte(`"Ada"`), Attempt: 3})
	fmt.Println(got.Outcome, string(got.EncodedResult))
	got, _ = queueboxtest.RunResultMessage(ctx, greetings, greet, queuebox.Message{Payload: []byte("{")})
	fmt.Println(got.Outcome, got.ReasonCode, got.Error)
	// Output:
	// COMPLETED "Hello, Ada (attempt 3)"
	// RETRIED decode_error unexpected end of JSON input
	// caused by: *json.SyntaxError: unexpected end of JSON input
}

func ExampleRunMessage_checkpoint() {
	count := func(ctx context.Context, job *queuebox.Job[string]) (string, error) {
		var page int
		if _, err := job.LoadCheckpoint(&page); err != nil {
			return "", err
		}
		if err := job.SaveCheckpoint(ctx, page+1, fmt.Sprintf("page %d", page+1)); err != nil {
			return "", err
		}
		return "", queuebox.Snooze(0)
	}
	m := queuebox.Message{Payload: []byte(`"Ada"`)}
	for range 2 {
		got, _ := queueboxtest.RunResultMessage(context.Background(), greetings, count, m)
		fmt.Println(got.Progress)
		m.Checkpoint = got.Checkpoint
	}
	// Output:
	// page 1
	// page 2
}

func ExampleWithRetryPolicy() {
	policy := queueboxtest.WithRetryPolicy(queuebox.RetryPolicy{MaxAttempts: 3, MinBackoff: time.Minute})
	fail := func(_ context.Context, job *queuebox.Job[string]) error {
		return fmt.Errorf("attempt %d of %d", job.Attempt, job.MaxAttempts)
	}
	for attempt := int32(1); attempt <= 3; attempt++ {
		m := queuebox.Message{Payload: []byte(`"Ada"`), Attempt: attempt}
		got, _ := queueboxtest.RunMessage(context.Background(), greetings.Queue, fail, m, policy)
		fmt.Printf("%s: %s %v %q\n", got.Error, got.Outcome, got.Delay.Round(time.Minute), got.ReasonCode)
	}
	// Output:
	// attempt 1 of 3: RETRIED 1m0s ""
	// attempt 2 of 3: RETRIED 2m0s ""
	// attempt 3 of 3: DEAD 0s "attempts_exhausted"
}

func ExampleRecorder() {
	recorder := queueboxtest.NewRecorder()
	defer recorder.Close()
	mail := queuebox.NewQueue[string](recorder.Client, "mail")
	audit := queuebox.NewQueue[int](recorder.Client, "audit")

	_, _ = mail.Enqueue(context.Background(), "ada@example.com")
	_, _ = audit.Enqueue(context.Background(), 17)

	addresses, err := queueboxtest.Decode(mail, recorder.Messages())
	if err != nil {
		panic(err)
	}
	fmt.Println(addresses)
	// Output: [ada@example.com]
}

func ExampleDecode() {
	recorder := queueboxtest.NewRecorder()
	defer recorder.Close()
	mail := queuebox.NewQueue[string](recorder.Client, "mail")
	welcome := queuebox.NewTask[string](mail, "welcome")
	receipt := queuebox.NewTask[string](mail, "receipt")

	_, _ = mail.Enqueue(context.Background(), "a")
	_, _ = welcome.Enqueue(context.Background(), "b")
	_, _ = receipt.Enqueue(context.Background(), "c")

	fmt.Println(queueboxtest.Decode(mail, recorder.Messages()))
	fmt.Println(queueboxtest.Decode(welcome, recorder.Messages()))
	fmt.Println(queueboxtest.Decode(queuebox.NewTask[string](mail, queuebox.AnyTask), recorder.Messages()))
	// Output:
	// [a] <nil>
	// [b] <nil>
	// [b c] <nil>
}

// Startup code can store and delete its schedules. They enqueue nothing.
func ExampleRecorder_schedule() {
	recorder := queueboxtest.NewRecorder()
	defer recorder.Close()
	reports := queuebox.NewQueue[string](recorder.Client, "reports")

	stored, err := reports.PutSchedule(context.Background(), queuebox.Schedule{Name: "nightly", Cron: "@daily"}, "sales")
	fmt.Println(stored.Name, err, len(recorder.Messages()))
	fmt.Println(reports.DeleteSchedule(context.Background(), "weekly"))
	// Output:
	// nightly <nil> 0
	// <nil>
}
