package postgres_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// All writes work under a publication of all tables, and a subscriber can apply them.
func TestPublication_LogicalReplication(t *testing.T) {
	pg := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"wal_level": "logical"}})
	d, subscriber := &database{url: pg.CreateDatabase("publisher")}, &database{url: pg.CreateDatabase("subscriber")}
	d.conn, subscriber.conn = d.connect(t), subscriber.connect(t)
	d.exec(t, "CREATE PUBLICATION everything FOR ALL TABLES")
	s, ctx := open(t, postgres.Config{URL: d.url, Migrate: true}), t.Context()
	pg.Run("pg_dump", "--schema-only", "--schema=queuebox", "--format=custom", "--file=schema.dump", d.url)
	pg.Run("pg_restore", "--dbname="+subscriber.url, "schema.dump")
	// Within one cluster, CREATE SUBSCRIPTION cannot create its own replication slot.
	d.exec(t, "SELECT pg_create_logical_replication_slot('copy', 'pgoutput')")
	subscriber.exec(t, fmt.Sprintf("CREATE SUBSCRIPTION copy CONNECTION '%s' PUBLICATION everything WITH (create_slot = false, copy_data = false)", d.url))

	smokeTest(t, s, "smoke")
	q := queue(t, s, "client")
	d.exec(t, statement(t, s, q, storage.TransactionEnqueue), []byte("x"), nil, nil, "id", "key", nil, nil, nil, nil, nil)
	_, err := s.Ingest(ctx, storagetest.IngestPage(10))
	require.NoError(t, err)
	held := claim(t, s, q.ID, 1, time.Hour)
	require.Len(t, held, 1)
	d.exec(t, statement(t, s, q, storage.TransactionDeadLetter), wireid.Message(held[0].Message.Ref), wireid.Token(held[0].Token), "code", "error")
	_, err = s.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	purged, err := storagetest.PurgeMatching(ctx, s, storage.ListMessagesParams{QueueID: q.ID, States: []storage.State{storage.StateDead}})
	require.NoError(t, err)
	require.Equal(t, 1, purged.Count)
	d.backdateCompleted(t)
	require.Equal(t, 4, retainAll(t, s).Deleted)

	require.Empty(t, d.lines(t, `SELECT c.relname FROM pg_class c WHERE c.relnamespace = 'queuebox'::regnamespace AND c.relkind = 'r'
		AND pg_get_replica_identity_index(c.oid) IS NULL`), "tables without a replica identity")
	want := d.dump(t)
	require.Eventually(t, func() bool { return subscriber.dump(t) == want }, time.Minute, 50*time.Millisecond, "the subscriber must catch up")
}
