package docs

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// shell runs a script whose queuebox-server commands connect to address, and returns its output.
func shell(t *testing.T, address, script string) string {
	t.Helper()
	prelude := `export no_proxy=127.0.0.1 QUEUEBOX_SERVER=$1; queuebox-server() { "$0" "$@"; }` + "\n"
	return command(t, t.TempDir(), "bash", "-e", "-o", "pipefail", "-c", prelude+script, e2e.Binary(t), address)
}

func TestEnqueueGuide(t *testing.T) {
	need.Slow(t, "downloads and builds grpcurl")
	const guide = "docs/guides/enqueue.md"
	server := e2e.SQLite(t).Start(t)
	run := func(kind string) string { return shell(t, server.Addr, snippets(t, guide, kind)) }

	require.Regexp(t, `^\w+\n\w+ already exists and is pending\n$`, run("enqueue"))
	paste(t, snippets(t, guide, "paste"), server.Addr)
	shell(t, server.Addr, strings.ReplaceAll(snippets(t, guide, "enqueue"), "--delay=24h", "--at=2000-01-01T00:00:00Z --expire=1h"))
	require.Equal(t, "2\n", shell(t, server.Addr, "queuebox-server messages count reminders --status=scheduled"))
	_, err := server.Client(t).Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "reminders", IdempotencyKey: "remind-17"})
	require.ErrorContains(t, err, "different")

	run("cancel")
	run("retention")
	require.Contains(t, run("enqueue"), "already exists and is cancelled")

	const countReady = "queuebox-server messages count index --status=ready"
	run("unique")
	run("unique")
	require.Equal(t, "1\n", shell(t, server.Addr, countReady), "one job waits")
	c := server.Client(t)
	deadLetter(t, c, claimOne(t, c, "index"), "failed")
	run("unique")
	require.Equal(t, "1\n", shell(t, server.Addr, countReady), "a dead job does not prevent the next one")
}

// The test leaves the customer's id in every place that the guide cleans, and then searches every
// table for it.
func TestEraseGuide(t *testing.T) {
	t.Parallel()
	need.Program(t, "curl")
	const customer = "c-1042"
	db, inbox := e2e.Postgres(t), e2e.FreeAddr(t)
	config := filepath.Join(t.TempDir(), "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, []byte(
		"sources: {shop: {queue: orders, idempotency-key: body.id, http: {verify: {scheme: none}}}}"), 0o600))
	server := db.Start(t, "--config", config, "--inbox-listen", inbox, "--max-payload-bytes=4KiB")
	c, conn := server.Client(t), db.Open(t)

	enqueue := func(key string) {
		_, err := c.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{
			Queue: "orders", Payload: []byte(strings.Repeat(customer, 100)), IdempotencyKey: key + customer,
			OrderingKey: key + customer, GroupKey: customer,
			Attributes: map[string]string{"customer": customer}, Metadata: map[string]string{"for": customer},
		})
		require.NoError(t, err)
	}
	enqueue("completed")
	m := claimOne(t, c, "orders")
	_, err := c.Complete(t.Context(), &queueboxv1.CompleteRequest{
		Queue: "orders", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), Result: []byte(customer),
	})
	require.NoError(t, err)
	enqueue("dead")
	m = claimOne(t, c, "orders")
	_, err = c.Renew(t.Context(), &queueboxv1.RenewRequest{
		Queue: "orders", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(),
		Checkpoint: []byte(customer), Progress: new(customer),
	})
	require.NoError(t, err)
	deadLetter(t, c, m, "no address for "+customer)
	enqueue("pending")
	_, err = conn.ExecContext(t.Context(),
		`SELECT queuebox.enqueue(queue => 'orders', payload => $1::bytea, idempotency_key => 'export-c-1042')`, []byte(strings.Repeat(customer, 1000)))
	require.NoError(t, err)
	shell(t, server.Addr, `
		queuebox-server enqueue orders --payload=other --attribute=customer=c-7
		queuebox-server schedules put orders invoice-c-1042 --cron='0 0 29 2 *' --payload=c-1042
		curl -fsS `+inbox+`/inbox/shop -H 'Content-Type: application/json' -d '{"customer": "c-1042"}'`)
	require.Eventually(t, func() bool {
		refused, err := c.Admin.ListRefusedMessages(t.Context(), &queueboxv1.ListRefusedMessagesRequest{})
		return err == nil && len(refused.GetMessages()) == 1
	}, hangTimeout, 20*time.Millisecond)

	holders := func() (tables []string) {
		for _, table := range e2e.Rows(t, conn, "SELECT tablename::text FROM pg_tables WHERE schemaname = 'queuebox'") {
			query := fmt.Sprintf(`SELECT 1 FROM queuebox.%s r WHERE r::text ~ $1 OR r::text ~ $2`, table)
			if len(e2e.Rows(t, conn, query, customer, hex.EncodeToString([]byte(customer)))) > 0 {
				tables = append(tables, table)
			}
		}
		return tables
	}
	require.Subset(t, holders(), []string{
		"message", "completed", "dead", "large_payload", "idempotency_key", "ordering_key", "incoming", "shared_record",
	})
	require.Contains(t, shell(t, server.Addr, snippets(t, "docs/guides/erase.md", "erase")), "\n0\n")
	require.Subset(t, []string{"ordering_key"}, holders())
	require.EventuallyWithT(t, func(c *assert.CollectT) { assert.Empty(c, holders()) }, hangTimeout, 500*time.Millisecond)
	require.Equal(t, "1\n", shell(t, server.Addr, "queuebox-server messages count orders"), "the other customer's message")
}

// Like Neon, the database runs without fsync and offers no superuser.
func TestTasks_ManagedDatabaseGuide(t *testing.T) {
	t.Parallel()
	const guide = "docs/guides/managed-databases.md"
	postgres := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"fsync": "off"}})
	postgres.Exec("CREATE ROLE tenant LOGIN")
	postgres.Exec("CREATE DATABASE app OWNER tenant")
	url := "postgres://tenant@" + postgres.Addr() + "/app"
	out, code := e2e.Run(t, nil, "doctor", "--storage", url)
	require.NotZero(t, code)
	require.Regexp(t, "fault +durability +fsync is off", out)

	address := e2e.FreeAddr(t)
	script := snippets(t, guide, "override") + strings.Replace(snippets(t, guide, "start"), "queuebox-server serve", `exec "$0" serve`, 1)
	log := background(t, t.TempDir(), "env", "QUEUEBOX_STORAGE="+url, "QUEUEBOX_LISTEN="+address, "QUEUEBOX_HTTP_LISTEN=off", "QUEUEBOX_METRICS_LISTEN=off",
		"bash", "-ec", `queuebox-server() { "$0" "$@"; }`+"\n"+script, e2e.Binary(t))
	require.Eventually(t, func() bool {
		_, code := e2e.Run(t, nil, "enqueue", "mail", "--payload=hello", "--server", address)
		return code == 0
	}, hangTimeout, 200*time.Millisecond, "%s", log)
	require.Regexp(t, "warning +durability +fsync is off", log.String())
}
