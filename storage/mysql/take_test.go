package mysql_test

import (
	"database/sql"
	"net/url"
	"slices"
	"testing"
	"time"

	drivermysql "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// With the grant that docs/concepts/claim-forms.md lists, take returns the message's id and a token
// that the API would accept.
//
// Rules: CF2
func TestTake_EncodesTheClaim(t *testing.T) {
	d := newDatabase(t, false)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	u, err := url.Parse(createAccount(t, d.url, "GRANT EXECUTE ON PROCEDURE @.queuebox_take TO %"))
	require.NoError(t, err)
	c := testdb.MySQLConfig(u)
	c.DBName = ""
	connector, err := drivermysql.NewConnector(c)
	require.NoError(t, err)
	db := sql.OpenDB(connector)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	enqueued, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: q.ID},
		{QueueID: q.ID, OrderingKey: "k"},
		{QueueID: q.ID, GroupKey: "g"},
		{QueueID: q.ID, Batch: storage.BatchRef{QueueID: q.ID, Queue: q.Name, Key: "b"}},
	}})
	require.NoError(t, err)

	var want, got []string
	for _, item := range enqueued.Items {
		var id, token string
		columns := []any{&id, &token}
		for range 22 {
			columns = append(columns, new(any))
		}
		tx, err := db.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		require.NoError(t, err)
		require.NoError(t, tx.QueryRowContext(t.Context(), clientStatement(t, d.store, q, storage.TransactionTake), "w", 600_000).Scan(columns...))
		require.NoError(t, tx.Commit())
		_, err = wireid.ParseToken(token)
		require.NoError(t, err)
		want, got = append(want, wireid.Message(item.Ref)), append(got, id)
	}
	require.ElementsMatch(t, want, got)
}

// Rules: CF2
func TestTake_PrefersPriorityAmongDueMessages(t *testing.T) {
	d := newDatabase(t, false)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	messages := slices.Repeat([]storage.NewMessage{{QueueID: q.ID, Delay: time.Hour}}, 300)
	messages[298].Priority = 5
	messages[299].Priority = 9
	_, err = d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: messages})
	require.NoError(t, err)
	d.exec(t, "UPDATE message SET ready_time = ready_time - INTERVAL 2 HOUR WHERE neg_priority > -9")
	d.commitTake(t)
	require.Equal(t, []string{"-5"}, d.lines(t, "SELECT neg_priority FROM message WHERE state = 1"))
}

// A member needs a new admission for each delivery.
//
// Rules: CF2, G3
func TestTake_LeavesTheExpiredLeaseOfAMember(t *testing.T) {
	d := newDatabase(t, false)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	_, err = d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, GroupKey: "g"}, {QueueID: q.ID}}})
	require.NoError(t, err)
	for range 2 {
		d.commitTake(t)
		d.commitTake(t)
		d.exec(t, "UPDATE message SET lease_end = claim_time")
	}
	require.Equal(t, []string{"1", "2"}, d.lines(t, "SELECT attempt FROM message ORDER BY group_key IS NULL"))
}

const takeCall = "CALL queuebox_take('q', 'w', 600000)"

func (d *database) commitTake(t *testing.T) {
	t.Helper()
	app := d.clientSessions(t).Begin(t, "READ COMMITTED")
	_, err := app.Query(takeCall)
	require.NoError(t, err)
	require.NoError(t, app.Commit())
}

// The row lock would end with its statement, so two callers could take the same message.
func TestTake_RefusesAutocommit(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.NoError(t, err)
	err = d.clientSessions(t).Autocommit(t, takeCall)
	requireErrorCode(t, err, 31003, "25000", "queuebox: no_transaction")
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT attempt FROM message"))
}
