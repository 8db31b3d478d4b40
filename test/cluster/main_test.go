// Package cluster_test runs queuebox-server on private MongoDB clusters while it adds shards, moves
// queues and kills processes.
package cluster_test

import (
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

var enabled = flag.Bool("cluster", false, "run the tests, which start MongoDB clusters")

func TestMain(m *testing.M) {
	if flag.Parse(); !*enabled {
		fmt.Println("skipped: run make test SUITE=mongodb-cluster")
		return
	}
	os.Exit(e2e.Main(m))
}

const (
	database   = "app"
	collection = "queuebox"
	// hangTimeout limits each wait. It only detects hangs.
	hangTimeout = 3 * time.Minute
)

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(hangTimeout); !condition(); time.Sleep(20 * time.Millisecond) {
		require.False(t, t.Failed(), "stopped waiting for: %s", what)
		require.True(t, time.Now().Before(end), "timed out waiting for: %s", what)
	}
}

// cluster is a sharded cluster with the QueueBox schema.
type cluster struct {
	*dbserver.MongoCluster
	documents *mongo.Collection
}

func startCluster(t *testing.T, o dbserver.Options, shardNodes ...int) *cluster {
	t.Helper()
	c := dbserver.StartMongoCluster(t, o, shardNodes...)
	_, err := backends.Migrate(t.Context(), storage.Config{URL: c.URL(database)})
	require.NoError(t, err)
	return &cluster{MongoCluster: c, documents: connect(t, c.URL(database))}
}

func connect(t *testing.T, url string) *mongo.Collection {
	t.Helper()
	client, err := mongo.Connect(options.Client().ApplyURI(url))
	require.NoError(t, err)
	t.Cleanup(func() {
		// Disconnect would wait for servers that the test has killed.
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = client.Disconnect(ctx)
	})
	return client.Database(database).Collection(collection)
}

func (c *cluster) startReplica(t *testing.T, args ...string) *e2e.Server {
	t.Helper()
	return e2e.Start(t, e2e.Options{Storage: c.URL(database), Args: args})
}

// move moves the documents of one queue, including its incoming messages, to a shard.
func (c *cluster) move(t *testing.T, queue string, to *dbserver.MongoReplicaSet) {
	t.Helper()
	cursor, err := c.documents.Aggregate(t.Context(), bson.A{
		bson.M{"$match": bson.M{"_id.kind": "queue", "name": queue}},
		bson.M{"$project": bson.M{"queue": 1, "hash": bson.M{"$toHashedIndexKey": "$queue"}, "incoming": bson.M{"$toHashedIndexKey": "$name"}}},
	})
	require.NoError(t, err)
	var found []struct{ Queue, Hash, Incoming int64 }
	require.NoError(t, cursor.All(t.Context(), &found))
	require.Len(t, found, 1)
	id, hash, incoming := found[0].Queue, found[0].Hash, found[0].Incoming
	require.Less(t, incoming, int64(math.MaxInt64))

	// A migration gives up if transactions keep it from locking the collection. The balancer would
	// retry it too.
	eventually(t, "queue "+queue+" moves to "+to.Name, func() bool {
		_, err := c.Router.TryAdmin(bson.D{
			{Key: "moveRange", Value: database + "." + collection},
			{Key: "min", Value: bson.M{"queue": hash}},
			{Key: "max", Value: bson.M{"queue": incoming + 1}},
			{Key: "toShard", Value: to.Name},
		})
		if err != nil {
			t.Logf("move queue %s: %v", queue, err)
		}
		return err == nil
	})
	n, err := connect(t, to.URL(database)).CountDocuments(t.Context(), bson.M{"queue": id, "_id.kind": "queue"})
	require.NoError(t, err)
	require.EqualValues(t, 1, n, "queue %s must be on %s", queue, to.Name)
}
