package mysql_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// clientStatement returns the named client transaction statement for a queue.
func clientStatement(t *testing.T, s storage.Store, q storage.Queue, name string) string {
	t.Helper()
	got, err := s.TransactionSQL(q.Name)
	require.NoError(t, err)
	for _, st := range got.Statements {
		if st.Name == name {
			return st.SQL
		}
	}
	require.Fail(t, "no statement "+name)
	return ""
}

// claimOne enqueues a message and claims it.
func claimOne(t *testing.T, s storage.Store, q storage.Queue, lease time.Duration) storage.Claimed {
	t.Helper()
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.NoError(t, err)
	res, err := s.Claim(t.Context(), storage.ClaimParams{
		QueueID: q.ID, Calls: []storage.ClaimCall{{WorkerID: "w", Max: 1, Lease: lease}},
	})
	require.NoError(t, err)
	require.Len(t, res.Calls[0].Messages, 1)
	return res.Calls[0].Messages[0]
}

// An application may insert a row, call a procedure, and then use LAST_INSERT_ID() to refer to its row.
func TestClientTx_ProceduresKeepLastInsertID(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	c := claimOne(t, d.store, q, time.Hour)
	app := d.clientSessions(t).Begin(t, "READ COMMITTED")
	defer app.Kill()
	for name, args := range map[string][]any{
		storage.TransactionEnqueue:  {[]byte("x"), nil, nil, nil, nil, nil, nil, nil, nil, nil},
		storage.TransactionComplete: {wireid.Message(c.Message.Ref), wireid.Token(c.Token), nil},
	} {
		_, err := app.Query("DO LAST_INSERT_ID(4711)")
		require.NoError(t, err)
		_, err = app.Query(clientStatement(t, d.store, q, name), args...)
		require.NoError(t, err)
		got, err := app.Query("SELECT LAST_INSERT_ID()")
		require.NoError(t, err)
		require.Equal(t, [][]string{{"4711"}}, got, name)
	}
}

// A client transaction must validate its claim against the current message row, not the older
// version in its snapshot. Failing with a serialization conflict is also acceptable (E12, S13).
//
// Rules: E12
func TestClientTx_FenceIgnoresStaleSnapshot(t *testing.T) {
	d := newDatabase(t, true)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	clients := d.clientSessions(t)
	ctx := context.Background()
	for _, c := range []struct {
		name string
		// meanwhile runs after the client transaction has taken its snapshot and before it settles
		// the message. marks is true if the settlement should succeed.
		meanwhile func(t *testing.T, c storage.Claimed)
		marks     bool
	}{
		{"renewed", func(t *testing.T, c storage.Claimed) {
			t.Helper()
			_, err := d.store.Renew(ctx, storage.RenewParams{Items: []storage.Renewal{{Ref: c.Message.Ref, Token: c.Token, Lease: time.Minute}}})
			require.NoError(t, err)
			d.setClock(t, c.Message.LeaseEnd.Add(time.Millisecond)) // past the original lease
		}, true},
		{"claimed by another worker", func(t *testing.T, c storage.Claimed) {
			t.Helper()
			d.setClock(t, c.Message.LeaseEnd.Add(time.Millisecond))
			require.Equal(t, []storage.Ref{c.Message.Ref}, claimedRefs(claim(t, d.store, q.ID, 1, time.Minute)))
		}, false},
		{"settled", func(t *testing.T, c storage.Claimed) {
			t.Helper()
			_, err := d.store.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{
				{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionRetry, HasDelay: true, Delay: time.Hour},
			}})
			require.NoError(t, err)
		}, false},
	} {
		for _, level := range []string{"REPEATABLE READ", "SERIALIZABLE"} {
			t.Run(c.name+"/"+level, func(t *testing.T) {
				claimed := claimOne(t, d.store, q, 600*time.Millisecond)
				s := clients.Begin(t, level)
				defer func() { _ = s.Rollback() }()
				_, err := s.Query("START TRANSACTION WITH CONSISTENT SNAPSHOT")
				require.NoError(t, err)
				c.meanwhile(t, claimed)
				rows, err := s.Query(clientStatement(t, d.store, q, storage.TransactionComplete), wireid.Message(claimed.Message.Ref), wireid.Token(claimed.Token), nil)
				if err != nil {
					require.True(t, clients.Conflict(err), "%v", err)
					return
				}
				require.Equal(t, c.marks, len(rows) == 1)
			})
		}
	}
}

// For a queue with one message, MariaDB prefers an index that starts with the queue's id to the
// primary key. A settlement that used it would lock the gaps in which other messages belong.
//
// Rules: E12
func TestClientTx_OpenSettlementBlocksNoEnqueue(t *testing.T) {
	d := newDatabase(t, false)
	large, orders := queue(t, d.store, "large"), queue(t, d.store, "orders")
	enqueue(t, d.store, large.ID, 5000)
	c := claimOne(t, d.store, orders, time.Hour)
	d.rows(t, "ANALYZE TABLE message")

	app := d.clientSessions(t).Begin(t, "REPEATABLE READ")
	defer app.Kill()
	rows, err := app.Query(clientStatement(t, d.store, orders, storage.TransactionComplete), wireid.Message(c.Message.Ref), wireid.Token(c.Token), nil)
	require.NoError(t, err)
	require.Len(t, rows, 1)

	enqueue(t, d.store, orders.ID, 1)
	enqueue(t, d.store, large.ID, 1)
	for i := range 8 {
		enqueue(t, d.store, queue(t, d.store, fmt.Sprint("unrelated", i)).ID, 1)
	}
}

// ApplyMarks applies the settlements that client transactions have committed. It must skip a message
// whose ordering key is locked and still process the others (E12).
//
// Rules: E12
func TestClientTx_FinishSkipsLockedKey(t *testing.T) {
	d := newDatabase(t, false)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	messages := []storage.NewMessage{{QueueID: q.ID, OrderingKey: "a"}, {QueueID: q.ID, OrderingKey: "b"}, {QueueID: q.ID}}
	_, err = d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: messages})
	require.NoError(t, err)
	res, err := d.store.Claim(t.Context(), storage.ClaimParams{
		QueueID: q.ID, Calls: []storage.ClaimCall{{WorkerID: "w", Max: 3, Lease: time.Minute}},
	})
	require.NoError(t, err)
	require.Len(t, res.Calls[0].Messages, 3)
	s := d.clientSessions(t).Begin(t, "READ COMMITTED")
	for _, c := range res.Calls[0].Messages {
		rows, err := s.Query(clientStatement(t, d.store, q, storage.TransactionComplete), wireid.Message(c.Message.Ref), wireid.Token(c.Token), nil)
		require.NoError(t, err)
		require.Len(t, rows, 1)
	}
	require.NoError(t, s.Commit())
	end := d.transaction(t, "no key", func(ctx context.Context, conn *sql.Conn) (n int64, err error) {
		err = conn.QueryRowContext(ctx, "SELECT 1 FROM ordering_key FORCE INDEX (ordering_key_name) WHERE queue_id = ? AND name = 'a' FOR UPDATE", q.ID).Scan(&n)
		return n, err
	})
	done, err := d.store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	require.Len(t, done.Finished, 2)
	end(true)
	done, err = d.store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	require.Len(t, done.Finished, 1)
}

// If an ordering key is locked, Ingest skips that key's messages and ingests the others (E12).
//
// Rules: E12
func TestClientTx_IngestSkipsLockedKey(t *testing.T) {
	d := newDatabase(t, false)
	q, err := d.store.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	claimed := claimWithOrderingKey(t, d, q, "a")
	s := d.clientSessions(t).Begin(t, "READ COMMITTED")
	for _, key := range []any{"a", "b", "a", nil} {
		_, err := s.Query(clientStatement(t, d.store, q, storage.TransactionEnqueue), []byte("x"), nil, nil, nil, key, nil, nil, nil, nil, nil)
		require.NoError(t, err)
	}
	require.NoError(t, s.Commit())
	end := d.transaction(t, "no key", func(ctx context.Context, conn *sql.Conn) (n int64, err error) {
		err = conn.QueryRowContext(ctx, "SELECT 1 FROM ordering_key FORCE INDEX (ordering_key_name) WHERE queue_id = ? AND name = 'a' FOR UPDATE", q.ID).Scan(&n)
		return n, err
	})
	done, err := d.store.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	require.Equal(t, 2, done.Inserted)
	end(true)
	done, err = d.store.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	require.Equal(t, 2, done.Inserted)
	require.Equal(t, []string{"2"}, d.lines(t, "SELECT COUNT(*) FROM message WHERE key_id IS NOT NULL AND stage = 2"), "behind %v", claimed.Message.Ref)
}

// claimWithOrderingKey enqueues and claims a message with the given ordering key, so that the key
// has a row in the ordering_key table.
func claimWithOrderingKey(t *testing.T, d *database, q storage.Queue, key string) storage.Claimed {
	t.Helper()
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: key}}})
	require.NoError(t, err)
	res, err := d.store.Claim(t.Context(), storage.ClaimParams{
		QueueID: q.ID, Calls: []storage.ClaimCall{{WorkerID: "w", Max: 1, Lease: time.Minute}},
	})
	require.NoError(t, err)
	require.Len(t, res.Calls[0].Messages, 1)
	return res.Calls[0].Messages[0]
}

// KILL QUERY skips a procedure's error handler, and the caller may have queued a COMMIT already.
//
// Rules: K14
func TestClientTx_InterruptedCallDoesNotCompleteWithoutFollowUps(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	c := claimOne(t, d.store, q, time.Hour)
	id, token := wireid.Message(c.Message.Ref), wireid.Token(c.Token)
	sessions := d.clientSessions(t)
	sessions.Exec(t, `CREATE TRIGGER interrupt AFTER INSERT ON incoming FOR EACH ROW BEGIN
		SET @marked = (SELECT COUNT(*) FROM marked);
		KILL QUERY CONNECTION_ID();
	END`)

	app := sessions.Begin(t, "READ COMMITTED")
	defer app.Kill()
	followUp := "\x00\x00\x00\x01" + "\x00\x00\x00\x00" + "\x00\x00\x00\x00" + "q"
	_, err := app.Query("CALL queuebox_complete_in_transaction('q', ?, ?, NULL, ?, TRUE)", id, token, []byte(followUp+followUp))
	requireErrorCode(t, err, 1317, "70100", "interrupted")
	_, err = app.Query("COMMIT")
	require.NoError(t, err)

	outcome, err := app.Query("CALL queuebox_outcome('q', ?, ?)", id, token)
	require.NoError(t, err)
	require.Empty(t, outcome, "the message must be delivered again")

	// MariaDB skips the handler only if the kill arrives between statements, which no test can arrange.
	marked, err := app.Query("SELECT @marked")
	require.NoError(t, err)
	require.Equal(t, [][]string{{"0"}}, marked, "the completion preceded a follow-up")
}
