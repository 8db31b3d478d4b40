package postgres_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// addHistory gives every queue n completed messages with idempotency keys and settlement records.
// Their times are spread over the given period, which ends now. Their positions are greater than
// after.
func (d *database) addHistory(t *testing.T, after, n int, period string) {
	t.Helper()
	d.exec(t, fmt.Sprintf(`WITH m AS (
			INSERT INTO queuebox.completed (queue_id, position, finish_time, create_time, ready_time, token, priority,
				attempt, max_attempts, payload_bytes, content_type, payload, idempotency_key)
			SELECT q.queue_id, %[1]d + 2 * g, now() - interval '%[3]s' * (%[2]d - g) / %[2]d, 'epoch', 'epoch', gen_random_uuid(), 0,
				2, 2, 0, '', '', %[1]d + 2 * g
			FROM queuebox.queue q, generate_series(1, %[2]d) g RETURNING *
		), k AS (
			INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
			SELECT queue_id, idempotency_key, position, create_time, '' FROM m
		)
		INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, action, outcome, dead_reason)
		SELECT queue_id, position, gen_random_uuid(), finish_time, 2, 2, 0 FROM m`, after, n, period))
}

// costs returns the buffers and locks that each statement uses, and the session's memory.
func (p *planner) costs(t *testing.T, calls map[string][]string) map[string]int {
	t.Helper()
	out := map[string]int{}
	number := func(sql string) (n int) {
		require.NoError(t, p.conn.QueryRow(t.Context(), sql).Scan(&n))
		return n
	}
	for name, args := range calls {
		_, err := p.conn.Prepare(t.Context(), name, p.statements[name])
		require.NoError(t, err)
		_, err = p.conn.Exec(t.Context(), "BEGIN; EXECUTE "+name+"("+strings.Join(args, ", ")+")", pgx.QueryExecModeSimpleProtocol)
		require.NoError(t, err, name)
		out[name+" locks"] = number("SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()")
		require.LessOrEqual(t, out[name+" locks"], 32, "locks of %s", name)
		_, err = p.conn.Exec(t.Context(), "ROLLBACK")
		require.NoError(t, err)
		out[name+" buffers"] = min(p.explain(t, name, args...).buffers(), p.explain(t, name, args...).buffers())
	}
	out["session bytes"] = number("SELECT sum(used_bytes)::bigint FROM pg_backend_memory_contexts")
	return out
}

// Statements that read finished messages must stay cheap as history grows. After a year, they
// may use at most 1.5 times the locks, buffers and session memory that they used on the first day.
func TestAging_YearOfHistory(t *testing.T) {
	const day = 24 * time.Hour
	// On a shared server, other tests' transactions could keep VACUUM from removing deleted rows.
	pg := dbserver.StartPostgres(t, dbserver.Options{Settings: map[string]string{"autovacuum": "off"}})
	d := &database{url: pg.URL("postgres")}
	d.conn, d.config = d.connect(t), postgres.Config{URL: d.url, Migrate: true}
	d.store = open(t, d.config)
	for _, keep := range []time.Duration{2 * day, 30 * day, 366 * day} {
		set := settings()
		set.CompletedRetention = keep
		_, err := d.store.CreateQueue(t.Context(), keep.String(), set, 0)
		require.NoError(t, err)
	}
	// Replace the random ids with the retention in days, so that every run has the same index layout.
	d.exec(t, "UPDATE queuebox.queue SET queue_id = completed_retention_us / 86400000000")
	const id = "366"
	calls := map[string][]string{
		"message_get":       {id, "2", "true"},
		"diagnose":          {repeat(1, id), "'{2}'", "ARRAY[gen_random_uuid()]"},
		"enqueue_keys_read": {repeat(1, id), "'{2}'"},
		"enqueue_keys_lock": {repeat(1, id), "'{2}'"},
		"count_queue":       {id, "300", "300", "300", "'0'"},
		"retain_search":     {"'completed'"},
	}
	// One session keeps the plans that it made while the tables were empty.
	d.exec(t, "ANALYZE queuebox.completed, queuebox.settlement, queuebox.idempotency_key")
	planned := newPlanner(t, d)
	planned.costs(t, calls)
	d.addHistory(t, 0, 500, "24 hours")
	first := newPlanner(t, d).costs(t, calls)

	relations := "SELECT relname FROM pg_class WHERE relnamespace = 'queuebox'::regnamespace ORDER BY 1"
	before := d.lines(t, relations)
	d.addHistory(t, 1000, 365*24, "8760 hours")
	for name, cost := range planned.costs(t, calls) {
		require.LessOrEqual(t, cost, 2*first[name], "%s with the plan for empty tables", name)
	}
	_, _, err := postgres.Migrate(t.Context(), d.config)
	require.NoError(t, err)
	restricted := open(t, postgres.Config{URL: d.role(t, grants)})
	require.Equal(t, 2*24*(2*365-2-30), retainAll(t, restricted).Deleted)
	require.Equal(t, before, d.lines(t, relations))
	d.exec(t, "VACUUM ANALYZE queuebox.completed, queuebox.settlement, queuebox.idempotency_key")
	for name, cost := range newPlanner(t, d).costs(t, calls) {
		t.Logf("%s: %d on the first day, %d after a year", name, first[name], cost)
		require.LessOrEqual(t, cost, first[name]*3/2, name)
	}
}

// One Maintain call deletes all old claim replay records, however many there are.
func TestAging_MaintainKeepsUp(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, `INSERT INTO queuebox.claim_call (queue_id, claim_id, claim_time, worker_id, positions, tokens)
		SELECT 1, gen_random_uuid(), now() - interval '2 hours', 'w', '{}', '{}' FROM generate_series(1, 11000)`)
	require.NoError(t, d.store.Maintain(t.Context()))
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT count(*)::text FROM queuebox.claim_call"))
}
