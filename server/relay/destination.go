package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// destinationAttempts is the default attempt limit of a destination's queue. With the default
	// retry policy, it gives nearly three days of retries.
	destinationAttempts = 80
	// The delay that a destination requests with Retry-After is clamped to these bounds (OB5).
	minRetryAfter, maxRetryAfter = time.Second, time.Hour
)

type destinationSpec struct {
	Queue          queueSpec            `yaml:",inline"`
	Transform      transformSpec        `yaml:",inline"`
	Concurrency    int                  `yaml:"concurrency"`
	Timeout        time.Duration        `yaml:"timeout"`
	Headers        map[string]string    `yaml:"headers"`
	SendAttributes []string             `yaml:"send-attributes"`
	Format         string               `yaml:"format"`
	Protocol       map[string]yaml.Node `yaml:",inline"`
}

// destination sends each message of a queue to an external system, called the peer. Most of its
// metrics have the prefix queuebox_outbox.
type destination struct {
	stage
	circuit

	protocol       *Protocol
	sender         Sender
	concurrency    int
	timeout        time.Duration
	headers        map[string]string
	sendAttributes []string
	cloudEvents    bool
	transform      transform

	outcomes map[storage.Outcome]prometheus.Counter
	duration prometheus.Observer
}

func parseDestination(c *Config, s *Section) (*destination, error) {
	spec := destinationSpec{Queue: queueSpec{Queue: s.Name}, Concurrency: 16, Timeout: 30 * time.Second}
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}
	protocol, section, err := s.protocol(&spec, spec.Protocol)
	if err != nil {
		return nil, err
	}
	d := &destination{protocol: protocol, timeout: spec.Timeout, headers: spec.Headers, cloudEvents: spec.Format == "cloudevents"}
	d.kind, d.name, d.queue, d.sendAttributes = KindDestination, s.Name, spec.Queue.Queue, spec.SendAttributes
	if d.timeout == 0 {
		return nil, s.Errorf("timeout", "must be positive")
	}
	if !d.cloudEvents && spec.Format != "" && spec.Format != "raw" {
		return nil, s.Errorf("format", "is %q; use raw or cloudevents", spec.Format)
	}
	if err := d.checkHeaders(s); err != nil {
		return nil, err
	}
	if d.concurrency, err = parseConcurrency(s, spec.Concurrency); err != nil {
		return nil, err
	}
	if d.transform, err = s.transform(s.parser.messageEnv, "", spec.Transform); err != nil {
		return nil, err
	}
	plan, err := c.queues.consume(s, spec.Queue)
	if err != nil {
		return nil, err
	}
	plan.attempts = destinationAttempts
	d.sender, err = protocol.NewSender(section)
	return d, err
}

func (d *destination) initMetrics() {
	m := d.relay.metrics
	d.now = d.relay.now
	d.outcomes, d.duration = byOutcome(m.outboxMessages, d.name, "sent"), m.publishDuration.WithLabelValues(d.name)
	m.reclaimed.WithLabelValues(d.name)
}

func (d *destination) run(p phases) {
	defer d.sender.Close()
	runWorker(&d.stage, p, d, d.concurrency, d.relay.Broker.ClaimsLost("outbox"))
}

func (d *destination) describe(s *StageStatus) {
	s.Protocol, s.Counts = d.protocol.Name, d.relay.metrics.counts(d.relay.metrics.outboxMessages, d.name, outcomeLabels("sent"))
	s.CircuitOpen, s.Wait = d.state()
}

func (d *destination) settled(outcome storage.Outcome) { d.outcomes[outcome].Inc() }

func (d *destination) handle(ctx context.Context, m *storage.Claimed, probe bool) broker.Settlement {
	if m.Reclaimed {
		d.relay.metrics.reclaimed.WithLabelValues(d.name).Inc()
	}
	release := broker.Settlement{Action: storage.ActionRelease}
	if open, wait := d.state(); !probe && (open || wait > 0) || ctx.Err() != nil {
		// Release the message unsent. While the worker was waiting in Claim, the circuit breaker
		// opened, the peer sent Retry-After, or ctx was cancelled.
		return release
	}
	if probe && d.skip(m.Message.Ref) {
		release.Delay = minProbeDelay
		return release
	}
	delivery, err := d.prepare(&m.Message, d.countTransformFailure)
	if err != nil {
		return d.deadLetter(err.DeadCode, err)
	}
	failure := d.send(ctx, delivery)
	defer d.reportOutage()
	if failure == nil {
		d.record(false, probe, 0)
		return broker.Settlement{Action: storage.ActionComplete}
	}
	if ctx.Err() != nil { // the worker interrupted the send, so the peer is not at fault
		return broker.Settlement{Action: storage.ActionRetry, Error: context.Cause(ctx).Error()}
	}
	d.failed(ctx, "send failed", failure)
	if failure.DeadCode != "" && delivery.StatusCode == 0 {
		// Without a response status, the sender may have rejected the message without contacting the
		// peer. The failure then says nothing about the peer's health, so do not report it to the
		// circuit breaker.
		return d.deadLetter(failure.DeadCode, failure)
	}
	var retryAfter time.Duration
	if failure.RetryAfter > 0 {
		retryAfter = min(max(failure.RetryAfter, minRetryAfter), maxRetryAfter)
	}
	switch redundant := d.record(failure.Outage, probe, retryAfter); {
	case failure.DeadCode != "":
		return d.deadLetter(failure.DeadCode, failure)
	case failure.Gone && d.pause(ctx):
		return release
	case redundant:
		release.Delay = retryAfter
		return release
	}
	return broker.Settlement{Action: storage.ActionRetry, Error: d.errorText(failure), Delay: retryAfter}
}

// send makes one attempt within the timeout. It returns nil if the peer acknowledged the message.
func (d *destination) send(ctx context.Context, delivery *Delivery) *SendError {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	began := d.relay.now()
	err := d.sender.Send(ctx, delivery)
	d.duration.Observe(d.relay.now().Sub(began).Seconds())
	if delivery.StatusCode != 0 {
		d.relay.metrics.httpResponses.WithLabelValues(d.name, strconv.Itoa(delivery.StatusCode/100)+"xx").Inc()
	}
	if err == nil {
		return nil
	}
	failure, classified := errors.AsType[*SendError](err)
	if !classified && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("no acknowledgement within the timeout of %v: %w", d.timeout, err)
	}
	return cmp.Or(failure, &SendError{Err: err, Outage: true})
}

// pause pauses the destination's queue and reports whether it succeeded. It is called when a
// response shows that the peer is permanently gone.
func (d *destination) pause(ctx context.Context) bool {
	if _, err := d.relay.Broker.SetPaused(ctx, d.caller(), d.queue, true); err != nil {
		d.failed(ctx, "cannot pause the queue", err)
		return false
	}
	d.log.ErrorContext(ctx, "paused the queue because the destination is gone; correct the destination, then resume the queue", "queue", d.queue)
	return true
}
