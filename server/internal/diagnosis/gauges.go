package diagnosis

import (
	"context"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// queueGauges is a Prometheus collector for the depth, age, pause state and problems of every queue.
type queueGauges struct {
	*Diagnoser

	messages, estimated, incoming, oldest, oldestDue, oldestClaim *prometheus.Desc
	paused, countAge, refusedMessages, problem                    *prometheus.Desc
}

func newQueueGauges(dg *Diagnoser) *queueGauges {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}

	return &queueGauges{
		Diagnoser: dg,
		messages: desc("queuebox_queue_messages",
			"[STABLE] Messages that are `ready` (the backlog), `scheduled`, `retrying`, `blocked`, `running`, "+
				"`lease-expired` (not yet claimed again) or `dead`. Completed messages are not counted.", "queue", "status"),
		oldest: desc("queuebox_queue_oldest_ready_age_seconds",
			"[STABLE] How long the oldest ready message had been ready at the last count, or 0. After a release "+
				"without a delay, this includes the interrupted run.", "queue"),
		estimated: desc("queuebox_queue_messages_estimated",
			"[STABLE] 1 if any of the queue's message counts is an estimate. They are exact below 10,000 unfinished "+
				"and 10,000 dead messages.", "queue"),
		incoming: desc("queuebox_queue_incoming_messages",
			"[STABLE] Messages that client transactions have committed and that await ingestion, counted up to 10,000.", "queue"),
		oldestDue: desc("queuebox_queue_oldest_due_age_seconds",
			"[STABLE] The longest wait of a due message for a worker, for a slot in its group, for its ordering key or "+
				"for ingestion, or 0. After a release without a delay, the wait includes the interrupted run.", "queue"),
		oldestClaim: desc("queuebox_queue_oldest_claim_age_seconds",
			"[STABLE] Age of the oldest claim whose lease has not expired, or 0 if there is none. Steady growth "+
				"suggests a hung handler.", "queue"),
		paused: desc("queuebox_queue_paused",
			"[STABLE] 1 if the queue is paused. For `(other)`, 1 if any of its queues is paused with ready messages.", "queue"),
		countAge: desc("queuebox_queue_counts_age_seconds",
			"[STABLE] Age of this replica's oldest queue count. It keeps growing while counting fails."),
		refusedMessages: desc("queuebox_queue_refused_messages",
			"[STABLE] Messages from client transactions that the server could not add to the queue, which may not "+
				"exist.", "queue"),
		problem: desc("queuebox_problem",
			"[STABLE] 1 while the queue has a problem with this cause, such as `high_failure_rate`. With an empty "+
				"`queue`, it is 1 for a problem of a whole replica, such as `reload_failed`, and otherwise 0.", "queue", "cause"),
	}
}

// Describe implements prometheus.Collector.
func (g *queueGauges) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		g.messages, g.estimated, g.incoming, g.oldest, g.oldestDue, g.oldestClaim, g.paused, g.countAge, g.refusedMessages, g.problem,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector. The largest queues, up to Config.QueueLabels of them,
// each get their own label. The remaining queues are combined under the OtherQueues label.
func (g *queueGauges) Collect(ch chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}

	// report sends the combined gauges of a group of queues.
	report := func(label string, group []counts.Queue) {
		byStatus := map[storage.Status]int64{}
		var (
			oldest, oldestDue, oldestClaim time.Duration
			incoming                       int64
			estimated                      bool
		)
		for i := range group {
			st := &group[i].Stats
			byStatus[storage.StatusReady] += st.Ready
			byStatus[storage.StatusScheduled] += st.Scheduled
			byStatus[storage.StatusRetrying] += st.Retrying
			byStatus[storage.StatusBlocked] += st.Blocked
			byStatus[storage.StatusRunning] += st.Running
			byStatus[storage.StatusLeaseExpired] += st.LeaseExpired
			byStatus[storage.StatusDead] += st.Dead
			incoming += st.Incoming
			estimated = estimated || st.Estimated&^storage.SetOf(storage.StatusCompleted) != 0
			oldestClaim = max(oldestClaim, st.Age(st.OldestClaim))
			// The backlog alert must not fire for a paused queue. It checks the paused gauge, which
			// cannot tell the queues in OtherQueues apart. For OtherQueues, therefore, ignore the ready
			// messages of paused queues.
			if label != telemetry.OtherQueues || !group[i].Paused {
				oldest = max(oldest, st.Age(st.OldestReady))
				oldestDue = max(oldestDue, st.Age(st.OldestDue()))
			}
		}

		for status, n := range byStatus {
			send(g.messages, float64(n), label, status.String())
		}
		send(g.estimated, gaugeOf(estimated), label)
		send(g.incoming, float64(incoming), label)
		send(g.oldest, oldest.Seconds(), label)
		send(g.oldestDue, oldestDue.Seconds(), label)
		send(g.oldestClaim, oldestClaim.Seconds(), label)
	}

	ctx, cancel := context.WithTimeout(g.db.Life(), counts.SurveyWait)
	defer cancel()
	read := make(chan shared)
	go func() { read <- g.recentShared(ctx) }()
	queues, age := g.catalog.Counts.Scrape()
	s := <-read

	for label, causes := range g.problemsByLabel(&s) {
		for cause, n := range causes {
			send(g.problem, n, label, cause.String())
		}
	}
	send(g.countAge, age.Seconds())
	for label, n := range g.refusedByLabel(queues) {
		send(g.refusedMessages, float64(n), label)
	}

	for i := range queues {
		if i == g.cfg.QueueLabels {
			report(telemetry.OtherQueues, queues[i:])
			send(g.paused, gaugeOf(slices.ContainsFunc(queues[i:], pausedWithBacklog)), telemetry.OtherQueues)
			break
		}
		report(queues[i].Name, queues[i:i+1])
		send(g.paused, gaugeOf(queues[i].Paused), queues[i].Name)
	}
}

func pausedWithBacklog(q counts.Queue) bool { return q.Paused && q.Stats.Ready > 0 }

func gaugeOf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

// refusedByLabel returns the last count of refused messages, and 0 for the other labelled queues.
// Applications choose the names, so those beyond Config.QueueLabels, and those that are not valid
// labels, are combined.
func (g *queueGauges) refusedByLabel(queues []counts.Queue) map[string]int64 {
	last := g.catalog.Refused.Peek(struct{}{})
	byLabel := map[string]int64{}
	if last.Failed && g.now().Sub(last.Loaded) > time.Minute {
		return nil // a stale count would hide the current counts of other replicas
	}
	for i := range min(len(queues), g.cfg.QueueLabels) {
		byLabel[queues[i].Name] = 0
	}
	for i, name := range slices.Sorted(maps.Keys(last.Value)) {
		label := name
		if i >= g.cfg.QueueLabels || !utf8.ValidString(name) {
			label = telemetry.OtherQueues
		}
		byLabel[label] += last.Value[name]
	}
	return byLabel
}
