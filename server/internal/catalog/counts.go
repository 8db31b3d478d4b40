package catalog

import (
	"context"

	"github.com/queuebox/queuebox/server/internal/store"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// countRefused is the load function of the cache of refused messages.
func (cat *Catalog) countRefused(ctx context.Context, _ struct{}) (byQueue map[string]int64, rows int64, err error) {
	call, cancel := cat.db.Statement(gate.With(ctx, gate.User{})) // all principals wait for this count
	defer cancel()
	byQueue, err = cat.db.CountRefused(call)
	for _, n := range byQueue {
		rows += n
	}
	return byQueue, rows, err
}

// listForGauges returns all queues. If each of them can have its own label, it also exports their
// counters at zero, so that Prometheus sees the first increment. It recounts the refused messages
// too, so that their gauge queries the database no more often than the other gauges do.
func (cat *Catalog) listForGauges(ctx context.Context) ([]storage.Queue, error) {
	ctx, cancel := context.WithTimeout(ctx, store.StatementTimeout)
	defer cancel()
	all, err := cat.all(ctx)
	_, _ = cat.Refused.Get(ctx, struct{}{}, true) // a failure must not stop the other gauges
	if err == nil && len(all) <= cat.cfg.QueueLabels {
		for i := range all {
			cat.metrics.Label(all[i].Name)
		}
	}
	return all, err
}

// Prune discards the metrics and size estimates of queues that no longer exist. Another replica may
// have deleted them, or a restore may have removed them.
func (cat *Catalog) Prune(ctx context.Context) error {
	// List this replica's tracked queues before querying the database. A queue that is created
	// during the query could otherwise be mistaken for a deleted one.
	names := cat.metrics.QueueNames()
	unused := cat.Counts.Tracked()
	if len(names)+len(unused) == 0 {
		return nil
	}
	existing, err := cat.IDs(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if existing[name] == 0 {
			cat.metrics.ForgetQueue(name)
		}
	}
	for _, id := range existing {
		delete(unused, id)
	}
	cat.Counts.Untrack(unused)
	return nil
}

// GaugeCounts returns the message counts that a Prometheus scrape would report, keyed by queue
// name. It performs no authorization.
func (cat *Catalog) GaugeCounts() map[string]storage.QueueStats {
	queues, _ := cat.Counts.Scrape()
	counts := make(map[string]storage.QueueStats, len(queues))
	for i := range queues {
		counts[queues[i].Name] = queues[i].Stats
	}
	return counts
}
