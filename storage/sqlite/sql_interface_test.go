package sqlite_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The interface must work in the system's sqlite3 program, whose library is usually older than the
// server's.
//
// Rules: E12
func TestSQLInterface_InterfaceWorksWithSystemLibrary(t *testing.T) {
	program, path := need.Program(t, "sqlite3"), filepath.Join(t.TempDir(), "q.db")
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q, err := s.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	// run replaces each placeholder with a quoted argument. It continues after an error.
	run := func(script string, args ...string) string {
		for _, a := range args {
			script = strings.Replace(script, "?", "'"+a+"'", 1)
		}
		cmd := exec.CommandContext(t.Context(), program, "-batch", "-list", "-noheader", "-cmd", ".timeout 20000", path)
		cmd.Stdin = strings.NewReader(script)
		out, _ := cmd.CombinedOutput() // the output includes any error
		return strings.TrimSpace(string(out))
	}

	require.Empty(t, run(`CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER);
		CREATE TRIGGER orders_enqueue AFTER INSERT ON orders BEGIN
			INSERT INTO incoming (queue, payload, ordering_key, attributes)
			VALUES ('q', json_object('id', new.id), new.customer, json_object('table', 'orders'));
		END;
		CREATE TABLE shipment (message_id, claim_token);
		CREATE TRIGGER shipment_complete AFTER INSERT ON shipment BEGIN
			INSERT INTO queuebox_complete (queue, message_id, claim_token, result) VALUES ('q', new.message_id, new.claim_token, 'sent');
		END;`))
	require.Equal(t, "700", run("INSERT INTO orders VALUES (700, 3); SELECT last_insert_rowid();"))
	reference := run("INSERT INTO incoming (queue, payload, attributes, metadata) VALUES ('q', 'text', '', '') RETURNING idempotency_key;")
	for attributes, problem := range map[string]string{`{"a": "\u0000"}`: "attributes_contain_nul", `{a: 1}`: "attributes_not_json"} {
		require.Contains(t, run("INSERT OR IGNORE INTO incoming (queue, payload, attributes) VALUES ('q', '', ?);", attributes), "queuebox: "+problem)
	}
	_, err = s.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	res, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 10, Lease: time.Minute}}})
	require.NoError(t, err)
	claimed := res.Calls[0].Messages
	require.Len(t, claimed, 2)
	slices.SortFunc(claimed, func(a, b storage.Claimed) int { return strings.Compare(b.Message.OrderingKey, a.Message.OrderingKey) })
	first, second := claimed[0].Message, claimed[1].Message
	require.Equal(t, []string{`{"id":700}`, "3", "orders"}, []string{string(first.Payload), first.OrderingKey, first.Attributes["table"]})
	require.Equal(t, []string{"text", reference}, []string{string(second.Payload), second.IdempotencyKey})

	page, err := os.ReadFile("../../docs/reference/sql.md")
	require.NoError(t, err)
	outcome := string(regexp.MustCompile("(?s)<!-- sqlite outcome -->\n```sql\n(.*?)```").FindSubmatch(page)[1])
	id, token := wireid.Message(first.Ref), wireid.Token(claimed[0].Token)
	require.Empty(t, run(outcome, "q", id, token))
	const ship = "BEGIN IMMEDIATE;\nINSERT INTO orders VALUES (NULL, 4);\nINSERT INTO shipment VALUES (?, ?);\nCOMMIT;"
	require.Empty(t, run(ship, id, token))
	require.Contains(t, run(ship, id, token), "queuebox: claim_lost")
	require.Equal(t, "2", run("SELECT count(*) FROM orders;"), "a lost claim rolls back the transaction")
	require.Regexp(t, `^COMPLETED\|\|\d{13}\|$`, run(outcome, "q", id, token))
	require.Empty(t, run(outcome, "q", id, wireid.Token(claimed[1].Token)))
	require.NotRegexp(t, `SCAN (message|settlement|completed|dead)|queue_id=\?`, run("EXPLAIN QUERY PLAN "+outcome, "q", id, token))

	statements, err := s.TransactionSQL("q")
	require.NoError(t, err)
	text := map[string]string{}
	for _, st := range statements.Statements {
		text[st.Name] = st.SQL + ";"
	}
	id, token = wireid.Message(second.Ref), wireid.Token(claimed[1].Token)
	retried := run(text[storage.TransactionRetry], id, token, "1500", "busy")
	var settled, available int64
	_, err = fmt.Sscanf(retried, "RETRIED||%d|%d", &settled, &available)
	require.NoError(t, err, retried)
	require.EqualValues(t, 1500, available-settled)
	require.Empty(t, run(text[storage.TransactionRetry], id, token, "1500", "busy"))
	require.Equal(t, retried, run(text[storage.TransactionOutcome], id, token))
}
