package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type step struct {
	Do, Path, Queue, SQL, Text, Code string

	Attempt int32
	MS      milliseconds
	Size    int
	Commit  bool
	Value   any
	Message message
}

func (d *driver) work(ctx context.Context, c *command) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	config := queuebox.WorkerConfig{Lease: c.Lease.duration(), HandlerTimeout: c.Timeout.duration(), StopTimeout: c.StopTimeout.duration()}
	if c.Poll {
		config.Delivery = queuebox.DeliverPoll
	}
	worker := queuebox.NewWorker(d.client, config)
	for _, q := range c.Queues {
		if q.Echo {
			d.queue(q.Name, q.Codec).Handle(worker, echo, queuebox.WithConcurrency(q.Concurrency))
		} else {
			queuebox.NewQueue[[]step, any](d.client, q.Name).Handle(worker, d.runSteps, queuebox.WithConcurrency(q.Concurrency))
		}
	}
	return worker.Run(ctx)
}

func event(name string, m *queuebox.Message, fields object) {
	fields["event"], fields["id"], fields["attempt"] = name, m.ID, m.Attempt
	emit(fields)
}

func echo(_ context.Context, job *queuebox.Job[any]) (any, error) {
	event("started", job.Message, object{})
	event("finished", job.Message, object{})
	return job.Data, nil
}

func (d *driver) runSteps(ctx context.Context, job *queuebox.Job[[]step]) (any, error) {
	event("started", job.Message, object{})
	defer event("finished", job.Message, object{})
	for _, s := range job.Data {
		if s.Attempt != 0 && s.Attempt != job.Attempt {
			continue
		}
		switch s.Do {
		case "sleep", "block":
			time.Sleep(s.MS.duration())
		case "gate":
			s.awaitGate()
		case "await_cancel":
			<-ctx.Done()
			event("cancelled", job.Message, object{"cause": causeOf(ctx)})
		case "follow_up":
			if err := d.queue(s.Queue, "json").FollowUp(job.Handle, s.Message.Data, s.Message.options()...); err != nil {
				return nil, err
			}
		case "complete_tx":
			fields := object{}
			if err := d.completeTx(context.WithoutCancel(ctx), job, &s); err != nil && !errors.Is(err, errRollback) {
				fields["error"] = describe(err)
			}
			event("tx_closed", job.Message, fields)
		case "return":
			return s.Value, nil
		case "return_large":
			return strings.Repeat("x", s.Size), nil
		case "return_invalid":
			return make(chan int), nil
		case "throw":
			return nil, errors.New(s.Text)
		case "throw_invalid":
			return nil, errors.New(invalidText)
		case "panic":
			return nil, (*os.PathError)(nil)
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

func (s *step) awaitGate() {
	for {
		if _, err := os.Stat(s.Path); err == nil {
			return
		}
		time.Sleep(max(s.MS, 10).duration())
	}
}
