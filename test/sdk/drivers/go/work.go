package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type step struct {
	Do, Path, Queue, SQL, Text, Code, Cause, Progress string

	Attempt int32
	MS      milliseconds
	Size    int
	Commit  bool
	Value   any
	Message message
}

func (d *driver) work(ctx context.Context, c *command) error {
	config := queuebox.WorkerConfig{Lease: c.Lease.duration(), HandlerTimeout: c.Timeout.duration(), StopTimeout: c.StopTimeout.duration()}
	if c.Background {
		config.OnFailure = func(err error) { emit(object{"event": "failed", "error": describe(err)}) }
	}
	d.worker = queuebox.NewWorker(d.client, config)
	if c.Middleware {
		d.worker.Use(classify)
	}
	for _, q := range c.Queues {
		switch {
		case q.Codec == "typed":
			register(d, &q, echo[order])
		case q.Echo:
			register(d, &q, echo[any])
		default:
			register(d, &q, d.runSteps)
		}
	}
	if !c.Background {
		ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
		defer stop()
		return d.worker.Run(ctx)
	}
	ctx, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		_ = d.worker.Run(ctx) // OnFailure reports the error
	}()
	d.stopWorker = func() {
		stop()
		<-stopped
	}
	return nil
}

// register registers handler for the queue and for each of its tasks.
func register[T, R any](d *driver, spec *workQueue, handler queuebox.ResultHandler[T, R]) {
	q := queuebox.NewResultQueue[T, R](d.client, spec.Name)
	if spec.Codec == "bytes" {
		q = q.WithCodec(queuebox.RawCodec{})
	}
	if spec.Settings != nil {
		q = q.WithSettings(spec.Settings.convert())
	}
	handle := func(q *queuebox.ResultQueue[T, R], task string) {
		q.Handle(d.worker, func(ctx context.Context, job *queuebox.Job[T]) (R, error) {
			outcome := job.BatchOutcome
			event("started", job.Message, object{
				"task": task, "max_attempts": job.MaxAttempts, "context": nil, "group_key": job.GroupKey, "checkpoint": checkpointOf(job),
				"batch_key": job.BatchKey, "batch_queue": job.BatchQueue, "after_batch": job.AfterBatch,
				"batch_outcome": object{"completed": outcome.Completed, "dead": outcome.Dead, "cancelled": outcome.Cancelled},
			})
			defer event("finished", job.Message, object{})
			return handler(ctx, job)
		}, queuebox.WithConcurrency(spec.Concurrency), queuebox.WithPrefetch(spec.Prefetch),
			queuebox.WithHandlerTimeout(spec.TaskTimeouts[task].duration()), queuebox.WithRetryPolicy(spec.TaskRetries[task].convert()))
	}
	if !spec.TasksOnly {
		handle(q, "")
	}
	for _, task := range spec.Tasks {
		handle(queuebox.NewResultTask[T, R](q.Queue, task), task)
	}
}

// classify reports the outcome that a handler chose, and gives an ordinary error another outcome.
func classify(next queuebox.Handler) queuebox.Handler {
	return func(ctx context.Context, h *queuebox.Handle) error {
		err := next(ctx, h)
		switch {
		case err == nil:
		case errors.Is(err, queuebox.ErrSnoozed):
			event("recognized", h.Message(), object{"name": "snooze"})
		case errors.Is(err, queuebox.ErrRejected):
			event("recognized", h.Message(), object{"name": "reject"})
		case errors.Is(err, queuebox.ErrRetryAfter):
			event("recognized", h.Message(), object{"name": "retry_after"})
		case h.Message().LastAttempt():
			return queuebox.Reject("wrapped", &causedError{"wrapped", err})
		default:
			return queuebox.RetryAfter(&causedError{"wrapped", err}, time.Minute)
		}
		return err
	}
}

func (d *driver) status() object {
	s := d.worker.Status()
	out := object{"state": s.State, "healthy": s.Healthy, "running": s.Running}
	if s.Err != nil {
		out["error"] = describe(s.Err)
	}
	return out
}

func event(name string, m *queuebox.Message, fields object) {
	fields["event"], fields["id"], fields["attempt"] = name, m.ID, m.Attempt
	emit(fields)
}

//nolint:unparam // a handler has this signature
func echo[T any](_ context.Context, job *queuebox.Job[T]) (T, error) { return job.Data, nil }

// causedError has a cause that its own message does not mention.
type causedError struct {
	text  string
	cause error
}

func (e *causedError) Error() string { return e.text }
func (e *causedError) Unwrap() error { return e.cause }

func (d *driver) runSteps(ctx context.Context, job *queuebox.Job[[]step]) (any, error) {
	for _, s := range job.Data {
		if s.Attempt != 0 && s.Attempt != job.Attempt {
			continue
		}
		switch s.Do {
		case "sleep", "block":
			time.Sleep(s.MS.duration())
		case "set_context": // Go has no ambient context
		case "gate":
			s.awaitGate()
		case "await_cancel":
			<-ctx.Done()
			event("cancelled", job.Message, object{"cause": causeOf(ctx)})
		case "follow_up":
			if err := d.queue(s.Queue, "json", s.Message.Task).FollowUp(job.Handle, s.Message.Data, s.Message.options()...); err != nil {
				return nil, err
			}
		case "complete_tx":
			fields := object{}
			if err := d.completeTx(context.WithoutCancel(ctx), job, &s); err != nil && !errors.Is(err, errRollback) {
				fields["error"] = describe(err)
			}
			event("tx_closed", job.Message, fields)
		case "save_checkpoint":
			saved(job, job.SaveCheckpoint(ctx, s.Value, s.Progress))
		case "clear_checkpoint":
			saved(job, job.ClearCheckpoint(ctx))
		case "report_progress":
			saved(job, job.ReportProgress(ctx, s.Text))
		case "return":
			return s.Value, nil
		case "return_large":
			return strings.Repeat("x", s.Size), nil
		case "return_invalid":
			return make(chan int), nil
		case "return_nan":
			return object{"price": math.NaN()}, nil
		case "throw":
			if s.Cause != "" {
				return nil, &causedError{s.Text, errors.New(s.Cause)}
			}
			return nil, errors.New(s.Text)
		case "throw_invalid":
			return nil, errors.New(invalidText)
		case "panic":
			return nil, (*os.PathError)(nil)
		case "crash":
			self, err := os.FindProcess(os.Getpid())
			check(err)
			check(self.Kill())
			select {}
		case "reject":
			return nil, queuebox.Reject(s.Code, errors.New(s.Text))
		case "retry_after":
			return nil, queuebox.RetryAfter(errors.New(s.Text), s.MS.duration())
		case "snooze":
			return nil, queuebox.Snooze(s.MS.duration())
		default:
			return nil, fmt.Errorf("unknown step %q", s.Do)
		}
	}
	return nil, nil
}

func checkpointOf[T any](job *queuebox.Job[T]) (value any) {
	_, err := job.LoadCheckpoint(&value)
	check(err)
	return value
}

func saved(job *queuebox.Job[[]step], err error) {
	if err != nil {
		event("saved", job.Message, object{"error": describe(err)})
	} else {
		event("saved", job.Message, object{"checkpoint": checkpointOf(job)})
	}
}

func (s *step) awaitGate() {
	for {
		if _, err := os.Stat(s.Path); err == nil {
			return
		}
		time.Sleep(max(s.MS, 10).duration())
	}
}
