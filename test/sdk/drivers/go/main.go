// This program is the conformance driver for the Go client; see docs/internals/write-a-client.md.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/otelqueuebox"
)

type driver struct {
	client   *queuebox.Client
	database database
	handles  map[string]*queuebox.Handle
	// worker and stopWorker belong to the background worker.
	worker     *queuebox.Worker
	stopWorker func()
}

func main() {
	d := driver{handles: map[string]*queuebox.Handle{}}
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		err := input.Decode(&c)
		if errors.Is(err, io.EOF) {
			if d.client != nil {
				check(d.client.Close())
			}
			return
		}
		check(err)
		ctx := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{"traceparent": c.Traceparent})
		if ok, err := d.execute(ctx, &c); err != nil {
			emit(object{"error": describe(err)})
		} else {
			emit(object{"ok": ok})
		}
		if c.Op == "work" && !c.Background {
			return
		}
	}
}

func (d *driver) queue(name, codec, task string) *queuebox.ResultQueue[any, any] {
	q := queuebox.NewResultQueue[any, any](d.client, name)
	if codec == "bytes" {
		q = q.WithCodec(queuebox.RawCodec{})
	}
	if task != "" {
		q = queuebox.NewResultTask[any, any](q.Queue, task)
	}
	return q
}

func (d *driver) execute(ctx context.Context, c *command) (object, error) {
	if len(c.Messages) > 0 {
		c.Message.Task = c.Messages[0].Task
	}
	q := d.queue(c.Queue, c.Codec, c.Message.Task)
	if c.Settings != nil {
		q = q.WithSettings(c.Settings.convert())
	}
	switch c.Op {
	case "connect":
		return object{"ignores_second_sigint": true}, d.connect(c)
	case "enqueue":
		sent, err := q.Enqueue(ctx, c.Message.data(c.Codec), c.Message.options()...)
		return object{"id": sent.MessageID, "duplicate": sent.Duplicate}, err
	case "enqueue_batch":
		var items []queuebox.Item[any]
		for _, m := range c.Messages {
			items = append(items, queuebox.Item[any]{Data: m.data(c.Codec), Options: m.options()})
		}
		batch, err := q.EnqueueBatch(ctx, items)
		results := []object{}
		for _, sent := range batch {
			results = append(results, object{"id": sent.MessageID, "duplicate": sent.Duplicate})
		}
		return object{"results": results}, err
	case "enqueue_tx":
		return d.enqueueTx(ctx, q, c)
	case "wait":
		ctx, cancel := context.WithTimeout(ctx, c.Timeout.duration())
		defer cancel()
		result, err := q.Wait(ctx, queuebox.Target{MessageID: c.ID, IdempotencyKey: c.Key})
		return object{"result": result}, err
	case "state":
		s, err := q.State(ctx, queuebox.Target{MessageID: c.ID, IdempotencyKey: c.Key})
		return object{
			"id": s.MessageID, "state": s.State, "finished": s.Finished, "result": s.Result,
			"dead_reason": s.DeadReason, "reason_code": s.ReasonCode, "last_error": s.LastError,
			"progress": s.Progress, "replaced_by": s.ReplacedBy, "attempt": s.Attempt, "refused": s.Refused,
			"create_time_ms": unixMilli(s.CreateTime), "claim_time_ms": unixMilli(s.ClaimTime), "finish_time_ms": unixMilli(s.FinishTime),
		}, err
	case "declare":
		declared, err := q.Declare(ctx, cmp.Or(c.Settings, &settings{}).convert())
		differences := []object{}
		for _, d := range declared.Differences {
			differences = append(differences, object{"field": d.GetField(), "declared": d.GetDeclared(), "stored": d.GetStored()})
		}
		return object{"applied": declared.Applied, "differences": differences}, err
	case "stats":
		stats, err := q.Stats(ctx)
		return object{"stats": statsObject(stats)}, err
	case "pause":
		return object{}, q.Pause(ctx)
	case "resume":
		return object{}, q.Resume(ctx)
	case "messages":
		return messages(ctx, d.queue(c.Queue, c.Codec, c.Task).Queue, c)
	case "schedule":
		return schedule(ctx, q, c)
	case "batch":
		return d.batch(ctx, q, c)
	case "status":
		return d.status(), nil
	case "stop":
		d.stopWorker()
		return object{}, nil
	case "cancel":
		_, err := q.Cancel(ctx, queuebox.Target{MessageID: c.ID})
		return object{}, err
	case "claim":
		handles, err := d.client.Claim(ctx, queuebox.ClaimOptions{Queue: c.Queue, Max: c.Max, Lease: c.Lease.duration(), Wait: c.Wait.duration()})
		ids := []string{}
		for _, h := range handles {
			ids = append(ids, h.Message().ID)
			d.handles[h.Message().ID] = h
		}
		return object{"ids": ids}, err
	case "settle":
		_, err := settle(ctx, d.handles[c.ID], c.Action)
		return object{}, err
	case "await_cancel":
		h := d.handles[c.ID]
		<-h.Context().Done()
		return object{"cause": causeOf(h.Context())}, nil
	case "work":
		return object{}, d.work(ctx, c)
	default:
		return nil, fmt.Errorf("unknown command %q", c.Op)
	}
}

func (d *driver) connect(c *command) (err error) {
	options := []queuebox.Option{
		queuebox.WithCAFile(c.CAFile), queuebox.WithClientCertificate(c.CertFile, c.KeyFile),
		queuebox.WithRequestTimeout(c.Deadline.duration()),
	}
	if c.Token != "" {
		options = append(options, queuebox.WithToken(queuebox.StaticToken(c.Token)))
	}
	if c.GenerateKeys != nil && !*c.GenerateKeys {
		options = append(options, queuebox.WithoutGeneratedKeys())
	}
	if c.Tracing {
		provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(spanExporter{}))
		options = append(options, queuebox.WithTracer(otelqueuebox.NewTracer(provider)))
	}
	d.database = c.Database
	d.client, err = queuebox.Dial(c.Address, options...)
	return err
}

func (d *driver) batch(ctx context.Context, q *queuebox.ResultQueue[any, any], c *command) (_ object, err error) {
	var b queuebox.CancelledBatch
	switch c.Action {
	case "start":
		var members []queuebox.Member
		for _, m := range c.Members {
			members = append(members, d.queue(m.Queue, "json", m.Message.Task).Member(m.Message.Data, m.Message.options()...))
		}
		started, err := q.StartBatch(ctx, members, c.Message.data(c.Codec), c.Message.options()...)
		ids := []string{}
		for _, m := range started.Members {
			ids = append(ids, m.MessageID)
		}
		return object{"key": started.Key, "ids": ids, "id": started.Callback.MessageID, "duplicate": started.Callback.Duplicate}, err
	case "get":
		b.Batch, err = q.GetBatch(ctx, c.Key)
	case "accept_failures":
		b.Batch, err = q.AcceptBatchFailures(ctx, c.Key)
	default:
		b, err = q.CancelBatch(ctx, c.Key)
	}
	return object{"skipped_queues": b.SkippedQueues, "batch": object{
		"unfinished": b.Unfinished, "completed": b.Completed, "dead": b.Dead, "cancelled": b.Cancelled,
		"waiting_callbacks": b.WaitingCallbacks, "released": b.Released, "cancel_requested": b.CancelRequested,
	}}, err
}

func statsObject(s queuebox.QueueStats) object {
	return object{
		"ready":             s.Ready,
		"scheduled":         s.Scheduled,
		"retrying":          s.Retrying,
		"blocked":           s.Blocked,
		"incoming":          s.Incoming,
		"running":           s.Running,
		"lease_expired":     s.LeaseExpired,
		"completed":         s.Completed,
		"dead":              s.Dead,
		"paused":            s.Paused,
		"estimated":         s.Estimated,
		"oldest_due_age_ms": s.OldestDueAge.Milliseconds(),
	}
}

func schedule(ctx context.Context, q *queuebox.ResultQueue[any, any], c *command) (_ object, err error) {
	s := queuebox.Schedule{
		Name: c.Name, Cron: c.Cron, TimeZone: c.TimeZone, Every: c.Every.duration(),
		Attributes: c.Message.Attributes, GroupKey: c.Message.GroupKey,
	}
	switch c.Action {
	case "put":
		s, err = q.PutSchedule(ctx, s, c.Message.data(c.Codec))
	case "get":
		s, err = q.GetSchedule(ctx, c.Name)
	case "pause":
		s, err = q.PauseSchedule(ctx, c.Name)
	case "resume":
		s, err = q.ResumeSchedule(ctx, c.Name)
	case "list":
		all, err := q.ListSchedules(ctx)
		names := []string{}
		for _, s := range all {
			names = append(names, s.Name)
		}
		return object{"names": names}, err
	case "run":
		sent, err := q.RunSchedule(ctx, c.Name)
		return object{"id": sent.MessageID}, err
	case "preview":
		ticks, err := q.PreviewSchedule(ctx, s, c.Count)
		times := []int64{}
		for _, t := range ticks {
			times = append(times, t.UnixMilli())
		}
		return object{"times": times}, err
	default:
		return object{}, q.DeleteSchedule(ctx, c.Name)
	}
	return object{
		"name": s.Name, "cron": s.Cron, "time_zone": s.TimeZone, "every_ms": s.Every.Milliseconds(),
		"paused": s.Paused, "owner": s.Owner, "suspended": s.Suspended,
	}, err
}

func settle(ctx context.Context, h *queuebox.Handle, action string) (queuebox.Settled, error) {
	switch action {
	case "complete":
		return h.Complete(ctx)
	case "retry":
		return h.Retry(ctx, errors.New("failed"))
	case "dead_letter":
		return h.DeadLetter(ctx, "rejected", errors.New("failed"))
	default:
		return h.Release(ctx, 0)
	}
}
