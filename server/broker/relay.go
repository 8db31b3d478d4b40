package broker

import (
	"context"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/storage"
)

// This file holds the Broker methods that package relay needs besides the ordinary client API.

// RelayWorkerPrefix is the prefix of the worker ids that package relay uses to claim messages. The
// relay counts its own lost claims in queuebox_claims_lost_total, so the broker does not count them
// again with the label component="pull".
const RelayWorkerPrefix = "queuebox-relay/"

// ClaimsLost returns the queuebox_claims_lost_total counter with the given component label, such
// as "outbox".
func (b *Broker) ClaimsLost(component string) prometheus.Counter {
	return b.env.metrics.claimsLost.WithLabelValues(component)
}

// claimLost increments queuebox_claims_lost_total for a claim that expired or was revoked. It skips
// the claims of package relay, which counts its own.
func (m *metrics) claimLost(workerID string) {
	if !strings.HasPrefix(workerID, RelayWorkerPrefix) {
		m.claimsLost.WithLabelValues("pull").Inc()
	}
}

// UserAgents returns the distinct user agents with which c's principal claims from a queue, on all
// replicas. It may wait as long as [Inspector.ListWorkers] does.
func (b *Broker) UserAgents(ctx context.Context, c Caller, queue string) (agents []string, _ error) {
	view, err := b.workerView(ctx, queue)
	for _, a := range view.Queues[queue] {
		if a.Principal == c.Principal.Name && !slices.Contains(agents, a.UserAgent) {
			agents = append(agents, a.UserAgent)
		}
	}
	return agents, err
}

// Room estimates how many more messages the queue's max_messages allows, up to limit.
func (b *Broker) Room(ctx context.Context, queue string, limit int) (int, error) {
	q, _, err := b.env.catalog.find(ctx, queue)
	if err != nil || q.MaxMessages == 0 {
		return limit, err
	}
	have, _, err := b.env.counts.Reserve(ctx, q.ID, 0, q.MaxMessages)
	return int(max(0, min(q.MaxMessages-have, int64(limit)))), err
}

// GaugeCounts returns the message counts that a Prometheus scrape would report, keyed by queue
// name. It performs no authorization.
func (b *Broker) GaugeCounts() map[string]storage.QueueStats {
	queues, _ := b.env.counts.Scrape()
	counts := make(map[string]storage.QueueStats, len(queues))
	for i := range queues {
		counts[queues[i].Name] = queues[i].Stats
	}
	return counts
}

// Observable returns a function that reports whether the caller has the observer role on a queue.
// Observable returns an error if the caller has that role on no queue.
func (b *Broker) Observable(ctx context.Context, c Caller) (func(queue string) bool, error) {
	if _, err := b.env.beginUnscoped(ctx, &c, actListQueues); err != nil {
		return nil, err
	}
	return func(queue string) bool { return b.env.permits(&c, queue) }, nil
}

// ValidateMessage returns the error with which EnqueueOne would reject the fields of m, or nil.
func (b *Broker) ValidateMessage(m NewMessage) error {
	var v validator
	v.messages("", []NewMessage{m}, b.env.cfg.MaxPayloadBytes)
	return v.err()
}

// ValidateQueue returns the settings with which CreateQueue would create the queue, or the error with
// which it would reject the fields of spec.
func (b *Broker) ValidateQueue(spec QueueSpec) (storage.QueueSettings, error) {
	return b.env.newSettings(spec)
}
