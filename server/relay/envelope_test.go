package relay

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func gzipped(text string) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write([]byte(text))
	_ = w.Close()
	return out.Bytes()
}

// receive passes events to the only source, and returns what the destinations send as a result.
func (r *testReplica) receive(events ...Event) []*Delivery {
	r.t.Helper()
	before := len(r.deliveries())
	require.NoError(r.t, r.config.Load().sources[0].Store(r.t.Context(), events))
	advance(time.Second)
	return r.deliveries()[before:]
}

// pipeline returns a source, a route and a destination with the given options.
func pipeline(source, route, destination string) string {
	return `
sources: {in: {mem: {}, ` + source + `}}
routers: {in: {routes: [{to: [out], ` + route + `}]}}
destinations: {out: {mem: {}, ` + destination + `}}`
}

func TestEnvelope_EncodingStaysWithThePayloadUntilATransform(t *testing.T) {
	const transform = `transform: body.a, on-error: original`
	readable, unreadable := gzipped(`{"a": 1.0}`), gzipped(`{}`)
	for _, config := range []string{pipeline(transform, "", ""), pipeline("", transform, ""), pipeline("", "", transform)} {
		withRelay(t, config, func(t *testing.T, r *testReplica) {
			headers := map[string]string{"content-encoding": "gzip"}
			got := r.receive(Event{Body: readable, Headers: headers})[0]
			require.Equal(t, []string{"1.0", "application/json", ""}, []string{string(got.Body), got.ContentType, got.ContentEncoding})
			got = r.receive(Event{Body: unreadable, Headers: headers})[0]
			require.Equal(t, []string{string(unreadable), "", "gzip"}, []string{string(got.Body), got.ContentType, got.ContentEncoding})
		})
	}
}

func TestEnvelope_KeysAndTombstonesPassEveryStage(t *testing.T) {
	const transform = `transform: body.a`
	withRelay(t, pipeline(transform+`, filter: body == null`, transform, transform), func(t *testing.T, r *testReplica) {
		for _, e := range []Event{{}, {EmptyKey: true}, {Key: "k"}, {Key: "\x00\xff"}, {Key: "a\nb"}, {Key: strings.Repeat("k", 5000)}} {
			e.Tombstone = true
			got := r.receive(e)[0]
			arrived := Event{Key: got.Key, EmptyKey: got.EmptyKey, Tombstone: got.Tombstone}
			require.Equal(t, e, arrived)
			require.Equal(t, "true", got.Headers["X-Tombstone"])
		}
		require.Equal(t, "AP8=", r.deliveries()[3].Headers["X-Message-Key-Base64"])
		require.Equal(t, map[string]string{"kafka-key-base64": "AP8=", "kafka-tombstone": "true"}, r.messages("out")[3].Attributes)
	})
	for option, want := range map[string]string{`key`: "\xff", `'"other"'`: "other", `'""'`: "\xff"} {
		withRelay(t, pipeline("ordering-key: "+option, "", ""), func(t *testing.T, r *testReplica) {
			require.Equal(t, want, r.receive(Event{Key: "\xff"})[0].Key)
		})
	}
}

func TestEnvelope_AProducerSetsTheEnvelopeWithAttributes(t *testing.T) {
	withRelay(t, pipeline("", "", ""), func(t *testing.T, r *testReplica) {
		r.add("out",
			storage.NewMessage{Attributes: map[string]string{"kafka-tombstone": "true", "kafka-key-base64": "/w=="}},
			storage.NewMessage{Attributes: map[string]string{"kafka-tombstone": "true"}, Payload: []byte("value")},
			storage.NewMessage{Attributes: map[string]string{"kafka-key-base64": "?"}},
			storage.NewMessage{Attributes: map[string]string{"content-encoding": "gzip\r\nHost: a"}})
		for i, code := range []string{"", CodeInvalidMessage, CodeInvalidMessage, CodeInvalidHeader} {
			require.Equal(t, code, r.messages("out")[i].ReasonCode, i)
		}
		require.Len(t, r.deliveries(), 1)
		require.True(t, r.deliveries()[0].Tombstone)
		require.Equal(t, "\xff", r.deliveries()[0].Key)
		for _, name := range []string{"kafka-tombstone", "kafka-key", "Kafka-Key-Base64"} {
			_, err := r.parse(pipeline("keep-headers: ["+name+"]", "", ""))
			require.ErrorContains(t, err, "sources.in.keep-headers[0]")
		}
	})
}

func TestEnvelope_BinaryAndRepeatedHeadersAreKept(t *testing.T) {
	withRelay(t, pipeline("keep-headers: [latin, binary, list]", "", "send-attributes: [latin, binary, list]"), func(t *testing.T, r *testReplica) {
		headers := map[string]string{"latin": "\xe9", "binary": "\x00\x01"}
		for _, value := range []string{"a", "b"} {
			AddHeader(headers, "List", value)
			AddHeader(headers, "CE-Subject", value)
		}
		require.Subset(t, r.receive(Event{Headers: headers})[0].Headers, map[string]string{
			"latin": "\xe9", "binary-base64": base64.StdEncoding.EncodeToString([]byte("\x00\x01")), "list": "a, b", "ce-subject": "b",
		})
	})
}

const structuredEvent = `{"specversion":"1.0","id":"7","source":"/shop","type":"order.paid","count":3,"note":"a\nb","none":null,` +
	`"datacontenttype":"application/json","data":{"total":10.00}}`

func binaryEventHeaders() map[string]string {
	return map[string]string{"ce-specversion": "1.0", "ce-id": "7", "ce-source": "/shop", "ce-type": "order.paid", "ce-count": "3", "ce-note": "a%0Ab"}
}

func eventHeaders(d *Delivery) map[string]string {
	headers := maps.Clone(d.Headers)
	maps.DeleteFunc(headers, func(name, _ string) bool { return !strings.HasPrefix(name, "ce-") })
	return headers
}

func TestEnvelope_BothModesAreTheSameEvent(t *testing.T) {
	modes := []Event{
		{Body: []byte(`{"total":10.00}`), ContentType: "application/json", Headers: binaryEventHeaders()},
		{Body: []byte(structuredEvent), ContentType: "Application/CloudEvents+JSON; charset=utf-8"},
		{Body: gzipped(structuredEvent), ContentType: StructuredType, Headers: map[string]string{"content-encoding": "gzip"}},
	}
	for _, format := range []string{"raw", "cloudevents"} {
		for i, e := range modes {
			withRelay(t, pipeline("", `topic: order.paid, when: 'attributes["ce-count"] == "3"'`, "format: "+format), func(t *testing.T, r *testReplica) {
				got := r.receive(e)[0]
				require.Equal(t, e.Body, got.Body)
				require.Equal(t, e.ContentType, got.ContentType)
				require.Equal(t, []map[string]string{binaryEventHeaders(), {}, {}}[i], eventHeaders(got))
				require.Empty(t, r.receive(modes...))
				require.Equal(t, len(modes), r.metric("inbox_messages_total", "in", "duplicate"))
			})
		}
	}
}

func TestEnvelope_ATransformKeepsTheEventsIdentity(t *testing.T) {
	for transform, want := range map[string]Event{
		"body":      {Body: []byte(structuredEvent), ContentType: StructuredType, Headers: map[string]string{}},
		"body.data": {Body: []byte(`{"total":10.00}`), ContentType: "application/json", Headers: binaryEventHeaders()},
	} {
		withRelay(t, pipeline("", "transform: "+transform, "format: cloudevents"), func(t *testing.T, r *testReplica) {
			got := r.receive(Event{Body: []byte(structuredEvent), ContentType: StructuredType})[0]
			require.Equal(t, want, Event{Body: got.Body, ContentType: got.ContentType, Headers: eventHeaders(got)})
		})
	}
}

func TestEnvelope_ABatchIsSplitIntoItsEvents(t *testing.T) {
	second := strings.Replace(structuredEvent, `"7"`, `"8"`, 1)
	batch := Event{
		Body: gzipped("[" + structuredEvent + ", " + second + "]"), ContentType: batchType,
		Headers: map[string]string{"content-encoding": "gzip"}, DeliveryID: "one for all",
	}
	withRelay(t, pipeline("", "topic: order.paid", ""), func(t *testing.T, r *testReplica) {
		for _, want := range []Status{StatusStored, StatusDuplicate} {
			status, err := r.config.Load().sources[0].Accept(t.Context(), &batch)
			require.NoError(t, err)
			require.Equal(t, want, status)
		}
		r.receive(batch, Event{Body: []byte("[]"), ContentType: batchType}, Event{Body: []byte("{}"), ContentType: batchType})
		require.Equal(t, []string{structuredEvent, second}, r.payloads("in"))
		require.Len(t, r.deliveries(), 2)
		require.Empty(t, r.deliveries()[0].ContentEncoding)
		require.Equal(t, "{}", keptBody(r.only("in.rejected").Payload))
	})
}

func TestEnvelope_StoreHoldsFewDecompressedEventsAtATime(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}, transform: body.a, on-error: original}}`, func(t *testing.T, r *testReplica) {
		large := Event{Body: gzipped(`{"a": "` + strings.Repeat("x", maxBatchBytes) + `"}`), Headers: map[string]string{"content-encoding": "gzip"}}
		r.store.Inject(faults.Enqueue, faults.Fault{Hang: true})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		source := r.source("in")
		go func() { _ = source.Store(ctx, []Event{large, {Body: []byte("counted when it is converted")}}) }()
		advance(time.Second)
		require.Zero(t, r.metric("transform_failures_total", "source"))
	})
}

func TestEnvelope_WebhooksDecompressFewCloudEventsAtATime(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {webhook: true}, transform: body.absent, on-error: original}}`, func(t *testing.T, r *testReplica) {
		r.store.Inject(faults.Enqueue, faults.Fault{Hang: true})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		source, zipped := r.source("in"), map[string]string{"content-encoding": "gzip"}
		for range 20 {
			go func() {
				_, _ = source.Accept(ctx, &Event{Body: gzipped(structuredEvent), ContentType: StructuredType, Headers: zipped})
			}()
			go func() {
				_, _ = source.Accept(ctx, &Event{Body: gzipped("[" + structuredEvent + "]"), ContentType: batchType, Headers: zipped})
			}()
		}
		go func() { _, _ = source.Accept(ctx, &Event{Body: []byte(structuredEvent), ContentType: StructuredType}) }()
		advance(time.Second)
		require.Equal(t, 4+1, r.metric("transform_failures_total", "source"), "the number of events that are being stored")
	})
}

func TestEnvelope_RepeatedValuesAreSeparatedOnlyByLengthsThatFit(t *testing.T) {
	require.Equal(t, []string{"a, b", "", "c"}, splitValues("a, b, , c", "4,0,1"))
	for _, lengths := range []string{"", "4", "4,0", "3,1,1", "4,0,1,0", "-1", "99", "x"} {
		require.Nil(t, splitValues("a, b, , c", lengths), lengths)
	}
}
