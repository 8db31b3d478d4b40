package relay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/propagation"
	"go.yaml.in/yaml/v3"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/storage"
)

type sourceSpec struct {
	Queue     queueSpec     `yaml:",inline"`
	Transform transformSpec `yaml:",inline"`
	// An [expression](#expressions). If it is false, the event is acknowledged but not stored.
	// Default: Accept all.
	Filter string `yaml:"filter"`
	// An expression for the key by which events are deduplicated.
	// Default: The event's id; see the protocol's page.
	IdempotencyKey string `yaml:"idempotency-key"`
	// An expression for the ordering key.
	// Default: Kafka's record key, otherwise none.
	OrderingKey string `yaml:"ordering-key"`
	// An expression for the [group](../guides/groups.md), such as the tenant.
	GroupKey string `yaml:"group-key"`
	// An expression for the message's topic, which routers match. It is stored as the attribute
	// `topic`.
	// Default: The CloudEvents type, or else the event type of a [preset](relay-http.md#presets), the
	// Kafka topic, AMQP routing key or NATS subject.
	Topic string `yaml:"topic"`
	// Headers and [envelope fields](#envelope-fields) to store as attributes, with lowercase names.
	// `Authorization`, `Proxy-Authorization`, `Cookie`, `topic`, `kafka-key` and `kafka-tombstone` are
	// refused.
	KeepHeaders []string `yaml:"keep-headers"`
	// The time before a stored event becomes ready.
	Delay time.Duration `yaml:"delay"`
	// The minimum time for which [duplicates are recognized](../guides/inbox.md#deduplication).
	DedupWindow time.Duration        `yaml:"dedup-window" default:"7d"`
	Protocol    map[string]yaml.Node `yaml:",inline"`
}

// Source deduplicates and stores the events that a [Receiver] passes to it. Its methods are safe
// for concurrent use.
type Source struct {
	stage

	protocol *Protocol
	// Exactly one of webhook and consumer is set.
	webhook    Webhook
	consumer   Consumer
	connection connection
	refusals   refusals
	inflating  chan struct{} // a semaphore; see maxInflating

	filter, idempotencyKey, orderingKey, groupKey, topic field
	transform                                            transform
	keepHeaders                                          []string
	delay                                                time.Duration
}

func parseSource(c *Config, s *Section) (*Source, error) {
	spec := sourceSpec{Queue: queueSpec{Queue: s.Name}}
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}
	protocol, section, err := s.protocol(&spec, spec.Protocol)
	if err != nil {
		return nil, err
	}

	src := &Source{
		stage:     stage{kind: KindSource, name: s.Name, queue: spec.Queue.Queue},
		protocol:  protocol,
		delay:     spec.Delay,
		inflating: make(chan struct{}, maxInflating),
	}
	for i, name := range spec.KeepHeaders {
		if name = strings.ToLower(name); isCredential(name) || name == topicAttribute || name == expr.TombstoneAttribute || strings.HasPrefix(name, keyAttribute) {
			return nil, s.Errorf(fmt.Sprintf("keep-headers[%d]", i), "header %q cannot be stored as an attribute", name)
		}
		src.keepHeaders = append(src.keepHeaders, name)
	}

	env := s.parser.sourceEnv
	var errs [6]error
	src.filter, errs[0] = s.compile(env, "filter", spec.Filter, expr.Condition)
	src.idempotencyKey, errs[1] = s.compile(env, "idempotency-key", spec.IdempotencyKey, expr.Text)
	src.orderingKey, errs[2] = s.compile(env, "ordering-key", spec.OrderingKey, expr.Text)
	src.groupKey, errs[3] = s.compile(env, "group-key", spec.GroupKey, expr.Text)
	src.topic, errs[4] = s.compile(env, "topic", spec.Topic, expr.Text)
	src.transform, errs[5] = s.transform(env, "", spec.Transform)
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}

	plan, err := c.queues.use(s, "queue", spec.Queue)
	if err != nil {
		return nil, err
	}
	src.retention = plan.deduplicate(s, "dedup-window", spec.DedupWindow)

	receiver, err := protocol.NewReceiver(section)
	if err != nil {
		return nil, err
	}
	if keeper, ok := receiver.(HeaderKeeper); ok {
		src.keepHeaders = append(src.keepHeaders, keeper.KeptHeaders()...)
	}
	if src.webhook, _ = receiver.(Webhook); src.webhook == nil {
		src.otherQueues = []string{src.rejectedQueue()}
		src.consumer = receiver.(Consumer)
	}

	if plan, err = c.queues.use(s, "queue", queueSpec{Queue: src.rejectedQueue()}); err == nil {
		plan.rejected = true
	}
	return src, err
}

func (s *Source) rejectedQueue() string { return s.queue + api.RejectedSuffix }

// MaxBodyBytes returns the size of the largest body that can be stored.
func (s *Source) MaxBodyBytes() int64 { return s.relay.MaxPayloadBytes }

// AwaitRoom makes a connected Consumer wait until the database is available and the source's queue is
// not full. It returns the number of events that fit, up to limit, or zero if ctx has ended.
func (s *Source) AwaitRoom(ctx context.Context, limit int) int {
	for range backoff().Attempts(ctx) {
		room, err := s.relay.catalog.Room(ctx, s.queue, limit)
		if err == nil && room > 0 {
			s.resumed()
			return room
		} else if ctx.Err() == nil {
			s.Connected() // the peer is not the reason for the wait
			s.stalled(ctx, cmp.Or(err, fmt.Errorf("queue %q has reached max_messages", s.queue)))
		}
	}
	return 0
}

// Status is what a source did with an event.
type Status string

// Status values. They are also metric labels.
const (
	StatusStored    Status = "stored"
	StatusDuplicate Status = "duplicate"
	StatusFiltered  Status = "filtered"
	StatusRejected  Status = "rejected"
)

func statusLabels() []string {
	return []string{string(StatusStored), string(StatusDuplicate), string(StatusFiltered), string(StatusRejected)}
}

// Rejection says why a source cannot process an event. Resending the event is pointless.
type Rejection struct { //nolint:errname // named after StatusRejected
	// Code is CodeMissingKey, CodeExpressionFailed, CodeTooLarge or CodeInvalidMessage.
	Code string
	// Message is safe to return to the event's sender.
	Message string
}

func (r *Rejection) Error() string { return r.Code + ": " + r.Message }

// CodeMissingKey means that an event has no idempotency key although it needs one.
const CodeMissingKey = "missing_key"

func (s *Source) initMetrics() {
	for _, status := range statusLabels() {
		s.relay.metrics.inboxMessages.WithLabelValues(s.name, status)
	}
}

func (s *Source) describe(st *StageStatus) {
	st.Protocol = s.protocol.Name
	st.Counts = s.relay.metrics.counts(s.relay.metrics.inboxMessages, s.name, statusLabels())
}

func (s *Source) count(status Status) {
	s.relay.metrics.inboxMessages.WithLabelValues(s.name, string(status)).Inc()
}

// countRejection counts an event that is not in the source's queue. The reason is a metric label, so
// it must be a constant.
func (s *Source) countRejection(reason string) {
	s.count(StatusRejected)
	s.relay.metrics.inboxRejections.WithLabelValues(s.name, reason).Inc()
}

// ReportError records a failure of a Consumer that does not keep it from reading.
func (s *Source) ReportError(ctx context.Context, err error) { s.failed(ctx, "consuming failed", err) }

func (s *Source) run(p phases) {
	var wg sync.WaitGroup
	wg.Go(func() { s.awaitRetention(p.intake) })
	s.lineage.takeTurn(func() { s.keepConsuming(p) })
	wg.Wait()
}

func (s *Source) keepConsuming(p phases) {
	// If a connection lasted this long before it failed, reset the reconnection delay to its
	// minimum.
	const healthy = 30 * time.Second
	reconnect := retry.Policy{Delay: 250 * time.Millisecond, MaxDelay: 10 * time.Second, JitterPercent: 20}
	for s.consumer != nil && p.intake.Err() == nil {
		for range reconnect.Attempts(p.intake) {
			began := s.relay.now()
			if err := s.consume(p.intake); err != nil && p.intake.Err() == nil {
				s.Disconnected(p.intake, err)
			}
			if s.relay.now().Sub(began) > healthy {
				break
			}
		}
	}
}

func (s *Source) consume(ctx context.Context) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = s.relay.telemetry.Recovered(p)
		}
	}()
	return s.consumer.Consume(ctx, s)
}

// Accept makes one attempt to store a webhook's event, which must have an idempotency key. A nil
// error means that the event is committed or was filtered out, so it may be acknowledged. A
// [*Rejection] means that the event is committed to the queue "QUEUE.rejected", so it may be
// acknowledged too. Any other error is a [*api.Error], and the webhook's sender should retry.
func (s *Source) Accept(ctx context.Context, e *Event) (Status, error) {
	s.verified()
	status, err := s.accept(ctx, e)
	if _, kept := errors.AsType[*Rejection](err); err != nil && !kept {
		s.ReportRefused(ctx, strings.ToLower(string(reasonOf(err))), err)
	}
	return status, err
}

func (s *Source) accept(ctx context.Context, e *Event) (Status, error) {
	if needsInflating(e) {
		select {
		case s.inflating <- struct{}{}:
			defer func() { <-s.inflating }()
		case <-ctx.Done():
			return StatusRejected, api.AsError(ctx.Err())
		}
	}
	if events, ok := split(e); ok {
		return s.acceptBatch(ctx, events)
	}
	m, rejection := s.convert(e, true, s.countTransformFailure) //nolint:contextcheck // the trace context comes from the event
	status, err := StatusFiltered, error(nil)
	if m != nil {
		status, rejection, err = s.enqueueOne(ctx, m)
	}
	if rejection != nil {
		status, _, err = s.enqueueOne(ctx, new(s.rejected(e, rejection).message))
	}
	if status == "" {
		return StatusRejected, api.AsError(err)
	}
	s.countStored(ctx, rejection, status)
	if rejection != nil {
		return StatusRejected, rejection
	}
	return status, nil
}

// identify supplies the id and topic that an event lacks because it did not arrive through the
// source's current preset.
func (s *Source) identify(e *Event) {
	if preset, ok := s.webhook.(Identifier); ok {
		id, topic := preset.Identify(e)
		e.DeliveryID = cmp.Or(e.DeliveryID, id)
		e.Topic = cmp.Or(e.Topic, topic)
	}
}

// store enqueues the messages of events, or those that keep rejected events.
func (s *Source) store(ctx context.Context, ms ...storage.NewMessage) (res storage.EnqueueResult, err error) {
	opts := broker.EnqueueOptions{ExistingQueuesOnly: true, AllowReservedKeys: true}
	err = s.withQueues(ctx, ms, func(c access.Caller) (err error) {
		res, err = s.relay.broker.EnqueueWith(ctx, c, opts, ms...)
		return err
	})
	return res, err
}

// enqueueOne makes one attempt to commit m. The status is empty unless m is stored or a duplicate.
func (s *Source) enqueueOne(ctx context.Context, m *storage.NewMessage) (Status, *Rejection, error) {
	res, err := s.store(ctx, *m)
	if err == nil {
		return statusOf(&res.Items[0]), nil, nil
	}
	status, rejection := classify(err)
	return status, rejection, err
}

// classify interprets the error from enqueuing one message. It returns StatusDuplicate if the
// idempotency key belongs to a message with different content. It returns a Rejection if the
// message can never be stored. Both results are empty if err is nil or a retry may succeed.
func classify(err error) (Status, *Rejection) {
	switch reasonOf(err) {
	case api.ReasonIdempotencyKeyReused:
		// The key exists with different content, which happens when a sender changes headers between
		// retries. The first copy is kept.
		return StatusDuplicate, nil
	case api.ReasonPayloadTooLarge:
		return "", &Rejection{CodeTooLarge, api.AsError(err).Message}
	case api.ReasonInvalidArgument:
		return "", &Rejection{CodeInvalidMessage, api.AsError(err).Message}
	default:
		return "", nil
	}
}

func statusOf(e *storage.Enqueued) Status {
	if e.Status == storage.EnqueueDuplicate {
		return StatusDuplicate
	}
	return StatusStored
}

// pending is an event that Store has not committed yet.
type pending struct {
	event   *Event
	message storage.NewMessage
	// rejection is set if the event cannot be stored in the source's queue. The message field then
	// holds a record of the rejection, to be stored in the queue "QUEUE.rejected".
	rejection *Rejection
}

// Store commits a Consumer's events in order. An event that the source's queue can never accept
// goes to a second queue, whose name has the suffix ".rejected". Store retries while the database
// is unavailable or a queue is full, so it fails only if ctx ends. After a failure, some of the
// events may have been stored.
func (s *Source) Store(ctx context.Context, events []Event) error {
	batch := make([]pending, 0, len(events))
	size := 0
	for i := range events {
		for _, e := range unbatched(&events[i]) {
			switch m, rejection := s.convert(&e, false, s.countTransformFailure); { //nolint:contextcheck // as in Accept
			case rejection != nil:
				batch = append(batch, s.rejected(&e, rejection))
			case m == nil:
				s.count(StatusFiltered)
				continue
			default:
				batch = append(batch, pending{event: &e, message: *m})
			}
			size += max(len(e.Body), len(batch[len(batch)-1].message.Payload))
			// Commit before converting more, because a compressed event can grow a thousandfold.
			if len(batch) == api.MaxBatchItems || size >= maxBatchBytes {
				if err := s.enqueue(ctx, batch); err != nil {
					return err
				}
				batch, size = nil, 0
			}
		}
	}
	if len(batch) == 0 {
		return nil
	}
	return s.enqueue(ctx, batch)
}

// maxBatchBytes is the approximate payload size at which Store starts another transaction.
const maxBatchBytes = 4 << 20

// enqueue commits a batch. A single event can make the whole batch fail. In that case, enqueue
// stores each half separately, recursively, until it has isolated that event.
func (s *Source) enqueue(ctx context.Context, batch []pending) error {
	for range backoff().Attempts(ctx) {
		messages := make([]storage.NewMessage, len(batch))
		for i := range batch {
			messages[i] = batch[i].message
		}

		res, err := s.store(ctx, messages...)
		switch status, rejection := classify(err); {
		case err == nil:
			s.resumed()
			for i := range batch {
				s.countStored(ctx, batch[i].rejection, statusOf(&res.Items[i]))
			}
			return nil
		case len(batch) > 1 && (status != "" || rejection != nil || reasonOf(err) == api.ReasonQueueFull):
			if err := s.enqueue(ctx, batch[:len(batch)/2]); err != nil {
				return err
			}
			return s.enqueue(ctx, batch[len(batch)/2:])
		case status == StatusDuplicate:
			s.resumed()
			s.countStored(ctx, batch[0].rejection, status)
			return nil
		case rejection != nil && batch[0].rejection == nil:
			return s.enqueue(ctx, []pending{s.rejected(batch[0].event, rejection)})
		case ctx.Err() == nil:
			s.stalled(ctx, err)
		}
	}
	return ctx.Err()
}

func (s *Source) countStored(ctx context.Context, rejection *Rejection, status Status) {
	if rejection == nil || status == StatusDuplicate {
		s.count(status)
		return
	}
	s.countRejection(rejection.Code)
	s.failed(ctx, "kept a rejected event in queue "+s.rejectedQueue(), rejection)
}

// convert applies the source's expressions to an event. Both results are nil if the filter excludes
// the event.
func (s *Source) convert(e *Event, needsKey bool, countTransformFailure func()) (*storage.NewMessage, *Rejection) {
	in := s.input(e)
	reject := func(code string, err error) (*storage.NewMessage, *Rejection) {
		return nil, &Rejection{code, s.errorText(err)}
	}

	if hasType(e.ContentType, batchType) {
		return reject(CodeInvalidMessage, fmt.Errorf("a CloudEvents batch must be a JSON array of at most %d events", api.MaxBatchItems))
	}
	if ok, err := s.filter.Bool(in); err != nil {
		return reject(CodeExpressionFailed, s.filter.failed(err))
	} else if !ok {
		return nil, nil
	}

	key := cmp.Or(e.DeliveryID, e.BrokerID)
	if source, id := in.Attributes[eventPrefix+"source"], in.Attributes[eventPrefix+"id"]; e.DeliveryID == "" && source != "" && id != "" {
		// The space is an unambiguous separator, because a CloudEvents source is a URI reference
		// and cannot contain one.
		key = source + " " + id
	}
	key, err := s.idempotencyKey.Text(in, key)
	switch {
	case err != nil:
		return reject(CodeMissingKey, s.idempotencyKey.failed(err))
	case key == "" && s.idempotencyKey.Expr != nil:
		return reject(CodeMissingKey, s.idempotencyKey.failed(errors.New("the result is empty")))
	case key == "" && needsKey:
		return reject(CodeMissingKey, errors.New("the request has no delivery id; send an Idempotency-Key header, or set idempotency-key on the source"))
	}

	m := &storage.NewMessage{Queue: s.queue, Delay: s.delay, Metadata: traceOf(in.Headers)}
	topic, err := s.topic.Text(in, in.Topic)
	if err != nil {
		return reject(CodeExpressionFailed, s.topic.failed(err))
	}
	orderingKey, err := s.orderingKey.Text(in, e.Key)
	if err != nil {
		return reject(CodeExpressionFailed, s.orderingKey.failed(err))
	}
	groupKey, err := s.groupKey.Text(in, "")
	if err != nil {
		return reject(CodeExpressionFailed, s.groupKey.failed(err))
	}
	if m.Payload, m.ContentType, m.Attributes, err = s.transform.apply(in, countTransformFailure); err != nil {
		return reject(CodeExpressionFailed, err)
	}

	m.OrderingKey = fit(orderingKey, api.MaxNameBytes)
	m.GroupKey = fit(groupKey, api.MaxNameBytes)
	if topic != "" {
		m.Attributes[topicAttribute] = topic
	}
	if recordKey := cmp.Or(orderingKey, e.Key); (e.Key != "" && recordKey != m.OrderingKey) || (e.EmptyKey && recordKey == "") {
		setAttribute(m.Attributes, keyAttribute, recordKey)
	}

	m.Metadata[sourceMetadata] = s.name
	if key != "" {
		m.IdempotencyKey = s.scopedKey(key)
		m.Metadata[keyMetadata] = fit(key, api.MaxNameBytes)
	}
	return m, nil
}

// scopedKey prefixes an idempotency key with the source's name, so that the keys of sources that
// share a queue do not collide.
func (s *Source) scopedKey(key string) string {
	return s.name + ":" + fit(key, api.MaxNameBytes-len(s.name)-1)
}

// fit returns key unchanged if it is valid UTF-8 of at most limit bytes, without ASCII control
// characters. Otherwise, it returns a SHA-256 hash of key.
func fit(key string, limit int) string {
	if len(key) <= limit && utf8.ValidString(key) && !slices.ContainsFunc([]byte(key), func(b byte) bool { return b < ' ' || b == 0x7f }) {
		return key
	}
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(key)))
}

// traceOf returns the W3C trace context in headers as message metadata. The result is empty if the
// trace context is missing or invalid.
func traceOf(headers map[string]string) storage.Metadata {
	metadata := propagation.MapCarrier{}
	if headers["traceparent"] != "" {
		var w3c propagation.TraceContext
		w3c.Inject(w3c.Extract(context.Background(), propagation.MapCarrier(headers)), metadata)
		if len(metadata["tracestate"]) > 512 { // W3C Trace Context lets a system limit tracestate to this length
			delete(metadata, "tracestate")
		}
	}
	return storage.Metadata(metadata)
}
