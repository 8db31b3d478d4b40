package relay

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

func TestEnvelope_PassesBetweenAllProtocols(t *testing.T) {
	t.Parallel()
	var zipped bytes.Buffer
	w := gzip.NewWriter(&zipped)
	_, _ = w.Write([]byte(`{"total": 10.00}`))
	require.NoError(t, w.Close())
	const structuredType = "application/cloudevents+json; charset=utf-8"
	structured := func(id string) feedEvent {
		body := fmt.Appendf(nil, `{"specversion": "1.0", "id": %q, "source": "/shop", "type": "order.paid", "tenant": "acme", "data": 1.0}`, id)
		return feedEvent{body: body, headers: map[string]string{"Content-Type": structuredType}}
	}
	attributes := func(prefix string) map[string]string {
		return map[string]string{
			prefix + "specversion": "1.0", prefix + "id": "1", prefix + "source": "/shop", prefix + "type": "order.paid", prefix + "tenant": "acme",
		}
	}
	eachProtocol(t, func(t *testing.T, from protocol) {
		f, sinks := from.newFeed(t), map[string]*sink{}
		config := fmt.Sprintf(`
sources: {%s: {queue: events, ordering-key: '"one"', %s}}
routers: {events: {routes: [{topic: order.paid, when: size(body) > 0, to: [worker, http, kafka, amqp, nats]}]}}
destinations:`, from.name, f.config)
		for _, to := range allProtocols() {
			sinks[to.name] = to.newSink(t)
			config += fmt.Sprintf("\n  %s: {format: cloudevents, %s}", to.name, sinks[to.name].config)
		}
		r := startReplica(t, e2e.Postgres(t).URL, config)
		binary := feedEvent{body: zipped.Bytes(), headers: attributes(from.cloudEventsPrefix)}
		binary.headers["Content-Type"], binary.headers["Content-Encoding"] = "application/json", "gzip"
		events := []feedEvent{binary, structured("1"), structured("2")}
		if from.name == "nats" { // its binding needs no content type
			events[1].headers = nil
		}
		for _, e := range events {
			require.NoError(t, f.publish(t.Context(), r.inbox, e))
		}
		for _, to := range allProtocols() {
			got := distinctArrivals(sinks[to.name].await(t, 2))
			require.Equal(t, binary.body, got[0].body, to.name)
			require.Subset(t, got[0].headers, attributes(to.cloudEventsPrefix), to.name)
			require.Subset(t, got[0].headers, map[string]string{"content-type": "application/json", "content-encoding": "gzip"}, to.name)
			require.NotContains(t, got[0].headers, to.cloudEventsPrefix+"time", to.name)
			require.Equal(t, events[2].body, got[1].body, to.name)
			require.Equal(t, structuredType, got[1].headers["content-type"], to.name)
			require.NotContains(t, got[1].headers, to.cloudEventsPrefix+"id", to.name)
		}
		stored := r.messages(t, "worker")
		require.Len(t, stored, 2)
		for _, m := range stored {
			require.Subset(t, m.GetAttributes(), map[string]string{"topic": "order.paid", "ce-source": "/shop", "ce-tenant": "acme"})
			require.Equal(t, bytes.Equal(m.GetPayload(), binary.body), m.GetAttributes()["content-encoding"] == "gzip")
		}
	})
}

// distinctArrivals omits repetitions of the previous message.
func distinctArrivals(all []arrival) (distinct []arrival) {
	for i, a := range all {
		if i == 0 || a.headers["x-message-id"] != all[i-1].headers["x-message-id"] {
			distinct = append(distinct, a)
		}
	}
	return distinct
}

func TestEnvelope_KafkaRecordsKeepTheirKeyValueAndPartition(t *testing.T) {
	t.Parallel()
	from, to := newTopicFixture(t, 7), newTopicFixture(t, 7)
	producer, err := kgo.NewClient(kgo.SeedBrokers(from.broker.URL), kgo.DefaultProduceTopic(from.name), kgo.UnknownTopicRetries(-1),
		kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil)))
	require.NoError(t, err)
	t.Cleanup(producer.Close)
	describe := func(records []*kgo.Record) map[string]bool {
		texts := map[string]bool{}
		for _, r := range records {
			text := fmt.Sprintf("key %#v, value %#v", r.Key, r.Value)
			if r.Key != nil {
				text += fmt.Sprint(", partition ", r.Partition)
			}
			texts[text] = true
		}
		return texts
	}
	var records []*kgo.Record
	for _, key := range [][]byte{nil, {}, []byte("text"), {0, 0, 0, 7, 0xff}, []byte("a\tb"), []byte(strings.Repeat("k", 300))} {
		for _, value := range [][]byte{nil, {}, []byte("v")} {
			records = append(records, &kgo.Record{Key: key, Value: value})
		}
	}
	require.NoError(t, producer.ProduceSync(t.Context(), records...).FirstErr())
	r := startReplica(t, e2e.Postgres(t).URL, from.source()+"\nrouters: {in: {routes: [{to: [out]}]}}\n"+to.destination("", to.name))
	r.await(t, len(records), outboxMetric, `status="sent"`)
	require.Equal(t, describe(records), describe(to.read(t, len(records))))

	deleted := newTopicFixture(t, 1)
	r = startReplica(t, e2e.SQLite(t).URL, deleted.destination("", deleted.name))
	r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", OrderingKey: "k", Attributes: map[string]string{"kafka-tombstone": "true"}})
	require.Equal(t, describe([]*kgo.Record{{Key: []byte("k")}}), describe(deleted.read(t, 1)))
}
