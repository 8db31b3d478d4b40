package schedule

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/storage"
)

// What can happen to a tick.
const (
	tickEnqueued  = "enqueued"
	tickDuplicate = "duplicate"
	tickSkipped   = "skipped"
	tickMissed    = "missed"
)

// TickStatuses returns the values of the "status" metric label, which tells what happened to a tick.
func TickStatuses() []string { return []string{tickEnqueued, tickDuplicate, tickSkipped, tickMissed} }

// errQueueGone makes the runner remove a stored schedule.
var errQueueGone = errors.New("the schedule's queue was deleted")

// enqueueTick makes one attempt to enqueue a tick. It returns what happened to the tick.
func (s *Scheduler) enqueueTick(ctx context.Context, d *Definition, tick time.Time) (status string, _ error) {
	if !d.readOnly { // the relay checks the queues of the file's schedules
		if err := s.checkQueue(ctx, d); err != nil {
			return "", err
		}
	}
	payer := s.principalOf(d.Owner)
	if s.suspends(payer, d.Queue) {
		return "", errSuspended
	}

	m := d.Message(tick)
	if d.Overlap == "skip" {
		switch key, err := s.unfinishedKey(ctx, &m); {
		case err != nil && api.AsError(err).Reason != api.ReasonQueueNotFound: // the enqueue handles a deleted queue
			return "", err
		case key == m.IdempotencyKey:
			return tickDuplicate, nil
		case key != "":
			return tickSkipped, nil
		}
	}

	res, err := s.enqueue(ctx, payer, d, m, broker.EnqueueOptions{AllowReservedKeys: true})
	switch {
	case err != nil && api.AsError(err).Reason == api.ReasonIdempotencyKeyReused:
		return tickDuplicate, nil // enqueued with another definition
	case err != nil:
		return "", err
	case res.Items[0].Status == storage.EnqueueDuplicate:
		return tickDuplicate, nil
	case res.Now.Sub(tick) >= d.CatchUp+KeyMargin:
		// The enqueue committed very late. Another replica's message for this tick may already have
		// been deleted along with its idempotency key, so the new message could be a duplicate.
		// Cancel the new message, using a context without a deadline because ctx has
		// probably expired.
		_, err = s.broker.Cancel(context.WithoutCancel(ctx), s.caller, api.Target{Queue: m.Queue, IdempotencyKey: m.IdempotencyKey})
		return tickMissed, err
	}
	return tickEnqueued, nil
}

// checkQueue fails if the queue of a stored schedule was deleted or has too short a retention.
func (s *Scheduler) checkQueue(ctx context.Context, d *Definition) error {
	id := scheduleQueueID(d.id)
	q, _, err := s.catalog.Find(ctx, d.Queue)
	if err == nil && q.ID != id {
		s.catalog.Forget(d.Queue)
		q, err = s.db.GetQueueByID(ctx, id)
		if errors.Is(err, storage.ErrQueueNotFound) {
			return errQueueGone
		}
	}
	if err != nil {
		return err
	}
	return checkScheduleRetention(&d.Spec, &q.QueueSettings)
}

// checkScheduleRetention fails if a queue could forget a tick's idempotency key while a replica may
// still enqueue the tick.
func checkScheduleRetention(spec *Spec, q *storage.QueueSettings) error {
	kept := catalog.KeyRetention(q)
	needed := spec.CatchUp + KeyMargin
	if kept >= needed {
		return nil
	}
	return api.InvalidField(api.ReasonInvalidArgument, "schedule.catch_up_ms",
		"is %s, so queue %q must retain completed and dead messages for %s, but it retains them for %s; lower the catch-up or raise the retention",
		duration.Format(spec.CatchUp), spec.Queue, duration.Format(needed), duration.Format(kept))
}

// enqueue enqueues a message of d within the quota of payer, which may be nil. A stored schedule ends
// with its queue, whereas the queue of a file's schedule is created again.
func (s *Scheduler) enqueue(ctx context.Context, payer *auth.Principal, d *Definition, m storage.NewMessage, opts broker.EnqueueOptions) (storage.EnqueueResult, error) {
	if !d.readOnly {
		id := scheduleQueueID(d.id)
		c := access.Caller{Principal: s.caller.Principal, FairnessKey: id, OnBehalfOf: payer}
		opts.OnlyQueueID = id
		return s.broker.EnqueueWith(ctx, c, opts, m)
	}
	c := access.Caller{Principal: s.filePrincipal, FairnessKey: d.id, OnBehalfOf: payer}
	// The broker would create a missing queue with the server's defaults.
	opts.ExistingQueuesOnly = true
	res, err := s.broker.EnqueueWith(ctx, c, opts, m)
	missing := err != nil && api.AsError(err).Reason == api.ReasonQueueNotFound
	if missing && s.file.Load().RecreateQueue(ctx, d) {
		return s.broker.EnqueueWith(ctx, c, opts, m)
	}
	return res, err
}

// unfinishedKey returns the idempotency key of the newest unfinished message that has m's ordering
// key, or "" if there is no such message. If that message has no idempotency key, unfinishedKey
// returns the ordering key.
func (s *Scheduler) unfinishedKey(ctx context.Context, m *storage.NewMessage) (string, error) {
	q, err := s.catalog.For(s.caller.As(access.ActListMessages)).Queue(ctx, m.Queue)
	if err != nil {
		return "", err
	}
	p := storage.ListMessagesParams{
		QueueID:     q.ID,
		OrderingKey: m.OrderingKey,
		States:      []storage.State{storage.StatePending, storage.StateProcessing},
		Limit:       1,
	}
	for {
		call, cancel := s.db.Statement(ctx)
		page, err := s.db.ListMessages(call, p)
		cancel()
		if len(page.Messages) > 0 {
			return cmp.Or(page.Messages[0].IdempotencyKey, m.OrderingKey), nil
		}
		if err != nil || page.Next == 0 {
			return "", err
		}
		p.Before = page.Next
	}
}
