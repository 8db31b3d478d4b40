package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

const (
	oldRoutes = `routers: {in: {queue-settings: {max-attempts: 1}, routes: [{topic: old, to: [out]}]}}`
	newRoutes = `routers: {in: {queue-settings: {max-attempts: 1}, routes: [{topic: new, to: [out]}]}}`
)

func withTopic(n int, topic, key string) []storage.NewMessage {
	m := storage.NewMessage{Payload: []byte(`{"new": 1}`), OrderingKey: key, Attributes: map[string]string{"topic": topic}}
	return slices.Repeat([]storage.NewMessage{m}, n)
}

// requireGracePeriodEnds checks that the only message of the queue "in" waits for d, and then dies.
func (r *testReplica) requireGracePeriodEnds(d time.Duration, code string) {
	r.t.Helper()
	advance(d - 2*time.Second)
	m := r.only("in")
	require.Equal(r.t, storage.StatePending, m.State)
	require.Equal(r.t, api.CodeUnhandled, m.ReasonCode)
	require.Contains(r.t, m.LastError, code+": ")
	advance(4 * time.Second)
	dead := r.only("in")
	require.Equal(r.t, []any{storage.StateDead, code, m.Attempt + 1}, []any{dead.State, dead.ReasonCode, dead.Attempt})
	require.NotContains(r.t, dead.LastError, "unhandled since")
}

func TestRollout_MessageWaitsAndIsThenDeadLettered(t *testing.T) {
	for name, tt := range map[string]struct {
		config, code string
		period       time.Duration
	}{
		"no route":        {oldRoutes, CodeNoRoute, 5 * time.Minute},
		"expression":      {`destinations: {in: {mem: {}, transform: body.old}}`, CodeExpressionFailed, 5 * time.Minute},
		"address":         {`destinations: {in: {mem: {}, grace-period: 20s}}`, CodeInvalidAddress, 20 * time.Second},
		"beyond one hour": {`routers: {in: {grace-period: 70m, routes: [{topic: old, to: []}]}}`, CodeNoRoute, 70 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, tt.config, func(t *testing.T, r *testReplica) {
				r.onSend(failWith(&SendError{Err: errors.New("empty"), DeadCode: CodeInvalidAddress}))
				advance(30 * time.Second)
				r.add("in", withTopic(1, "new", "k")...)
				x, err := r.diagnoser.ExplainQueue(t.Context(), access.Caller{}, "in")
				require.NoError(t, err)
				require.True(t, x.Findings[0].Problem)
				require.Regexp(t, "configuration cannot handle.*"+tt.code+".*grace-period", x.Findings[0].Description)
				r.requireGracePeriodEnds(tt.period, tt.code)
				require.EqualValues(t, 1, r.only("in").Attempt)
			})
		})
	}
}

func TestRollout_HoldKeepsTheGracePeriod(t *testing.T) {
	withRelay(t, `destinations: {out: {mem: {}, grace-period: 1m}}`, func(t *testing.T, r *testReplica) {
		r.onSend(failWith(&SendError{Err: errors.New("empty"), DeadCode: CodeInvalidAddress}))
		r.add("out", forGroup("a", 1)...)
		advance(500 * time.Millisecond)
		waiting := r.only("out")

		r.onSend(throttle(30 * time.Second))
		r.add("out", forGroup("a", 1)...)
		advance(10 * time.Second)
		require.Equal(t, 3, r.outcomes("released"), "the hold has released the waiting message")
		held := r.messages("out")[0]
		require.Equal(t, api.CodeUnhandled, held.ReasonCode)
		require.Equal(t, waiting.LastError, held.LastError)
	})
}

func TestRollout_OtherMessagesDoNotWait(t *testing.T) {
	withRelay(t, `destinations: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		r.add("in", withPayloads("sent")...)
		r.onSend(failWith(&SendError{Err: errors.New("large"), DeadCode: CodeTooLarge}))
		r.add("in", withPayloads("refused")...)
		ms := r.messages("in")
		require.Equal(t, []storage.State{storage.StateCompleted, storage.StateDead}, []storage.State{ms[0].State, ms[1].State})
		require.Zero(t, r.metric("outbox_messages_total", "in", "released"))
	})
}

// distantStore is a database that answers claims late.
type distantStore struct{ storage.Store }

func (s distantStore) Claim(ctx context.Context, p storage.ClaimParams) (storage.ClaimResult, error) {
	defer time.Sleep(20 * time.Millisecond)
	return s.Store.Claim(ctx, p)
}

func TestRollout_UpdatedReplicaGetsTheMessagesEvenIfItIsSlower(t *testing.T) {
	for name, tt := range map[string]struct {
		old, updated, key string
		n                 int
	}{
		"new route":      {oldRoutes, newRoutes, "", 200},
		"one key":        {oldRoutes, newRoutes, "k", 10},
		"new expression": {`destinations: {in: {concurrency: 1, mem: {}, transform: body.old}}`, `destinations: {in: {mem: {}, transform: body.new}}`, "", 5},
	} {
		t.Run(name, func(t *testing.T) {
			withRelay(t, tt.old, func(t *testing.T, outdated *testReplica) {
				startReplica(t, distantStore{outdated.store.Store}, tt.updated)
				advance(300 * time.Millisecond)
				outdated.add("in", withTopic(tt.n, "new", tt.key)...)
				advance(2 * time.Minute)
				for _, m := range outdated.messages("in") {
					require.Equal(t, storage.StateCompleted, m.State)
					require.EqualValues(t, 1, m.Attempt)
				}
			})
		})
	}
}

func TestRollout_ReloadRestartsThePeriodAndCanRepair(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		r.add("in", withTopic(1, "unknown", "k")...)
		advance(4 * time.Minute)
		r.reload(oldRoutes)
		r.requireGracePeriodEnds(5*time.Minute, CodeNoRoute)

		r.add("in", withTopic(1, "new", "")...)
		advance(4 * time.Minute)
		r.reload(newRoutes)
		advance(time.Minute)
		require.Len(t, r.messages("out"), 1)
	})
}

func TestRollout_StartRestartsThePeriod(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		r.Stop()
		r.add("in", withTopic(1, "new", "")...)
		advance(6 * time.Minute)
		startReplica(t, r.store.Store, oldRoutes).requireGracePeriodEnds(5*time.Minute, CodeNoRoute)
	})
}

func TestRollout_DelayAndRedriveRestartThePeriod(t *testing.T) {
	withRelay(t, oldRoutes, func(_ *testing.T, r *testReplica) {
		r.add("in", storage.NewMessage{Delay: 6 * time.Minute})
		r.requireGracePeriodEnds(11*time.Minute, CodeNoRoute)
		r.redriveAll()
		r.requireGracePeriodEnds(5*time.Minute, CodeNoRoute)
	})
}

func (r *testReplica) redriveAll() {
	r.t.Helper()
	_, err := r.admin.Redrive(r.t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: admin.BulkRequest{
		Queue: "in", Filter: api.Filter{States: []storage.State{storage.StateDead}}, All: true,
	}})
	require.NoError(r.t, err)
}

func TestRollout_RedriveGivesAKeyOneNewPeriod(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		r.add("in", withTopic(20, "new", "k")...)
		advance(6 * time.Minute)
		require.Equal(t, 20, r.metric("router_messages_total", "in", "dead"))

		r.redriveAll()
		advance(5*time.Minute - 5*time.Second)
		require.Equal(t, 20, r.metric("router_messages_total", "in", "dead"), "the messages wait again")
		advance(10 * time.Second)
		require.Equal(t, 40, r.metric("router_messages_total", "in", "dead"), "their waits do not add up")
	})
}

func TestRollout_RedriveDuringARolloutUnblocksAKey(t *testing.T) {
	const config = `routers: {in: {queue-settings: {ordering: block-on-dead}, routes: [{topic: %s, to: [out]}]}}`
	withRelay(t, fmt.Sprintf(config, "old"), func(t *testing.T, outdated *testReplica) {
		outdated.add("in", withTopic(10, "new", "k")...)
		advance(6 * time.Minute)
		require.Equal(t, 1, outdated.metric("router_messages_total", "in", "dead"))

		startReplica(t, distantStore{outdated.store.Store}, fmt.Sprintf(config, "new"))
		outdated.redriveAll()
		advance(2 * time.Minute)
		require.Len(t, outdated.messages("out"), 10)
	})
}

func TestRollout_RedrivesDoNotProlongAnotherMessagesWait(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		r.add("in", withTopic(1, "new", "redriven")...)
		advance(2 * time.Minute)
		r.add("in", withTopic(1, "new", "waiting")...)
		advance(4 * time.Minute)
		r.redriveAll()
		advance(time.Minute + 5*time.Second)
		require.Equal(t, 2, r.metric("router_messages_total", "in", "dead"))
	})
}

func TestRollout_WaitsWithinAKeyDoNotAddUp(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		r.add("in", append(withTopic(20, "unknown", "k"), withTopic(1, "old", "k")...)...)
		advance(5*time.Minute + 5*time.Second)
		require.Len(t, r.messages("out"), 1)
		require.Equal(t, 20, r.metric("router_messages_total", "in", "dead"))
	})
}

func TestRollout_BacklogOfWaitingMessagesIsPacedAndDelaysNoOther(t *testing.T) {
	withRelay(t, oldRoutes, func(t *testing.T, r *testReplica) {
		const backlog = 1000
		r.add("in", withTopic(backlog, "unknown", "")...)
		for i := range 4 {
			advance(5 * time.Second)
			r.add("in", withTopic(1, "old", "")...)
			require.Len(t, r.messages("out"), i+1)
		}
		require.Less(t, r.metric("router_messages_total", "in", "released"), 3*backlog)
		require.Less(t, r.store.Calls(faults.Claim), 2*backlog)
	})
}
