package maintenance

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	pageSize = 1000
	// sweepPageSize is larger than pageSize because the message sweep modifies few of the rows that
	// it reads.
	sweepPageSize    = 2 * pageSize
	clientTxPageSize = 500

	// Intervals between complete passes.
	sweepInterval     = time.Second
	retentionInterval = 10 * time.Second
	countInterval     = 2 * storage.CountInterval // keeps an idle replica within W4's statement rate
	backendInterval   = time.Minute

	// countTimeout covers counting all queues, which takes many small statements.
	countTimeout = 5 * time.Minute
	// finalLeasePause lets leases that expire close together share one sweep.
	finalLeasePause = 20 * time.Millisecond
	// keyIdleTime is about how long an ordering key's row outlives its last message.
	keyIdleTime = time.Minute
	// These constants bound the interval between polls for rows written by client transactions. The
	// interval grows while polls find nothing, but stays below the one second that E12 allows.
	minClientTxPoll, maxClientTxPoll = 25 * time.Millisecond, 900 * time.Millisecond
)

func (r *Runner) jobs() []job {
	timeout := r.cfg.StatementTimeout
	return []job{
		{name: "sweep", timeout: timeout, step: r.paged(sweepInterval, 20, r.sweepMessages())},
		{name: "keys", timeout: timeout, step: r.paged(sweepInterval, 20, r.sweepKeys())},
		{name: "retention", timeout: timeout, step: r.paged(retentionInterval, 5, r.retain)},
		{name: "count", timeout: countTimeout, step: r.count},
		{name: "backend", timeout: backendInterval, step: r.maintainBackend},
		{name: "ingest", timeout: timeout, step: r.polled(r.ingest), wake: r.wakeIngest},
		{name: "finish", timeout: timeout, step: r.polled(r.finish), wake: r.wakeFinish},
	}
}

// pageFunc processes one page of rows and reports whether more pages remain in the current pass.
type pageFunc func(context.Context) (more bool, err error)

// paged returns a step that processes one page and then pauses in proportion to the time taken,
// which limits the job's database load. After the last page of a pass, the step pauses for about
// the given interval.
func (r *Runner) paged(interval time.Duration, jitterDivisor float64, page pageFunc) step {
	return func(ctx context.Context, _ bool) (time.Duration, error) {
		began := r.cfg.Now()
		more, err := page(ctx)
		if err != nil {
			return 0, err
		}
		pause := min(pauseFactor*r.cfg.Now().Sub(began), maxPause)
		if !more {
			pause = max(pause, r.jitter(interval, jitterDivisor))
		}
		return pause, nil
	}
}

// polled returns a step that calls poll. The step repeats immediately while work remains, and
// doubles its pause each time poll finds nothing.
func (r *Runner) polled(poll func(context.Context) (found, more bool, err error)) step {
	pause := maxClientTxPoll
	return func(ctx context.Context, woken bool) (time.Duration, error) {
		if woken {
			pause = minClientTxPoll
		}
		found, more, err := poll(ctx)
		switch {
		case err != nil && !found:
			return 0, err
		case err != nil:
			pause = maxClientTxPoll // no backoff: one failing row must not delay the others
		case more:
			pause = minClientTxPoll
			return 0, nil
		case found:
			pause = minClientTxPoll
		default:
			pause = min(2*pause, maxClientTxPoll)
		}
		return r.jitter(pause, 5), err
	}
}

// sweepFinalLeases finishes a message as soon as a lease tracked by this replica expires and the
// message cannot be delivered again (C18). If that fails, the periodic sweep finds the message
// later.
func (r *Runner) sweepFinalLeases(ctx context.Context) {
	for ctx.Err() == nil {
		expired := r.cfg.Leases.TakeFinal(ctx, pageSize)
		if len(expired) == 0 {
			continue
		}
		call, cancel := context.WithTimeout(ctx, r.cfg.StatementTimeout)
		_, err := r.sweep(call, storage.SweepParams{Refs: expired, Limit: len(expired)})
		cancel()
		r.report(ctx, "sweep", err)
		sleep(ctx, finalLeasePause, nil)
	}
}

// sweepMessages scans all live messages, including those leased by replicas that have stopped.
func (r *Runner) sweepMessages() pageFunc {
	var cursor storage.Ref
	return func(ctx context.Context) (bool, error) {
		next, err := r.sweep(ctx, storage.SweepParams{After: cursor, Limit: sweepPageSize})
		if err == nil {
			cursor = next
		}
		return cursor != storage.Ref{}, err
	}
}

func (r *Runner) sweep(ctx context.Context, p storage.SweepParams) (next storage.Ref, err error) {
	began := r.cfg.Now()
	res, err := r.cfg.Store.Sweep(ctx, p)
	r.announce(res.Ready, began, res.Now) // a failed call may have committed part of its work
	for _, o := range res.Overdue {
		r.cfg.Waker.Overdue(o.QueueID, o.ReadyTime)
	}
	if err == nil {
		r.countSwept(res)
	}
	return res.Next, err
}

// sweepKeys scans all ordering keys, repairing their heads and removing unused keys (O9).
func (r *Runner) sweepKeys() pageFunc {
	var cursor int64
	return func(ctx context.Context) (bool, error) {
		began := r.cfg.Now()
		res, err := r.cfg.Store.SweepKeys(ctx, storage.SweepKeysParams{After: cursor, Limit: pageSize, IdleFor: keyIdleTime})
		r.announce(res.Ready, began, res.Now)
		r.cfg.Keyed.Add(res.Queues...)
		if err != nil {
			return false, err
		}
		if cursor = res.Next; cursor == 0 {
			r.cfg.Keyed.endPass()
		}
		return cursor != 0, nil
	}
}

func (r *Runner) announce(queueIDs []int32, began, now time.Time) {
	for _, id := range queueIDs {
		r.cfg.Waker.Announce(id, EarliestStart(now, r.cfg.Now().Sub(began)))
	}
}

// retain deletes finished messages whose retention period has ended (D6).
func (r *Runner) retain(ctx context.Context) (bool, error) {
	res, err := r.cfg.Store.Retain(ctx, storage.RetainParams{Limit: pageSize})
	if err == nil {
		r.deleted.Add(float64(res.Deleted))
		r.dropped.Add(float64(res.PartitionsDropped))
	}
	return res.More, err
}

// count refreshes the queue statistics. The backend lets only one replica count at a time.
func (r *Runner) count(ctx context.Context, _ bool) (time.Duration, error) {
	_, err := r.cfg.Store.Count(ctx, storage.CountParams{})
	return r.jitter(countInterval*11/10, 11), err
}

func (r *Runner) maintainBackend(ctx context.Context, _ bool) (time.Duration, error) {
	return r.jitter(backendInterval, 6), r.cfg.Store.Maintain(ctx)
}

// ingest turns rows that client transactions enqueued into messages (E12).
func (r *Runner) ingest(ctx context.Context) (found, more bool, err error) {
	res, err := r.cfg.Store.Ingest(ctx, storage.IngestParams{Limit: clientTxPageSize})
	r.countIngested(res) // a failed call may have committed part of its work
	for _, q := range res.Ready {
		r.cfg.Waker.ReadyAt(q.QueueID, q.ReadyTime, res.Now)
	}
	return res.Inserted+res.Duplicates+res.Reused+res.Refused > 0, res.More, err
}

// finish processes the settlement marks that client transactions wrote (E12).
func (r *Runner) finish(ctx context.Context) (found, more bool, err error) {
	res, err := r.cfg.Store.Finish(ctx, storage.FinishParams{Limit: clientTxPageSize})
	for _, f := range res.Finished {
		r.cfg.Finished(f.Ref, f.Outcome)
	}
	for _, q := range res.Ready {
		r.cfg.Waker.ReadyAt(q.QueueID, q.ReadyTime, res.Now)
	}
	return len(res.Finished) > 0, res.More, err
}

func (r *Runner) countSwept(res storage.SweepResult) {
	r.swept.WithLabelValues("lease_expired").Add(float64(res.Dead))
	r.swept.WithLabelValues("expired").Add(float64(res.Expired))
	r.swept.WithLabelValues("cancelled").Add(float64(res.Cancelled))
}

func (r *Runner) countIngested(res storage.IngestResult) {
	r.ingested.WithLabelValues("inserted").Add(float64(res.Inserted))
	r.ingested.WithLabelValues("duplicate").Add(float64(res.Duplicates))
	r.ingested.WithLabelValues("key_reused").Add(float64(res.Reused))
	r.ingested.WithLabelValues("refused").Add(float64(res.Refused))
}
