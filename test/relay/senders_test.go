package relay

import (
	"encoding/json"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

const (
	outboxMetric = "queuebox_outbox_messages_total"
	inboxMetric  = "queuebox_inbox_messages_total"
)

// numbered is the body of the Nth message of a key, counting from 0.
type numbered struct {
	Key string `json:"key"`
	N   int    `json:"n"`
}

func (n numbered) body() []byte { return fmt.Appendf(nil, `{"key":%q,"n":%d}`, n.Key, n.N) }

// requireKeyOrder checks that bodies has want messages, and that each key counts up without a gap
// or a repetition.
func requireKeyOrder(t *testing.T, want int, bodies [][]byte) {
	t.Helper()
	next := map[string]int{}
	for _, body := range bodies {
		var got numbered
		require.NoError(t, json.Unmarshal(body, &got))
		require.Equal(t, next[got.Key], got.N, "next message of key %s", got.Key)
		next[got.Key]++
	}
	require.Equal(t, want, len(bodies), "number of messages") //nolint:testifylint // Len would print every message
}

// distinctBodies returns the body of each id's first arrival. A message that arrived under two ids
// is returned twice.
func distinctBodies(t *testing.T, all []arrival) (bodies [][]byte) {
	t.Helper()
	byID := map[string][]byte{}
	for _, a := range all {
		if first, seen := byID[a.headers["x-message-id"]]; seen {
			require.Equal(t, string(first), string(a.body), "two messages have the same id")
		} else {
			byID[a.headers["x-message-id"]], bodies = a.body, append(bodies, a.body)
		}
	}
	return bodies
}

// This test freezes the shared brokers, so it does not run in parallel with other tests.
//
// Rules: OB1
//
//nolint:tparallel // see above
func TestSenders_CompletionFollowsTheAcknowledgementAndKeysStayInOrder(t *testing.T) {
	eachProtocol(t, func(t *testing.T, p protocol) {
		const keys, perKey = 3, 4
		s := p.newSink(t)
		r := startReplica(t, e2e.Postgres(t).URL, fmt.Sprintf(`destinations: {out: {timeout: 1s, %s}}`, s.config))
		send := func(n int) {
			for k := range keys {
				m := numbered{strconv.Itoa(k), n}
				r.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "out", OrderingKey: m.Key, Payload: m.body()})
			}
		}
		send(0) // establishes the connection, so that later sends are written but not acknowledged
		r.await(t, keys, outboxMetric, `status="sent"`)

		thaw := s.freeze()
		for n := 1; n < perKey; n++ {
			send(n)
		}
		r.await(t, 1, outboxMetric, `status="retried"`) // counted after the settlement
		require.Len(t, r.messages(t, "out", queueboxv1.MessageState_MESSAGE_STATE_COMPLETED), keys)

		thaw()
		r.await(t, keys*perKey, outboxMetric, `status="sent"`)
		requireKeyOrder(t, keys*perKey, distinctBodies(t, s.await(t, keys*perKey)))
	})
}

func TestSenders_BodyAndHeadersArrive(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		raw, cloud := p.newSink(t), p.newSink(t)
		r := startReplica(t, e2e.Postgres(t).URL, fmt.Sprintf(`
destinations:
  raw: {headers: {X-Region: configured}, send-attributes: [tenant], %s}
  cloud: {format: cloudevents, send-attributes: [tenant], %s}`, raw.config, cloud.config))
		body := []byte("\x00\xff not JSON\r\n")
		for _, queue := range []string{"raw", "cloud"} {
			r.enqueue(t, &queueboxv1.EnqueueRequest{
				Queue: queue, Payload: body, ContentType: "application/x-test", OrderingKey: "customer-1", IdempotencyKey: "order-7",
				Attributes: map[string]string{
					"topic": "order.paid", "correlation_id": "c-1", "tenant": "acme",
					"x-region": "forged", "x-attempt": "forged", "x-message-id": "forged", "authorization": "forged", "x-forwarded-user": "forged",
				},
			})
		}
		for _, s := range []*sink{raw, cloud} {
			got := s.await(t, 1)[0]
			require.Equal(t, body, got.body)
			require.Subset(t, got.headers, map[string]string{
				"content-type": "application/x-test", "x-topic": "order.paid", "x-message-key": "customer-1",
				"x-idempotency-key": "order-7", "x-correlation-id": "c-1", "tenant": "acme",
			})
			require.Regexp(t, `^[0-9a-f]{32}$`, got.headers["x-message-id"])
			require.Regexp(t, `^\d+$`, got.headers["x-sequence"])
			require.Regexp(t, `^[1-9]\d*$`, got.headers["x-attempt"]) // a new Kafka topic can cause a retry
			require.NotContains(t, got.headers, "authorization")
			require.NotContains(t, got.headers, "x-forwarded-user")
		}

		headers, ce := raw.received()[0].headers, p.cloudEventsPrefix
		require.Equal(t, "configured", headers["x-region"])
		require.NotContains(t, headers, ce+"id")

		headers = cloud.received()[0].headers
		require.Subset(t, headers, map[string]string{
			ce + "specversion": "1.0", ce + "id": headers["x-message-id"], ce + "type": "order.paid", ce + "source": "/queuebox/cloud",
		})
		_, err := time.Parse(time.RFC3339, headers[ce+"time"])
		require.NoError(t, err)
	})
}
