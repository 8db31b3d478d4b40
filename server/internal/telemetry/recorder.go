package telemetry

import (
	"context"
	"log/slog"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// A replica logs a burst of up to leaseLogLines expired leases, and then leaseLogLines per
// leaseLogInterval. The limit is per queue, except that queues that share a metric label also share
// the limit.
const (
	leaseLogLines    = 10
	leaseLogInterval = time.Minute
)

// RecorderConfig configures a Recorder. All fields are required.
type RecorderConfig struct {
	Metrics *Metrics
	History *history.Log
	// QueueName returns a queue's name and its metric label. It may query the database.
	QueueName func(ctx context.Context, queueID int64) (name, label string)
	// Resize adds n to the estimated number of a queue's unfinished messages.
	Resize func(queueID, n int64)
	Logger *slog.Logger
	// Now is the local clock.
	Now func() time.Time
}

// Recorder receives every event in the life of a message, whichever path caused it, and keeps all
// accounts of it: the metrics, the queue's history and the estimate of the queue's size. Report
// each event once, and a batch of events in one call. Only the methods that take a context may
// block.
type Recorder struct{ cfg RecorderConfig }

// NewRecorder returns a Recorder.
func NewRecorder(cfg RecorderConfig) *Recorder { return &Recorder{cfg} }

// Queue records the events of one queue.
type Queue struct {
	cfg    *RecorderConfig
	id     int64
	name   string
	series *queueSeries
}

// Queue returns the recorder of a queue.
func (r *Recorder) Queue(id int64, name string) Queue {
	return Queue{cfg: &r.cfg, id: id, name: name, series: r.cfg.Metrics.queue(name)}
}

// lookUp is like Queue, for an event that does not name its queue. It returns last if that is the
// same queue, so that a failed lookup is not repeated for every message of a batch.
func (r *Recorder) lookUp(ctx context.Context, id int64, last Queue) Queue {
	if last.id == id && last.series != nil {
		return last
	}
	name, label := r.cfg.QueueName(ctx, id)
	if label == OtherQueues {
		return Queue{cfg: &r.cfg, id: id, name: name, series: r.cfg.Metrics.other}
	}
	return r.Queue(id, name)
}

// Enqueued records a committed enqueue of ms. duplicate reports whether ms[i] was dropped for its
// idempotency key. The size estimates already include the messages, because an enqueue reserves
// room for them first.
func (r *Recorder) Enqueued(ms []storage.NewMessage, duplicate func(i int) bool) {
	var inserted, duplicates int64
	for i := range ms {
		if duplicate(i) {
			duplicates++
		} else {
			inserted++
		}
		if i+1 == len(ms) || ms[i+1].QueueID != ms[i].QueueID {
			r.Queue(ms[i].QueueID, ms[i].Queue).enqueued(inserted, duplicates)
			inserted, duplicates = 0, 0
		}
	}
}

// Replaced records that an enqueue has cancelled n pending messages by replacing them.
func (q Queue) Replaced(n int64) {
	q.cancelled(n)
	q.cfg.Resize(q.id, -n)
}

func (q Queue) enqueued(inserted, duplicates int64) {
	q.series.enqueued.Add(float64(inserted))
	q.series.duplicate.Add(float64(duplicates))
	if inserted > 0 {
		q.cfg.History.Add(q.id, history.Point{Enqueued: inserted})
	}
}

// Ingested records what became of rows that client transactions had committed.
func (r *Recorder) Ingested(ctx context.Context, res *storage.IngestResult) {
	r.cfg.Metrics.countIngested(res)
	// Resize first. A count that starts during a lookup already includes the messages, so adding
	// them afterward would count them twice.
	inserted := countByQueue(res.InsertedQueues)
	replaced := countByQueue(res.ReplacedQueues)
	for id, n := range inserted {
		r.cfg.Resize(id, n-replaced[id])
	}
	var q Queue
	for id, n := range inserted {
		q = r.lookUp(ctx, id, q)
		q.enqueued(n, 0)
	}
	for id, n := range replaced {
		q = r.lookUp(ctx, id, q)
		q.cancelled(n)
	}
	for id, n := range countByQueue(res.DuplicateQueues) {
		q = r.lookUp(ctx, id, q)
		q.enqueued(0, n)
	}
	// A row that reuses an idempotency key for different content is stored as a dead letter.
	for id, n := range countByQueue(res.ReusedQueues) {
		q = r.lookUp(ctx, id, q)
		q.enqueued(n, 0)
		q.died(storage.DeadReasonKeyReused, n)
	}
}

func countByQueue(ids []int64) map[int64]int64 {
	if len(ids) == 0 {
		return nil
	}
	counts := map[int64]int64{}
	for _, id := range ids {
		counts[id]++
	}
	return counts
}

// Claimed records new claims on one queue at the database time now, and the expired leases that
// they ended.
func (r *Recorder) Claimed(queue string, ms []storage.Claimed, now time.Time) {
	if len(ms) == 0 {
		return
	}
	q := r.Queue(ms[0].Message.Ref.QueueID, queue)
	p := history.Point{Claimed: int64(len(ms))}
	for i := range ms {
		m := &ms[i]
		if m.Reclaimed && m.Message.Attempt == 2 {
			// The message kept its place (C9), so Requeued has not counted it. The time since it
			// became ready includes its first attempt, and is not a wait.
			p.Lost++
			p.Reclaimed++
		} else {
			wait := max(0, now.Sub(m.Message.ReadyTime))
			q.series.waitTime.Observe(wait.Seconds())
			p.WaitSeconds += wait.Seconds()
			p.MaxWait = max(p.MaxWait, wait)
		}
		if m.Reclaimed {
			q.leaseExpired(m.Message.Ref, m.PreviousWorkerID, "redelivered")
		} else if m.Message.Attempt > 1 {
			p.Retried++
		}
	}
	r.cfg.History.Add(q.id, p)
}

// Delivered records that n claimed messages were passed to a worker.
func (r *Recorder) Delivered(queue string, n int) {
	if n > 0 { // an empty claim may name a queue that does not exist, so create no label for it
		r.cfg.Metrics.queue(queue).claimed.Add(float64(n))
	}
}

// Requeued records expired leases whose messages went back into a backlog. They are claimed again
// much later, and only then is the worker known.
func (r *Recorder) Requeued(queueID int64, positions []int64) {
	r.cfg.History.Add(queueID, history.Point{Lost: int64(len(positions)), LastLost: positions[0]})
}

// leaseExpired records a claim that ended because its lease expired. Only the replica whose
// statement ended the claim calls it, so each lost claim is counted once.
func (q Queue) leaseExpired(ref storage.Ref, worker, outcome string) {
	q.series.reclaimed.Inc()
	q.cfg.Metrics.claimLost(worker)
	q.cfg.History.Add(q.id, history.LostBy(worker))
	if q.series.leaseLog.AllowN(q.cfg.Now(), 1) {
		q.cfg.Logger.Warn("lease expired before the worker settled the message", slog.String("queue", q.name),
			slog.String("message_id", wireid.Message(ref)), slog.String("worker_id", worker), slog.String("outcome", outcome))
	}
}

// Settled records n applied settlements that have the same outcome. reason is that of a dead
// letter. Also report each of them to [Queue.Failed] or [Queue.Released], if one of those applies.
func (q Queue) Settled(outcome storage.Outcome, reason storage.DeadReason, n int64) {
	q.series.settled[outcome].Add(float64(n))
	switch outcome {
	case storage.OutcomeCompleted:
		q.cfg.History.Add(q.id, history.Point{Completed: n})
	case storage.OutcomeDead:
		q.died(reason, n)
	case storage.OutcomeCancelled:
		q.cancelled(n)
	default:
		return // the messages stay in the queue
	}
	q.cfg.Resize(q.id, -n)
}

// Refused records a settlement that changed nothing.
func (q Queue) Refused(status storage.ItemStatus) {
	if c := q.series.refused[status]; c != nil {
		c.Inc()
	}
}

// Failed records an attempt that a worker retried or dead-lettered with the given error.
func (q Queue) Failed(text string) { q.cfg.History.Add(q.id, history.Failure(text)) }

// EraseErrors removes a queue's errors from its history.
func (r *Recorder) EraseErrors(ctx context.Context, queueID int64) error {
	return r.cfg.History.EraseErrors(ctx, queueID)
}

// Released records a claim that a worker gave back without an attempt.
func (q Queue) Released() { q.cfg.History.Add(q.id, history.Point{Released: 1}) }

// Ran records the duration of an attempt.
func (q Queue) Ran(d time.Duration) { q.series.runTime.Observe(max(0, d).Seconds()) }

func (q Queue) died(reason storage.DeadReason, n int64) {
	if c := q.series.dead[reason]; c != nil {
		c.Add(float64(n))
	}
	q.cfg.History.Add(q.id, history.Point{Dead: n})
}

func (q Queue) cancelled(n int64) { q.cfg.History.Add(q.id, history.Point{Adjusted: -n}) }

// Finished records the settlements that client transactions made.
func (r *Recorder) Finished(ctx context.Context, marks []storage.AppliedMark) {
	var q Queue
	for _, m := range marks {
		q = r.lookUp(ctx, m.Ref.QueueID, q)
		q.Settled(m.Outcome, m.DeadReason, 1)
		switch m.Outcome {
		case storage.OutcomeRetried, storage.OutcomeDead:
			q.Failed("")
		case storage.OutcomeReleased:
			q.Released()
		default:
		}
	}
}

// Swept records the messages that the periodic sweep dead-lettered, cancelled or requeued.
func (r *Recorder) Swept(ctx context.Context, swept []storage.SweptMessage) {
	var q Queue
	for _, m := range swept {
		q = r.lookUp(ctx, m.Ref.QueueID, q)
		outcome := api.OutcomeLabel(storage.OutcomeDead)
		switch {
		case m.Requeued:
			outcome = "redelivered"
		case m.DeadReason == storage.DeadReasonNone:
			outcome = api.OutcomeLabel(storage.OutcomeCancelled)
			q.cancelled(1)
		default:
			q.died(m.DeadReason, 1)
		}
		if m.LeaseExpired || m.Requeued {
			r.cfg.History.Add(q.id, history.Point{Lost: 1})
			q.leaseExpired(m.Ref, m.WorkerID, outcome)
		}
	}
}

// Cancelled records a Cancel request that left its message in the given state.
func (q Queue) Cancelled(state storage.State) {
	result := "finished"
	switch state {
	case storage.StateCancelled:
		result = "cancelled"
		q.cancelled(1)
	case storage.StateProcessing, storage.StateSettling:
		result = "requested"
	default:
	}
	q.cfg.Metrics.cancels.WithLabelValues(q.series.label, result).Inc()
}

// Revoked records a RevokeClaim request.
func (q Queue) Revoked(res *storage.RevokeResult) {
	if !res.Revoked {
		q.cfg.Metrics.revokes.WithLabelValues(q.series.label, "not_claimed").Inc()
		return
	}
	q.cfg.Metrics.revokes.WithLabelValues(q.series.label, api.StateName(res.Message.State)).Inc()
	q.cfg.Metrics.claimLost(res.WorkerID)
	switch res.Message.State {
	case storage.StateDead:
		q.died(res.Message.DeadReason, 1)
	case storage.StateCancelled:
		q.cancelled(1)
	default:
	}
}

// Redriven records that n dead letters returned to the queue. As with an enqueue, the size estimate
// already includes them.
func (q Queue) Redriven(n int64) {
	q.series.redriven.Add(float64(n))
	q.cfg.History.Add(q.id, history.Point{Adjusted: n})
}

// Purged records that n messages were deleted. unfinished reports that they may have been pending.
func (q Queue) Purged(n int64, unfinished bool) {
	q.series.purged.Add(float64(n))
	if unfinished {
		q.cfg.History.Add(q.id, history.Point{Adjusted: -n})
	}
}
