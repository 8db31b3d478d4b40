package e2e

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// clientTxStatements returns the SQL that an application runs in its own transaction to enqueue or
// settle messages in queue "q". The map is keyed by statement name.
func clientTxStatements(t *testing.T, c *Client) map[string]*queueboxv1.TransactionSql {
	t.Helper()
	got, err := c.Admin.GetTransactionSql(callContext(t), &queueboxv1.GetTransactionSqlRequest{Queue: "q"})
	require.NoError(t, err)
	require.EqualValues(t, 1, got.GetContractVersion())
	out := map[string]*queueboxv1.TransactionSql{}
	for _, s := range got.GetStatements() {
		out[s.GetName()] = s
	}
	return out
}

// openAsClient connects to the database as an application would, with prepared statements.
func openAsClient(t *testing.T, db *Database) *sql.DB {
	t.Helper()
	return db.connect(t, true)
}

// Both replicas must see the enqueues and completions that client transactions commit. Every
// message of an ordering key must be delivered, whether or not the enqueuing transaction sends a
// notification.
//
// Rules: E12
func TestClientTransaction_OverTwoServers(t *testing.T) {
	EachSQLParallel(t, func(t *testing.T, db *Database) {
		a, b := db.Start(t, shortLeases).Client(t), db.Start(t, shortLeases).Client(t)
		conn := openAsClient(t, db)
		_, err := conn.ExecContext(t.Context(), "CREATE TABLE business (id VARCHAR(100) PRIMARY KEY)")
		require.NoError(t, err)
		enqueue(t, a, "q", "first")
		st := clientTxStatements(t, b)
		for round, notify := range []bool{true, false} {
			tx, err := conn.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			for i := range 3 {
				_, err = tx.ExecContext(t.Context(), st["enqueue"].GetSql(), fmt.Appendf(nil, "%d", i), nil, nil, nil, fmt.Sprintf("key %d", round), nil, nil, nil, nil, nil)
				require.NoError(t, err)
			}
			if notify && st["notify"] != nil {
				_, err = tx.ExecContext(t.Context(), st["notify"].GetSql())
				require.NoError(t, err)
			}
			require.NoError(t, tx.Commit())
			for range 4 - min(round, 1) {
				m := claimSoon(t, a, "q", time.Minute)
				var level *sql.TxOptions
				if db.Name != EngineSQLite { // SQLite is always serializable
					level = &sql.TxOptions{Isolation: sql.LevelSerializable}
				}
				tx, err := conn.BeginTx(t.Context(), level)
				require.NoError(t, err)
				var outcome, reason string
				var at, available any
				require.NoError(t, tx.QueryRowContext(t.Context(), st["complete"].GetSql(), m.GetMessage().GetMessageId(), m.GetClaimToken(), []byte("result")).
					Scan(&outcome, &reason, &at, &available))
				require.Equal(t, "COMPLETED", outcome)
				_, err = tx.ExecContext(t.Context(), fmt.Sprintf("INSERT INTO business VALUES ('%s')", m.GetMessage().GetMessageId()))
				require.NoError(t, err)
				require.NoError(t, tx.Commit())
				for _, c := range []*Client{a, b} {
					got := message(t, c, "q", m.GetMessage().GetMessageId())
					require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, got.GetState())
					require.Equal(t, "result", string(got.GetResult()))
				}
				again, err := complete(t, b, "q", m)
				require.NoError(t, err)
				require.True(t, again.GetAlreadySettled(), "S5")
				_, err = a.Retry(callContext(t), &queueboxv1.RetryRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
				RequireStatus(t, err, settledAs("COMPLETED"))
			}
		}
		require.Equal(t, []string{"7"}, Rows(t, conn, "SELECT count(*) FROM business"))
	})
}

// An application may commit queue operations in its own transaction while no server is running. The
// next server to start must process them.
//
// Rules: D4
func TestClientTransaction_AKilledServerLeavesMarksForTheNextOne(t *testing.T) {
	EachSQLParallel(t, func(t *testing.T, db *Database) {
		first := db.Start(t, shortLeases)
		c := first.Client(t)
		ids := enqueueMany(t, c, "q", 20)
		st := clientTxStatements(t, c)
		claimed := claim(t, c, "q", 20, time.Minute)
		require.Len(t, claimed, 20)
		conn := openAsClient(t, db)
		tx, err := conn.BeginTx(context.WithoutCancel(t.Context()), nil)
		require.NoError(t, err)
		for _, m := range claimed {
			var outcome, reason string
			var at, available any
			row := tx.QueryRowContext(t.Context(), st["complete"].GetSql(), m.GetMessage().GetMessageId(), m.GetClaimToken(), nil)
			require.NoError(t, row.Scan(&outcome, &reason, &at, &available))
		}
		_, err = tx.ExecContext(t.Context(), st["enqueue"].GetSql(), []byte("more"), nil, nil, nil, nil, nil, nil, nil, nil, nil)
		require.NoError(t, err)
		first.Kill()
		require.NoError(t, tx.Commit(), "the commit must not need a server")
		c = db.Start(t, shortLeases).Client(t)
		for _, id := range ids {
			require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, message(t, c, "q", id).GetState())
		}
		m := claimSoon(t, c, "q", time.Minute)
		require.Equal(t, "more", string(m.GetMessage().GetPayload()))
		require.EqualValues(t, 20, freshStats(t, c).GetCompletedCount())
		eventually(t, "the settlement marks are processed", func() bool {
			return Rows(t, conn, "SELECT count(*) FROM "+db.Table("marked"))[0] == "0"
		})
	})
}

// commitStatement runs a statement in a transaction of its own, and returns the number of result rows.
func commitStatement(t *testing.T, db *sql.DB, statement string, args ...any) (n int, _ error) {
	t.Helper()
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	rows, err := tx.QueryContext(t.Context(), statement, args...)
	if err != nil {
		return 0, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		n++
	}
	if err := errors.Join(rows.Err(), rows.Close()); err != nil {
		return 0, err
	}
	return n, tx.Commit()
}

// SQLite accepts invalid UTF-8 from a client transaction, SQL Server's driver replaces it, and the
// other engines reject it. In every case later messages must be delivered and the API must return valid text.
//
// Rules: E12
func TestClientTransaction_InvalidUTF8(t *testing.T) {
	EachSQLParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, shortLeases).Client(t)
		enqueue(t, c, "q", "first")
		m := claimOne(t, c, "q", time.Minute)
		st := clientTxStatements(t, c)
		conn := openAsClient(t, db)
		id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
		for _, bad := range [][2]string{
			{id[:5] + "!" + id[6:], token}, {id, token[:5] + "u" + token[6:]}, {id + "0", token}, {strings.ToUpper(id), token}, {token, id}, {"", ""},
		} {
			require.Empty(t, Rows(t, conn, st["outcome"].GetSql(), bad[0], bad[1]))
			matched, err := commitStatement(t, conn, st["complete"].GetSql(), bad[0], bad[1], nil)
			require.NoError(t, err)
			require.Zero(t, matched, "%q must not match a claim", bad)
		}
		const invalidUTF8 = "a\xff\xfe"
		rows := [][]any{{"settle", id, token, "code " + invalidUTF8, "error " + invalidUTF8}}
		for column := 1; column <= 4; column++ {
			row := []any{"append", []byte("poison"), nil, nil, nil, nil, nil, nil, nil, nil, nil}
			row[column+1] = invalidUTF8
			if column == 2 {
				row[column+1] = `{"a": "` + invalidUTF8 + `"}`
			}
			rows = append(rows, row)
		}
		for _, row := range rows {
			statement := st["enqueue"].GetSql()
			if row[0] == "settle" {
				statement = st["dead_letter"].GetSql()
			}
			_, err := commitStatement(t, conn, statement, row[1:]...)
			require.Equal(t, db.Name != EngineSQLite && db.Name != EngineMSSQL, err != nil, "%q: %v", row, err)
			if err != nil {
				// Send what SQL Server's driver sends, so that the same checks follow.
				_, err = commitStatement(t, conn, statement, replaceInvalidUTF8(row[1:])...)
				require.NoError(t, err)
			}
		}
		stored := 2
		if db.Name != EngineSQLite {
			const replaced = "a\uFFFD\uFFFD"
			var values []string
			for range 4 {
				m := claimSoon(t, c, "q", time.Minute).GetMessage()
				values = append(values, m.GetContentType(), m.GetAttributes()["a"], m.GetIdempotencyKey(), m.GetOrderingKey())
				stored++
			}
			require.Equal(t, 4, strings.Count(strings.Join(values, " "), replaced), "%q", values)
			require.Equal(t, "error "+replaced, message(t, c, "q", id).GetLastError())
		}
		// An earlier enqueue could overtake the message with the ordering key.
		_, err := conn.ExecContext(t.Context(), st["enqueue"].GetSql(), []byte("behind"), nil, nil, nil, nil, nil, nil, nil, nil, nil)
		require.NoError(t, err)
		got := claimSoon(t, c, "q", time.Minute)
		require.Equal(t, "behind", string(got.GetMessage().GetPayload()))
		first := message(t, c, "q", id)
		if db.Name == EngineSQLite {
			require.Equal(t, []string{"code a?", "error a?"}, []string{first.GetReasonCode(), first.GetLastError()})
			eventually(t, "the invalid rows are marked as refused", func() bool {
				return Rows(t, conn, "SELECT count(*) FROM incoming WHERE refused IS NOT NULL")[0] == "4"
			})
		}
		listed, err := c.Admin.ListMessages(callContext(t), &queueboxv1.ListMessagesRequest{Queue: "q", IncludePayload: true})
		require.NoError(t, err)
		require.Len(t, listed.GetMessages(), stored)
	})
}

// replaceInvalidUTF8 returns args with U+FFFD in place of each invalid byte of a string.
func replaceInvalidUTF8(args []any) []any {
	valid := slices.Clone(args)
	for i, arg := range args {
		if text, ok := arg.(string); ok {
			valid[i] = string([]rune(text))
		}
	}
	return valid
}

// If an open client transaction has locked a message, Cancel and RevokeClaim must report the lock
// rather than a database outage.
//
// Rules: E12
func TestClientTransaction_LockedClaimErrorNamesTheTransaction(t *testing.T) {
	t.Parallel()
	db := Postgres(t)
	c := db.Start(t, shortLeases).Client(t)
	id := enqueue(t, c, "q", "x")
	m := claimOne(t, c, "q", time.Minute)
	tx, err := openAsClient(t, db).BeginTx(t.Context(), nil)
	require.NoError(t, err)
	_, err = tx.ExecContext(t.Context(), clientTxStatements(t, c)["complete"].GetSql(), id, m.GetClaimToken(), nil)
	require.NoError(t, err)
	_, cancelled := c.Cancel(callContext(t), &queueboxv1.CancelRequest{Queue: "q", Target: &queueboxv1.CancelRequest_MessageId{MessageId: id}})
	_, revoked := c.Admin.RevokeClaim(callContext(t), &queueboxv1.RevokeClaimRequest{Queue: "q", MessageId: id, ClaimTime: m.GetMessage().GetClaimTime()})
	require.NoError(t, tx.Rollback())
	for _, err := range []error{cancelled, revoked} {
		RequireStatus(t, err, Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"})
		require.ErrorContains(t, err, "another transaction")
	}
	_, err = complete(t, c, "q", m)
	require.NoError(t, err, "the claim must still be held")
}
