package broker_test

import (
	"database/sql"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

func TestOB12CopyKeepsOnlyItsGroup(t *testing.T) {
	h := replicatest.New(t)
	require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", GroupKey: "g"}, {Queue: "q", AfterGroup: "g"}})))
	require.Len(t, h.CompleteAll(), 2)
	h.RequireReplay(replicatest.ReplayAll(), 2, false)
	copies := h.Snapshot()
	require.Equal(t, "g", copies[1].GroupKey)
	require.Zero(t, copies[0].Flow)
}

func TestG4FollowUpJoinsTheDefaultGroup(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.Add(1)
	require.NoError(t, h.Apply(replicatest.Complete(h.Take(), storage.NewMessage{Queue: "q"}, storage.NewMessage{Queue: "q"}, storage.NewMessage{Queue: "new"}, storage.NewMessage{Queue: "new"})))
	for _, queue := range []string{"q", "new"} {
		require.Len(t, h.Poll(queue, "w", 2), 1, queue)
	}
}

func TestG4ReferenceFindsAMemberOfTheDefaultGroup(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.Add(1)
	db, err := sql.Open("sqlite", "file:"+h.Path+"?_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key) VALUES ('q', x'', 'reference')`)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	m, err := h.GetMessage(t.Context(), access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "q", IdempotencyKey: "reference"}})
	require.NoError(t, err)
	require.True(t, m.Blocked)
}

func TestCP1WaitReturnsProgressFromAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(1)
		claim, done := api.RefOf(h.Take()), make(chan broker.WaitResult)
		go func() {
			res, _ := h.WaitMessage(t.Context(), access.Caller{}, api.Target{Queue: "q", MessageID: claim.MessageID}, 5*time.Second)
			done <- res
		}()
		synctest.Wait()
		renewal := broker.Renewal{Claim: claim, Checkpoint: storage.Checkpoint{Progress: "half", HasProgress: true}}
		resp := replicatest.OpenPipe(t, h.Heartbeat).RoundTrip(&broker.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []broker.Renewal{renewal}})
		require.NoError(t, resp.Renewed.Items[0].Err)
		require.Equal(t, "half", (<-done).Progress)
	})
}
