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
		Diagnoser:       dg,
		messages:        desc("queuebox_queue_messages", "Messages in the database, by status. Every replica reports every queue.", "queue", "status"),
		oldest:          desc("queuebox_queue_oldest_ready_age_seconds", "Time for which the oldest ready message has been ready.", "queue"),
		estimated:       desc("queuebox_queue_messages_estimated", "1 if any of the queue's message counts is an estimate.", "queue"),
		incoming:        desc("queuebox_queue_incoming_messages", "Messages from client transactions that await ingestion, up to 10,000.", "queue"),
		oldestDue:       desc("queuebox_queue_oldest_due_age_seconds", "Longest wait of a due message for a worker, its group, its ordering key or ingestion.", "queue"),
		oldestClaim:     desc("queuebox_queue_oldest_claim_age_seconds", "Duration so far of the longest running attempt.", "queue"),
		paused:          desc("queuebox_queue_paused", "1 if the queue is paused.", "queue"),
		countAge:        desc("queuebox_queue_counts_age_seconds", "Age of the oldest count in this replica's queue gauges."),
		refusedMessages: desc("queuebox_queue_refused_messages", "Messages from client transactions that could not be added to the queue.", "queue"),
		problem:         desc("queuebox_problem", "1 if the queue has the problem. The queue label is empty for a problem of a whole replica.", "queue", "cause"),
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
