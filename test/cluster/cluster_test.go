package cluster_test

import (
	"errors"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// A cluster grows from one shard to two, moves a queue and loses a shard's primary, all under load.
//
// Rules: D4, D9, O1
func TestCluster_AddShardMoveQueueAndFailOver_Torture(t *testing.T) {
	t.Parallel()
	c := startCluster(t, dbserver.Options{}, 3)
	a, b := c.startReplica(t), c.startReplica(t)
	loads := []*load{startLoad(t, "moves", a, b), startLoad(t, "stays", a, b)}
	requireProgress(t, loads...)

	c.AddShard(1)
	for round := range need.Size(1, 10) {
		c.move(t, "moves", c.Shards[(round+1)%2])
		requireProgress(t, loads...)

		primary := c.Shards[0].Primary()
		primary.Kill()
		requireProgress(t, loads...)
		primary.Start()
	}
	finish(t, loads...)
}

// Each shard fails in turn. One of them is the database's primary shard, and one holds the catalog.
//
// Rules: D3
func TestCluster_OneShardDown_Torture(t *testing.T) {
	t.Parallel()
	c := startCluster(t, dbserver.Options{}, 1, 1)
	replica := c.startReplica(t)
	var loads []*load
	for _, shard := range c.Shards {
		loads = append(loads, startLoad(t, "on-"+shard.Name, replica))
		c.move(t, "on-"+shard.Name, shard)
	}
	for i, shard := range c.Shards {
		requireProgress(t, loads...)
		t.Logf("killing %s", shard.Name)
		shard.Nodes[0].Kill()
		// The outage must outlast the replica's caches and the timeout of its readiness check.
		for end := time.Now().Add(need.Size(12*time.Second, 90*time.Second)); time.Now().Before(end); {
			requireProgress(t, loads[1-i])
			code, body := replica.Get(t, "/readyz")
			require.Equal(t, http.StatusOK, code, "%s is down: %s", shard.Name, body)
		}
		shard.Nodes[0].Start()
	}
	requireProgress(t, loads...)
	finish(t, loads...)
}

// A MongoDB transaction outlives the connection of its client and keeps its locks. Another replica
// must abort it.
//
// Rules: D4
func TestCluster_ReplicaKilledInTransaction_Torture(t *testing.T) {
	t.Parallel()
	const lease = time.Second
	// With this limit, MongoDB does not abort the transaction itself during the test.
	c := startCluster(t, dbserver.Options{Settings: map[string]string{"transactionLifetimeLimitSeconds": "3600"}}, 1)
	victim, secondRouter := c.startReplica(t), c.StartRouter(dbserver.Options{})
	client := victim.Client(t)
	var ids []string
	for range 2 {
		out, err := client.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key"})
		require.NoError(t, err)
		ids = append(ids, out.GetMessageId())
	}
	claim := func(lease time.Duration) (*queueboxv1.CompleteRequest, int32) {
		var messages []*queueboxv1.ClaimedMessage
		eventually(t, "a message is delivered", func() bool {
			out, _ := client.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "q", LeaseMs: lease.Milliseconds(), WaitMs: 1000})
			messages = out.GetMessages()
			return len(messages) > 0
		})
		m := messages[0].GetMessage()
		return &queueboxv1.CompleteRequest{Queue: "q", MessageId: m.GetMessageId(), ClaimToken: messages[0].GetClaimToken()}, m.GetAttempt()
	}
	claim(lease)

	// The router never forwards a commit, so the replica's next write keeps the queue locked.
	failPoint := bson.E{Key: "configureFailPoint", Value: "failCommand"}
	c.Router.Admin(bson.D{failPoint, {Key: "mode", Value: "alwaysOn"}, {Key: "data", Value: bson.M{
		"failCommands": bson.A{"commitTransaction"}, "blockConnection": true, "blockTimeMS": time.Hour.Milliseconds(), "closeConnection": true,
	}}})
	var pending sync.WaitGroup
	pending.Go(func() { _, _ = client.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key"}) })
	observations := 0
	eventually(t, "the queue stays locked", func() bool {
		if observations++; !c.locked(t, "q") {
			observations = 0
		}
		return observations == 10
	})
	victim.Kill()
	killed := time.Now()
	pending.Wait()
	c.Router = secondRouter // turning the fail point off would take ten seconds
	require.True(t, c.locked(t, "q"), "the transaction must outlive the replica")

	client = c.startReplica(t).Client(t)
	for i, wantAttempt := range []int32{2, 1} {
		completion, attempt := claim(time.Hour)
		require.Equal(t, ids[i], completion.GetMessageId())
		require.Equal(t, wantAttempt, attempt)
		_, err := client.Complete(t.Context(), completion)
		require.NoError(t, err)
	}
	took := time.Since(killed)
	t.Logf("the ordering key was drained %v after the kill", took)
	// Other tests can load the machine, so only torture-recovery checks the documented time.
	require.Less(t, took, need.Size(2*hangTimeout, lease+10*time.Second))
}

// locked reports whether an open transaction has written the document of a queue.
func (c *cluster) locked(t *testing.T, queue string) bool {
	t.Helper()
	session, err := c.documents.Database().Client().StartSession()
	require.NoError(t, err)
	defer session.EndSession(t.Context()) // aborts the transaction
	require.NoError(t, session.StartTransaction())
	_, err = c.documents.UpdateMany(mongo.NewSessionContext(t.Context(), session),
		bson.M{"_id.kind": "queue", "name": queue}, bson.M{"$set": bson.M{"probe": true}})
	const writeConflict = 112
	failure, ok := errors.AsType[mongo.ServerError](err)
	return ok && failure.HasErrorCode(writeConflict)
}
