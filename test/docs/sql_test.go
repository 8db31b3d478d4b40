package docs

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestSQLTutorial(t *testing.T) {
	need.Program(t, "psql")
	url, address := testdb.Postgres(t), e2e.FreeAddr(t)
	run := func(kind string) string {
		prelude := `export QUEUEBOX_STORAGE=$1 QUEUEBOX_SERVER=$2; queuebox-server() { "$0" "$@"; }` + "\n"
		return command(t, t.TempDir(), "bash", "-e", "-c", prelude+snippets(t, "docs/tutorials/sql.md", kind), e2e.Binary(t), url, address)
	}
	require.Regexp(t, `(?s) tx-\w+\n.*COMMIT.*ROLLBACK.*ordering_key_too_long.*ROLLBACK.* remind-1\n.* remind-1\n`, run("commit"))

	admin := e2e.Start(t, e2e.Options{Storage: url, Addr: address}).Client(t).Admin
	list := func(queue string) []*queueboxv1.Message {
		out, _ := admin.ListMessages(t.Context(), &queueboxv1.ListMessagesRequest{Queue: queue, IncludePayload: true})
		return out.GetMessages()
	}
	require.Eventually(t, func() bool { return len(list("orders")) > 0 }, hangTimeout, 20*time.Millisecond)
	out, orders, reminders := run("inspect"), list("orders"), list("reminders")
	require.Len(t, orders, 1)
	require.JSONEq(t, `{"order": 1}`, string(orders[0].GetPayload()))
	require.Contains(t, out, orders[0].GetMessageId())
	require.Len(t, reminders, 1)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_CANCELLED, reminders[0].GetState())
}

func TestTriggerGuide(t *testing.T) {
	const page = "docs/guides/client-transactions.md"
	for _, engine := range []string{e2e.EnginePostgres, e2e.EngineMySQL, e2e.EngineSQLite} {
		t.Run(engine, func(t *testing.T) {
			db := e2e.EngineNamed(engine).NewDatabase(t)
			c, conn := db.Start(t).Client(t), db.Open(t)
			for _, statement := range []string{
				snippets(t, page, "table"), snippets(t, page, engine),
				"INSERT INTO account VALUES (7, 0)", "UPDATE account SET balance = 1", "UPDATE account SET balance = 2",
			} {
				_, err := conn.ExecContext(t.Context(), strings.TrimSpace(statement))
				require.NoError(t, err, statement)
			}
			for balance := 1; balance <= 2; balance++ {
				out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "balances", MaxMessages: 2, WaitMs: 20_000})
				require.NoError(t, err)
				require.Len(t, out.GetMessages(), 1)
				m := out.GetMessages()[0]
				require.JSONEq(t, fmt.Sprintf(`{"id": 7, "balance": %d}`, balance), string(m.GetMessage().GetPayload()))
				require.Equal(t, "application/json", m.GetMessage().GetContentType())
				require.Equal(t, "7", m.GetMessage().GetOrderingKey())
				_, err = c.Complete(t.Context(), &queueboxv1.CompleteRequest{Queue: "balances", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
				require.NoError(t, err)
			}
		})
	}
}

func TestSQLReference_JSONHasAContentType(t *testing.T) {
	for _, engine := range []string{e2e.EngineMySQL, e2e.EngineSQLite} {
		t.Run(engine, func(t *testing.T) {
			db := e2e.EngineNamed(engine).NewDatabase(t)
			c := db.Start(t).Client(t)
			enqueue, _, _ := strings.Cut(snippets(t, "docs/reference/sql.md", engine), ";")
			_, err := db.Open(t).ExecContext(t.Context(), enqueue)
			require.NoError(t, err, enqueue)

			out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "orders", WaitMs: 20_000})
			require.NoError(t, err)
			require.Len(t, out.GetMessages(), 1)
			require.Equal(t, "application/json", out.GetMessages()[0].GetMessage().GetContentType())
		})
	}
}
