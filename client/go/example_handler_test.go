package queuebox_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/queueboxtest"
)

func ExampleJobHandler() {
	type Order struct{ Quantity, Price int }
	orders := queuebox.NewResultQueue[Order, int](client, "orders")
	total := func(_ context.Context, job *queuebox.Job[Order]) (int, error) {
		return job.Data.Quantity * job.Data.Price, nil
	}

	report, _ := queueboxtest.RunResult(ctx, orders, total, Order{Quantity: 3, Price: 5})
	fmt.Println(report.Outcome, report.Result)
	// Output: COMPLETED 15
}

// The cause of the context tells a handler why it must stop.
func ExampleJobHandler_cancellation() {
	handler := func(ctx context.Context, _ *queuebox.Job[string]) (string, error) {
		<-ctx.Done()
		if errors.Is(context.Cause(ctx), queuebox.ErrCancelled) {
			return "partial result", nil // a cancelled message can still be completed
		}
		return "", ctx.Err()
	}

	ctx, cancel := context.WithCancelCause(ctx)
	cancel(queuebox.ErrCancelled)
	report, _ := queueboxtest.RunResult(ctx, greetings, handler, "Ada")
	fmt.Println(report.Outcome, report.Result)
	// Output: COMPLETED partial result
}

func ExampleRetryAfter() {
	handler := func(context.Context, *queuebox.Job[string]) (string, error) {
		return "", queuebox.RetryAfter(errors.New("mailbox is full"), time.Hour)
	}

	report, _ := queueboxtest.RunResult(ctx, greetings, handler, "Ada")
	fmt.Println(report.Outcome, report.Delay, report.Error)
	// Output: RETRIED 1h0m0s mailbox is full
}

func ExampleReject() {
	handler := func(context.Context, *queuebox.Job[string]) (string, error) {
		return "", queuebox.Reject("unknown_user", errors.New("the account was deleted"))
	}

	report, _ := queueboxtest.RunResult(ctx, greetings, handler, "Ada")
	fmt.Println(report.Outcome, report.ReasonCode, report.Error)
	// Output: DEAD unknown_user the account was deleted
}

func ExampleSnooze() {
	handler := func(context.Context, *queuebox.Job[string]) (string, error) {
		return "", queuebox.Snooze(30 * time.Second) // for example, after reaching a rate limit
	}

	report, _ := queueboxtest.RunResult(ctx, greetings, handler, "Ada")
	fmt.Println(report.Outcome, report.Delay)
	// Output: RELEASED 30s
}

func ExampleQueue_FollowUp() {
	signups := queuebox.NewQueue[string](client, "signups")
	handler := func(_ context.Context, job *queuebox.Job[string]) error {
		return greetings.FollowUp(job.Handle, job.Data, queuebox.WithDelay(time.Hour))
	}

	report, _ := queueboxtest.Run(ctx, signups, handler, "Ada")
	for _, m := range report.FollowUps {
		fmt.Println(m.Queue, string(m.Payload), m.Delay)
	}
	// Output: greetings "Ada" 1h0m0s
}

// Pass middleware to Worker.Use.
func ExampleMiddleware() {
	announce := func(name string) queuebox.Middleware {
		return func(next queuebox.Handler) queuebox.Handler {
			return func(ctx context.Context, h *queuebox.Handle) error {
				fmt.Println(name, "starts", h.Message().Queue)
				defer fmt.Println(name, "ends")
				return next(ctx, h)
			}
		}
	}

	_, _ = queueboxtest.RunResult(ctx, greetings, greet, "Ada", queueboxtest.WithMiddleware(announce("outer"), announce("inner")))
	// Output:
	// outer starts greetings
	// inner starts greetings
	// inner ends
	// outer ends
}

// This middleware reports the failure that ends a message.
func ExampleMiddleware_outcomes() {
	report := func(next queuebox.Handler) queuebox.Handler {
		return func(ctx context.Context, h *queuebox.Handle) error {
			err := next(ctx, h)
			failed := err != nil && !errors.Is(err, queuebox.ErrSnoozed)
			if errors.Is(err, queuebox.ErrRejected) || (failed && h.Message().LastAttempt()) {
				fmt.Println("gave up:", err)
			}
			return err
		}
	}
	run := func(maxAttempts int32, err error) {
		handler := func(context.Context, *queuebox.Job[string]) error { return err }
		_, _ = queueboxtest.Run(ctx, greetings.Queue, handler, "Ada",
			queueboxtest.WithMiddleware(report), queueboxtest.WithRetryPolicy(queuebox.RetryPolicy{MaxAttempts: maxAttempts}))
	}

	run(1, queuebox.Snooze(time.Minute))
	run(1, errors.New("mailbox full"))
	run(3, errors.New("connection refused"))
	run(3, fmt.Errorf("send: %w", queuebox.Reject("bounced", errors.New("no such user"))))
	// Output:
	// gave up: mailbox full
	// gave up: send: no such user
}
