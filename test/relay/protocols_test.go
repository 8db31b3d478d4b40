package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// protocol gives the shared suites the same access to each kind of peer.
type protocol struct {
	name              string
	broker            *sharedBroker // nil for HTTP
	cloudEventsPrefix string
	newSink           func(*testing.T) *sink
	newFeed           func(*testing.T) *feed
}

func allProtocols() []protocol {
	return []protocol{
		{"http", nil, "ce-", httpSink, httpFeed},
		{"kafka", kafkaBroker, "ce_", kafkaSink, kafkaFeed},
		{"amqp", rabbitBroker, "cloudevents_", amqpSink, amqpFeed},
		{"nats", natsBroker, "ce-", natsSink, natsFeed},
	}
}

// eachProtocol runs test for all protocols at once.
func eachProtocol(t *testing.T, test func(*testing.T, protocol)) {
	t.Helper()
	for _, p := range allProtocols() {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			test(t, p)
		})
	}
}

// arrival is a message that reached a peer. Its headers have lowercase names and include the
// content type.
type arrival struct {
	body    []byte
	headers map[string]string
}

// sink is the peer of a destination.
type sink struct {
	// config is the protocol's entry in the YAML of the destination.
	config string
	// freeze stops the peer from responding until thaw is called or the test ends.
	freeze func() (thaw func())
	// subscribe starts reading from the broker. It runs on the first call of received.
	subscribe func()

	once     sync.Once
	mu       sync.Mutex
	arrivals []arrival
}

func (s *sink) add(a arrival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.arrivals = append(s.arrivals, a)
}

// received returns the messages so far, in the order of their arrival for each key.
func (s *sink) received() []arrival {
	s.once.Do(s.subscribe)
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clip(s.arrivals)
}

// await waits until n messages with distinct ids have arrived, and returns all arrivals.
func (s *sink) await(t *testing.T, n int) (all []arrival) {
	t.Helper()
	for ids := map[string]bool{}; len(ids) < n; {
		before := len(ids)
		eventually(t, fmt.Sprintf("message %d of %d", before+1, n), func() bool {
			seen := len(all)
			all = s.received()
			for _, a := range all[seen:] {
				ids[a.headers["x-message-id"]] = true
			}
			return len(ids) > before
		})
	}
	return all
}

func freezer(t *testing.T, s *sharedBroker) func() func() {
	t.Helper()
	return func() func() { return dbserver.Suspend(t, s.get(t).Pid()) }
}

func lowercased(h map[string][]string) map[string]string {
	headers := map[string]string{}
	for name, values := range h {
		headers[strings.ToLower(name)] = strings.Join(values, ", ")
	}
	return headers
}

// feedEvent is an event for a source. Publishing it again with the same id repeats the same event.
type feedEvent struct {
	id, key string
	body    []byte
	headers map[string]string
}

// feed is the peer of a source that is named after its protocol.
type feed struct {
	// config is the protocol's entry in the YAML of the source.
	config string
	// publish returns nil if the peer has accepted e. Only HTTP uses inbox, the URL of a replica.
	publish func(ctx context.Context, inbox string, e feedEvent) error
	// rewind makes a broker deliver acknowledged events to the next replica that uses config. It is
	// nil if the events must be published again instead.
	rewind func()
	// pending returns the number of events that no source has acknowledged. For AMQP, it omits the
	// events that a connected source has received. NATS 2.9 counts a returned event twice. It is
	// nil for HTTP.
	pending func() int
}

func httpSink(t *testing.T) *sink {
	t.Helper()
	s := &sink{subscribe: func() {}}
	var gate sync.RWMutex
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			s.add(arrival{body, lowercased(r.Header)})
		}
		gate.RLock()
		defer gate.RUnlock()
	}))
	t.Cleanup(server.Close)
	s.config = fmt.Sprintf(`http: {url: %q, allow-networks: [127.0.0.0/8]}`, server.URL)
	s.freeze = func() func() {
		gate.Lock()
		thaw := sync.OnceFunc(gate.Unlock)
		t.Cleanup(thaw)
		return thaw
	}
	return s
}

// httpStatusError is an HTTP status that does not acknowledge an event.
type httpStatusError int

func (e httpStatusError) Error() string { return fmt.Sprintf("HTTP status %d", int(e)) }

func httpFeed(t *testing.T) *feed {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	t.Cleanup(client.CloseIdleConnections)
	return &feed{config: `http: {verify: {scheme: none}}`, publish: func(ctx context.Context, inbox string, e feedEvent) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, inbox+"/inbox/http", bytes.NewReader(e.body))
		if err != nil {
			return err
		}
		req.Header.Set("Idempotency-Key", e.id)
		for name, value := range e.headers {
			req.Header.Set(name, value)
		}
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		_, _ = io.Copy(io.Discard, resp.Body)
		if _ = resp.Body.Close(); resp.StatusCode/100 != 2 {
			return httpStatusError(resp.StatusCode)
		}
		return nil
	}}
}

const kafkaPartitions = 3

// newKafkaTopic creates a topic and returns the broker's address, the topic and a client.
func newKafkaTopic(t *testing.T) (addr, topic string, client *kgo.Client) {
	t.Helper()
	addr, topic = kafkaBroker.get(t).URL, uniqueName()
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ProducerLinger(0), kgo.MetadataMinAge(100*time.Millisecond),
		kgo.UnknownTopicRetries(-1), kgo.FetchMaxWait(time.Second))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: kafkaPartitions, ReplicationFactor: 1}}
	res, err := req.RequestWith(t.Context(), client)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(res.Topics[0].ErrorCode))
	return addr, topic, client
}

func kafkaSink(t *testing.T) *sink {
	t.Helper()
	addr, topic, client := newKafkaTopic(t)
	s := &sink{config: fmt.Sprintf(`kafka: {brokers: [%q], topic: %s}`, addr, topic), freeze: freezer(t, kafkaBroker)}
	s.subscribe = func() {
		client.AddConsumeTopics(topic)
		go func() {
			for ctx := t.Context(); ctx.Err() == nil; {
				client.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
					a := arrival{r.Value, map[string]string{}}
					for _, h := range r.Headers {
						a.headers[strings.ToLower(h.Key)] = string(h.Value)
					}
					s.add(a)
				})
			}
		}()
	}
	return s
}

func kafkaFeed(t *testing.T) *feed {
	t.Helper()
	addr, topic, client := newKafkaTopic(t)
	var (
		f         feed
		group     string
		mu        sync.Mutex
		published int
	)
	f.rewind = func() {
		group = uniqueName()
		f.config = fmt.Sprintf(`kafka: {brokers: [%q], topics: [%s], group: %s, session-timeout: 3s}`, addr, topic, group)
	}
	f.rewind()
	f.publish = func(_ context.Context, _ string, e feedEvent) error {
		r := &kgo.Record{Topic: topic, Key: []byte(e.key), Value: e.body}
		for name, value := range e.headers {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		}
		// Only the client's own retries are idempotent, so let them continue through an outage.
		err := client.ProduceSync(t.Context(), r).FirstErr()
		mu.Lock()
		defer mu.Unlock()
		published++
		return err
	}
	f.pending = func() int {
		req := kmsg.NewPtrOffsetFetchRequest()
		req.Group = group
		res, err := req.RequestWith(t.Context(), client)
		require.NoError(t, err)
		require.NoError(t, kerr.ErrorForCode(res.ErrorCode))
		n := published
		for _, topic := range res.Topics {
			for _, p := range topic.Partitions {
				n -= int(max(p.Offset, 0))
			}
		}
		return n
	}
	return &f
}

// amqpQueue is a durable queue with a connection that is reopened after a failure.
type amqpQueue struct {
	url, name string
	// login has the YAML options with which QueueBox connects.
	login string

	mu   sync.Mutex
	conn *amqp.Connection
	ch   *amqp.Channel
}

func newAMQPQueue(t *testing.T) *amqpQueue {
	t.Helper()
	b, password := rabbitBroker.get(t), filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte(dbserver.BrokerPassword), 0o600))
	q := &amqpQueue{url: b.URL, name: uniqueName()}
	q.login = fmt.Sprintf(`url: "amqp://%s", username: %s, password: {file: %q}`, b.Addr(), dbserver.BrokerUser, password)
	t.Cleanup(func() {
		if q.conn != nil {
			_ = q.conn.Close()
		}
	})
	q.declare(t)
	return q
}

func (q *amqpQueue) channel() (_ *amqp.Channel, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ch != nil && !q.ch.IsClosed() {
		return q.ch, nil
	}
	if q.conn, err = amqp.Dial(q.url); err != nil {
		return nil, err
	}
	if q.ch, err = q.conn.Channel(); err != nil {
		return nil, err
	}
	return q.ch, q.ch.Confirm(false)
}

// declare creates the queue if necessary and returns the number of its ready messages.
func (q *amqpQueue) declare(t *testing.T) int {
	t.Helper()
	ch, err := q.channel()
	require.NoError(t, err)
	state, err := ch.QueueDeclare(q.name, true, false, false, false, amqp.Table{"x-single-active-consumer": true})
	require.NoError(t, err)
	return state.Messages
}

func amqpSink(t *testing.T) *sink {
	t.Helper()
	q := newAMQPQueue(t)
	s := &sink{config: fmt.Sprintf(`amqp: {%s, routing-key: %s}`, q.login, q.name), freeze: freezer(t, rabbitBroker)}
	s.subscribe = func() {
		ch, err := q.channel()
		require.NoError(t, err)
		deliveries, err := ch.Consume(q.name, "", true, false, false, false, nil)
		require.NoError(t, err)
		go func() {
			for d := range deliveries {
				a := arrival{d.Body, map[string]string{"content-type": d.ContentType, "content-encoding": d.ContentEncoding}}
				for name, value := range d.Headers {
					a.headers[strings.ToLower(name)] = fmt.Sprint(value)
				}
				s.add(a)
			}
		}()
	}
	return s
}

func amqpFeed(t *testing.T) *feed {
	t.Helper()
	q := newAMQPQueue(t)
	f := &feed{config: fmt.Sprintf(`amqp: {%s, queue: %s}`, q.login, q.name), pending: func() int { return q.declare(t) }}
	f.publish = func(ctx context.Context, _ string, e feedEvent) error {
		m := amqp.Publishing{MessageId: e.id, Body: e.body, DeliveryMode: amqp.Persistent, Headers: amqp.Table{}}
		for name, value := range e.headers {
			switch name {
			case "Content-Type":
				m.ContentType = value
			case "Content-Encoding":
				m.ContentEncoding = value
			default:
				m.Headers[name] = value
			}
		}
		ch, err := q.channel()
		if err != nil {
			return err
		}
		confirmation, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", q.name, false, false, m)
		if err != nil {
			return err
		}
		if acked, err := confirmation.WaitContext(ctx); !acked {
			return errors.Join(errors.New("not confirmed"), err)
		}
		return nil
	}
	return f
}

// newNATSStream creates a stream and returns the broker's URL and the name of both the stream and
// its only subject.
func newNATSStream(t *testing.T) (url, name string, js jetstream.JetStream) {
	t.Helper()
	url, name = natsBroker.get(t).URL, uniqueName()
	conn, err := nats.Connect(url, nats.Timeout(patience), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.ReconnectBufSize(-1))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	js, err = jetstream.New(conn, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name}, Duplicates: time.Hour})
	require.NoError(t, err)
	return url, name, js
}

func natsSink(t *testing.T) *sink {
	t.Helper()
	url, name, js := newNATSStream(t)
	s := &sink{config: fmt.Sprintf(`nats: {url: %q, subject: %s}`, url, name), freeze: freezer(t, natsBroker)}
	s.subscribe = func() {
		consumer, err := js.OrderedConsumer(t.Context(), name, jetstream.OrderedConsumerConfig{})
		require.NoError(t, err)
		running, err := consumer.Consume(func(m jetstream.Msg) { s.add(arrival{m.Data(), lowercased(m.Headers())}) })
		require.NoError(t, err)
		t.Cleanup(running.Stop)
	}
	return s
}

func natsFeed(t *testing.T) *feed {
	t.Helper()
	url, name, js := newNATSStream(t)
	var f feed
	var consumer jetstream.Consumer
	f.rewind = func() {
		durable := uniqueName()
		var err error
		// JetStream keeps the order through redeliveries only with one pending acknowledgement.
		consumer, err = js.CreateConsumer(t.Context(), name, jetstream.ConsumerConfig{
			Durable: durable, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: 1, AckWait: 2 * time.Second,
		})
		require.NoError(t, err)
		f.config = fmt.Sprintf(`nats: {url: %q, stream: %s, consumer: %s}`, url, name, durable)
	}
	f.rewind()
	f.publish = func(ctx context.Context, _ string, e feedEvent) error {
		m := &nats.Msg{Subject: name, Data: e.body, Header: nats.Header{}}
		for name, value := range e.headers {
			m.Header.Set(name, value)
		}
		_, err := js.PublishMsg(ctx, m, jetstream.WithMsgID(e.id))
		return err
	}
	f.pending = func() int {
		info, err := consumer.Info(t.Context())
		require.NoError(t, err)
		return int(info.NumPending) + info.NumAckPending
	}
	return &f
}
