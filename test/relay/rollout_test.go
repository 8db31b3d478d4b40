package relay

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

func TestRL8ReplicaWithoutARoutePassesMessagesOn(t *testing.T) {
	t.Parallel()
	db := e2e.Postgres(t)
	updated := startReplica(t, db.URL, `routers: {in: {routes: [{topic: new, to: [out]}]}}`)
	outdated := startReplica(t, db.URL, `routers: {in: {routes: [{topic: old, to: [out]}]}}`)
	const n = 20
	outdated.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "in", Attributes: map[string]string{"topic": "unknown"}})
	for range n {
		outdated.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "in", Attributes: map[string]string{"topic": "new"}})
	}
	dead := func() int { return len(updated.messages(t, "in", queueboxv1.MessageState_MESSAGE_STATE_DEAD)) }
	eventually(t, "all messages", func() bool { return len(updated.messages(t, "out"))+dead() == n+1 })
	require.Equal(t, 1, dead())
}
