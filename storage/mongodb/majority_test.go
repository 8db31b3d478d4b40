package mongodb

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// A false alarm would make the replica refuse claims (C20).
func TestMajority_SlowReadIsNotALostMajority(t *testing.T) {
	t.Parallel()
	need.Engine(t, "mongodb")
	need.Slow(t, "starts a replica set")
	set, h := dbserver.StartMongoReplicaSet(t, 2, dbserver.Options{}), new(hook)
	s, err := open(t.Context(), Config{URL: set.URL("q"), Migrate: true}, h.options())
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()

	h.before("find", func() { time.Sleep(majorityTimeout) })
	require.NoError(t, s.Ready(t.Context()))
	require.Nil(t, h.f.Load(), "the read was not delayed")
}
