package broker

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// These constants limit the rate of log lines about expired leases. A replica writes a burst of up
// to leaseLogLines lines, and then leaseLogLines per leaseLogInterval. The limit is per queue,
// except that queues that share a metric label also share the limit.
const (
	leaseLogLines    = 10
	leaseLogInterval = time.Minute
)

// recordClaims records in the metrics how long each newly claimed message had been ready. If a
// message was claimable because an earlier lease had expired, it also records that expiry.
func (e *env) recordClaims(queue string, ms []storage.Claimed, now time.Time) {
	s, p := e.metrics.queue(queue), history.Point{Claimed: int64(len(ms))}
	for i := range ms {
		m := &ms[i]
		wait := max(0, now.Sub(m.Message.ReadyTime))
		s.waitTime.Observe(wait.Seconds())
		p.WaitSeconds, p.MaxWait = p.WaitSeconds+wait.Seconds(), max(p.MaxWait, wait)
		if m.Reclaimed {
			e.recordExpiredLease(e.life, s, queue, m.Message.Ref, m.PreviousWorkerID, "redelivered")
		} else if m.Message.Attempt > 1 {
			p.Retried++
		}
	}
	if len(ms) > 0 {
		e.history.Add(ms[0].Message.Ref.QueueID, p)
	}
}

// recordRequeued adds expired leases to the history. Behind a backlog, their messages are claimed
// again much later, and only then is the worker known.
func (e *env) recordRequeued(queueID int64, positions []int64) {
	e.history.Add(queueID, history.Point{Lost: int64(len(positions)), LastLost: positions[0]})
}

// recordSwept updates the dead-letter and expired-lease metrics for messages that background
// maintenance (Store.Sweep) has dead-lettered or cancelled.
func (e *env) recordSwept(ctx context.Context, swept []storage.SweptMessage) {
	lookUp := e.seriesByID(ctx)
	for _, m := range swept {
		queue, s := lookUp(m.Ref.QueueID)
		outcome := storage.OutcomeDead
		if m.DeadReason == storage.DeadReasonNone {
			outcome = storage.OutcomeCancelled
		}
		e.recordOutcomes(m.Ref.QueueID, outcome, 1)
		if m.LeaseExpired {
			e.history.Add(m.Ref.QueueID, history.Point{Lost: 1})
			e.recordExpiredLease(ctx, s, queue, m.Ref, m.WorkerID, outcomeLabel(outcome))
		}
		s.countDead(m.DeadReason)
	}
}

// recordFinished updates the metrics for messages that clients settled in their own database
// transactions, and stops tracking the leases of those messages.
func (e *env) recordFinished(ctx context.Context, marks []storage.FinishedMark) {
	lookUp := e.seriesByID(ctx)
	for _, m := range marks {
		e.forgetLeases(m.Ref)
		_, s := lookUp(m.Ref.QueueID)
		s.settled[m.Outcome].Inc()
		e.recordOutcomes(m.Ref.QueueID, m.Outcome, 1)
		if m.Outcome == storage.OutcomeRetried || m.Outcome == storage.OutcomeDead {
			e.history.Add(m.Ref.QueueID, history.Failure(""))
		}
		s.countDead(m.DeadReason)
	}
}

// recordReusedKeys updates the dead-letter metric for reused idempotency keys. A message that a
// client enqueues in its own database transaction is dead-lettered if its key is already in use for
// different content. queueIDs has one element per dead letter.
func (e *env) recordReusedKeys(ctx context.Context, queueIDs []int64) {
	lookUp := e.seriesByID(ctx)
	for _, id := range queueIDs {
		_, s := lookUp(id)
		s.countDead(storage.DeadReasonKeyReused)
		e.history.Add(id, history.Point{Enqueued: 1, Dead: 1})
	}
}

// seriesByID returns a function that finds a queue's name and metrics. The function caches its last
// result, so that a failed lookup is not repeated for every message in a batch.
func (e *env) seriesByID(ctx context.Context) func(queueID int64) (string, *queueSeries) {
	var (
		lastID      int64
		name, label string
	)
	return func(id int64) (string, *queueSeries) {
		if id != lastID {
			lastID = id
			name, label = e.queueName(ctx, id)
		}
		if label == otherQueues {
			return name, e.metrics.other
		}
		return name, e.metrics.queue(name)
	}
}

// recordExpiredLease counts and logs a claim that ended because its lease expired. Only the replica
// whose statement ended the claim calls it, so each lost claim is counted once.
func (e *env) recordExpiredLease(ctx context.Context, s *queueSeries, queue string, ref storage.Ref, worker, outcome string) {
	s.reclaimed.Inc()
	e.history.Add(ref.QueueID, history.LostBy(worker))
	e.metrics.claimLost(worker)
	if s.leaseLog.AllowN(e.now(), 1) {
		e.log.WarnContext(ctx, "lease expired before the worker settled the message", slog.String("queue", queue),
			slog.String("message_id", wireid.Message(ref)), slog.String("worker_id", worker), slog.String("outcome", outcome))
	}
}

// recordAttempts updates the run-time and dead-letter metrics for the applied settlements. index[k]
// is the index of sent[k] in the request. The claim times come from b.leases, so recordAttempts
// must run before the settled leases are removed from it.
func (b *settleBatch) recordAttempts(sent []storage.Settlement, results []storage.Settled, index []int) {
	var (
		queueID int64
		s       *queueSeries
	)
	for k := range results {
		r := &results[k]
		if r.Status != storage.ItemApplied {
			continue
		}
		if sent[k].Ref.QueueID != queueID {
			queueID, s = sent[k].Ref.QueueID, b.metrics.queue(b.in[index[k]].Queue)
		}
		s.countDead(r.DeadReason)
		if sent[k].Action == storage.ActionRelease {
			b.history.Add(queueID, history.Point{Released: 1})
		} else if r.Outcome == storage.OutcomeRetried || r.Outcome == storage.OutcomeDead {
			b.history.Add(queueID, history.Failure(cmp.Or(sent[k].Error, sent[k].ReasonCode)))
		}
		// A release means that the worker did not process the message, so record no run time for
		// it.
		if claimed, ok := b.leases.ClaimTime(sent[k].Ref, sent[k].Token); ok && sent[k].Action != storage.ActionRelease {
			s.runTime.Observe(max(0, r.SettleTime.Sub(claimed)).Seconds())
		}
	}
}
