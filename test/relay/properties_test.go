package relay

import (
	"fmt"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/test/e2e"
)

func TestProperties_AMQPPropertiesReachWorkersAndDestinations(t *testing.T) {
	t.Parallel()
	from, to := newAMQPFixture(t, nil), newAMQPFixture(t, nil)
	sent := amqp091.Publishing{
		Type: "order.paid", ReplyTo: "replies", AppId: "shop", CorrelationId: "\xff1", MessageId: "m1", Priority: 3, Expiration: "600000",
		Timestamp: time.Unix(1700000000, 0), DeliveryMode: amqp091.Transient,
		Headers: amqp091.Table{
			"amqp-user-id": "forged", "type": "header", "__TypeId__": "Order", "price": amqp091.Decimal{Scale: 2, Value: -5},
			"nested": []any{amqp091.Table{"count": int64(2), "at": time.Unix(1700000000000, 0), "ratio": 0.5}},
		},
	}
	from.publish(t, sent)
	const names = "amqp-type, amqp-reply-to, amqp-app-id, amqp-correlation-id, amqp-message-id, amqp-priority, amqp-expiration, " +
		"amqp-timestamp, amqp-delivery-mode, amqp-user-id, amqp-routing-key, __TypeId__"
	r := startReplica(t, e2e.SQLite(t).URL, from.source(t, "keep-headers: [type, reply_to, price, nested, "+names+"]")+fmt.Sprintf(`
destinations: {in: {send-attributes: [%s], amqp: {%s, routing-key: %s}}}`, names, newAMQPQueue(t).login, to.queue))
	r.await(t, 1, outboxMetric, `status="sent"`)

	require.Equal(t, map[string]string{
		"topic": from.queue, "amqp-routing-key": from.queue, "amqp-type": "order.paid", "amqp-reply-to": "replies", "amqp-app-id": "shop",
		"amqp-correlation-id-base64": "/zE=", "amqp-message-id": "m1", "amqp-priority": "3", "amqp-expiration": "600000",
		"amqp-timestamp": "2023-11-14T22:13:20Z", "amqp-delivery-mode": "1",
		"type": "header", "reply_to": "replies", "__typeid__": "Order", "price": "-0.05",
		"nested": `[{"at":"1700000000000","count":2,"ratio":0.5}]`,
	}, r.messages(t, "in")[0].GetAttributes())
	got, ok, err := to.Get(to.queue, true)
	require.NoError(t, err)
	require.True(t, ok)
	sent.Headers, sent.DeliveryMode = nil, amqp091.Persistent
	received := amqp091.Publishing{
		Type: got.Type, ReplyTo: got.ReplyTo, AppId: got.AppId, CorrelationId: got.CorrelationId, MessageId: got.MessageId,
		Priority: got.Priority, Expiration: got.Expiration, Timestamp: got.Timestamp, DeliveryMode: got.DeliveryMode,
	}
	require.Equal(t, sent, received)
	require.Subset(t, got.Headers, amqp091.Table{"__TypeId__": "Order", "amqp-routing-key": from.queue})
	require.NotContains(t, got.Headers, "amqp-type")
}

func TestProperties_AMQPRefusesOnlyInvalidProperties(t *testing.T) {
	t.Parallel()
	f := newAMQPFixture(t, nil)
	s := f.sender(t, f.broker.Addr())
	send := func(name, value, outcome string) {
		d := deliveryTo(f.topic(), "")
		d.Headers[name] = value
		s.expect(t, d, outcome, "")
	}
	send("amqp-expiration", "-1", relay.CodeInvalidHeader)
	send("amqp-expiration", "315360000001", relay.CodeInvalidHeader)
	send("amqp-priority", "256", relay.CodeInvalidHeader)
	send("amqp-timestamp", "today", relay.CodeInvalidHeader)
	send("amqp-type", strings.Repeat("x", 256), relay.CodeInvalidHeader)
	send("amqp-expiration", "315360000000", "sent")
	send("amqp-timestamp", "1700000000000", "sent")
	send("amqp-user-id", "another", "sent")
}

func TestProperties_KafkaTimestampAndRepeatedHeadersReachADestination(t *testing.T) {
	t.Parallel()
	from, to := newTopicFixture(t, 2), newTopicFixture(t, 1)
	at := time.UnixMilli(time.Now().Add(-time.Hour).UnixMilli())
	repeated := []kgo.RecordHeader{{Key: "Hop", Value: []byte("a, b")}, {Key: "Hop", Value: []byte{0, 0xff}}}
	record := &kgo.Record{Partition: 1, Timestamp: at, Value: []byte("v"), Headers: append(repeated[:2:2], kgo.RecordHeader{Key: "kafka-offset", Value: []byte("9")})}
	require.NoError(t, from.client(t).ProduceSync(t.Context(), record).FirstErr())
	const names = "[Hop, kafka-topic, kafka-partition, kafka-offset, kafka-timestamp]"
	r := startReplica(t, e2e.SQLite(t).URL, strings.TrimSuffix(from.source(), "}}")+", queue: out, keep-headers: "+names+"}}\n"+
		to.destination("send-attributes: "+names+",", to.name))

	got := to.read(t, 1)[0]
	require.Equal(t, at, got.Timestamp)
	require.Subset(t, got.Headers, repeated)
	require.Equal(t, map[string]string{
		"topic": from.name, "kafka-topic": from.name, "kafka-partition": "1", "kafka-offset": "0",
		"kafka-timestamp": at.UTC().Format(time.RFC3339Nano), "hop-base64": "YSwgYiwgAP8=", "hop:lengths": "4,2",
	}, r.messages(t, "out")[0].GetAttributes())
}

func TestProperties_NATSPositionAndRepeatedHeadersReachADestination(t *testing.T) {
	t.Parallel()
	from, to := newNATSFixture(t, natsBroker.get(t)), newNATSFixture(t, natsBroker.get(t))
	_, err := from.js.PublishMsg(t.Context(), &natsgo.Msg{Subject: from.name, Header: natsgo.Header{"Hop": {"a, b", "c"}}})
	require.NoError(t, err)
	const names = "[Hop, jetstream-subject, jetstream-stream, jetstream-sequence, jetstream-timestamp]"
	r := startReplica(t, e2e.SQLite(t).URL, fmt.Sprintf(`
sources: {in: {keep-headers: %s, %s}}
destinations: {in: {send-attributes: %[1]s, nats: {url: %[3]q, subject: %[4]s}}}`, names, from.source("in", ""), to.broker.URL, to.name))
	r.await(t, 1, outboxMetric, `status="sent"`)

	original, err := from.GetMsg(t.Context(), 1)
	require.NoError(t, err)
	got, err := to.GetMsg(t.Context(), 1)
	require.NoError(t, err)
	require.Subset(t, got.Header, natsgo.Header{
		"Hop": {"a, b", "c"}, "jetstream-subject": {from.name}, "jetstream-stream": {from.name}, "jetstream-sequence": {"1"},
		"jetstream-timestamp": {original.Time.UTC().Format(time.RFC3339Nano)},
	})
}
