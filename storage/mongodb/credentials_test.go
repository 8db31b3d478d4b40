package mongodb

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestCredentials_ConnectsWithTheCurrentCredentials(t *testing.T) {
	need.Slow(t, "starts a replica set")
	t.Parallel()
	set := dbserver.StartMongoReplicaSet(t, 1, dbserver.Options{})
	node := set.Primary()
	var current atomic.Value
	publish := func(login string) {
		current.Store("mongodb://" + login + "@" + node.Addr() + "/q?authSource=admin&replicaSet=" + set.Name)
	}
	read := func() string { return current.Load().(string) }
	node.Admin(doc("createUser", "app", "pwd", "first", "roles", bson.A{"root"}))
	publish("app:first")
	s, err := Open(t.Context(), Config{URL: read(), CurrentURL: read, Migrate: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	// reconnect makes the server close the connection that carries the next command.
	reconnect := func() error {
		node.Admin(doc("configureFailPoint", "failCommand", "mode", doc("times", 1),
			"data", doc("failCommands", bson.A{"ping"}, "closeConnection", true)))
		require.Error(t, s.client.Ping(t.Context(), nil))
		return s.client.Ping(t.Context(), nil)
	}

	node.Admin(doc("updateUser", "app", "pwd", "second"))
	require.ErrorContains(t, reconnect(), "AuthenticationFailed")
	publish("app:second")
	require.NoError(t, s.Ready(t.Context()))

	node.Admin(doc("createUser", "next", "pwd", "third", "roles", bson.A{"root"}, "mechanisms", bson.A{"SCRAM-SHA-256"}))
	node.Admin(doc("dropUser", "app"))
	publish("next:third")
	require.NoError(t, reconnect())
}
