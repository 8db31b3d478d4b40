package mssql

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/sqltx"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

// The Go client must send nothing that ends the application's transaction (E12).
//
// Rules: E12
func TestSqltx_ClientKeepsTheTransactionAfterARefusedEnqueue(t *testing.T) {
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if r.Kind != faketds.RPC {
			return faketds.Response{}
		}
		return faketds.Response{Error: faketds.Error{Number: 51002, State: 1, Message: "queuebox: queue_too_long"}}
	})
	db, err := sql.Open("sqlserver", s.URL())
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	s.ClearRequests()

	_, err = sqltx.Enqueue(t.Context(), tx, sqltx.SQLServer, "q", queuebox.NewMessage{})
	require.NoError(t, tx.Commit())
	require.ErrorIs(t, err, queuebox.ErrInvalidArgument)

	sent := s.Requests()
	require.Len(t, sent, 2)
	require.Regexp(t, `^EXEC \[queuebox\]\.enqueue(\s+@\w+ = @p\d+,?)+$`, sent[0].Text)
	require.Equal(t, faketds.Commit, sent[1].Kind)
	require.NotZero(t, sent[0].Transaction)
	require.Equal(t, sent[0].Transaction, sent[1].Transaction)
}
