package relay

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/amqp"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// amqpFixture is a queue on the shared RabbitMQ. It is bound to amq.direct with its name as the key.
type amqpFixture struct {
	*amqp091.Channel

	broker *dbserver.Broker
	queue  string
}

func newAMQPFixture(t *testing.T, args amqp091.Table) *amqpFixture {
	t.Helper()
	f := &amqpFixture{broker: rabbitBroker.get(t), queue: uniqueName()}
	conn, err := amqp091.Dial(f.broker.URL)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	f.Channel, err = conn.Channel()
	require.NoError(t, err)
	require.NoError(t, f.Confirm(false))
	f.declare(t, args)
	return f
}

func (f *amqpFixture) declare(t *testing.T, args amqp091.Table) {
	t.Helper()
	_, err := f.QueueDeclare(f.queue, true, false, false, false, args)
	require.NoError(t, err)
	require.NoError(t, f.QueueBind(f.queue, f.queue, "amq.direct", false, nil))
}

func (f *amqpFixture) state(t *testing.T) amqp091.Queue {
	t.Helper()
	q, err := f.QueueDeclarePassive(f.queue, true, false, false, false, nil)
	require.NoError(t, err)
	return q
}

func (f *amqpFixture) publish(t *testing.T, p amqp091.Publishing) {
	t.Helper()
	confirmation, err := f.PublishWithDeferredConfirm("", f.queue, true, false, p)
	require.NoError(t, err)
	require.True(t, confirmation.Wait())
}

// sender returns a sender whose topics have the form "EXCHANGE ROUTING-KEY".
func (f *amqpFixture) sender(t *testing.T, addr string) directSender {
	t.Helper()
	return newDirectSender(t, amqp.Protocol(), `url: "amqp://%s", username: %s, password: {env: PASSWORD},
  exchange: "{{ topic.split(' ')[0] }}", routing-key: "{{ topic.split(' ')[1] }}"`, addr, dbserver.BrokerUser)
}

func (f *amqpFixture) topic() string { return "amq.direct " + f.queue }

// source returns the configuration of a source "in" that has the given options of its own.
func (f *amqpFixture) source(t *testing.T, options string) string {
	t.Helper()
	password := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte(dbserver.BrokerPassword), 0o600))
	return fmt.Sprintf(`sources: {in: {amqp: {url: "amqp://%s", username: %s, password: {file: %q}, queue: %s, prefetch: 16}, %s}}`,
		f.broker.Addr(), dbserver.BrokerUser, password, f.queue, options)
}

func TestAMQP_MessageIsPersistentAndHasItsProperties(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	d := deliveryTo(f.topic(), "{}")
	d.ContentType, d.Headers = "application/json", map[string]string{"X-Correlation-Id": "c1"}
	f.sender(t, f.broker.Addr()).expect(t, d, "sent", "")

	got, ok, err := f.Get(f.queue, true)
	require.NoError(t, err)
	require.True(t, ok, "the queue has the message as soon as it is confirmed")
	assert.Equal(t, amqp091.Persistent, got.DeliveryMode)
	assert.Equal(t, []string{d.ID, "application/json", "c1", "{}"}, []string{got.MessageId, got.ContentType, got.CorrelationId, string(got.Body)})
	assert.Equal(t, amqp091.Table{"X-Correlation-Id": "c1"}, got.Headers)
}

func TestAMQP_FailuresDoNotAffectConcurrentSends(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	full := newAMQPFixture(t, amqp091.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	p := proxy.New(t, f.broker.Addr())
	s := f.sender(t, p.Addr())
	withHeader := func(name, value string) *relay.Delivery {
		d := deliveryTo(f.topic(), "")
		d.Headers[name] = value
		return d
	}
	const rounds = 40
	var wg sync.WaitGroup
	send := func(d *relay.Delivery, outcome, text string) { wg.Go(func() { s.expect(t, d, outcome, text) }) }
	send(deliveryTo(f.topic(), strings.Repeat("x", 16<<20+1)), relay.CodeTooLarge, "message size")
	send(withHeader("long", strings.Repeat("x", 200<<10)), relay.CodeTooLarge, "frame size")
	send(withHeader(strings.Repeat("x", 256), ""), relay.CodeInvalidHeader, "header name")
	send(withHeader("CC", "other"), relay.CodeInvalidHeader, "CC")
	send(deliveryTo("amq.direct "+strings.Repeat("x", 256), ""), relay.CodeInvalidAddress, "255 bytes")
	send(deliveryTo(" "+f.queue, ""), relay.CodeInvalidAddress, "empty name")
	send(deliveryTo("amq.direct", ""), relay.CodeExpressionFailed, "routing-key")
	for i := range rounds {
		name := uniqueName()
		send(deliveryTo(f.topic(), strconv.Itoa(i)), "sent", "")
		send(deliveryTo("amq.direct "+name, ""), "unroutable", `}}": the broker returned the message (NO_ROUTE)`)
		send(deliveryTo(name+" key", ""), "unroutable", `NOT_FOUND - no exchange"`)
		send(deliveryTo(full.topic(), ""), "retry", "refused")
	}
	wg.Wait()
	// The channels that had a returned message are now reused.
	for i := range rounds {
		send(deliveryTo(f.topic(), strconv.Itoa(i)), "sent", "")
	}
	wg.Wait()
	assert.Equal(t, 2*rounds, f.state(t).Messages)
	assert.Equal(t, 1, p.Accepted(), "no failure closed the connection")
}

func TestAMQP_UnboundRoutingKeyDoesNotBlockItsOrderingKey(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	password := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte(dbserver.BrokerPassword), 0o600))
	r := startReplica(t, e2e.SQLite(t).URL, fmt.Sprintf(
		`destinations: {out: {amqp: {url: "amqp://%s", username: %s, password: {file: %q}, exchange: amq.direct, routing-key: "{{ topic }}"}}}`,
		f.broker.Addr(), dbserver.BrokerUser, password))
	for _, topic := range []string{uniqueName(), f.queue} {
		r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", OrderingKey: "k", Attributes: map[string]string{"topic": topic}})
	}
	r.await(t, 1, outboxMetric, `status="sent"`)
	dead := r.messages(t, "out", queueboxv1.MessageState_MESSAGE_STATE_DEAD)
	require.Len(t, dead, 1)
	require.Equal(t, relay.CodeUnroutable, dead[0].GetReasonCode())
}

func TestAMQP_SendEndsWithItsContextWhileTheBrokerIsSilent(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	p := proxy.New(t, f.broker.Addr())
	s := f.sender(t, p.Addr())
	for range 2 { // first during the handshake, then on an open connection
		p.BlackHole(true)
		s.sendUntilTimeout(t, f.topic())
		p.Cut()
		p.BlackHole(false)
		s.sendEventually(t, deliveryTo(f.topic(), ""))
	}
}

// The alarm affects the whole broker, so this test is not parallel.
func TestAMQP_SendEndsWithItsContextDuringAResourceAlarm(t *testing.T) {
	f := newAMQPFixture(t, nil)
	s := f.sender(t, f.broker.Addr())
	f.broker.RabbitMQCtl(t, "set_vm_memory_high_watermark", "0")
	clearAlarm := sync.OnceFunc(func() { f.broker.RabbitMQCtl(t, "set_vm_memory_high_watermark", "0.6") })
	defer clearAlarm()
	eventually(t, "an error that names the alarm", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 250*time.Millisecond)
		defer cancel()
		outcome, text := s.outcome(ctx, deliveryTo(f.topic(), ""))
		return outcome == "retry" && strings.Contains(text, "blocking publishers (low on memory)")
	})
	// The first sender is about to close its blocked connection, which would end sends early.
	f.sender(t, f.broker.Addr()).sendUntilTimeout(t, f.topic())
	clearAlarm()
	s.sendEventually(t, deliveryTo(f.topic(), ""))
}

func TestAMQP_AuthenticationAndTLS(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	for _, c := range []struct{ password, tls, outcome, text string }{
		{"PASSWORD", "ca: " + f.broker.CAFile, "sent", ""},
		{"wrong", "ca: " + f.broker.CAFile, "unreachable", "username or password"},
		{"PASSWORD", "", "unreachable", "unknown authority"},
		{"PASSWORD", "server-name: other.example, ca: " + f.broker.CAFile, "unreachable", "other.example"},
	} {
		newDirectSender(t, amqp.Protocol(), `url: "amqps://%s/", username: %s, password: {env: %s}, tls: {%s}, routing-key: %s`,
			f.broker.TLSAddr, dbserver.BrokerUser, c.password, c.tls, f.queue).expect(t, deliveryTo("", ""), c.outcome, c.text)
	}
	assert.Equal(t, 1, f.state(t).Messages)
}

func TestAMQP_DefaultKeys(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	for _, p := range []amqp091.Publishing{
		{MessageId: "a", Body: []byte("first"), ContentType: "text/plain", Headers: amqp091.Table{"Count": int32(7)}},
		{MessageId: "a", Body: []byte("same message-id")},
		{Body: []byte("no id")},
		{Body: []byte("no id")},
		{MessageId: "b", Body: []byte("event"), Headers: amqp091.Table{"cloudEvents_source": "/shop", "cloudEvents_id": "1"}},
		{MessageId: "c", Body: []byte("same event"), Headers: amqp091.Table{"cloudEvents:source": "/shop", "cloudEvents:id": "1"}},
	} {
		f.publish(t, p)
	}
	r := startReplica(t, e2e.Postgres(t).URL, f.source(t, "keep-headers: [count]"))
	r.await(t, 6, "queuebox_inbox_messages_total")

	stored := r.messages(t, "in")
	require.Equal(t, []string{"first", "no id", "no id", "event"}, payloadTexts(stored))
	assert.Equal(t, "text/plain", stored[3].GetContentType())
	assert.Equal(t, map[string]string{"topic": f.queue, "count": "7"}, stored[3].GetAttributes())
	r.stop(t)
	assert.Zero(t, f.state(t).Messages, "every message was acknowledged")
}

func TestAMQP_SingleActiveConsumerKeepsOrder(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, amqp091.Table{"x-single-active-consumer": true})
	db := e2e.Postgres(t)
	first := startReplica(t, db.URL, f.source(t, ""))
	eventually(t, "the first consumer", func() bool { return f.state(t).Consumers == 1 })
	second := startReplica(t, db.URL, f.source(t, ""))
	want := make([]string, 200)
	for i := range want {
		want[i] = strconv.Itoa(i)
		f.publish(t, amqp091.Publishing{MessageId: want[i], Body: []byte(want[i])})
		if i == len(want)/2 {
			first.Kill()
		}
	}
	eventually(t, "all messages", func() bool { return len(second.messages(t, "in")) >= len(want) })
	assert.Equal(t, want, payloadTexts(second.messages(t, "in")))
}

// RabbitMQ's default limit is 20. A lower one needs fewer reloads.
func TestAMQP_FullQueueDoesNotUseUpTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	const limit, total = 3, 50
	f := newAMQPFixture(t, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": limit})
	config := f.source(t, "queue-settings: {max-messages: 1}, topic: '\"first\"'")
	r := startReplica(t, e2e.Postgres(t).URL, config)
	for i := range total {
		f.publish(t, amqp091.Publishing{MessageId: strconv.Itoa(i)})
	}
	for i := range 4 * limit {
		// A new source has no error yet, so its first one shows that it has found the queue full.
		eventually(t, "the source to wait", func() bool { return strings.Count(r.Log(), "cannot store events") > i })
		require.NoError(t, os.WriteFile(r.configFile, []byte(strings.Replace(config, "first", strconv.Itoa(i), 1)), 0o600))
		r.Signal(syscall.SIGHUP)
	}
	eventually(t, "the last source to wait", func() bool { return strings.Count(r.Log(), "cannot store events") > 4*limit })
	assert.Zero(t, f.state(t).Consumers)

	for _, room := range []int64{4, total} { // the subscription grows with the room
		_, err := r.client.Admin.UpdateQueue(t.Context(), &queueboxv1.UpdateQueueRequest{
			Queue: &queueboxv1.Queue{Queue: "in", MaxMessages: new(room)},
		})
		require.NoError(t, err)
		r.await(t, int(room), "queuebox_inbox_messages_total", `status="stored"`)
	}
}

func TestAMQP_SourceResumesAfterItsQueueIsRecreated(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	r := startReplica(t, e2e.Postgres(t).URL, f.source(t, ""))
	eventually(t, "the consumer", func() bool { return f.state(t).Consumers == 1 })
	_, err := f.QueueDelete(f.queue, false, false, false)
	require.NoError(t, err)
	eventually(t, "the error in the log", func() bool { return strings.Contains(r.Log(), "canceled the consumer") })
	f.declare(t, nil)
	f.publish(t, amqp091.Publishing{Body: []byte("again")})
	r.await(t, 1, "queuebox_inbox_messages_total", `status="stored"`)
}

// payloadTexts returns the payloads of a listing, oldest first.
func payloadTexts(newestFirst []*queueboxv1.Message) (texts []string) {
	for _, m := range slices.Backward(newestFirst) {
		texts = append(texts, string(m.GetPayload()))
	}
	return texts
}
