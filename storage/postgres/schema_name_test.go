package postgres_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// The database has no schema named queuebox, and the test holds that schema's advisory locks. A
// statement with a hard-coded schema name or lock key therefore fails.
func TestSchemaName_SchemasAreIndependent(t *testing.T) {
	ctx := t.Context()
	d := &database{url: testdb.Postgres(t)}
	d.conn = d.connect(t)
	d.exec(t, "SELECT pg_advisory_lock(7420742074207400 + n) FROM generate_series(0, 99) n")
	c := postgres.Config{URL: d.url + "&statement_timeout=60s&schema=production", Migrate: true}
	s, staging := open(t, c), open(t, postgres.Config{URL: d.url + "&schema=staging", Migrate: true})
	must := func(_ any, err error) { t.Helper(); require.NoError(t, err) }

	smokeTest(t, s, "smoke")
	q := queue(t, s, "mail")
	client, err := s.TransactionSQL(q.Name)
	require.NoError(t, err)
	require.NotRegexp(t, `\bqueuebox[.']`, fmt.Sprint(client))
	d.exec(t, client.Statements[0].SQL, []byte("x"), nil, nil, nil, nil, nil, nil, nil, nil, nil)
	must(s.Ingest(ctx, storagetest.IngestPage(10)))
	require.Empty(t, claim(t, staging, queue(t, staging, "mail").ID, 1, time.Hour))
	claimed := claim(t, s, q.ID, 1, time.Hour)
	require.Len(t, claimed, 1)
	must(s.Explain(ctx, claimed[0].Message.Ref))
	must(s.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 10}))
	must(s.Retain(ctx, storage.RetainParams{Limit: 10}))
	dead := storage.ListMessagesParams{QueueID: q.ID, States: []storage.State{storage.StateDead}}
	must(storagetest.RedriveMatching(ctx, s, dead))
	must(storagetest.PurgeMatching(ctx, s, dead))
	must(s.DeleteQueue(ctx, "smoke", true))
	must(s.ClearDeleted(ctx, 100))
	must(new(postgres.Vacuumer).Vacuum(ctx, s, 0))
	require.Positive(t, s.Vacuums().Tables)
	require.NoError(t, s.VacuumTable(ctx, "message"))
	findings, err := postgres.Diagnose(ctx, c)
	require.NoError(t, err)
	for _, f := range findings {
		// Other tests on the same server can cause warnings, for example about old snapshots.
		require.Contains(t, []storage.Severity{storage.SeverityOK, storage.SeverityWarning}, f.Severity, "%+v", f)
	}

	// Notifications arrive in commit order, so one from the other schema would come first.
	l := listen(t, s)
	require.True(t, await(t, l.ups, "up"))
	require.NoError(t, staging.Notify(ctx, queues(1)))
	require.NoError(t, s.Notify(ctx, queues(2)))
	require.EqualValues(t, 2, await(t, l.wakes, "notification"))
}
