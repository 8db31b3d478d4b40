package broker

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// recordClaims records in the metrics how long each newly claimed message had been ready. If a
// message was claimable because an earlier lease had expired, it also records that expiry.
func (b *Broker) recordClaims(queue string, ms []storage.Claimed, now time.Time) {
	s := b.metrics.Queue(queue)
	p := history.Point{Claimed: int64(len(ms))}
	for i := range ms {
		m := &ms[i]
		wait := max(0, now.Sub(m.Message.ReadyTime))
		s.WaitTime.Observe(wait.Seconds())
		p.WaitSeconds += wait.Seconds()
		p.MaxWait = max(p.MaxWait, wait)
		if m.Reclaimed {
			b.recordExpiredLease(b.db.Life(), s, queue, m.Message.Ref, m.PreviousWorkerID, "redelivered")
		} else if m.Message.Attempt > 1 {
			p.Retried++
		}
	}
	if len(ms) > 0 {
		b.history.Add(ms[0].Message.Ref.QueueID, p)
	}
}

// recordRequeued adds expired leases to the history. Behind a backlog, their messages are claimed
// again much later, and only then is the worker known.
func (b *Broker) recordRequeued(queueID int64, positions []int64) {
	b.history.Add(queueID, history.Point{Lost: int64(len(positions)), LastLost: positions[0]})
}

// recordSwept updates the dead-letter and expired-lease metrics for messages that background
// maintenance (Store.Sweep) has dead-lettered or cancelled.
func (b *Broker) recordSwept(ctx context.Context, swept []storage.SweptMessage) {
	lookUp := b.seriesByID(ctx)
	for _, m := range swept {
		queue, s := lookUp(m.Ref.QueueID)
		outcome := storage.OutcomeDead
		if m.DeadReason == storage.DeadReasonNone {
			outcome = storage.OutcomeCancelled
		}
		b.recordOutcomes(m.Ref.QueueID, outcome, 1)
		if m.LeaseExpired {
			b.history.Add(m.Ref.QueueID, history.Point{Lost: 1})
			b.recordExpiredLease(ctx, s, queue, m.Ref, m.WorkerID, api.OutcomeLabel(outcome))
		}
		s.CountDead(m.DeadReason)
	}
}

// recordFinished updates the metrics for messages that clients settled in their own database
// transactions, and stops tracking the leases of those messages.
func (b *Broker) recordFinished(ctx context.Context, marks []storage.FinishedMark) {
	lookUp := b.seriesByID(ctx)
	for _, m := range marks {
		b.forgetLeases(m.Ref)
		_, s := lookUp(m.Ref.QueueID)
		s.Settled[m.Outcome].Inc()
		b.recordOutcomes(m.Ref.QueueID, m.Outcome, 1)
		if m.Outcome == storage.OutcomeRetried || m.Outcome == storage.OutcomeDead {
			b.history.Add(m.Ref.QueueID, history.Failure(""))
		}
		s.CountDead(m.DeadReason)
	}
}

// recordReusedKeys updates the dead-letter metric for reused idempotency keys. A message that a
// client enqueues in its own database transaction is dead-lettered if its key is already in use for
// different content. queueIDs has one element per dead letter.
func (b *Broker) recordReusedKeys(ctx context.Context, queueIDs []int64) {
	lookUp := b.seriesByID(ctx)
	for _, id := range queueIDs {
		_, s := lookUp(id)
		s.CountDead(storage.DeadReasonKeyReused)
		b.history.Add(id, history.Point{Enqueued: 1, Dead: 1})
	}
}

// seriesByID returns a function that finds a queue's name and metrics. The function caches its last
// result, so that a failed lookup is not repeated for every message in a batch.
func (b *Broker) seriesByID(ctx context.Context) func(queueID int64) (string, *telemetry.QueueSeries) {
	var (
		lastID      int64
		name, label string
	)
	return func(id int64) (string, *telemetry.QueueSeries) {
		if id != lastID {
			lastID = id
			name, label = b.catalog.QueueName(ctx, id)
		}
		if label == telemetry.OtherQueues {
			return name, b.metrics.Other
		}
		return name, b.metrics.Queue(name)
	}
}

// recordExpiredLease counts and logs a claim that ended because its lease expired. Only the replica
// whose statement ended the claim calls it, so each lost claim is counted once.
func (b *Broker) recordExpiredLease(ctx context.Context, s *telemetry.QueueSeries, queue string, ref storage.Ref, worker, outcome string) {
	s.Reclaimed.Inc()
	b.history.Add(ref.QueueID, history.LostBy(worker))
	b.metrics.ClaimLost(worker)
	if s.LeaseLog.AllowN(b.now(), 1) {
		b.log.WarnContext(ctx, "lease expired before the worker settled the message", slog.String("queue", queue),
			slog.String("message_id", wireid.Message(ref)), slog.String("worker_id", worker), slog.String("outcome", outcome))
	}
}

// recordAttempts updates the run-time and dead-letter metrics for the applied settlements. index[k]
// is the index of sent[k] in the request. The claim times come from b.leases, so recordAttempts
// must run before the settled leases are removed from it.
func (b *settleBatch) recordAttempts(sent []storage.Settlement, results []storage.Settled, index []int) {
	var (
		queueID int64
		s       *telemetry.QueueSeries
	)
	for k := range results {
		r := &results[k]
		if r.Status != storage.ItemApplied {
			continue
		}
		if sent[k].Ref.QueueID != queueID {
			queueID = sent[k].Ref.QueueID
			s = b.metrics.Queue(b.in[index[k]].Queue)
		}
		s.CountDead(r.DeadReason)
		if sent[k].Action == storage.ActionRelease {
			b.history.Add(queueID, history.Point{Released: 1})
		} else if r.Outcome == storage.OutcomeRetried || r.Outcome == storage.OutcomeDead {
			b.history.Add(queueID, history.Failure(cmp.Or(sent[k].Error, sent[k].ReasonCode)))
		}
		// A release means that the worker did not process the message, so record no run time for
		// it.
		if claimed, ok := b.leases.ClaimTime(sent[k].Ref, sent[k].Token); ok && sent[k].Action != storage.ActionRelease {
			s.RunTime.Observe(max(0, r.SettleTime.Sub(claimed)).Seconds())
		}
	}
}

// recordOutcomes adds n settlements with the same outcome to a queue's history. The caller adds
// failures, which have an error.
func (b *Broker) recordOutcomes(queueID int64, o storage.Outcome, n int64) {
	var p history.Point
	switch o {
	case storage.OutcomeCompleted:
		p.Completed = n
	case storage.OutcomeDead:
		p.Dead = n
	case storage.OutcomeCancelled:
		p.Adjusted = -n
	default:
	}
	b.history.Add(queueID, p)
}
