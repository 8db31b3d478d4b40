package relay

import (
	"testing"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

func TestRollout_ReplicaWithoutARouteLeavesMessagesToTheOther(t *testing.T) {
	t.Parallel()
	db := e2e.Postgres(t)
	updated := startReplica(t, db.URL, `routers: {in: {routes: [{topic: new, to: [out]}]}}`)
	outdated := startReplica(t, db.URL, `routers: {in: {routes: [{topic: old, to: [out]}]}}`)
	const n = 20
	outdated.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "in", Attributes: map[string]string{"topic": "unknown"}})
	for range n {
		outdated.enqueue(t, &queueboxv1.EnqueueRequest{Queue: "in", Attributes: map[string]string{"topic": "new"}})
	}
	var left []*queueboxv1.Message
	eventually(t, "only the unknown topic to wait", func() bool {
		left = updated.messages(t, "in", queueboxv1.MessageState_MESSAGE_STATE_PENDING)
		return len(updated.messages(t, "out")) == n && len(left) == 1 && left[0].GetReasonCode() == "unhandled"
	})
	require.Contains(t, left[0].GetLastError(), "no_route")
	require.Zero(t, left[0].GetAttempt())
	require.Empty(t, updated.messages(t, "in", queueboxv1.MessageState_MESSAGE_STATE_DEAD))
}
