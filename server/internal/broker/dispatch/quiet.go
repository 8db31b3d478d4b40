package dispatch

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// A queue is idle if it is empty and has delivered nothing for idleAfter.
	idleAfter = 5 * time.Second
	// minIdle is the number of idle queues from which a shared poll is worth its statement.
	minIdle = 4
)

// watchIdle polls all idle queues with one statement, until ctx ends. It only postpones the
// queues' own polls, so they resume if the statement fails or is slow.
func (d *Dispatcher) watchIdle(ctx context.Context) {
	interval := d.cfg.PollInterval * 9 / 10
	for pause := interval; retry.Sleep(ctx, pause) == nil; {
		began := d.cfg.Now()
		idle := map[int64]*queue{}
		for _, q := range d.all() {
			q.mu.Lock()
			if q.running && q.empty && q.info.ID != 0 && began.Sub(q.lastDelivery) >= idleAfter {
				idle[q.info.ID] = q
			}
			q.mu.Unlock()
		}

		quiet := d.findQuiet(ctx, slices.Collect(maps.Keys(idle)))
		for id, q := range idle {
			q.polled(quiet[id], began)
		}

		took := d.cfg.Now().Sub(began)
		pause = max(interval-took, 2*took)
	}
}

func (d *Dispatcher) findQuiet(ctx context.Context, ids []int64) map[int64]storage.QuietQueue {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.StatementTimeout)
	defer cancel()

	quiet := map[int64]storage.QuietQueue{}
	for chunk := range slices.Chunk(ids, maxRows) {
		if len(chunk) >= minIdle {
			found, _ := d.store.QuietQueues(ctx, chunk) // after a failure, the queues' own polls report it
			for _, q := range found {
				quiet[q.ID] = q
			}
		}
	}
	return quiet
}

// polled applies the result of a shared poll, which is zero unless the queue was quiet.
func (q *queue) polled(res storage.QuietQueue, began time.Time) {
	if res.ID != 0 && q.d.cfg.Confirm != nil {
		q.d.cfg.Confirm(q.name, res.ID, res.Version, began)
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	// The poll may be postponed only if the poller will wake up for the next delayed message.
	// Compare with q.nextReady, because a local enqueue sets q.due without a scan, possibly to a
	// later time than res.NextReady.
	hasTimer := !q.due.IsZero() && !q.nextReady.IsZero()
	timerSuffices := res.NextReady.IsZero() || (hasTimer && !res.NextReady.Before(q.nextReady))
	switch {
	case !q.running || !q.empty:
	case res.ID == q.info.ID && timerSuffices:
		// Nothing is hidden behind the cursors, so they stay valid without a ready probe (W7).
		q.watched = true
		q.lastScanEnd = q.d.cfg.Now()
		q.pollAt = began.Add(q.d.cfg.PollInterval * 3 / 2)
		signal(q.signal) // the poller sleeps until the previous pollAt
	case q.watched:
		q.requestScan(CausePoll)
	}
}
