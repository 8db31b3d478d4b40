package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
)

const (
	// maxRecordBytes limits the size of a record sent through sender.single. It is set high so that,
	// in practice, the topic's max.message.bytes setting is the effective limit.
	maxRecordBytes = 96 << 20
	// maxMissingTopics is the number of sends to nonexistent topics after which [producer.release]
	// replaces the Kafka client.
	maxMissingTopics = 1000
)

type sender struct {
	topic *expr.Template
	// Send first uses batched, which combines records into batches. Kafka accepts or rejects a
	// batch as a whole, without identifying the record at fault. After a rejection, Send therefore
	// resends its record with single, which sends one record at a time.
	batched, single producer
}

type senderSpec struct {
	Cluster clusterSpec `yaml:",inline"`
	// Required. The topic, with optional `{{ }}` expressions. QueueBox does not create topics.
	Topic string `yaml:"topic"`
}

func newSender(s *relay.Section) (relay.Sender, error) {
	var spec senderSpec
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}
	opts, err := spec.Cluster.options(s)
	if err != nil {
		return nil, err
	}

	topic, err := s.Template("topic", spec.Topic)
	if err != nil {
		return nil, err
	}
	if name, constant := topic.Prefix(); constant {
		if err := checkTopic(name); err != nil {
			return nil, s.Errorf("topic", "%q %w", name, err)
		}
	}

	// The client enables Kafka's idempotent producer by default, so its own retries do not
	// duplicate records.
	opts = append(opts,
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.AllowIdempotentProduceCancellation(),
		kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)), // hashes keys as the Java client does
		// Every Send waits for its acknowledgement, so lingering would only add latency. Records
		// still form batches while a request is in flight.
		kgo.ProducerLinger(0),
		// Fail a send to a missing topic quickly. Otherwise, the send would reach the destination's
		// timeout.
		kgo.UnknownTopicRetries(1),
	)

	return &sender{
		topic:   topic,
		batched: producer{opts: opts},
		single:  producer{opts: append(slices.Clone(opts), kgo.ProducerBatchMaxBytes(maxRecordBytes)), turn: make(chan struct{}, 1)},
	}, nil
}

func (s *sender) Address(d *relay.Delivery) (string, error) {
	topic, err := s.topic.Render(d.Input, nil)
	if err != nil {
		return "", &relay.SendError{Err: fmt.Errorf("topic: %w", err), DeadCode: relay.CodeExpressionFailed}
	}
	if err := checkTopic(topic); err != nil {
		return "", &relay.SendError{Err: fmt.Errorf("the result of %q %w", s.topic, err), DeadCode: relay.CodeInvalidAddress}
	}
	return topic, nil
}

func (s *sender) AddressKey(d *relay.Delivery) string { return s.topic.Key(d.Input) }

func (s *sender) Send(ctx context.Context, d *relay.Delivery) error {
	topic, err := s.Address(d)
	if err != nil {
		return err
	}
	answers := s.batched.answers.Load()
	if err = s.batched.produce(ctx, topic, d); deadCode(err) != "" {
		err = s.single.produce(ctx, topic, d)
	}
	if err == nil {
		return nil
	}
	if refusal, ok := errors.AsType[*kerr.Error](err); ok && ctx.Err() == nil {
		err = refusal // without the broker's own message, which can quote the record (A12)
	}
	err = fmt.Errorf("produce to topic %s: %w", s.topic, err)
	if errors.Is(err, kerr.UnknownTopicOrPartition) { // also the answer of a broker that has not learned of the topic yet
		return &relay.SendError{Err: err, Unroutable: true, Uncertain: true}
	}
	if code := deadCode(err); code != "" || isAny(err, kerr.UnknownTopicID, kerr.TopicAuthorizationFailed) {
		return &relay.SendError{Err: err, DeadCode: code} // the cluster is available for other messages
	}
	// One broker that is down fails only the partitions that it leads, and the others still answer.
	if cause := s.batched.connectErr.Load(); cause != nil && *cause != nil && s.batched.answers.Load() == answers {
		return &relay.SendError{Err: err, Unreachable: true}
	}
	return err
}

func (s *sender) Close() {
	s.batched.close()
	s.single.close()
}

// deadCode returns a dead-letter reason code if err means that Kafka will never accept the record
// batch. Otherwise, it returns "".
func deadCode(err error) string {
	switch {
	case isAny(err, kerr.MessageTooLarge, kerr.RecordListTooLarge):
		return relay.CodeTooLarge
	case isAny(err, kerr.InvalidRecord, kerr.InvalidTimestamp): // for example, a record without a key for a compacted topic
		return relay.CodeInvalidMessage
	case isAny(err, kerr.InvalidTopicException): // for example, a topic that Kafka reserves for itself
		return relay.CodeInvalidAddress
	default:
		return ""
	}
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

func newRecord(topic string, d *relay.Delivery) *kgo.Record {
	r := &kgo.Record{Topic: topic, Value: d.Body, Headers: make([]kgo.RecordHeader, 0, len(d.Headers)+1)}
	if d.Tombstone {
		r.Value = nil
	} else if r.Value == nil {
		r.Value = []byte{} // a null value would delete the key from a compacted topic
	}
	if d.Key != "" || d.EmptyKey {
		r.Key = []byte(d.Key)
	}
	for name := range d.Headers {
		if t, ok := recordTime(name, d.Headers[name]); ok {
			r.Timestamp = t
			continue
		}
		for _, value := range d.Values(name) {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		}
	}
	if d.ContentType != "" {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: contentTypeHeader, Value: []byte(d.ContentType)})
	}
	if d.ContentEncoding != "" {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "content-encoding", Value: []byte(d.ContentEncoding)})
	}
	return r
}

// recordTime returns the record's timestamp if the header stands for one that the client can encode.
func recordTime(name, value string) (time.Time, bool) {
	if !strings.EqualFold(name, timestampHeader) {
		return time.Time{}, false
	}
	t, err := time.Parse(time.RFC3339, value)
	return t, err == nil && t.Unix() >= 0 && t.Before(time.Unix(0, math.MaxInt64))
}

// producer creates its Kafka client on first use. A client starts goroutines, which must not happen
// while the configuration is only being validated.
type producer struct {
	opts []kgo.Opt
	// turn, if not nil, is a semaphore that limits the client to one unacknowledged record.
	turn chan struct{}
	// connectErr holds the result of the latest connection attempt. If that attempt failed, produce
	// includes its error when reporting a timeout.
	connectErr atomic.Pointer[error]
	// answers counts the responses of all brokers to requests for metadata and to produce.
	answers atomic.Int64

	mu      sync.Mutex
	current *sharedClient
}

// OnBrokerE2E implements [kgo.HookBrokerE2E].
func (p *producer) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, e2e kgo.BrokerE2E) {
	if e2e.Err() == nil && (key == kmsg.Metadata.Int16() || key == kmsg.Produce.Int16()) {
		p.answers.Add(1)
	}
}

// sharedClient is a Kafka client that concurrent sends share. producer.mu guards its counters.
type sharedClient struct {
	*kgo.Client

	users, missingTopics int
}

// acquire returns the current client. The caller must release it.
func (p *producer) acquire() (*sharedClient, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current == nil {
		hook := connectHook(func(err error) { p.connectErr.Store(&err) })
		client, err := kgo.NewClient(append(slices.Clone(p.opts), kgo.WithHooks(hook, p))...)
		if err != nil {
			return nil, err
		}
		p.current = &sharedClient{Client: client}
	}
	p.current.users++
	return p.current, nil
}

// release ends the caller's use of c, which it obtained from acquire. err is the result of the
// caller's send.
//
// In two cases, release retires c, so that the next call to acquire creates a new client:
//   - A topic was recreated. c can never write to that topic again.
//   - maxMissingTopics sends have failed because their topics do not exist. c keeps requesting
//     metadata for each of those topics.
//
// Removing the topics from c with PurgeTopicsFromClient would be unsafe: c would reuse its sequence
// numbers, and Kafka could acknowledge a new record as a duplicate without storing it.
func (p *producer) release(c *sharedClient, err error) {
	p.mu.Lock()
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		c.missingTopics++
	}
	if c == p.current && (errors.Is(err, kerr.UnknownTopicID) || c.missingTopics >= maxMissingTopics) {
		p.current = nil
	}
	c.users--
	unused := c.users == 0 && c != p.current
	p.mu.Unlock()
	if unused {
		c.Close()
	}
}

// produce sends d to topic. It returns nil once all of Kafka's in-sync replicas have the record.
func (p *producer) produce(ctx context.Context, topic string, d *relay.Delivery) error {
	for ctx.Err() == nil {
		err := p.await(ctx, newRecord(topic, d))
		// When the context of one record ends, the client also fails the records that are buffered
		// behind it. A context error may therefore come from another send, so retry until ctx itself
		// ends.
		if !isAny(err, context.Canceled, context.DeadlineExceeded) {
			return err
		}
	}
	if cause := p.connectErr.Load(); cause != nil && *cause != nil {
		return fmt.Errorf("%w (%w)", ctx.Err(), *cause)
	}
	return ctx.Err()
}

// await produces r. Unlike ProduceSync, it returns as soon as ctx ends, whatever the client is doing.
func (p *producer) await(ctx context.Context, r *kgo.Record) (err error) {
	client, err := p.acquire()
	if err != nil {
		return err
	}
	defer func() { p.release(client, err) }()
	if p.turn != nil {
		select {
		case p.turn <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	result := make(chan error, 1)
	client.Produce(ctx, r, func(_ *kgo.Record, err error) {
		result <- err
		if p.turn != nil {
			<-p.turn
		}
	})
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *producer) close() {
	if p.current != nil {
		p.current.Close()
	}
}
