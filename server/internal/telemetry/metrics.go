// Package telemetry records what happens to messages in metrics, traces and each queue's history.
package telemetry

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// OtherQueues is the metric label value shared by all queues that do not have their own. At most
// Options.QueueLabels queues have their own.
const OtherQueues = "(other)"

// Metrics holds the broker's metrics. It implements dispatch.Metrics and batch.Metrics.
//
// Here and in other packages, a metric's help is its entry in docs/reference/metrics.md. The prefix
// [STABLE] puts the metric under the compatibility promise.
type Metrics struct {
	collectors []prometheus.Collector

	enqueues, duplicates, claims, settlements, rejections *prometheus.CounterVec
	cancels, revokes, redrives, purges                    *prometheus.CounterVec
	claimStatements, claimsLimited, unclaims              *prometheus.CounterVec
	notificationsSent, signals, deaths, reclaims          *prometheus.CounterVec
	batchRejections, batchSplits, claimsLost, ingested    *prometheus.CounterVec

	RenewalsOK, RenewalsLost, notificationsReceived, panics prometheus.Counter
	StreamLeasesEnded, SlowStreams                          prometheus.Counter

	listenConnected, HeartbeatStreams, StreamBytes prometheus.Gauge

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

	settled [storage.OutcomeCancelled + 1]prometheus.Counter
	refused map[storage.ItemStatus]prometheus.Counter
	dead    map[storage.DeadReason]prometheus.Counter

	// leaseLog limits the rate of log lines about expired leases.
	leaseLog *rate.Limiter
}

type laneSeries struct {
	items    prometheus.Observer
	requests prometheus.Counter
}

// NewMetrics returns the metrics of a replica. lanes and causes are the names of the batching lanes
// and of the triggers of claim statements.
func NewMetrics(maxQueueLabels int, lanes, causes []string) *Metrics {
	m := &Metrics{maxQueueLabels: maxQueueLabels, queues: map[string]*queueSeries{}, lanes: map[string]laneSeries{}}
	m.enqueues = m.Vec("queuebox_messages_enqueued_total",
		"[STABLE] Messages inserted by enqueues, as follow-ups and by client transactions.", "queue")
	m.duplicates = m.Vec("queuebox_enqueue_duplicates_total",
		"Enqueued messages whose idempotency key already existed. A steady rate suggests unnecessary producer "+
			"retries.", "queue")
	m.claims = m.Vec("queuebox_messages_claimed_total",
		"Messages delivered to workers, including replayed claims. A rate far above completions means that "+
			"attempts fail.", "queue")

	m.settlements = m.Vec("queuebox_messages_settled_total",
		"[STABLE] Settlements that took effect, including those of client transactions, by outcome: `completed`, "+
			"`retried`, `dead`, `released` or `cancelled`.", "queue", "outcome")
	m.rejections = m.Vec("queuebox_settlements_refused_total",
		"Settlements that the server refused: `claim_lost`, `claim_settled`, `message_not_found`, `row_locked` "+
			"(usually, another transaction had locked the message), `idempotency_key_reused` (by a follow-up) or "+
			"`batch_refused` (a follow-up named a closed or unknown batch). If `claim_lost` rises, renew or lengthen "+
			"leases.", "queue", "reason")

	m.cancels = m.Vec("queuebox_cancels_total",
		"Cancel requests, by effect: `cancelled`, `requested` (the worker is asked to stop) or `finished` (too "+
			"late).", "queue", "state")
	m.revokes = m.Vec("queuebox_revokes_total",
		"RevokeClaim requests, by the message's new state: `pending`, `dead` or `cancelled`. `not_claimed` counts "+
			"requests that found no claim to revoke.", "queue", "result")
	m.redrives = m.Vec("queuebox_redriven_total", "Dead letters returned to their queue.", "queue")
	m.purges = m.Vec("queuebox_purged_total",
		"Messages deleted by PurgeMessages. Each request is also logged.", "queue")

	m.deaths = m.Vec("queuebox_messages_dead_total",
		"[STABLE] New dead letters from any source: `rejected` (by a worker), `attempts_exhausted`, "+
			"`lease_expired` (on the last attempt), `expired` or `idempotency_key_reused` (by a client transaction).", "queue", "reason")
	m.reclaims = m.Vec("queuebox_leases_reclaimed_total",
		"[STABLE] Expired leases, including those ended by `expire_on_close`, counted when the message is claimed "+
			"again or swept.", "queue")

	m.ingested = m.Vec("queuebox_client_tx_ingested_total",
		"Rows enqueued by client transactions: `inserted`, `duplicate` (dropped), `key_reused` (stored as a dead "+
			"letter) or `refused` (cannot become a message; the log has the cause).", "result")
	m.countIngested(&storage.IngestResult{})

	seconds := []float64{.005, .025, .1, .5, 2.5, 10, 60, 300, 1800, 10800}
	m.waitTimes = m.histogram("queuebox_message_wait_seconds",
		"[STABLE] Time from when a message became ready until it was claimed, for each attempt, unless it follows "+
			"an expired first attempt. It excludes time spent delayed or parked, and can be too low after a delay or "+
			"an expired lease. After a release without a delay, it includes the interrupted run.", "queue", seconds)
	m.runTimes = m.histogram("queuebox_message_run_seconds",
		"[STABLE] Time from a claim to its completion, retry or dead-lettering. It covers only claims granted, "+
			"renewed and settled through one replica, and no client transactions.", "queue", seconds)
	m.other = m.newQueueSeries(OtherQueues)

	renewals := m.Vec("queuebox_renewals_total",
		"Lease renewals: `ok` or `lost` (the claim was lost, or its row was locked). If `lost` rises, check for "+
			"worker pauses and network delays.", "result")
	m.RenewalsOK = renewals.WithLabelValues("ok")
	m.RenewalsLost = renewals.WithLabelValues("lost")

	m.claimStatements = m.Vec("queuebox_claim_statements_total",
		"Claim queries, by trigger: `call` (a request), `wake` (an enqueue, settlement or notification), `timer` "+
			"(a delay or lease ended), `more` (the previous result was full) or `poll`. If `poll` dominates on a busy "+
			"queue, notifications may not be arriving.", "cause")
	for _, c := range causes {
		m.claimStatements.WithLabelValues(c)
	}
	m.claimsLimited = m.Enum("queuebox_claims_limited_total",
		"Claim queries that reached a queue limit: `in_flight` for `max_in_flight`, or `rate` for "+
			"`max_claims_per_second`.", "limit", "in_flight", "rate")
	m.unclaims = m.Enum("queuebox_unclaims_total",
		"Claims undone because the messages could not be sent: `unclaimed` (returned to the queue), `kept` (no "+
			"current claim) or `failed` (the messages wait for their leases to expire).", "result", "unclaimed", "kept", "failed")

	m.notificationsSent = m.Enum("queuebox_notifications_sent_total",
		"Notifications to other replicas: `ok` or `failed` (retried about once a second).", "result", "ok", "failed")
	m.signals = m.Enum("queuebox_signals_total",
		"Signals sent on streams: `lost` (usually after RevokeClaim) or `stop_requested` (after Cancel).", "signal", "lost", "stop_requested")
	m.claimsLost = m.Enum("queuebox_claims_lost_total",
		"[STABLE] Claims ended by lease expiry or revocation, by holder: `pull` (an application's worker), "+
			"`outbox` (a relay destination) or `inbox` (a relay router).", "component", "pull", "outbox", "inbox")

	m.notificationsReceived = m.counter("queuebox_notifications_received_total",
		"Notifications received from other replicas. If it stalls while they enqueue messages that their own "+
			"workers do not claim at once, run `doctor`.")
	m.panics = m.counter("queuebox_panics_total",
		"Recovered panics, each of which is a bug. The log has the stack trace under the call's `error_id`.")
	m.StreamLeasesEnded = m.counter("queuebox_stream_leases_ended_total",
		"Leases ended by `expire_on_close`, as when workers exit without settling.")
	m.SlowStreams = m.counter("queuebox_slow_streams_closed_total",
		"Streams closed because the client did not read for 10 seconds.")
	m.listenConnected = m.gauge("queuebox_listen_connected",
		"1 while the `LISTEN` connection is up; otherwise the replica polls. It is also 0 on engines without "+
			"notifications, and behind a pooler that prevents them.")
	m.HeartbeatStreams = m.gauge("queuebox_heartbeat_streams",
		"[STABLE] Open Heartbeat streams. A sudden drop suggests a network failure or a load balancer timeout.")
	m.StreamBytes = m.gauge("queuebox_stream_bytes",
		"Estimated bytes of memory used by stream requests in progress. At half of `--max-stream-bytes`, the "+
			"server pauses reading.")

	m.batchRejections = m.Enum("queuebox_batch_rejected_total",
		"Requests rejected with `OVERLOADED` because their lane was full. A lane holds 20,000 messages or 64 "+
			"MiB, and one client connection may use half of that.", "lane", lanes...)
	m.batchSplits = m.Enum("queuebox_batch_splits_total",
		"Failed batches that were split and retried, usually because another transaction had locked an idempotency "+
			"or ordering key.", "lane", lanes...)

	requests := m.Vec("queuebox_batch_requests_total",
		"Requests included in write batches. Sustained traffic in the lane `lock_wait` suggests that a transaction "+
			"was left open.", "lane")
	items := m.histogram("queuebox_batch_items", "Messages per write batch.", "lane", prometheus.ExponentialBuckets(1, 4, 6))
	for _, lane := range lanes {
		m.lanes[lane] = laneSeries{items.WithLabelValues(lane), requests.WithLabelValues(lane)}
	}
	return m
}

// Observe adds a gauge whose value is computed at scrape time.
func (m *Metrics) Observe(name, help string, labels prometheus.Labels, value func() int) {
	opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}
	m.collectors = append(m.collectors, prometheus.NewGaugeFunc(opts, func() float64 { return float64(value()) }))
}

// Vec adds a counter with the given labels.
func (m *Metrics) Vec(name, help string, labels ...string) *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	m.collectors = append(m.collectors, c)
	return c
}

// Enum adds a counter with one label and a fixed set of label values. It initializes each series to
// zero, so that the Prometheus rate function sees the first increment.
func (m *Metrics) Enum(name, help, label string, values ...string) *prometheus.CounterVec {
	c := m.Vec(name, help, label)
	for _, v := range values {
		c.WithLabelValues(v)
	}
	return c
}

func (m *Metrics) counter(name, help string) prometheus.Counter {
	return m.Vec(name, help).WithLabelValues()
}

func (m *Metrics) histogram(name, help, label string, buckets []float64) *prometheus.HistogramVec {
	h := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, []string{label})
	m.collectors = append(m.collectors, h)
	return h
}

func (m *Metrics) gauge(name, help string) prometheus.Gauge {
	g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	m.collectors = append(m.collectors, g)
	return g
}

// queue returns a queue's counters. To bound metric cardinality, only the first maxQueueLabels
// queues get their own label; the rest share OtherQueues.
func (m *Metrics) queue(name string) *queueSeries {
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

// Label returns a queue's metric label, and exports its counters if they are new.
func (m *Metrics) Label(queue string) string { return m.queue(queue).label }

// QueueNames returns the names of the queues that have their own metric label.
func (m *Metrics) QueueNames() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Collect(maps.Keys(m.queues))
}

// ForgetQueue removes a queue's time series. The number of queue labels is limited, so this frees a
// label for another queue.
func (m *Metrics) ForgetQueue(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.queues, name)
	for _, c := range m.collectors {
		if vec, ok := c.(interface{ DeletePartialMatch(prometheus.Labels) int }); ok && name != OtherQueues {
			vec.DeletePartialMatch(prometheus.Labels{"queue": name})
		}
	}
}

func (m *Metrics) newQueueSeries(label string) *queueSeries {
	s := &queueSeries{
		label: label, enqueued: m.enqueues.WithLabelValues(label), duplicate: m.duplicates.WithLabelValues(label),
		claimed: m.claims.WithLabelValues(label), redriven: m.redrives.WithLabelValues(label), purged: m.purges.WithLabelValues(label),
		reclaimed: m.reclaims.WithLabelValues(label), waitTime: m.waitTimes.WithLabelValues(label), runTime: m.runTimes.WithLabelValues(label),
		leaseLog: rate.NewLimiter(rate.Every(leaseLogInterval/leaseLogLines), leaseLogLines),
		dead:     map[storage.DeadReason]prometheus.Counter{},
		refused: map[storage.ItemStatus]prometheus.Counter{
			storage.ItemLost:         m.rejections.WithLabelValues(label, "claim_lost"),
			storage.ItemSettled:      m.rejections.WithLabelValues(label, "claim_settled"),
			storage.ItemNotFound:     m.rejections.WithLabelValues(label, "message_not_found"),
			storage.ItemUnknown:      m.rejections.WithLabelValues(label, "row_locked"),
			storage.ItemKeyReused:    m.rejections.WithLabelValues(label, "idempotency_key_reused"),
			storage.ItemBatchClosed:  m.rejections.WithLabelValues(label, "batch_refused"),
			storage.ItemBatchUnknown: m.rejections.WithLabelValues(label, "batch_refused"),
		},
	}

	for o := storage.OutcomeCompleted; o <= storage.OutcomeCancelled; o++ {
		s.settled[o] = m.settlements.WithLabelValues(label, api.OutcomeLabel(o))
	}
	for r := storage.DeadReasonRejected; api.DeadReasonName(r) != ""; r++ {
		s.dead[r] = m.deaths.WithLabelValues(label, strings.ToLower(api.DeadReasonName(r)))
	}
	for _, state := range []string{"cancelled", "requested", "finished"} {
		m.cancels.WithLabelValues(label, state)
	}
	for _, result := range []string{"pending", "dead", "cancelled", "not_claimed"} {
		m.revokes.WithLabelValues(label, result)
	}
	return s
}

// Signalled counts a signal that a stream sent about a claim.
func (m *Metrics) Signalled(lost bool) {
	if lost {
		m.signals.WithLabelValues("lost").Inc()
	} else {
		m.signals.WithLabelValues("stop_requested").Inc()
	}
}

// Statement counts a claim statement by its trigger.
func (m *Metrics) Statement(c string) { m.claimStatements.WithLabelValues(c).Inc() }

// Limited counts a claim statement that reached a limit of its queue.
func (m *Metrics) Limited(l storage.Limit) {
	if l == storage.LimitInFlight {
		m.claimsLimited.WithLabelValues("in_flight").Inc()
	} else {
		m.claimsLimited.WithLabelValues("rate").Inc()
	}
}

// Unclaimed counts claims that were undone.
func (m *Metrics) Unclaimed(n int, err error) {
	switch {
	case err != nil:
		m.unclaims.WithLabelValues("failed").Inc()
	case n == 0:
		m.unclaims.WithLabelValues("kept").Inc()
	default:
		m.unclaims.WithLabelValues("unclaimed").Add(float64(n))
	}
}

// NotifySent counts a notification to the other replicas.
func (m *Metrics) NotifySent(err error) {
	if err != nil {
		m.notificationsSent.WithLabelValues("failed").Inc()
	} else {
		m.notificationsSent.WithLabelValues("ok").Inc()
	}
}

// NotifyReceived counts a notification from the database.
func (m *Metrics) NotifyReceived() { m.notificationsReceived.Inc() }

// ListenUp records the state of the notification connection.
func (m *Metrics) ListenUp(up bool) {
	if up {
		m.listenConnected.Set(1)
	} else {
		m.listenConnected.Set(0)
	}
}

// Batched records the size of a batch.
func (m *Metrics) Batched(lane string, requests, items int) {
	s := m.lanes[lane]
	s.items.Observe(float64(items))
	s.requests.Add(float64(requests))
}

// Rejected counts a request that found its lane full.
func (m *Metrics) Rejected(lane string) { m.batchRejections.WithLabelValues(lane).Inc() }

// Split counts a failed batch that was split.
func (m *Metrics) Split(lane string) { m.batchSplits.WithLabelValues(lane).Inc() }

func (m *Metrics) countIngested(res *storage.IngestResult) {
	m.ingested.WithLabelValues("inserted").Add(float64(res.Inserted))
	m.ingested.WithLabelValues("duplicate").Add(float64(res.Duplicates))
	m.ingested.WithLabelValues("key_reused").Add(float64(res.Reused))
	m.ingested.WithLabelValues("refused").Add(float64(res.Refused))
}

// Recovered counts a recovered panic and converts it to an error. Call it from the deferred function
// that called recover, so that the error includes the stack of the panic.
func (m *Metrics) Recovered(value any) error {
	m.panics.Inc()
	return api.FromPanic(value)
}

// Catch converts a panic to an error. It must be deferred directly.
func (m *Metrics) Catch(err *error) {
	if p := recover(); p != nil {
		*err = m.Recovered(p)
	}
}

// Add adds collectors to those that Register registers.
func (m *Metrics) Add(collectors ...prometheus.Collector) {
	m.collectors = append(m.collectors, collectors...)
}

// Register registers all metrics. Call it once, after every part of the server has added its own.
func (m *Metrics) Register(registry prometheus.Registerer) error {
	for _, c := range m.collectors {
		if err := registry.Register(c); err != nil {
			return err
		}
	}
	return nil
}

// ClaimsLost returns the queuebox_claims_lost_total counter with the given component label, such
// as "outbox".
func (m *Metrics) ClaimsLost(component string) prometheus.Counter {
	return m.claimsLost.WithLabelValues(component)
}

// claimLost increments queuebox_claims_lost_total for a claim that expired or was revoked. It skips
// the claims of package relay, which counts its own.
func (m *Metrics) claimLost(workerID string) {
	if !strings.HasPrefix(workerID, api.RelayWorkerPrefix) {
		m.claimsLost.WithLabelValues("pull").Inc()
	}
}
