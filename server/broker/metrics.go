package broker

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/internal/broker/batch"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/storage"
)

// otherQueues is the metric label value shared by all queues that do not have their own. At most
// Config.QueueLabels queues have their own.
const otherQueues = "(other)"

// metrics holds the broker's metrics, which docs/reference/metrics.md describes. Its exported
// methods implement dispatch.Metrics and batch.Metrics.
type metrics struct {
	collectors []prometheus.Collector

	enqueues, duplicates, claims, settlements, rejections *prometheus.CounterVec
	cancels, revokes, redrives, purges                    *prometheus.CounterVec
	claimStatements, claimsLimited, unclaims              *prometheus.CounterVec
	notificationsSent, signals, deaths, reclaims          *prometheus.CounterVec
	batchRejections, batchSplits, claimsLost, ingested    *prometheus.CounterVec

	renewalsOK, renewalsLost, notificationsReceived, panics prometheus.Counter
	workDelivered, workLeasesEnded, slowStreams             prometheus.Counter

	listenConnected, heartbeatStreams, workStreams, streamBytes prometheus.Gauge

	waitTimes, runTimes *prometheus.HistogramVec

	lanes map[string]laneSeries

	maxQueueLabels int
	other          *queueSeries
	mu             sync.RWMutex
	queues         map[string]*queueSeries
}

// queueSeries caches a queue's counters, because looking up a counter by label is several times
// slower than incrementing it.
type queueSeries struct {
	label string

	enqueued, duplicate, claimed, redriven, purged, reclaimed prometheus.Counter
	waitTime, runTime                                         prometheus.Observer

	settled  [storage.OutcomeCancelled + 1]prometheus.Counter
	rejected map[storage.ItemStatus]prometheus.Counter
	dead     map[storage.DeadReason]prometheus.Counter

	// leaseLog limits the rate of log lines about expired leases.
	leaseLog *rate.Limiter
}

// countDead counts a new dead letter. It does nothing for DeadReasonNone.
func (s *queueSeries) countDead(reason storage.DeadReason) {
	if c := s.dead[reason]; c != nil {
		c.Inc()
	}
}

type laneSeries struct {
	items    prometheus.Observer
	requests prometheus.Counter
}

func newMetrics(maxQueueLabels int) *metrics {
	m := &metrics{maxQueueLabels: maxQueueLabels, queues: map[string]*queueSeries{}, lanes: map[string]laneSeries{}}
	m.enqueues = m.vec("queuebox_messages_enqueued_total", "Messages inserted.", "queue")
	m.duplicates = m.vec("queuebox_enqueue_duplicates_total", "Messages deduplicated by their idempotency key.", "queue")
	m.claims = m.vec("queuebox_messages_claimed_total", "Messages delivered to workers, including claim replays.", "queue")
	m.settlements = m.vec("queuebox_messages_settled_total", "Settlements applied, by outcome.", "queue", "outcome")
	m.rejections = m.vec("queuebox_settlements_refused_total", "Settlements that changed nothing, by reason.", "queue", "reason")
	m.cancels = m.vec("queuebox_cancels_total", "Cancel requests, by resulting state.", "queue", "state")
	m.revokes = m.vec("queuebox_revokes_total", "RevokeClaim requests, by result.", "queue", "result")
	m.redrives = m.vec("queuebox_redriven_total", "Dead messages returned to pending by RedriveMessages.", "queue")
	m.purges = m.vec("queuebox_purged_total", "Messages deleted by PurgeMessages.", "queue")
	m.deaths = m.vec("queuebox_messages_dead_total", "Messages that became dead letters, by reason.", "queue", "reason")
	m.reclaims = m.vec("queuebox_leases_reclaimed_total", "Expired leases ended by a new claim or by the sweep.", "queue")
	m.ingested = m.vec("queuebox_client_tx_ingested_total", "Messages ingested from client transactions, by result.", "result")
	m.countIngested(storage.IngestResult{})
	seconds := []float64{.005, .025, .1, .5, 2.5, 10, 60, 300, 1800, 10800}
	m.waitTimes = m.histogram("queuebox_message_wait_seconds", "Time from a message's ready time to its claim.", "queue", seconds)
	m.runTimes = m.histogram("queuebox_message_run_seconds", "Time from a claim to its settlement.", "queue", seconds)
	m.other = m.newQueueSeries(otherQueues)

	renewals := m.vec("queuebox_renewals_total", "Lease renewals, by result.", "result")
	m.renewalsOK, m.renewalsLost = renewals.WithLabelValues("ok"), renewals.WithLabelValues("lost")
	m.claimStatements = m.vec("queuebox_claim_statements_total", "Claim statements, by trigger.", "cause")
	for _, c := range dispatch.Causes() {
		m.claimStatements.WithLabelValues(string(c))
	}
	m.claimsLimited = m.enum("queuebox_claims_limited_total", "Claim statements restricted by a queue limit.", "limit", "in_flight", "rate")
	m.unclaims = m.enum("queuebox_unclaims_total", "Claims undone because they could not be delivered.", "result", "unclaimed", "kept", "failed")
	m.notificationsSent = m.enum("queuebox_notifications_sent_total", "Notifications sent to other replicas.", "result", "ok", "failed")
	m.signals = m.enum("queuebox_signals_total", "Claim signals sent on streams.", "signal", "lost", "stop_requested")
	m.claimsLost = m.enum("queuebox_claims_lost_total", "Claims ended by lease expiry or revocation.", "component", "pull", "outbox", "inbox")

	m.notificationsReceived = m.counter("queuebox_notifications_received_total", "Notifications received from the database.")
	m.panics = m.counter("queuebox_panics_total", "Panics recovered while serving requests.")
	m.workDelivered = m.counter("queuebox_work_delivered_total", "Messages delivered on Work streams.")
	m.workLeasesEnded = m.counter("queuebox_work_leases_ended_total", "Leases ended by release_on_close.")
	m.slowStreams = m.counter("queuebox_slow_streams_closed_total", "Streams closed because the client stopped reading.")
	m.listenConnected = m.gauge("queuebox_listen_connected", "1 while the notification connection is up.")
	m.heartbeatStreams = m.gauge("queuebox_heartbeat_streams", "Open Heartbeat streams.")
	m.workStreams = m.gauge("queuebox_work_streams", "Open Work streams.")
	m.streamBytes = m.gauge("queuebox_stream_bytes", "Estimated memory held by pending stream requests and deliveries.")

	lanes := batch.LaneNames()
	m.batchRejections = m.enum("queuebox_batch_rejected_total", "Requests rejected because their lane was full.", "lane", lanes...)
	m.batchSplits = m.enum("queuebox_batch_splits_total", "Failed batches that were split and retried.", "lane", lanes...)
	requests := m.vec("queuebox_batch_requests_total", "Requests included in batches.", "lane")
	items := m.histogram("queuebox_batch_items", "Messages per batch.", "lane", prometheus.ExponentialBuckets(1, 4, 6))
	for _, lane := range lanes {
		m.lanes[lane] = laneSeries{items.WithLabelValues(lane), requests.WithLabelValues(lane)}
	}
	return m
}

// observe adds a gauge whose value is computed at scrape time.
func (m *metrics) observe(name, help string, labels prometheus.Labels, value func() int) {
	opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}
	m.collectors = append(m.collectors, prometheus.NewGaugeFunc(opts, func() float64 { return float64(value()) }))
}

// observeState adds the gauges that are computed at scrape time.
func (m *metrics) observeState(e *env, b *batch.Batcher) {
	m.observe("queuebox_build_info", "Always 1, labeled with the version and storage backend.",
		prometheus.Labels{"version": e.cfg.Version, "storage": e.cfg.Store.Capabilities().Name}, func() int { return 1 })
	m.observe("queuebox_waiting_claims", "Claims waiting on this replica.", nil, e.dispatch.Waiters)
	m.observe("queuebox_watched_claims", "Claims that streams watch for revocation or cancellation.", nil, e.leases.Watched)
	for lane := range m.lanes {
		m.observe("queuebox_batch_waiting", "Messages waiting for the next batch.", prometheus.Labels{"lane": lane}, func() (n int) {
			b.Waiting(func(name string, items int) {
				if name == lane {
					n += items
				}
			})
			return n
		})
	}
}

func (m *metrics) vec(name, help string, labels ...string) *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	m.collectors = append(m.collectors, c)
	return c
}

// enum adds a counter with one label and a fixed set of label values. It initializes each series to
// zero, so that the Prometheus rate function sees the first increment.
func (m *metrics) enum(name, help, label string, values ...string) *prometheus.CounterVec {
	c := m.vec(name, help, label)
	for _, v := range values {
		c.WithLabelValues(v)
	}
	return c
}

func (m *metrics) counter(name, help string) prometheus.Counter {
	return m.vec(name, help).WithLabelValues()
}

func (m *metrics) histogram(name, help, label string, buckets []float64) *prometheus.HistogramVec {
	h := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, []string{label})
	m.collectors = append(m.collectors, h)
	return h
}

func (m *metrics) gauge(name, help string) prometheus.Gauge {
	g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	m.collectors = append(m.collectors, g)
	return g
}

// queue returns a queue's counters. To bound metric cardinality, only the first maxQueueLabels
// queues get their own label; the rest share otherQueues.
func (m *metrics) queue(name string) *queueSeries {
	m.mu.RLock()
	s, full := m.queues[name], len(m.queues) >= m.maxQueueLabels
	m.mu.RUnlock()
	if s == nil && !full {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.queues[name] == nil && len(m.queues) < m.maxQueueLabels {
			m.queues[name] = m.newQueueSeries(name)
		}
		s = m.queues[name]
	}
	return cmp.Or(s, m.other)
}

// queueNames returns the names of the queues that have their own metric label.
func (m *metrics) queueNames() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Collect(maps.Keys(m.queues))
}

// forgetQueue removes a queue's time series. The number of queue labels is limited, so this frees a
// label for another queue.
func (m *metrics) forgetQueue(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.queues, name)
	for _, c := range m.collectors {
		if vec, ok := c.(interface{ DeletePartialMatch(prometheus.Labels) int }); ok && name != otherQueues {
			vec.DeletePartialMatch(prometheus.Labels{"queue": name})
		}
	}
}

func (m *metrics) newQueueSeries(label string) *queueSeries {
	s := &queueSeries{
		label: label, enqueued: m.enqueues.WithLabelValues(label), duplicate: m.duplicates.WithLabelValues(label),
		claimed: m.claims.WithLabelValues(label), redriven: m.redrives.WithLabelValues(label), purged: m.purges.WithLabelValues(label),
		reclaimed: m.reclaims.WithLabelValues(label), waitTime: m.waitTimes.WithLabelValues(label), runTime: m.runTimes.WithLabelValues(label),
		leaseLog: rate.NewLimiter(rate.Every(leaseLogInterval/leaseLogLines), leaseLogLines),
		dead:     map[storage.DeadReason]prometheus.Counter{},
		rejected: map[storage.ItemStatus]prometheus.Counter{
			storage.ItemLost:      m.rejections.WithLabelValues(label, "claim_lost"),
			storage.ItemSettled:   m.rejections.WithLabelValues(label, "claim_settled"),
			storage.ItemNotFound:  m.rejections.WithLabelValues(label, "message_not_found"),
			storage.ItemUnknown:   m.rejections.WithLabelValues(label, "row_locked"),
			storage.ItemKeyReused: m.rejections.WithLabelValues(label, "idempotency_key_reused"),
		},
	}
	for o := storage.OutcomeCompleted; o <= storage.OutcomeCancelled; o++ {
		s.settled[o] = m.settlements.WithLabelValues(label, outcomeLabel(o))
	}
	for r := storage.DeadReasonRejected; deadReasonName(r) != ""; r++ {
		s.dead[r] = m.deaths.WithLabelValues(label, strings.ToLower(deadReasonName(r)))
	}
	for _, state := range []string{"cancelled", "requested", "finished"} {
		m.cancels.WithLabelValues(label, state)
	}
	for _, result := range []string{"pending", "dead", "cancelled", "not_claimed"} {
		m.revokes.WithLabelValues(label, result)
	}
	return s
}

func outcomeLabel(o storage.Outcome) string {
	return [...]string{
		storage.OutcomeNone: "unspecified", storage.OutcomeCompleted: "completed", storage.OutcomeRetried: "retried",
		storage.OutcomeDead: "dead", storage.OutcomeReleased: "released", storage.OutcomeCancelled: "cancelled",
	}[o]
}

func (m *metrics) enqueued(queue string, duplicate bool) {
	if duplicate {
		m.queue(queue).duplicate.Inc()
	} else {
		m.queue(queue).enqueued.Inc()
	}
}

func (m *metrics) claimed(queue string, n int) {
	if n > 0 { // an empty claim may name a queue that does not exist, so create no label for it
		m.queue(queue).claimed.Add(float64(n))
	}
}

func (m *metrics) settled(queue string, status storage.ItemStatus, outcome storage.Outcome, n int) {
	s := m.queue(queue)
	c := s.settled[outcome]
	if status != storage.ItemApplied {
		c = s.rejected[status]
	}
	if c != nil {
		c.Add(float64(n))
	}
}

func (m *metrics) signalled(lost bool) {
	if lost {
		m.signals.WithLabelValues("lost").Inc()
	} else {
		m.signals.WithLabelValues("stop_requested").Inc()
	}
}

func (m *metrics) Statement(c dispatch.Cause) { m.claimStatements.WithLabelValues(string(c)).Inc() }

func (m *metrics) Limited(l storage.Limit) {
	if l == storage.LimitInFlight {
		m.claimsLimited.WithLabelValues("in_flight").Inc()
	} else {
		m.claimsLimited.WithLabelValues("rate").Inc()
	}
}

func (m *metrics) Unclaimed(n int, err error) {
	switch {
	case err != nil:
		m.unclaims.WithLabelValues("failed").Inc()
	case n == 0:
		m.unclaims.WithLabelValues("kept").Inc()
	default:
		m.unclaims.WithLabelValues("unclaimed").Add(float64(n))
	}
}

func (m *metrics) NotifySent(err error) {
	if err != nil {
		m.notificationsSent.WithLabelValues("failed").Inc()
	} else {
		m.notificationsSent.WithLabelValues("ok").Inc()
	}
}

func (m *metrics) NotifyReceived() { m.notificationsReceived.Inc() }

func (m *metrics) ListenUp(up bool) {
	if up {
		m.listenConnected.Set(1)
	} else {
		m.listenConnected.Set(0)
	}
}

func (m *metrics) Batched(lane string, requests, items int) {
	s := m.lanes[lane]
	s.items.Observe(float64(items))
	s.requests.Add(float64(requests))
}

func (m *metrics) Rejected(lane string) { m.batchRejections.WithLabelValues(lane).Inc() }

func (m *metrics) Split(lane string) { m.batchSplits.WithLabelValues(lane).Inc() }

func (m *metrics) countIngested(res storage.IngestResult) {
	m.ingested.WithLabelValues("inserted").Add(float64(res.Inserted))
	m.ingested.WithLabelValues("duplicate").Add(float64(res.Duplicates))
	m.ingested.WithLabelValues("key_reused").Add(float64(res.Reused))
	m.ingested.WithLabelValues("refused").Add(float64(res.Refused))
}
