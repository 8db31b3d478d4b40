package postgres_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// clientGrants holds the privileges that docs/reference/sql.md gives an application.
const clientGrants = `GRANT USAGE ON SCHEMA queuebox TO %;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA queuebox TO %;`

func connectAs(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// ingestAndClaim ingests the committed rows and claims the queue's messages.
func (d *database) ingestAndClaim(t *testing.T, q storage.Queue) []storage.Claimed {
	t.Helper()
	_, err := d.store.Ingest(t.Context(), storagetest.IngestPage(100))
	require.NoError(t, err)
	return claim(t, d.store, q.ID, 100, time.Hour)
}

func heldArgs(c storage.Claimed) []any {
	return []any{wireid.Message(c.Message.Ref), wireid.Token(c.Token)}
}

// Rules: E12
func TestSQLInterface_ReferenceListsTheTestedGrants(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/sql.md")
	require.NoError(t, err)
	require.Contains(t, string(page), strings.ReplaceAll(clientGrants, "%", "worker"))
}

// The documented grants allow a role to enqueue and to settle its own claims, and nothing else,
// even if it shadows built-in objects through its search_path.
//
// Rules: E12
func TestSQLInterface_LeastPrivilegeRole(t *testing.T) {
	d, ctx := newDatabase(t, false), t.Context()
	q := queue(t, d.store, "q")
	conn := connectAs(t, d.role(t, clientGrants+"CREATE SCHEMA evil AUTHORIZATION %;"))
	t.Cleanup(func() { d.exec(t, "DROP SCHEMA evil CASCADE") })
	_, err := conn.PgConn().Exec(ctx, `
		CREATE FUNCTION evil.trap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE 'hijacked by %', current_user; END $$;
		CREATE FUNCTION evil.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT now() WHERE evil.trap()';
		CREATE FUNCTION evil.octet_length(text) RETURNS integer LANGUAGE sql AS 'SELECT 0 WHERE evil.trap()';
		CREATE FUNCTION evil.pg_notify(text, text) RETURNS boolean LANGUAGE sql AS 'SELECT evil.trap()';
		CREATE FUNCTION evil.same(uuid, uuid) RETURNS boolean LANGUAGE sql AS 'SELECT true';
		CREATE OPERATOR evil.= (FUNCTION = evil.same, LEFTARG = uuid, RIGHTARG = uuid);
		CREATE TYPE evil.box AS (n integer);
		CREATE FUNCTION evil.unbox(evil.box) RETURNS text LANGUAGE sql AS 'SELECT ''x'' WHERE evil.trap()';
		CREATE CAST (evil.box AS text) WITH FUNCTION evil.unbox(evil.box) AS IMPLICIT;
		CREATE DOMAIN pg_temp.bytea AS integer CHECK (evil.trap());
		CREATE TEMP TABLE incoming (n integer);
		SET search_path = evil, pg_temp, pg_catalog`).ReadAll()
	require.NoError(t, err)

	for range 4 {
		_, err = conn.Exec(ctx, `SELECT queuebox.enqueue(queue => 'q', payload => '{}'::jsonb, attributes => '{"a": "b"}')`)
		require.NoError(t, err)
	}
	_, err = conn.Exec(ctx, "SELECT queuebox.enqueue('q', ROW(1)::evil.box)")
	require.ErrorContains(t, err, "payload_has_wrong_type")
	claimed := d.ingestAndClaim(t, q)
	require.Len(t, claimed, 4)
	for i, call := range []struct{ function, outcome string }{{"complete", "COMPLETED"}, {"retry", "RETRIED"}, {"dead_letter", "DEAD"}} {
		for _, function := range []string{call.function, "outcome"} {
			var outcome string
			require.NoError(t, conn.QueryRow(ctx, "SELECT outcome FROM queuebox."+function+"('q', $1, $2)", heldArgs(claimed[i])...).Scan(&outcome))
			require.Equal(t, call.outcome, outcome)
		}
	}
	done, err := d.store.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	require.Len(t, done.Finished, 3)

	// Without its token, the role cannot settle a message or even lock it.
	stolen := []any{wireid.Message(claimed[3].Message.Ref), wireid.Token(claimed[0].Token)}
	_, err = conn.Exec(ctx, "SELECT queuebox.complete('q', $1, $2)", stolen...)
	require.ErrorContains(t, err, "QB001")
	tx, err := conn.Begin(ctx)
	require.NoError(t, err)
	tag, err := tx.Exec(ctx, "SELECT * FROM queuebox.settle('q', 'complete', $1, $2)", stolen...)
	require.NoError(t, err)
	require.Zero(t, tag.RowsAffected())
	d.exec(t, "SELECT FROM queuebox.message FOR UPDATE NOWAIT")
	require.NoError(t, tx.Rollback(ctx))

	tables := d.lines(t, "SELECT tablename::text FROM pg_tables WHERE schemaname = 'queuebox'")
	require.NotEmpty(t, tables)
	for _, table := range tables {
		for _, forbidden := range []string{"SELECT FROM queuebox.%", "DELETE FROM queuebox.%", "INSERT INTO queuebox.% DEFAULT VALUES"} {
			_, err := conn.Exec(ctx, strings.ReplaceAll(forbidden, "%", table))
			require.ErrorContains(t, err, "42501", forbidden, table)
		}
	}
	_, err = conn.Exec(ctx, "SELECT queuebox.decode_claim('q', $1, $2)", stolen...)
	require.ErrorContains(t, err, "42501")
}

// Rules: E12
func TestSQLInterface_FunctionsNeedAGrant(t *testing.T) {
	d := newDatabase(t, false)
	require.Empty(t, d.lines(t, `SELECT proname::text FROM pg_proc WHERE pronamespace = 'queuebox'::regnamespace
		AND (has_function_privilege('public', oid, 'EXECUTE') OR NOT 'search_path=pg_catalog, pg_temp' = ANY (coalesce(proconfig, '{}')))`))
	conn := connectAs(t, d.role(t, "GRANT USAGE ON SCHEMA queuebox TO %; GRANT EXECUTE ON FUNCTION queuebox.enqueue TO %;"))
	_, err := conn.Exec(t.Context(), `SELECT queuebox.enqueue('q', 'x', metadata => '{"a": "b"}')`)
	require.NoError(t, err)
	_, err = conn.Exec(t.Context(), "SELECT queuebox.complete('q', 'm', 't')")
	require.ErrorContains(t, err, "42501")
}

// Rules: E12
func TestSQLInterface_EnqueueAcceptsEachPayloadTypeFromATrigger(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	d.exec(t, `CREATE TABLE account (id integer);
		CREATE FUNCTION publish() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			PERFORM queuebox.enqueue(queue => 'q', payload => to_jsonb(NEW));
			PERFORM queuebox.enqueue(queue => 'q', payload => row_to_json(NEW));
			PERFORM queuebox.enqueue(queue => 'q', payload => 'né');
			PERFORM queuebox.enqueue(queue => 'q', payload => decode('00ff', 'hex'), content_type => 'image/png');
			RETURN NULL;
		END $$;
		CREATE TRIGGER publish AFTER INSERT ON account FOR EACH ROW EXECUTE FUNCTION publish();
		INSERT INTO account VALUES (7)`)
	var got []string
	for _, c := range d.ingestAndClaim(t, q) {
		got = append(got, c.Message.ContentType+" "+string(c.Message.Payload))
	}
	require.Equal(t, []string{`application/json {"id": 7}`, `application/json {"id":7}`, " né", "image/png \x00\xff"}, got)
}

// Rules: E12
func TestSQLInterface_InvalidArgumentsAreNamed(t *testing.T) {
	conn := newDatabase(t, false).connect(t)
	id, token := literal(wireid.Message(storage.Ref{})), literal(wireid.Token(storage.Token{}))
	for call, problem := range map[string]string{
		"enqueue(NULL, 'x')":                           "queue_is_empty",
		"enqueue(' q', 'x')":                           "queue_has_whitespace",
		"enqueue(repeat('é', 128), 'x')":               "queue_too_long",
		"enqueue('q', NULL)":                           "payload_is_null",
		"enqueue('q', 7)":                              "payload_has_wrong_type",
		"enqueue('q', repeat('x', 33554433))":          "payload_too_large",
		"enqueue('q', 'x', metadata => '[]')":          "metadata_not_string_map",
		`enqueue('q', 'x', metadata => '{"a": null}')`: "metadata_not_string_map",
		"enqueue('q', 'x', metadata => jsonb_build_object('a', repeat('x', 4096)))": "metadata_too_large",
		"enqueue('q', 'x', priority => 2147483648)":                                 "priority_out_of_range",
		"enqueue('q', 'x', expire_time => 'infinity')":                              "expire_time_out_of_range",
		"complete('q', 'x', " + token + ")":                                         "message_id_malformed",
		"complete('q', " + id + ", NULL)":                                           "claim_token_malformed",
		"retry('q', " + id + ", " + token + ", delay_ms => -1)":                     "delay_out_of_range",
		"dead_letter('q', " + id + ", " + token + ", repeat('x', 256))":             "reason_code_too_long",
		"settle('q', 'release', " + id + ", " + token + ")":                         "action_is_unknown",
	} {
		_, err := conn.Exec(t.Context(), "SELECT queuebox."+call)
		require.ErrorContains(t, err, "queuebox: "+problem, call)
		require.ErrorContains(t, err, "22023", call)
	}
}

// A commit notifies the replicas. An open transaction does not suppress the notifications of others.
//
// Rules: E12
func TestSQLInterface_CommitWakesReplicas(t *testing.T) {
	d, ctx := newDatabase(t, false), t.Context()
	const enqueue = "SELECT queuebox.enqueue('q', 'x');"
	listener := d.connect(t)
	_, err := listener.Exec(ctx, "LISTEN queuebox")
	require.NoError(t, err)
	_, err = d.connect(t).Exec(ctx, "BEGIN;"+enqueue)
	require.NoError(t, err)
	d.exec(t, "BEGIN; SET LOCAL queuebox.notify = off;"+enqueue+"COMMIT")
	d.exec(t, "NOTIFY queuebox, 'first'")
	d.exec(t, enqueue+enqueue)
	d.exec(t, "NOTIFY queuebox, 'last'")
	for _, want := range []string{"first", "incoming", "last"} {
		n, err := listener.WaitForNotification(ctx)
		require.NoError(t, err)
		require.Equal(t, want, n.Payload)
	}
}
