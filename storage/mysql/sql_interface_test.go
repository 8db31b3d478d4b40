package mysql_test

import (
	"database/sql"
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	drivermysql "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// ordersWithTrigger creates an application's table, whose trigger enqueues a message for each row.
var ordersWithTrigger = []string{
	"CREATE TABLE orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, customer INT) AUTO_INCREMENT = 700",
	`CREATE TRIGGER orders_enqueue AFTER INSERT ON orders FOR EACH ROW
		CALL queuebox_enqueue('q', CONCAT('order ', NEW.id), JSON_OBJECT('ordering_key', NEW.customer,
			'attributes', JSON_OBJECT('table', 'orders')), @reference)`,
}

func requireErrorCode(t *testing.T, err error, number uint16, state, text string) {
	t.Helper()
	e, ok := errors.AsType[*drivermysql.MySQLError](err)
	require.True(t, ok, "%s: %v", text, err)
	require.Contains(t, e.Message, text)
	require.Equal(t, number, e.Number, text)
	require.Equal(t, state, string(e.SQLState[:]), text)
}

func ingestAndClaim(t *testing.T, s storage.Store, q storage.Queue) []storage.Claimed {
	t.Helper()
	_, err := s.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	return claim(t, s, q.ID, 10, time.Minute)
}

// Rules: E12
func TestSQLInterface_TriggersEnqueueAndSettle(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	for _, text := range ordersWithTrigger {
		d.exec(t, text)
	}
	d.exec(t, "CREATE TABLE shipment (action INT, message_id TEXT, claim_token TEXT)")
	d.exec(t, `CREATE TRIGGER shipment_settle BEFORE INSERT ON shipment FOR EACH ROW CASE NEW.action
		WHEN 0 THEN CALL queuebox_complete('q', NEW.message_id, NEW.claim_token, NULL);
		WHEN 1 THEN CALL queuebox_retry('q', NEW.message_id, NEW.claim_token, NULL, NULL);
		ELSE CALL queuebox_dead_letter('q', NEW.message_id, NEW.claim_token, NULL, NULL); END CASE`)
	app := d.clientConn(t, d.clientPool(t))
	defer func() { _ = app.Close() }()

	res, err := app.ExecContext(t.Context(), "INSERT INTO orders (customer) VALUES (1), (2), (3)")
	require.NoError(t, err)
	id, err := res.LastInsertId()
	require.NoError(t, err)
	require.EqualValues(t, 700, id)
	claimed := ingestAndClaim(t, d.store, q)
	require.Len(t, claimed, 3)
	first := claimed[0].Message
	require.Equal(t, []string{"order 700", "1", "orders"}, []string{string(first.Payload), first.OrderingKey, first.Attributes["table"]})

	for action, c := range claimed {
		args := []any{action, wireid.Message(c.Message.Ref), wireid.Token(c.Token)}
		_, err = app.ExecContext(t.Context(), "INSERT INTO shipment VALUES (?, ?, ?)", args...)
		require.NoError(t, err)
		_, err = app.ExecContext(t.Context(), "INSERT INTO shipment VALUES (?, ?, ?)", args...)
		requireErrorCode(t, err, 31001, "QB001", "queuebox: claim_lost")
	}
	require.Equal(t, []string{"3"}, d.lines(t, "SELECT COUNT(*) FROM shipment"))
	require.Equal(t, []string{"1", "2", "3"}, d.lines(t, "SELECT outcome FROM message ORDER BY id"))
}

// With binlog_format MIXED, a standby would run the trigger again if the server logged the
// application's statement, and would generate another reference.
//
// Rules: E12
func TestSQLInterface_StandbyHasSameReference(t *testing.T) {
	t.Parallel()
	primary := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{"binlog_format": "MIXED"}})
	standby := primary.StartStandby(dbserver.Replication{})
	_, _, err := mysql.Migrate(t.Context(), mysql.Config{URL: primary.URL("queuebox")})
	require.NoError(t, err)
	app, err := connectServer(t, primary.URL("queuebox")).Conn(t.Context())
	require.NoError(t, err)
	defer func() { _ = app.Close() }()
	for _, text := range []string{
		"USE queuebox", ordersWithTrigger[0], ordersWithTrigger[1],
		"INSERT INTO orders (customer) VALUES (1)", "CALL queuebox_enqueue('q', 'direct', NULL, @reference)",
	} {
		_, err := app.ExecContext(t.Context(), text)
		require.NoError(t, err, text)
	}
	standby.CatchUp(primary)
	read := func(server *dbserver.MariaDB) (rows string) {
		require.NoError(t, connectServer(t, server.URL("queuebox")).QueryRowContext(t.Context(),
			"SELECT GROUP_CONCAT(id, idempotency_key, create_time ORDER BY id) FROM queuebox.incoming").Scan(&rows))
		return rows
	}
	require.Equal(t, 2, strings.Count(read(primary), "tx-"))
	require.Equal(t, read(primary), read(standby))
}

// Rules: E12
func TestSQLInterface_EnqueueChecksOptions(t *testing.T) {
	d := newDatabase(t, false)
	app := d.clientSessions(t).Begin(t, "READ COMMITTED")
	defer app.Kill()
	for options, problem := range map[string]string{
		`nonsense`:                    "options_not_json",
		`{"ordering_key": "\q"}`:      "options_not_json",
		`[]`:                          "options_not_object",
		`{"orderingKey": "a"}`:        "options_unknown_name: there is no option orderingKey",
		`{"Priority": 1}`:             "options_unknown_name",
		`{"ordering_key": {}}`:        "ordering_key_not_text",
		`{"content_type": true}`:      "content_type_not_text",
		`{"priority": 1.5}`:           "priority_not_integer",
		`{"delay_ms": "soon"}`:        "delay_ms_not_integer",
		`{"expire_time": [1]}`:        "expire_time_not_integer",
		`{"attributes": "nonsense"}`:  "attributes_not_json",
		`{"metadata": 1}`:             "metadata_not_string_map",
		`{"max_attempts": "-1"}`:      "max_attempts_out_of_range",
		`{"priority": 2147483648.00}`: "priority_out_of_range",
	} {
		_, err := app.Query("CALL queuebox_enqueue('q', '', ?, @reference)", options)
		requireErrorCode(t, err, 31002, "22023", "queuebox: "+problem)
	}
	_, err := app.Query(`CALL queuebox_enqueue('q', '', JSON_OBJECT('metadata', CONCAT('{', SPACE(40000), '}')), @reference)`)
	requireErrorCode(t, err, 31002, "22023", "queuebox: metadata_too_large")
	_, err = app.Query("CALL queuebox_settle('q', 'release', '', '', NULL, NULL, NULL, NULL)")
	requireErrorCode(t, err, 31002, "22023", "queuebox: action_is_unknown")
	for _, options := range []any{nil, "", "{}", `{"attributes": "", "priority": ""}`} {
		_, err := app.Query("CALL queuebox_enqueue('q', '', ?, @reference)", options)
		require.NoError(t, err, options)
	}
}

// Rules: E12
func TestSQLInterface_ProceduresIgnoreSessionSettings(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	app := d.clientSessions(t).Begin(t, "READ COMMITTED")
	const mode = "ANSI_QUOTES,NO_BACKSLASH_ESCAPES"
	_, err := app.Query("SET sql_mode = '" + mode + "', sql_safe_updates = 1, NAMES latin1")
	require.NoError(t, err)
	_, err = app.Query("CALL queuebox_enqueue('q', '', '{\"ordering_key\": \"\xfc\\\\\"}', @reference)")
	require.NoError(t, err)
	_, err = app.Query(`CALL queuebox_enqueue('q', '', '{"metadata": {"a": "\u0000"}}', @reference)`)
	requireErrorCode(t, err, 31002, "22023", "queuebox: metadata_contain_nul")
	got, err := app.Query("SELECT @@sql_mode")
	require.NoError(t, err)
	require.Equal(t, [][]string{{mode}}, got)
	_, err = app.Query("COMMIT")
	require.NoError(t, err)

	claimed := ingestAndClaim(t, d.store, q)
	require.Len(t, claimed, 1)
	require.Equal(t, `ü\`, claimed[0].Message.OrderingKey)
	_, err = app.Query("BEGIN")
	require.NoError(t, err)
	_, err = app.Query("CALL queuebox_complete('q', ?, ?, NULL)", wireid.Message(claimed[0].Message.Ref), wireid.Token(claimed[0].Token))
	require.NoError(t, err)
	app.Kill()
}

// The documented grants are enough to call the interface from another database, and allow nothing
// else.
//
// Rules: E12
func TestSQLInterface_WorkerNeedsOnlyExecute(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/sql.md")
	require.NoError(t, err)
	require.Contains(t, string(page), "GRANT EXECUTE ON queuebox.* TO worker")
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	u, err := url.Parse(createAccount(t, d.url, "GRANT EXECUTE ON @.* TO %"))
	require.NoError(t, err)
	c := testdb.MySQLConfig(u)
	c.DBName = ""
	connector, err := drivermysql.NewConnector(c)
	require.NoError(t, err)
	db := sql.OpenDB(connector)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	run := func(text string, args ...any) error {
		tx, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), strings.ReplaceAll(text, "@.", d.name+"."), args...)
		require.NoError(t, tx.Commit())
		return err
	}

	settlements := []string{
		"CALL @.queuebox_complete('q', ?, ?, NULL)", "CALL @.queuebox_retry('q', ?, ?, NULL, NULL)",
		"CALL @.queuebox_dead_letter('q', ?, ?, NULL, NULL)", clientStatement(t, d.store, q, storage.TransactionOutcome),
		"CALL @.queuebox_settle('q', 'complete', ?, ?, NULL, NULL, NULL, NULL)",
	}
	for range settlements {
		require.NoError(t, run("CALL @.queuebox_enqueue('q', 'x', JSON_OBJECT('metadata', JSON_OBJECT('a', 'b')), @reference)"))
	}
	claimed := ingestAndClaim(t, d.store, q)
	err = run(settlements[0], wireid.Message(claimed[0].Message.Ref), wireid.Token(claimed[1].Token))
	requireErrorCode(t, err, 31001, "QB001", "queuebox: claim_lost")
	for i, text := range settlements {
		require.NoError(t, run(text, wireid.Message(claimed[i].Message.Ref), wireid.Token(claimed[i].Token)), text)
	}
	done, err := d.store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	require.Len(t, done.Finished, 4)

	denied := []string{"UPDATE @.message SET state = 0", "INSERT INTO @.incoming () VALUES ()"}
	for _, table := range d.lines(t, "SELECT table_name FROM information_schema.tables WHERE table_schema = ?", d.name) {
		denied = append(denied, "SELECT 1 FROM @."+table)
	}
	for _, text := range denied {
		e, ok := errors.AsType[*drivermysql.MySQLError](run(text))
		require.True(t, ok, text)
		require.Contains(t, []uint16{1142, 1143, 1044, 1370}, e.Number, text)
	}
}
