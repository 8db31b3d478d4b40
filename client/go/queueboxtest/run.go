// Package queueboxtest tests handlers and producers without a server.
//
// [Run] passes one message through a real queuebox.Worker and reports how the worker settled it. A
// [Recorder] captures enqueued messages. Neither applies the server's rules, such as a queue's
// attempt and size limits. To test those rules, use
// github.com/queuebox/queuebox/server/servertest.
//
// Both work with packages pgxtx, sqltx, gormtx and mongotx. A transaction runs your statements in
// your test's database and none of QueueBox's, so that database needs no QueueBox schema.
package queueboxtest

import (
	"cmp"
	"context"
	"strconv"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/faketx"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Report describes how the worker settled the message in a call to [Run] or [RunMessage].
type Report struct {
	// Outcome is one of:
	//   - OutcomeCompleted, if the handler succeeded.
	//   - OutcomeReleased, if the handler returned [queuebox.Snooze].
	//   - OutcomeDead, if the handler returned [queuebox.Reject], or failed on the last attempt of
	//     the policy from [WithRetryPolicy].
	//   - OutcomeRetried, if the handler returned any other error or panicked, or the payload was
	//     undecodable.
	Outcome queuebox.Outcome
	// Error is the text of the handler's error or panic, and ReasonCode is the code from Reject,
	// [queuebox.ReasonCodeAttemptsExhausted] or [queuebox.ReasonCodeDecodeError].
	Error, ReasonCode string
	// Delay is the delay from RetryAfter, Snooze or the retry policy.
	Delay time.Duration
	// EncodedResult is the stored result of a completed message.
	EncodedResult []byte
	// FollowUps holds the messages that the handler added with [queuebox.Queue.FollowUp]. It is set
	// only if Outcome is OutcomeCompleted. Use [Decode] to read their payloads.
	FollowUps []Message
	// Enqueued holds the messages that the handler enqueued in transactions, unless a [Recorder]'s
	// client took them. It leaves out those of a settlement that rolled back.
	Enqueued []Message
	// ResultError is why the message was completed without its result, if it was.
	ResultError string
	// Checkpoint and Progress are the latest values that the handler saved. To test a resumed
	// attempt, pass Checkpoint to [RunMessage].
	Checkpoint []byte
	Progress   string
}

// Option configures the worker of [Run].
type Option func(*options)

type options struct {
	middleware []queuebox.Middleware
	retry      queuebox.RetryPolicy
}

// WithMiddleware wraps the handler, as [queuebox.Worker.Use] does.
func WithMiddleware(middleware ...queuebox.Middleware) Option {
	return func(o *options) { o.middleware = append(o.middleware, middleware...) }
}

// WithRetryPolicy gives the handler a retry policy, as [queuebox.WithRetryPolicy] does.
func WithRetryPolicy(p queuebox.RetryPolicy) Option {
	return func(o *options) { o.retry = p }
}

// Run calls handler once, as the first delivery attempt of a message that contains data. The queue
// may have been created with a nil client. If the handler fails, Run describes the failure in the
// report and returns a nil error. It returns an error only if the codec cannot encode data, or
// if an argument is invalid.
func Run[T any](ctx context.Context, q *queuebox.Queue[T], handler queuebox.JobHandler[T], data T,
	opts ...Option,
) (report Report, err error) {
	m, err := messageFor(q, data)
	if err != nil {
		return report, err
	}
	return RunMessage(ctx, q, handler, m, opts...)
}

// RunMessage is like [Run], but lets the test set the fields of the message. ID and Attempt default
// to "1" and 1.
//
// The handler receives ctx, so a test can cancel it with a cause such as queuebox.ErrCancelled.
func RunMessage[T any](ctx context.Context, q *queuebox.Queue[T], handler queuebox.JobHandler[T], m queuebox.Message,
	opts ...Option,
) (Report, error) {
	return run(ctx, q, m, opts, func(plain *queuebox.Queue[T], w *queuebox.Worker, retry queuebox.HandlerOption) {
		plain.Handle(w, handler, retry)
	})
}

// ResultReport is a [Report] with the decoded result.
type ResultReport[R any] struct {
	Report

	Result R
}

// RunResult is like [Run] for a handler that returns a result. It also fails if the codec cannot
// decode that result.
func RunResult[T, R any](ctx context.Context, q *queuebox.ResultQueue[T, R], handler queuebox.ResultHandler[T, R], data T,
	opts ...Option,
) (report ResultReport[R], err error) {
	m, err := messageFor(q.Queue, data)
	if err != nil {
		return report, err
	}
	return RunResultMessage(ctx, q, handler, m, opts...)
}

// RunResultMessage is like [RunMessage] for a handler that returns a result.
func RunResultMessage[T, R any](ctx context.Context, q *queuebox.ResultQueue[T, R], handler queuebox.ResultHandler[T, R],
	m queuebox.Message, opts ...Option,
) (report ResultReport[R], err error) {
	report.Report, err = run(ctx, q.Queue, m, opts, func(plain *queuebox.Queue[T], w *queuebox.Worker, retry queuebox.HandlerOption) {
		(&queuebox.ResultQueue[T, R]{Queue: plain}).Handle(w, handler, retry)
	})
	if err == nil && len(report.EncodedResult) > 0 {
		err = q.Codec().Unmarshal(report.EncodedResult, &report.Result)
	}
	return report, err
}

func messageFor[T any](q *queuebox.Queue[T], data T) (queuebox.Message, error) {
	encoded, err := q.Encode(data)
	return queuebox.Message{Payload: encoded.Payload, ContentType: encoded.ContentType, Attributes: encoded.Attributes}, err
}

// run delivers m to the handler that register adds to a worker.
func run[T any](ctx context.Context, q *queuebox.Queue[T], m queuebox.Message, opts []Option,
	register func(*queuebox.Queue[T], *queuebox.Worker, queuebox.HandlerOption),
) (Report, error) {
	var o options
	for _, set := range opts {
		set(&o)
	}

	m.ID = cmp.Or(m.ID, "1")
	m.Queue = q.Name()
	m.Attempt = cmp.Or(m.Attempt, 1)
	d := delivery{attempt: m.Attempt, maxAttempts: m.MaxAttempts, checkpoint: m.Checkpoint}
	client := newClient(d.respond)
	defer func() { _ = client.Close() }()

	enqueued := &messageLog{}
	ctx = faketx.With(ctx, enqueued)
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()

	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{HandlerTimeout: queuebox.NoTimeout})
	worker.Use(func(next queuebox.Handler) queuebox.Handler {
		return func(_ context.Context, h *queuebox.Handle) error {
			defer stop()                            // the worker settles this message but claims no other
			m.MaxAttempts = h.Message().MaxAttempts // a retry policy may have lowered it
			*h.Message() = m
			return next(ctx, h)
		}
	})
	worker.Use(o.middleware...)
	// A plain queue has no task to match and no settings to declare.
	register(queuebox.NewQueue[T](client, q.Name()).WithCodec(q.Codec()), worker, queuebox.WithRetryPolicy(o.retry))

	err := worker.Run(running)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.settlement.Checkpoint = d.checkpoint
	d.settlement.Progress = d.progress
	d.settlement.Enqueued = enqueued.messages()
	return d.settlement, err
}

// lease is long enough to need few renewals, even in the virtual time of package synctest.
const lease = 10 * 365 * 24 * time.Hour

// delivery stands in for the server. It delivers a message to the worker and records how the worker
// settles it.
type delivery struct {
	attempt, maxAttempts int32

	mu         sync.Mutex
	settlement Report
	checkpoint []byte
	progress   string
}

func (d *delivery) respond(req any) proto.Message {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch req := req.(type) {
	case *queueboxv1.ClaimRequest:
		m := &queueboxv1.Message{Attempt: d.attempt, MaxAttempts: d.maxAttempts}
		return &queueboxv1.ClaimResponse{Messages: []*queueboxv1.ClaimedMessage{{Message: m, LeaseRemainingMs: lease.Milliseconds()}}}
	case *queueboxv1.BatchRenewRequest:
		renewed := &queueboxv1.RenewResult_Renewed{Renewed: &queueboxv1.RenewResponse{LeaseRemainingMs: lease.Milliseconds()}}
		return &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{{Outcome: renewed}}}
	case *queueboxv1.RenewRequest:
		if req.Checkpoint != nil {
			d.checkpoint = req.GetCheckpoint()
		}
		if req.Progress != nil {
			d.progress = req.GetProgress()
		}
		return &queueboxv1.RenewResponse{}
	case *queueboxv1.CompleteRequest:
		d.settlement = Report{Outcome: queuebox.OutcomeCompleted, EncodedResult: req.GetResult(), ResultError: req.GetResultError()}
		resp := &queueboxv1.CompleteResponse{}
		for i, followUp := range req.GetFollowUps() {
			d.settlement.FollowUps = append(d.settlement.FollowUps, messageOf(followUp))
			resp.FollowUpMessageIds = append(resp.FollowUpMessageIds, "follow-up-"+strconv.Itoa(i+1))
		}
		return resp
	case *queueboxv1.RetryRequest:
		d.settlement = Report{
			Outcome:    queuebox.OutcomeRetried,
			Error:      req.GetError(),
			ReasonCode: req.GetReasonCode(),
			Delay:      time.Duration(req.GetDelayMs()) * time.Millisecond,
		}
		return &queueboxv1.RetryResponse{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_RETRIED}
	case *queueboxv1.DeadLetterRequest:
		d.settlement = Report{Outcome: queuebox.OutcomeDead, Error: req.GetError(), ReasonCode: req.GetReasonCode()}
		return &queueboxv1.DeadLetterResponse{}
	case *queueboxv1.ReleaseRequest:
		d.settlement = Report{Outcome: queuebox.OutcomeReleased, Delay: time.Duration(req.GetDelayMs()) * time.Millisecond}
		return &queueboxv1.ReleaseResponse{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_RELEASED}
	case *queueboxv1.DeclareQueueRequest:
		return &queueboxv1.DeclareQueueResponse{}
	default:
		return nil
	}
}
