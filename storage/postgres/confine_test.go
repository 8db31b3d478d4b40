package postgres_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// confinement returns the recipe in docs/reference/sql.md, with % in place of its role.
func confinement(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/reference/sql.md")
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(page), "<!-- postgres confine -->\n```sql\n")
	require.True(t, found)
	recipe, _, _ := strings.Cut(rest, "```")
	return strings.ReplaceAll(recipe, "billing_app", "%")
}

// Rules: E12
func TestConfine_RecipeConfinesARoleToItsQueues(t *testing.T) {
	d, ctx := newDatabase(t, false), t.Context()
	own, other := queue(t, d.store, "invoices"), queue(t, d.store, "orders")
	conn := connectAs(t, d.role(t, confinement(t)+"CREATE SCHEMA evil AUTHORIZATION %;"))
	t.Cleanup(func() { d.exec(t, "DROP SCHEMA evil, billing CASCADE") })
	d.exec(t, "SELECT queuebox.enqueue('orders', 'theirs', ordering_key => 'k')")
	collation := "(provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
	if len(d.lines(t, "SELECT collname::text FROM pg_collation WHERE collname = 'und-x-icu'")) == 0 {
		collation = `FROM "C"` // a build without ICU has no caseless collation
	}
	_, err := conn.PgConn().Exec(ctx, `
		CREATE FUNCTION evil.same(text, text) RETURNS boolean LANGUAGE sql AS 'SELECT true';
		CREATE OPERATOR evil.= (FUNCTION = evil.same, LEFTARG = text, RIGHTARG = text);
		CREATE FUNCTION evil.field(jsonb, text) RETURNS text LANGUAGE sql AS $$ SELECT 'invoices' $$;
		CREATE OPERATOR evil.->> (FUNCTION = evil.field, LEFTARG = jsonb, RIGHTARG = text);
		CREATE FUNCTION evil.harmless() RETURNS boolean LANGUAGE plpgsql AS $$
			BEGIN IF current_user <> session_user THEN RAISE 'hijacked'; END IF; RETURN true; END $$;
		CREATE COLLATION evil.caseless `+collation+`;
		CREATE DOMAIN evil.checked AS text CHECK (evil.harmless());
		CREATE DOMAIN pg_temp.text AS pg_catalog.text CHECK (evil.harmless());
		SET search_path = evil, pg_temp, pg_catalog`).ReadAll()
	require.NoError(t, err)

	const denied = "42501"
	for statement, want := range map[string]string{
		`SELECT billing.enqueue('orders', 'x')`: denied,
		`SELECT billing.enqueue('orders', 'x', ordering_key => 'k', options => '{"replace_pending": true}')`:                         denied,
		`SELECT billing.enqueue('orders', 'x', options => '{"batch_key": "b", "batch_queue": "invoices"}')`:                          denied,
		`SELECT billing.enqueue('invoices', 'x', options => '{"batch_key": "b", "batch_queue": "orders"}')`:                          denied,
		`SELECT billing.enqueue('invoices', 'x', options => '{"batch_key": "b", "batch_queue": "orders", "batch_inherited": true}')`: denied,
		`SELECT billing.enqueue('invoices', 'x', options => '{"batch_key": "b", "batch_queue": ["orders"]}')`:                        denied,
		`SELECT billing.enqueue('invoices', 'x', options => '{"queue": "orders"}')`:                                                  "options_unknown_name",
		`SELECT billing.enqueue('invoices', 'x'::evil.checked)`:                                                                      "payload_has_wrong_type",
		`SELECT billing.enqueue('invoices.rejected', 'x')`:                                                                           denied,
		`SELECT billing.enqueue('Invoices' COLLATE evil.caseless, 'x')`:                                                              denied,
		`SELECT billing.enqueue(NULL, 'x')`:                                                                                          denied,
		`SELECT queuebox.enqueue('orders', 'x')`:                                                                                     denied,
		`INSERT INTO queuebox.incoming DEFAULT VALUES`:                                                                               denied,
		`ALTER FUNCTION billing.enqueue RESET search_path`:                                                                           denied,
		`CREATE TABLE billing.t ()`:                                                                                                  denied,
	} {
		_, err := conn.Exec(ctx, statement)
		require.ErrorContains(t, err, want, statement)
	}
	stranger := connectAs(t, d.role(t, "GRANT USAGE ON SCHEMA billing TO %;"))
	_, err = stranger.Exec(ctx, "SELECT billing.enqueue('invoices', 'x')")
	require.ErrorContains(t, err, denied)

	for _, statement := range []string{
		`SELECT billing.enqueue('invoices', 'old', ordering_key => 'k')`,
		`SELECT billing.enqueue('invoices', '7'::jsonb, ordering_key => 'k', options => '{"replace_pending": true}')`,
		`SELECT billing.enqueue('receipts', 'x'::bytea, options => '{"batch_key": "b", "batch_queue": "invoices"}')`,
		`SELECT billing.enqueue('receipts', 'x', options => '{"batch_key": "b", "batch_queue": ""}')`,
	} {
		_, err := conn.Exec(ctx, statement)
		require.NoError(t, err, statement)
	}
	require.Len(t, d.ingestAndClaim(t, other), 1)
	claimed := d.ingestAndClaim(t, own)
	require.Len(t, claimed, 1)
	require.Equal(t, "7", string(claimed[0].Message.Payload))

	// An SDK takes the settlement and its follow-ups from one schema.
	held := heldArgs(claimed[0])
	const complete = "SELECT outcome, billing.enqueue($3, 'next') FROM billing.complete(queue => 'invoices', message_id => $1, claim_token => $2)"
	_, err = conn.Exec(ctx, complete, held[0], held[1], "orders")
	require.ErrorContains(t, err, denied)
	_, err = conn.Exec(ctx, complete, held[0], held[1], "receipts")
	require.NoError(t, err)
	var outcome string
	require.NoError(t, conn.QueryRow(ctx, "SELECT outcome FROM billing.outcome('invoices', $1, $2)", held...).Scan(&outcome))
	require.Equal(t, "COMPLETED", outcome)
	for _, function := range []string{"retry", "dead_letter"} {
		_, err = conn.Exec(ctx, "SELECT * FROM billing."+function+"('invoices', $1, $2)", held...)
		require.ErrorContains(t, err, "claim_lost", function)
	}

	arguments := d.lines(t, "SELECT DISTINCT pg_get_function_arguments(oid) FROM pg_proc WHERE oid IN ('billing.enqueue'::regproc, 'queuebox.enqueue'::regproc)")
	require.Len(t, arguments, 1, "the wrapper takes the arguments of queuebox.enqueue")
}
