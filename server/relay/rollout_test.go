package relay

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

func withTopic(topic string) storage.NewMessage {
	return storage.NewMessage{Payload: []byte(`{"new": 1}`), OrderingKey: "k", Attributes: map[string]string{"topic": topic}}
}

func TestRL8RolloutCreatesNoDeadLetters(t *testing.T) {
	const once = `queue-settings: {max-attempts: 1}`
	for name, configs := range map[string][2]string{
		"new route": {
			`routers: {in: {` + once + `, routes: [{topic: old, to: []}]}}`,
			`{routers: {in: {` + once + `, routes: [{topic: new, to: [out]}]}}, destinations: {out: {mem: {}}}}`,
		},
		"one message at a time": {
			`destinations: {in: {concurrency: 1, mem: {}, transform: body.old}}`,
			`destinations: {in: {concurrency: 1, mem: {}, transform: body.new}}`,
		},
		"new expression": {
			`destinations: {in: {` + once + `, mem: {}, transform: body.old}}`,
			`destinations: {in: {` + once + `, mem: {}, transform: body.new}}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, configs[1], func(t *testing.T, updated *testReplica) {
				outdated := startReplica(t, updated.store.Store, configs[0])
				for i := range 2 {
					advance(3 * time.Minute)
					outdated.add("in", withTopic("new"), withTopic("new"))
					advance(45 * time.Second)
					require.Len(t, updated.deliveries(), 2*(i+1))
				}
				x, err := outdated.diagnoser.ExplainQueue(t.Context(), access.Caller{}, "in")
				require.NoError(t, err)
				require.Equal(t, api.CauseConfigMismatch, x.Findings[0].Cause)
				require.False(t, x.Findings[0].Problem)
			})
		})
	}
}

func TestRL8ConfigurationCountsFromItsFirstMessage(t *testing.T) {
	const old = `routers: {in: {routes: [{topic: old, to: []}]}}`
	withRelay(t, old, func(t *testing.T, outdated *testReplica) {
		other := startReplica(t, outdated.store.Store, old)
		outdated.add("in", withTopic("unknown"))
		advance(5 * time.Second) // the replicas now report the old configuration
		other.reload(`routers: {in: {routes: [{topic: new, to: [out]}]}}`)
		outdated.add("in", withTopic("new"))
		advance(45 * time.Second)
		require.Len(t, other.messages("out"), 1)
	})
}

func TestRL8MessageThatNoConfigurationRoutesIsDeadLettered(t *testing.T) {
	for name, stop := range map[string]bool{"both run": false, "the other has stopped": true} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, `routers: {in: {routes: [{topic: old, to: [out]}]}}`, func(t *testing.T, r *testReplica) {
				other := startReplica(t, r.store.Store, `routers: {in: {routes: [{topic: old, to: [out]}, {topic: new, to: [out]}]}}`)
				if stop {
					other.Stop()
				}
				r.add("in", withTopic("unknown"), withTopic("old"))
				advance(45 * time.Second)
				m := r.messages("in")[0]
				require.Equal(t, []any{storage.StateDead, CodeNoRoute, int32(1)}, []any{m.State, m.ReasonCode, m.Attempt})
				require.Len(t, r.messages("out"), 1)
			})
		})
	}
}

func TestRL8UnroutableMessagesDelayTheirKeyOnlyOnce(t *testing.T) {
	withRelay(t, `routers: {in: {routes: [{topic: old, to: [out]}]}}`, func(t *testing.T, r *testReplica) {
		for range 20 {
			r.add("in", withTopic("unknown"))
		}
		r.add("in", withTopic("old"))
		advance(3 * time.Second)
		require.Len(t, r.messages("out"), 1)
	})
}

func TestRL8InvalidAddressIsOfferedToTheOtherConfiguration(t *testing.T) {
	withRelay(t, `destinations: {in: {mem: {address: old}}}`, func(t *testing.T, outdated *testReplica) {
		outdated.onSend(failWith(&SendError{Err: errors.New("empty"), DeadCode: CodeInvalidAddress}))
		updated := startReplica(t, outdated.store.Store, `destinations: {in: {mem: {address: new}}}`)
		outdated.add("in", withTopic("new"))
		advance(45 * time.Second)
		require.NotEmpty(t, outdated.deliveries())
		require.Len(t, updated.deliveries(), 1)
	})
}
