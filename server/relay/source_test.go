package relay

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func (r *testReplica) source(name string) *Source {
	sources := r.config.Load().sources
	return sources[slices.IndexFunc(sources, func(s *Source) bool { return s.name == name })]
}

// events returns events whose body and broker id are the given texts.
func events(ids ...string) []Event {
	es := make([]Event, len(ids))
	for i, id := range ids {
		es[i] = Event{Body: []byte(id), BrokerID: id}
	}
	return es
}

// Rules: IN1
func TestSource_Accept(t *testing.T) {
	const config = `
sources:
  a: {queue: in, mem: {webhook: true}, filter: body.live, idempotency-key: body.id, transform: body.n}
  b: {queue: in, mem: {webhook: true}, delay: 1m}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		long := strings.Repeat("x", 300)
		for i, tt := range []struct{ source, id, body, want string }{
			{"a", "", `{"live": true, "id": 9007199254740993, "n": 1}`, "stored"},
			{"a", "", `{"live": true, "id": 9007199254740993, "n": 1}`, "duplicate"},
			{"a", "", `{"live": true, "id": 9007199254740993, "n": 2}`, "duplicate"},
			{"a", "", `{"live": true, "id": 9007199254740992, "n": 3}`, "stored"},
			{"b", "9007199254740993", "4", "stored"},
			{"b", long + "1", "5", "stored"},
			{"b", long + "2", "6", "stored"},
			{"b", long + "2", "7", "duplicate"},
			{"a", "", `{"live": false}`, "filtered"},
			{"a", "", `text`, CodeExpressionFailed},
			{"a", "", `{"live": true, "id": 1}`, CodeExpressionFailed},
			{"a", "1", `{"live": true}`, CodeMissingKey},
			{"a", "1", `{"live": true, "id": null}`, CodeMissingKey},
			{"b", "", "", CodeMissingKey},
			{"b", "1", strings.Repeat("x", 1001), CodeTooLarge},
		} {
			status, err := r.source(tt.source).Accept(t.Context(), &Event{DeliveryID: tt.id, Body: []byte(tt.body)})
			if rejection, ok := errors.AsType[*Rejection](err); ok {
				status, err = Status(rejection.Code), nil
			}
			require.NoError(t, err, i)
			require.EqualValues(t, tt.want, status, i)
		}
		require.Equal(t, []string{"1", "3", "4", "5", "6"}, r.payloads("in"))
		delayed := r.messages("in")[2]
		require.Equal(t, time.Minute, delayed.ReadyTime.Sub(delayed.CreateTime))
		for status, want := range map[string]int{"stored": 2, "duplicate": 2, "filtered": 1, "rejected": 4} {
			require.Equal(t, want, r.metric("inbox_messages_total", "a", status), status)
		}
		require.Equal(t, 2, r.metric("inbox_rejections_total", CodeMissingKey, "a"))
		require.Equal(t, 1, r.metric("transform_failures_total", "source"))

		r.store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		_, err := r.source("b").Accept(t.Context(), &Event{DeliveryID: "2"})
		require.Equal(t, api.ReasonStorageUnavailable, reasonOf(err))
	})
}

// Rules: IN1
func TestSource_ServesOnlyWebhookSources(t *testing.T) {
	withRelay(t, `sources: {hook: {mem: {webhook: true}}, consumer: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		for request, want := range map[string]int{
			"POST /inbox/hook": http.StatusAccepted, "GET /inbox/hook": http.StatusMethodNotAllowed,
			"POST /inbox/consumer": http.StatusNotFound, "POST /inbox/hook/": http.StatusNotFound, "POST /hook": http.StatusNotFound,
		} {
			method, path, _ := strings.Cut(request, " ")
			w := httptest.NewRecorder()
			r.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, path, nil))
			require.Equal(t, want, w.Code, request)
		}
	})
}

func TestSource_RetentionCoversTheDedupWindow(t *testing.T) {
	withRelay(t, `{sources: {in: {mem: {}}}, destinations: {out: {mem: {}}}}`, func(t *testing.T, r *testReplica) {
		require.Equal(t, 7*24*time.Hour, r.settings("in").CompletedRetention)
		for config, want := range map[string]string{
			`sources: {new: {mem: {}, queue-settings: {dead-retention: 1d}}}`: `queue "new" has a dead-retention of 1d`,
			`sources: {new: {mem: {}, queue-settings: {dead-retention: 2d}}}`: `set queue-settings.dead-retention to 7d`,
		} {
			require.ErrorContains(t, r.Reload(t.Context(), r.mustParse(config)), want)
		}
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {out: {mem: {}, dedup-window: 1h, queue-settings: {lease: 1m}}, new: {mem: {}}}`)))
		require.Equal(t, time.Minute, r.settings("out").DefaultLease, "queue-settings apply to an existing queue")
	})
}

func TestSource_DefaultKeys(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		cloudEvent := map[string]string{"ce-source": "/shop", "ce-id": "7"}
		require.NoError(t, r.source("in").Store(t.Context(), []Event{
			{DeliveryID: "d", Headers: cloudEvent, BrokerID: "b"}, {Headers: cloudEvent, BrokerID: "b"}, {BrokerID: "b"}, {Key: "k"}, {Key: "k"},
		}))
		var keys []string
		for _, m := range r.messages("in") {
			keys = append(keys, m.IdempotencyKey+"|"+m.OrderingKey)
		}
		require.Equal(t, []string{"in:d|", "in:/shop 7|", "in:b|", "|k", "|k"}, keys)
	})
}

func TestSource_OriginAndTraceReachTheDestination(t *testing.T) {
	const config = `
sources: {in: {mem: {}, keep-headers: [X-Kept, X-Source, queuebox.source], topic: headers.kind, filter: '!("cookie" in headers)'}}
routers: {in: {routes: [{to: [middle]}]}, middle: {routes: [{to: [out]}]}}
destinations: {out: {mem: {}, send-attributes: [x-kept, x-other]}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		const trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
		require.NoError(t, r.source("in").Store(t.Context(), []Event{{BrokerID: "7", ContentType: "text/csv", Headers: map[string]string{
			"x-kept": "1", "x-other": "2", "kind": "paid", "cookie": "c", "x-source": "forged", "queuebox.source": "forged", "traceparent": trace,
		}}}))
		advance(time.Second)
		d := r.deliveries()[0]
		require.Equal(t, "text/csv", d.ContentType)
		require.Subset(t, d.Headers, map[string]string{
			"x-kept": "1", "X-Topic": "paid", "X-Source": "in", "X-Idempotency-Key": "7", "X-Inbox-Id": deliveryID(r.only("in").Ref), "traceparent": trace,
		})
		require.NotContains(t, d.Headers, "x-other")
		require.NotContains(t, d.Headers, "x-source")
	})
}

func TestSource_OneEventDoesNotFailItsBatch(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}, filter: 'int(topic + "0") == 0'}}`, func(t *testing.T, r *testReplica) {
		batch := events("a", "large", "b", "reused", "type", "c", "expression", "filtered", "d")
		batch[1].Body, batch[3].BrokerID, batch[4].ContentType = make([]byte, 1001), "a", "\xff\x00"
		batch[6].Topic, batch[7].Topic = "\x00"+strings.Repeat("\xff.", 100_000), "1"
		require.NoError(t, r.source("in").Store(t.Context(), batch))
		r.store.Inject(faults.Enqueue, faults.Fault{DropResponse: true, Times: 1})
		require.NoError(t, r.source("in").Store(t.Context(), batch), "a redelivery")
		require.Equal(t, []string{"a", "b", "c", "d"}, r.payloads("in"))
		var rejected []string
		for _, m := range r.messages("in.rejected") {
			rejected = append(rejected, m.Attributes["reason"]+" "+m.Attributes["truncated"]+" "+strconv.Itoa(len(keptBody(m.Payload))))
		}
		require.Equal(t, []string{"too_large true 1000", "invalid_message false 4", "expression_failed true 10"}, rejected, "the last topic is too long to keep")
		for status, want := range map[string]int{"stored": 4, "duplicate": 1 + 8, "filtered": 2, "rejected": 3} {
			require.Equal(t, want, r.metric("inbox_messages_total", "in", status), status)
		}
	})
}

func TestSource_StoreWaitsForTheDatabaseAndForRoom(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}, queue-settings: {max-messages: 2}}}`, func(t *testing.T, r *testReplica) {
		r.store.Inject(faults.Enqueue, faults.Fault{Refuse: true})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, r.source("in").Store(ctx, events("a")), context.DeadlineExceeded)
		require.Less(t, r.store.Calls(faults.Enqueue), 50)

		r.store.Clear(faults.Enqueue)
		stored := make(chan error, 1)
		go func() { stored <- r.source("in").Store(t.Context(), events("a", "b", "c")) }()
		advance(10 * time.Second)
		require.Empty(t, stored)
		require.Equal(t, []string{"a", "b"}, r.payloads("in"))
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`{sources: {in: {mem: {}}}, destinations: {in: {mem: {}}}}`)))
		require.NoError(t, <-stored)
		advance(time.Second)
		require.ElementsMatch(t, []string{"a", "b", "c"}, r.bodies())
	})
}

func TestSource_ConsumerReconnectsWithBackoff(t *testing.T) {
	withRelay(t, ``, func(t *testing.T, r *testReplica) {
		var calls atomic.Int32
		r.consume = func(context.Context, *Source) error {
			if calls.Add(1) == 2 {
				panic("bug")
			}
			return errors.New("wrong password " + testSecret)
		}
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {token: {env: SECRET}}}}`)))
		advance(time.Minute)
		require.InDelta(t, 11, calls.Load(), 2)
		require.Contains(t, r.logged(), "wrong password (secret)")
		require.NotContains(t, r.logged(), testSecret)
	})
}

// An event that cannot be stored as a rejected event either would block its source forever.
func FuzzEvent(f *testing.F) {
	f.Add([]byte(`{"id": 1, "key": "k"}`), "topic", "id")
	f.Add([]byte("\xff"), "\x00\xff", strings.Repeat("\n", 300))
	c, err := new(memPeer).parse(`sources: {in: {mem: {}, ordering-key: 'body.?key.orValue(key)', transform: body, keep-headers: [a]}}`)
	require.NoError(f, err)
	s := c.sources[0]
	s.config, s.relay = c, &Relay{Options: Options{MaxPayloadBytes: 10}}
	f.Fuzz(func(t *testing.T, body []byte, text, id string) {
		e := &Event{Body: body, ContentType: text, Topic: text, Key: text, BrokerID: id, Headers: map[string]string{"a": text, "traceparent": text}}
		storable := func(text string, limit int) {
			require.True(t, utf8.ValidString(text) && !strings.Contains(text, "\x00") && len(text) <= limit, "%q", text)
		}
		m, rejection := s.convert(e, false, func() {})
		if rejection != nil {
			m = new(s.rejected(e, rejection).message)
			require.LessOrEqual(t, len(m.Payload), 10+api.RejectedHeadroom)
			storable(strings.Join(slices.Collect(maps.Values(m.Attributes)), ""), api.MaxAttributeBytes-100)
			if got, truncated := restore(&storage.Message{Payload: m.Payload, Attributes: m.Attributes, IdempotencyKey: m.IdempotencyKey}); truncated == nil {
				require.Equal(t, e, got)
			}
		}
		storable(m.IdempotencyKey, api.MaxNameBytes)
		storable(m.OrderingKey, api.MaxNameBytes)
	})
}
