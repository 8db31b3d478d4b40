package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// A replica keeps running while its database is replaced by a copy that predates its queues.
func TestQueue_NamesSurviveRestore(t *testing.T) {
	ctx := t.Context()
	need.Engine(t, EnginePostgres)
	db := dbserver.StartPostgres(t, dbserver.Options{})
	forwarder, url := proxy.ForURL(t, db.CreateDatabase("app"))
	_, _, err := postgres.Migrate(ctx, postgres.Config{URL: url})
	require.NoError(t, err)
	backup := db.Clone(t)
	store, err := postgres.Open(ctx, postgres.Config{URL: url})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	cfg := server.DefaultConfig()
	cfg.Store = store
	addr, _ := servertest.Serve(t, cfg, servertest.AnyPort)
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	backup.Start()
	// Every call is retried, because pooled connections break at the switch.
	retry := func(call func() error) {
		t.Helper()
		require.EventuallyWithT(t, func(c *assert.CollectT) { require.NoError(c, call()) }, time.Minute, 10*time.Millisecond)
	}
	enqueue := func(queue string) {
		retry(func() error {
			_, err := queueboxv1.NewProducerServiceClient(conn).Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: queue, Payload: []byte(queue), IdempotencyKey: queue})
			return err
		})
	}
	enqueue("scratch")
	enqueue("mail")

	forwarder.Retarget(backup.Addr())
	forwarder.Cut()
	queues := []string{"payments", "other", "mail", "scratch"}
	for _, queue := range queues {
		enqueue(queue)
	}
	for _, queue := range queues {
		var page *queueboxv1.ListMessagesResponse
		retry(func() (err error) {
			page, err = queueboxv1.NewAdminServiceClient(conn).ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: queue, IncludePayload: true})
			return err
		})
		require.Len(t, page.GetMessages(), 1, queue)
		require.Equal(t, queue, string(page.GetMessages()[0].GetPayload()))
	}
}
