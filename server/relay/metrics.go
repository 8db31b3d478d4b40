package relay

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/queuebox/queuebox/storage"
)

// metrics is the collector of the relay's metrics, which docs/reference/metrics.md describes. Every
// label value comes from the configuration or from a fixed list.
type metrics struct {
	relay      *Relay
	collectors []prometheus.Collector

	outboxMessages, reclaimed, httpResponses       *prometheus.CounterVec
	routerMessages, inboxMessages, inboxRejections *prometheus.CounterVec
	transformFailures, scheduleTicks               *prometheus.CounterVec
	publishDuration                                *prometheus.HistogramVec
	connected                                      *prometheus.Desc
	held, oldestPending, disabled                  *prometheus.Desc
}

func newMetrics(r *Relay) *metrics {
	m := &metrics{relay: r}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
		m.collectors = append(m.collectors, c)
		return c
	}

	m.outboxMessages = counter("queuebox_outbox_messages_total",
		"[STABLE] Claimed messages by outcome: `sent`, `retried`, `dead`, `dropped` (unroutable), `released` (put "+
			"back without using an attempt) or `cancelled`.", "destination", "status")
	m.reclaimed = counter("queuebox_outbox_messages_reclaimed_total",
		"[STABLE] Messages that the destination claimed again after their lease expired. The receiving system may "+
			"get each of them twice.", "destination")
	m.httpResponses = counter("queuebox_http_publish_responses_total",
		"[STABLE] Responses from HTTP destinations, by class, such as `2xx`.", "destination", "status_class")
	m.routerMessages = counter("queuebox_router_messages_total",
		"[STABLE] Messages that the router settled: `routed`, `retried`, `dead`, `released` or `cancelled`.", "router", "status")
	m.inboxMessages = counter("queuebox_inbox_messages_total",
		"[STABLE] Events received: `stored`, `duplicate`, `filtered` (dropped by the source's `filter`) or "+
			"`rejected`.", "source", "status")
	m.inboxRejections = counter("queuebox_inbox_rejections_total",
		"[STABLE] Rejected events by reason, such as `unauthenticated`, `missing_key` or `too_large`.", "source", "reason")
	m.scheduleTicks = counter("queuebox_schedule_ticks_total",
		"[STABLE] Ticks that this replica handled, by outcome: `enqueued`, `duplicate`, `skipped` or `missed`.", "schedule", "status")
	m.transformFailures = counter("queuebox_transform_failures_total",
		"[STABLE] Failed evaluations of a `transform` expression, by where they ran: `source`, `router` or "+
			"`destination`.", "stage")

	m.publishDuration = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "queuebox_outbox_publish_duration_seconds",
		Help:    "[STABLE] Duration of a delivery, whether or not it succeeded.",
		Buckets: []float64{.001, .005, .025, .1, .5, 2.5, 10, 30},
	}, []string{"destination"})
	m.collectors = append(m.collectors, m.publishDuration)

	m.held = prometheus.NewDesc("queuebox_outbox_held",
		"[STABLE] 1 while this replica holds the whole destination.", []string{"destination"}, nil)
	m.oldestPending = prometheus.NewDesc("queuebox_outbox_oldest_pending_age_seconds",
		"[STABLE] How long the oldest due message in the destination's queue has waited.", []string{"destination"}, nil)
	m.connected = prometheus.NewDesc("queuebox_inbox_source_connected",
		"[STABLE] 1 while this replica can read from a Kafka, AMQP or NATS source.", []string{"source"}, nil)
	m.disabled = prometheus.NewDesc("queuebox_relay_stage_disabled",
		"[STABLE] 1 while a source, router, destination or schedule is disabled.", []string{"stage", "name"}, nil)
	return m
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, c := range m.collectors {
		c.Describe(ch)
	}
	ch <- m.held
	ch <- m.oldestPending
	ch <- m.disabled
	ch <- m.connected
}

// Collect implements prometheus.Collector.
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	for _, c := range m.collectors {
		c.Collect(ch)
	}

	for _, runner := range m.relay.config.Load().stages() {
		s := runner.base()
		disabled := 0.0
		if s.disabled.Load() != nil {
			disabled = 1
		}
		ch <- prometheus.MustNewConstMetric(m.disabled, prometheus.GaugeValue, disabled, string(s.kind), s.name)
	}

	for _, s := range m.relay.config.Load().sources {
		if s.consumer != nil {
			connected := 0.0
			if s.isConnected() {
				connected = 1
			}
			ch <- prometheus.MustNewConstMetric(m.connected, prometheus.GaugeValue, connected, s.name)
		}
	}

	destinations := m.relay.config.Load().destinations
	if len(destinations) == 0 {
		return
	}
	counts := m.relay.catalog.GaugeCounts()
	for _, d := range destinations {
		var held float64
		if d.heldFor() > 0 {
			held = 1
		}
		ch <- prometheus.MustNewConstMetric(m.held, prometheus.GaugeValue, held, d.name)
		if st, counted := counts[d.queue]; counted {
			age := st.Age(st.OldestDue()).Seconds()
			ch <- prometheus.MustNewConstMetric(m.oldestPending, prometheus.GaugeValue, age, d.name)
		}
	}
}

// outcomeLabels returns the values that the "status" metric label can have for a router or
// destination. success is the value for a completed message, such as "sent". The order must match
// the list of outcomes in byOutcome.
func outcomeLabels(success string) []string {
	return []string{success, "retried", "dead", "released", "cancelled"}
}

// byOutcome returns the counters of one router or destination.
func byOutcome(vec *prometheus.CounterVec, name, success string) map[storage.Outcome]prometheus.Counter {
	counters := map[storage.Outcome]prometheus.Counter{}
	labels := outcomeLabels(success)
	for i, o := range []storage.Outcome{storage.OutcomeCompleted, storage.OutcomeRetried, storage.OutcomeDead, storage.OutcomeReleased, storage.OutcomeCancelled} {
		counters[o] = vec.WithLabelValues(name, labels[i])
	}
	return counters
}

// counts returns the current value of vec for each of the statuses. name is the name of a source,
// router, destination or schedule.
func (m *metrics) counts(vec *prometheus.CounterVec, name string, statuses []string) []Count {
	counts := make([]Count, len(statuses))
	for i, status := range statuses {
		var out dto.Metric
		_ = vec.WithLabelValues(name, status).Write(&out) // never fails for a counter
		counts[i] = Count{status, int64(out.GetCounter().GetValue())}
	}
	return counts
}
