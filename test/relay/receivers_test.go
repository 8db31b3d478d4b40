package relay

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

func (n numbered) event() feedEvent {
	return feedEvent{id: n.Key + "/" + strconv.Itoa(n.N), key: n.Key, body: n.body()}
}

// sourceConfig returns the YAML of a source that stores numbered events in the queue "events".
func sourceConfig(p protocol, f *feed) string {
	return fmt.Sprintf("sources:\n  %s: {queue: events, ordering-key: body.key, %s}\n", p.name, f.config)
}

// awaitAcknowledgements waits until the source has acknowledged every event, and stops the replica.
func (f *feed) awaitAcknowledgements(t *testing.T, r *replica) {
	t.Helper()
	acknowledged := func() bool { return f.pending == nil || f.pending() == 0 }
	eventually(t, "the acknowledgements", acknowledged)
	r.stop(t)
	require.True(t, acknowledged(), "the broker requeued an event")
}

func TestReceivers_RedeliveredEventsAreStoredOnceAndInKeyOrder(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		const keys, total = 3, 30
		f, storage, s := p.newFeed(t), e2e.Postgres(t).URL, httpSink(t)
		publish := func(r *replica) {
			for i := range total {
				require.NoError(t, f.publish(t.Context(), r.inbox, numbered{strconv.Itoa(i % keys), i / keys}.event()))
			}
		}
		r := startReplica(t, storage, sourceConfig(p, f))
		publish(r)
		r.await(t, total, inboxMetric, `status="stored"`)
		f.awaitAcknowledgements(t, r)

		if f.rewind != nil {
			f.rewind()
		}
		r = startReplica(t, storage, sourceConfig(p, f)+fmt.Sprintf(`destinations: {events: {%s}}`, s.config))
		if f.rewind == nil {
			publish(r)
		}
		r.await(t, total, inboxMetric, `status="duplicate"`)
		require.Len(t, r.messages(t, "events"), total)
		requireKeyOrder(t, total, distinctBodies(t, s.await(t, total)))
		f.awaitAcknowledgements(t, r)
	})
}

// Rules: IN1
func TestReceivers_NothingIsAcknowledgedWhileTheDatabaseIsDown(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		f, storage := p.newFeed(t), e2e.Postgres(t).URL
		network, proxied := proxy.ForURL(t, storage)
		r := startReplica(t, proxied, sourceConfig(p, f))
		network.Refuse(true)
		network.Cut()

		e := numbered{"a", 0}.event()
		err := f.publish(t.Context(), r.inbox, e)
		logged := "cannot store events"
		if f.pending == nil {
			logged = "refused an event with storage_unavailable"
		}
		eventually(t, "a failure to store", func() bool { return strings.Contains(r.Log(), logged) })
		r.stop(t)
		if f.pending == nil {
			require.Equal(t, httpStatusError(http.StatusServiceUnavailable), err)
		} else {
			require.NoError(t, err)
			eventually(t, "the event to be pending", func() bool { return f.pending() > 0 })
		}

		r = startReplica(t, storage, sourceConfig(p, f))
		if err != nil {
			require.NoError(t, f.publish(t.Context(), r.inbox, e))
		}
		r.await(t, 1, inboxMetric, `status="stored"`)
		stored := r.messages(t, "events")
		require.Len(t, stored, 1)
		require.Equal(t, e.body, stored[0].GetPayload())
	})
}

func TestReceivers_AnUnusableEventDoesNotBlockTheNextOne(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		f := p.newFeed(t)
		r := startReplica(t, e2e.Postgres(t).URL, sourceConfig(p, f))
		unusable := feedEvent{id: "unusable", key: "a", body: []byte("not JSON")}
		err := f.publish(t.Context(), r.inbox, unusable)
		require.NoError(t, f.publish(t.Context(), r.inbox, numbered{"a", 0}.event()))
		r.await(t, 1, inboxMetric, `status="stored"`)
		r.await(t, 1, "queuebox_inbox_rejections_total", `reason="expression_failed"`)
		require.Len(t, r.messages(t, "events"), 1)
		require.NoError(t, err)
		rejected := r.messages(t, "events.rejected")
		require.Len(t, rejected, 1)
		require.Regexp(t, `^\{.*\}\nnot JSON$`, string(rejected[0].GetPayload()))
		require.Subset(t, rejected[0].GetAttributes(), map[string]string{"source": p.name, "reason": "expression_failed"})
		require.Contains(t, rejected[0].GetAttributes()["error"], "ordering-key")
		f.awaitAcknowledgements(t, r)
	})
}

func TestReceivers_TraceContextAndOriginPassThroughEveryStage(t *testing.T) {
	t.Parallel()
	eachProtocol(t, func(t *testing.T, p protocol) {
		const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
		f, s := p.newFeed(t), p.newSink(t)
		r := startReplica(t, e2e.Postgres(t).URL, sourceConfig(p, f)+fmt.Sprintf(`
routers: {events: {routes: [{to: [out]}]}}
destinations: {out: {send-attributes: [x-private], %s}}`, s.config))
		e := numbered{"a", 0}.event()
		e.headers = map[string]string{"traceparent": "00-" + traceID + "-00f067aa0ba902b7-01", "tracestate": "vendor=1", "x-private": "1"}
		require.NoError(t, f.publish(t.Context(), r.inbox, e))
		got := s.await(t, 1)[0]
		require.Equal(t, e.body, got.body)
		require.Contains(t, got.headers["traceparent"], traceID)
		require.Subset(t, got.headers, map[string]string{"tracestate": "vendor=1", "x-source": p.name, "x-message-key": "a"})
		require.NotEmpty(t, got.headers["x-inbox-id"])
		require.NotEmpty(t, got.headers["x-idempotency-key"])
		require.NotContains(t, got.headers, "x-private")
	})
}
