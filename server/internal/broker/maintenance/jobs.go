package maintenance

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/storage"
)

const (
	pageSize         = 1000
	clientTxPageSize = 500

	// How long each job pauses after it has processed all of its rows.
	sweepInterval     = maxClientTxPoll - 50*time.Millisecond // shorter, so that a sweep can replace a poll
	keysInterval      = time.Second
	retentionInterval = 10 * time.Second
	backendInterval   = time.Minute

	// The shortest pauses of the sweep and the keys job, however often they are woken.
	sweepGap = 100 * time.Millisecond
	keysGap  = 50 * time.Millisecond

	// backendTimeout limits one Maintain call, which runs many small statements.
	backendTimeout = time.Hour
	// If the retention job has had rows left to delete for longer than retentionCatchUp, it stops
	// pausing between batches until it has caught up.
	retentionCatchUp = time.Minute
	// These constants bound the interval between polls for rows that applications wrote in their own
	// transactions. The interval grows while polls find nothing, but stays below one second, the
	// delay that docs/concepts/guarantees.md gives for such a row.
	minClientTxPoll, maxClientTxPoll = 25 * time.Millisecond, 900 * time.Millisecond
	// maxRetentionInterval bounds the retention job's pause, which doubles while it deletes nothing.
	maxRetentionInterval = 30 * time.Second
	// gatherPerRow is how long a poll delays the next one for each row that it found.
	gatherPerRow = time.Millisecond
)

func (r *Runner) jobs() []job {
	timeout := r.cfg.StatementTimeout
	deleted := r.paged("deleted_queues", time.Minute, 6, r.clearDeleted)
	deleted.wake = r.wakeDeleted
	return []job{
		r.sweep(),
		r.correctTimes(),
		r.keys(),
		r.retention(),
		{name: "backend", timeout: backendTimeout, step: r.maintainBackend},
		{name: "ingest", timeout: timeout, step: r.polled(r.ingest), wake: r.wakeIngest},
		{name: "finish", timeout: timeout, step: r.polled(r.finish), wake: r.wakeApplyMarks},
		{name: "workers", timeout: timeout, step: r.reportWorkers},
		deleted,
	}
}

// postponed returns how long a job need not poll, given the start of the last sweep that found no
// work for it. That sweep counts as the job's poll, so one statement serves four jobs. If the
// next sweep finds work, fails or is late, ingest and finish still poll on time (E12).
func (r *Runner) postponed(swept *atomic.Pointer[time.Time]) time.Duration {
	if at := swept.Load(); at != nil {
		return maxClientTxPoll - r.cfg.Now().Sub(*at)
	}
	return 0
}

// pageFunc processes a job's next batch of rows and reports whether more rows remain.
type pageFunc func(context.Context) (more bool, err error)

// paged returns a job whose steps each process one batch by calling page. To limit database
// load, the job then pauses in proportion to the time taken. After the last batch, it pauses for
// about the given interval before starting over.
func (r *Runner) paged(name string, interval time.Duration, jitterDivisor float64, page pageFunc) job {
	next := func(ctx context.Context, _ bool) (time.Duration, error) {
		began := r.cfg.Now()
		more, err := page(ctx)
		if failedEntirely(err) {
			return 0, err
		}

		pause := pagePace.UpTo(r.cfg.Now().Sub(began), maxPause)
		if !more {
			pause = max(pause, r.jitter(interval, jitterDivisor))
		}
		return pause, err
	}
	return job{name: name, timeout: r.cfg.StatementTimeout, step: next}
}

// polled returns a job step that calls poll, which returns the number of rows that it processed.
// The step repeats immediately while work remains. Each time poll finds nothing, the pause before
// the next call doubles, up to maxClientTxPoll.
func (r *Runner) polled(poll func(context.Context) (found int, more bool, err error)) step {
	pause := maxClientTxPoll
	return func(ctx context.Context, woken bool) (time.Duration, error) {
		if woken {
			pause = minClientTxPoll
		}

		// Shorter pauses are never extended. They find the rows whose notification was omitted.
		if left := r.postponed(&r.noClientTx); left > 0 && pause == maxClientTxPoll {
			return left, nil
		}

		found, more, err := poll(ctx)
		switch {
		case failedEntirely(err) && found == 0:
			return 0, err
		case more:
			pause = minClientTxPoll
			if err != nil {
				return time.Millisecond, err // a zero pause would mean a backoff
			}
			return 0, nil
		case err != nil:
			pause = maxClientTxPoll // keep polling, so that one failing row does not delay other rows
		case found > 0:
			// Ignore notifications for a time that grows with the load, so that busy applications'
			// rows are processed in large batches and a lone row at once.
			pause = minClientTxPoll
			gather := min(time.Duration(found-1)*gatherPerRow, pause)
			sleep(ctx, gather, nil)
			return pause - gather, nil
		default:
			pause = min(2*pause, maxClientTxPoll)
		}
		return r.jitter(pause, 5), err
	}
}

// sweep returns the job that dead-letters or cancels the messages that can no longer be delivered
// (C18, E7, S14), and ends the expired leases of the members of groups. While it makes progress, it
// pauses only as long as a batch took, because the timers of all queues wait for its next step.
func (r *Runner) sweep() job {
	var cursors []storage.SweepCursor
	next := func(ctx context.Context, _ bool) (time.Duration, error) {
		began := r.cfg.Now()
		res, err := r.sweepOnce(ctx, storage.SweepParams{After: cursors, Limit: pageSize})
		if failedEntirely(err) {
			return 0, err
		}

		cursors = res.Next
		pause := min(r.cfg.Now().Sub(began), maxPause)
		if len(cursors) == 0 || len(res.Swept) == 0 {
			pause = max(pause, r.jitter(sweepInterval, 20))
		}
		return pause, err
	}

	return job{name: "sweep", timeout: r.cfg.StatementTimeout, step: r.sweepAlarm.spaced(next), wake: r.sweepAlarm.rings}
}

func (r *Runner) sweepOnce(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error) {
	began := r.cfg.Now()
	res, err := r.cfg.Store.Sweep(ctx, p)
	r.announce(res.Ready, began, res.Now) // a failed call may have committed part of its work
	if !failedEntirely(err) {
		r.checkClock(ctx, res.Now, began)
	}

	if res.NoKeys {
		r.noKeys.Store(&began)
	}
	if res.NoClientTx {
		r.noClientTx.Store(&began)
	}

	r.cfg.Swept(ctx, res.Swept)
	return res, err
}

func (r *Runner) announce(queueIDs []int64, began, now time.Time) {
	for _, id := range queueIDs {
		r.cfg.Waker.Announce(id, EarliestStart(now, r.cfg.Now().Sub(began)))
	}
}

// retention returns the job that deletes rows whose retention period has ended (D6). The job must
// delete messages as fast as workers finish them. Its pause between batches is therefore at most
// the duration of the last batch, rather than pagePace times that duration.
func (r *Runner) retention() job {
	caughtUp := r.cfg.Now()
	interval := retentionInterval
	next := func(ctx context.Context, _ bool) (time.Duration, error) {
		began := r.cfg.Now()
		res, err := r.cfg.Store.Retain(ctx, storage.RetainParams{Limit: pageSize, SearchPause: int(pagePace)})
		r.deleted.Add(float64(res.Deleted))

		if res.More || res.Deleted > 0 || err != nil {
			interval = retentionInterval
		}
		switch now := r.cfg.Now(); {
		case !res.More:
			pause := r.jitter(interval, 5)
			caughtUp = now
			interval = min(2*interval, maxRetentionInterval)
			return pause, err
		case err == nil && now.Sub(caughtUp) > retentionCatchUp:
			return 0, nil
		default:
			return min(now.Sub(began), maxPause), err
		}
	}

	return job{name: "retention", timeout: r.cfg.StatementTimeout, step: next}
}

func (r *Runner) maintainBackend(ctx context.Context, _ bool) (time.Duration, error) {
	return r.jitter(backendInterval, 6), r.cfg.Store.Maintain(ctx)
}

func (r *Runner) reportWorkers(ctx context.Context, _ bool) (time.Duration, error) {
	return presence.Interval, r.cfg.ReportWorkers(ctx)
}

// clearDeleted removes one batch of the rows of deleted queues. After the last batch, it frees the
// memory that this replica holds for those queues.
func (r *Runner) clearDeleted(ctx context.Context) (bool, error) {
	more, err := r.cfg.Store.ClearDeleted(ctx, pageSize)
	if err != nil {
		return more, err
	}
	if more {
		return true, nil
	}

	return false, r.cfg.Prune(ctx)
}

// ingest creates messages from the rows that applications enqueued in their own database
// transactions (E12).
func (r *Runner) ingest(ctx context.Context) (found int, more bool, err error) {
	res, err := r.cfg.Ingest(ctx, storage.IncomingFilter{Limit: clientTxPageSize})
	return res.Inserted + res.Duplicates + res.Reused + res.Refused, res.More, err
}

// finish applies the settlements that applications recorded on message rows in their own database
// transactions (E12).
func (r *Runner) finish(ctx context.Context) (found int, more bool, err error) {
	res, err := r.cfg.Store.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: clientTxPageSize})
	r.cfg.Finished(ctx, res.Finished)
	for _, q := range res.Ready {
		r.cfg.Waker.ReadyAt(q.QueueID, q.ReadyTime, res.Now)
	}
	return len(res.Finished), res.More, err
}
