package relay

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

const fanOut = `routers: {in: {routes: [{to: [a, b]}]}}`

func TestRouter_TopicPatterns(t *testing.T) {
	for pattern, topics := range map[string]map[string]bool{
		"order.*":  {"order.paid": true, "order.a.b": false, "order.": false, "orderxpaid": false, "my.order.paid": false},
		"order.**": {"order.paid": true, "order.a.b": true, "order": false},
		"*.paid":   {"order.paid": true, "order.paid\n": false},
		"**":       {"": true, "a\nb": true},
		"a+(b":     {"a+(b": true, "aa(b": false},
	} {
		for topic, want := range topics {
			require.Equal(t, want, topicPattern(pattern).MatchString(topic), "%q %q", pattern, topic)
		}
	}
}

func TestRouter_Routes(t *testing.T) {
	const config = `
routers:
  in:
    match: %s
    grace-period: 0
    routes:
      - {topic: "order.*", when: body.n > 1, to: [a, a]}
      - {topic: "order.*", to: [a, b], transform: body.n}
      - {topic: noise, to: []}
      - {topic: lenient, to: [b], transform: body.missing, on-error: original}
      - {topic: large, to: [a, b], transform: raw + raw}`
	for match, wantB := range map[string][]string{"first": {"1", "text"}, "all": {"2", "1", "text"}} {
		withRelay(t, fmt.Sprintf(config, match), func(t *testing.T, r *testReplica) {
			for i, tt := range []struct{ topic, payload, code string }{
				{"order.paid", `{"n": 2}`, ""},
				{"order.paid", `{"n": 1}`, ""},
				{"noise", "", ""},
				{"lenient", "text", ""},
				{"order.paid", "text", CodeExpressionFailed},
				{"other", "", CodeNoRoute},
				{"large", strings.Repeat("x", 600), CodeInvalidMessage},
			} {
				r.add("in", storage.NewMessage{Payload: []byte(tt.payload), Attributes: map[string]string{"topic": tt.topic}})
				require.Equal(t, tt.code, r.messages("in")[i].ReasonCode, i)
			}
			require.Equal(t, []string{`{"n": 2}`, "1"}, r.payloads("a"))
			require.Equal(t, wantB, r.payloads("b"))
			require.Equal(t, 4, r.metric("router_messages_total", "in", "routed"))
			require.Equal(t, 3, r.metric("router_messages_total", "in", "dead"))
			require.Equal(t, 1, r.metric("transform_failures_total", "router"))
		})
	}
}

func TestRouter_CreatesEachCopyOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		fault faults.Fault
		lost  int
	}{
		"lost response": {fault: faults.Fault{DropResponse: true, Times: 2}},
		"lost request":  {fault: faults.Fault{DropRequest: true, Times: 2}},
		"lost claim":    {fault: faults.Fault{Delay: 2 * time.Second, Times: 1}, lost: 1},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, fanOut, func(t *testing.T, r *testReplica) {
				r.store.Inject(faults.Settle, tt.fault)
				expiry := time.Now().Add(time.Hour).UTC()
				r.add("in", storage.NewMessage{IdempotencyKey: "once", OrderingKey: "k", Priority: 3, ExpireTime: expiry})
				if tt.lost > 0 {
					r.revoke("in")
				}
				advance(time.Minute)
				for _, queue := range []string{"a", "b"} {
					m := r.only(queue)
					require.Equal(t, []any{"", "once", "k", int32(3), expiry}, []any{m.IdempotencyKey, m.Metadata[keyMetadata], m.OrderingKey, m.Priority, m.ExpireTime})
				}
				require.Equal(t, tt.lost, r.metric("claims_lost_total", "inbox"))
				require.Equal(t, 1, r.metric("router_messages_total", "in", "routed"))
			})
		})
	}
}

func TestRouter_KeepsTheOrderOfEachKeyOnTwoReplicas(t *testing.T) {
	withRelay(t, fanOut, func(t *testing.T, r *testReplica) {
		other := startReplica(t, r.store.Store, fanOut)
		r.store.Inject(faults.Settle, faults.Fault{DropResponse: true, After: 1, Times: 8})
		ms, want := make([]storage.NewMessage, 60), map[string][]string{}
		for i := range ms {
			key := strconv.Itoa(i % 4)
			ms[i], want[key] = storage.NewMessage{Payload: []byte(strconv.Itoa(i)), OrderingKey: key}, append(want[key], strconv.Itoa(i))
		}
		r.add("in", ms[:30]...)
		other.add("in", ms[30:]...)
		advance(time.Minute)
		for _, queue := range []string{"a", "b"} {
			got := map[string][]string{}
			for _, m := range r.messages(queue) {
				got[m.OrderingKey] = append(got[m.OrderingKey], string(m.Payload))
			}
			require.Equal(t, want, got)
		}
	})
}

func TestRouter_AFullQueueDelaysNoOther(t *testing.T) {
	const config = fanOut + `
destinations:
  a: {queue: stuck, mem: {}, transform: b"stuck", queue-settings: {max-messages: 1}}
  b: {mem: {}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		r.onSend(func(ctx context.Context, d *Delivery) error {
			if string(d.Body) == "stuck" {
				return hang(ctx, d)
			}
			return nil
		})
		r.add("in", make([]storage.NewMessage, 40)...)
		advance(time.Second)
		require.Len(t, r.messages("stuck"), 40)
		require.Equal(t, 40, r.metric("outbox_messages_total", "b", "sent"))

		advance(5 * time.Second)
		full := r.findingOf("stuck", api.CauseQueueFull)
		require.True(t, full.Problem)
		require.Contains(t, full.Description, "39 over the limit, which does not stop routers")
		require.Empty(t, r.problems("b"))
	})
}

func TestRouter_DeletedQueuesGetTheirSettingsBack(t *testing.T) {
	const config = `
sources: {in: {mem: {}, filter: body}, lone: {mem: {}}}
routers: {in: {routes: [{to: [out]}]}}
destinations: {out: {mem: {}}, idle: {mem: {}}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		before := map[string]storage.QueueSettings{}
		remove := func(queues ...string) {
			for _, queue := range queues {
				before[queue] = r.settings(queue)
				_, err := r.admin.DeleteQueue(t.Context(), access.Caller{}, queue, "", true)
				require.NoError(t, err)
			}
		}
		remove("in", "in.rejected", "out", "lone", "idle")
		require.NoError(t, r.source("in").Store(t.Context(), []Event{{Body: []byte("true")}, {Body: []byte("invalid")}}))
		_, err := r.source("lone").Accept(t.Context(), &Event{DeliveryID: "1"})
		require.NoError(t, err)
		advance(time.Minute)
		require.Equal(t, []string{"true"}, r.bodies())
		for queue, want := range before {
			require.Equal(t, want, r.settings(queue), queue)
		}
	})
}

func TestRouter_CopyInheritsGroupAndBatch(t *testing.T) {
	const config = `routers: {in: {match: all, routes: [{to: [a]}, {to: [b], leave-group: true}, {to: [c], leave-batch: true}]}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		r.add("in", storage.NewMessage{GroupKey: "tenant", Batch: storage.BatchRef{Queue: "home", Key: "import"}})
		for queue, want := range map[string][]string{"a": {"tenant", "import"}, "b": {"", "import"}, "c": {"tenant", ""}} {
			m := r.messages(queue)[0]
			require.Equal(t, want, []string{m.GroupKey, m.Flow.Batch.Key}, queue)
		}
	})
}

func TestRouter_SourceChoosesOrderAndGroup(t *testing.T) {
	const config = `sources: {in: {mem: {}, ordering-key: body.customer, group-key: body.tenant}}`
	withRelay(t, config, func(t *testing.T, r *testReplica) {
		events := []Event{{Body: []byte(`{"customer": "c", "tenant": "t"}`)}, {Body: []byte(`{"customer": "c"}`)}}
		require.NoError(t, r.source("in").Store(t.Context(), events))
		m := r.messages("in")[0]
		require.Equal(t, []string{"c", "t"}, []string{m.OrderingKey, m.GroupKey})
		require.Len(t, r.messages("in.rejected"), 1)
	})
}

func TestRouter_RelaySharesNoLimitWithAPrincipalNamedRelay(t *testing.T) {
	withRelay(t, fanOut, func(t *testing.T, r *testReplica) {
		tenant := &auth.Principal{Name: "relay", Grants: []auth.Grant{{Role: auth.Worker, Pattern: "a"}}, Limits: auth.Limits{Waiters: 1}}
		_, err := r.broker.Claim(t.Context(), access.Caller{Principal: tenant}, broker.ClaimRequest{Queue: "a", MaxMessages: 1, Wait: time.Second})
		require.NoError(t, err, "the router's waiting claim counted toward the tenant's limit")
	})
}
