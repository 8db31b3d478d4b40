package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

const (
	// destinationAttempts is the default attempt limit of a destination's queue. With the default
	// retry policy, it gives nearly three days of retries.
	destinationAttempts = 80
	// The delay that a destination requests with Retry-After is clamped to these bounds.
	minRetryAfter, maxRetryAfter = time.Second, time.Hour
	// throttledPerAttempt is how long a message may be throttled for each attempt that it uses.
	throttledPerAttempt = time.Hour
	// unroutableGrace is how long a peer must repeat an uncertain report of an unroutable address.
	unroutableGrace = 5 * time.Second
	// watchInterval is how often a destination updates its fault.
	watchInterval = time.Second
)

type destinationSpec struct {
	Queue     queueSpec     `yaml:",inline"`
	Transform transformSpec `yaml:",inline"`
	// Deliveries in progress per replica, up to 1,000.
	Concurrency int `yaml:"concurrency" default:"16"`
	// The time limit for one delivery.
	Timeout time.Duration `yaml:"timeout" default:"30s"`
	// How long a message that the destination [cannot handle](#rolling-out-a-change) waits before it
	// becomes a dead letter.
	GracePeriod time.Duration `yaml:"grace-period" default:"5m"`
	// Headers to add to every message. Use the protocol's options for credentials.
	Headers map[string]string `yaml:"headers"`
	// Attributes to send as headers, such as `[tenant]`.
	SendAttributes []string `yaml:"send-attributes"`
	// `raw` or `cloudevents`. `cloudevents` makes a message a binary-mode [CloudEvent](#cloudevents),
	// unless it is a CloudEvent already.
	Format string `yaml:"format" default:"raw"`
	// `retry`, `drop` or `dead-letter`: what happens to an [unroutable
	// message](../guides/outbox.md#unroutable-messages).
	// Default: `dead-letter`, or `retry` for a fixed address.
	Unroutable string               `yaml:"unroutable"`
	Protocol   map[string]yaml.Node `yaml:",inline"`
}

// destination sends each message of a queue to an external system, called the peer. Most of its
// metrics have the prefix queuebox_outbox.
type destination struct {
	stage

	holds   holds
	streaks streaks
	// failing means that report has raised a problem.
	failing bool

	concurrency    int
	protocol       *Protocol
	sender         Sender
	timeout        time.Duration
	headers        map[string]string
	sendAttributes []string
	cloudEvents    bool
	unroutable     string
	transform      transform

	outcomes map[storage.Outcome]prometheus.Counter
	dropped  prometheus.Counter
	duration prometheus.Observer
}

func parseDestination(c *Config, s *Section) (*destination, error) {
	spec := destinationSpec{Queue: queueSpec{Queue: s.Name}}
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}
	protocol, section, err := s.protocol(&spec, spec.Protocol)
	if err != nil {
		return nil, err
	}

	d := &destination{
		stage:          stage{kind: KindDestination, name: s.Name, queue: spec.Queue.Queue, gracePeriod: spec.GracePeriod},
		protocol:       protocol,
		timeout:        spec.Timeout,
		headers:        spec.Headers,
		cloudEvents:    spec.Format == "cloudevents",
		sendAttributes: spec.SendAttributes,
	}

	if d.timeout == 0 {
		return nil, s.Errorf("timeout", "must be positive")
	}
	if !d.cloudEvents && spec.Format != "" && spec.Format != "raw" {
		return nil, s.Errorf("format", "is %q; use raw or cloudevents", spec.Format)
	}
	if d.unroutable = spec.Unroutable; !slices.Contains([]string{"", "retry", "drop", "dead-letter"}, d.unroutable) {
		return nil, s.Errorf("unroutable", "is %q; use retry, drop or dead-letter", d.unroutable)
	}

	if err := d.streaks.init(); err != nil {
		return nil, err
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
	d.outcomes = byOutcome(m.outboxMessages, d.name, "sent")
	d.duration = m.publishDuration.WithLabelValues(d.name)
	d.dropped = m.outboxMessages.WithLabelValues(d.name, "dropped")
	m.reclaimed.WithLabelValues(d.name)
}

func (d *destination) run(p phases) {
	defer d.sender.Close()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() {
		defer d.clear(api.CauseDestinationFailing)
		for retry.Sleep(p.intake, watchInterval) == nil {
			d.report(p.intake)
		}
	})
	runWorker(&d.stage, p, d, d.concurrency, d.relay.telemetry.ClaimsLost("outbox"))
}

func (d *destination) describe(s *StageStatus) {
	s.Protocol = d.protocol.Name
	s.Counts = d.relay.metrics.counts(d.relay.metrics.outboxMessages, d.name, append(outcomeLabels("sent"), "dropped"))
	s.Wait = d.heldFor()
}

func (d *destination) settled(s *broker.Settlement, outcome storage.Outcome) {
	if s.Result != nil { // only a dropped message has a result
		d.dropped.Inc()
	} else {
		d.outcomes[outcome].Inc()
	}
}

func (d *destination) handle(ctx context.Context, m *storage.Claimed) broker.Settlement {
	if m.Reclaimed {
		d.relay.metrics.reclaimed.WithLabelValues(d.name).Inc()
	}
	delivery, err := d.prepare(&m.Message, d.countTransformFailure)
	if err != nil {
		return d.deadLetter(err.DeadCode, err)
	}

	address := d.sender.AddressKey(delivery)
	to := recipientOf(address, m.Message.GroupKey)
	failure := d.send(ctx, delivery)
	unroutableFor := d.streaks.unroutableFor(to, failure != nil && failure.Unroutable, d.relay.now())
	if failure == nil {
		d.streaks.end(to)
		return broker.Settlement{Action: storage.ActionComplete}
	}

	if ctx.Err() != nil { // the worker interrupted the send, so the peer is not at fault
		return broker.Settlement{Action: storage.ActionRetry, Error: context.Cause(ctx).Error()}
	}
	d.failed(ctx, "send failed", failure)

	policy := cmp.Or(d.unroutable, "dead-letter")
	if d.unroutable == "" && address == "" {
		// A fixed address that leads nowhere fails every message, so waiting for its repair blocks
		// nothing.
		policy = "retry"
	}

	var s broker.Settlement
	switch {
	case failure.DeadCode != "" && delivery.StatusCode == 0:
		// Without a response status, the sender may have rejected the message without contacting the
		// peer. The failure then says nothing about the peer's health.
		return d.deadLetter(failure.DeadCode, failure)
	case failure.DeadCode != "":
		s = d.deadLetter(failure.DeadCode, failure)
	case failure.Gone && to == (recipient{}) && d.unroutable == "" && d.pause(ctx):
		// The delay puts the message behind the others. In its place, it would pause the queue again
		// as soon as that is resumed (S20).
		s = broker.Settlement{Action: storage.ActionRelease, Delay: time.Millisecond}
	case !failure.Unroutable, policy == "retry", failure.Uncertain && unroutableFor < unroutableGrace:
		return d.retry(&m.Message, to, failure)
	case policy == "drop":
		s = broker.Settlement{Action: storage.ActionComplete, Result: []byte(`{"dropped":"unroutable"}`)}
	default:
		s = d.deadLetter(CodeUnroutable, failure)
	}

	d.streaks.end(to)
	return s
}

// retry records a failure that leaves the message in the queue, starts a hold if the failure calls
// for one, and decides whether the attempt counts.
func (d *destination) retry(m *storage.Message, to recipient, failure *SendError) broker.Settlement {
	now := d.relay.now()
	text := d.errorText(failure)
	d.streaks.extend(streak{recipient: to, last: now, message: m.Ref, text: text, throttled: failure.RetryAfter > 0})
	switch {
	case failure.Unreachable:
		d.holds.extend("", hold{until: now.Add(connectHold), reason: "an attempt to connect failed"})
	case failure.RetryAfter > 0:
		delay := min(max(failure.RetryAfter, minRetryAfter), maxRetryAfter)
		d.holds.extend(m.GroupKey, hold{until: now.Add(min(delay, maxHold)), reason: "the receiver answered with Retry-After"})
		// Throttling counts rarely, and then with the queue's backoff, so it cannot shorten a message's
		// life. It does count, so that a message that is always throttled ends as a dead letter.
		if m.ClaimTime.Sub(m.CreateTime)/throttledPerAttempt < time.Duration(m.Attempt) {
			return broker.Settlement{Action: storage.ActionRelease, Delay: delay}
		}
	}
	return broker.Settlement{Action: storage.ActionRetry, Error: text}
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
	return cmp.Or(failure, &SendError{Err: err})
}

// pause pauses the destination's queue and reports whether it succeeded. It is called when a
// response shows that the peer is permanently gone.
func (d *destination) pause(ctx context.Context) bool {
	if _, err := d.relay.admin.SetPaused(ctx, d.caller(), d.queue, true); err != nil {
		d.failed(ctx, "cannot pause the queue", err)
		return false
	}
	d.log.ErrorContext(ctx, "paused the queue because the destination is gone; correct the destination, then resume the queue", "queue", d.queue)
	return true
}
