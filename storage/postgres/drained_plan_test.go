package postgres_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// smallTables have at most a row for each queue or migration, so traffic does not fill them.
var smallTables = []string{"queue", "deleted_queue", "claim_limit", "queuebox_version"}

// intendedScans lists, by statement, the tables that it reads without a whole key.
var intendedScans = map[string][]string{
	// These read rows of one queue.
	"batch_clear":  {"batch", "batch_lock"},
	"count_extent": {"message", "completed", "dead"},
	"count_parked": {"ordering_key"},
	"find_claims":  {"message"},
	"queue_clear":  {"message", "completed", "dead", "idempotency_key", "large_payload", "settlement"},
	"queue_delete": {"message", "dead", "incoming"},
	// These look for pending work in all queues.
	"incoming_count_refused": {"incoming"},
	"ingest_scan":            {"incoming"},
	"mark_scan":              {"marked"},
	"message_find":           {"marked"},
	"message_find_oldest":    {"marked"},
	"sweep_queues":           {"incoming", "marked", "ordering_key"},
}

// After VACUUM of a drained table, the planner expects no rows even if a backlog builds up.
// Statements must still look up each row instead of scanning the table.
func TestPlan_LookupsSurviveVacuumOfDrainedQueue(t *testing.T) {
	for name, history := range map[string]struct {
		rows     int
		analyzed bool
	}{
		"new database":       {},
		"after a burst":      {rows: 5000},
		"analyzed in burst":  {rows: 5000, analyzed: true},
		"after a light load": {rows: 100, analyzed: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, false)
			tables := d.lines(t, "SELECT tablename::text FROM pg_tables WHERE schemaname = 'queuebox' AND tablename <> ALL ($1)", smallTables)
			if history.rows > 0 {
				for _, table := range tables {
					d.exec(t, "ALTER TABLE queuebox."+table+" SET (autovacuum_enabled = false)")
					d.fillTable(t, table, history.rows)
					if history.analyzed {
						d.exec(t, "ANALYZE queuebox."+table)
					}
					d.exec(t, "DELETE FROM queuebox."+table)
					d.exec(t, "VACUUM (TRUNCATE FALSE) queuebox."+table)
				}
			}
			assertLookups(t, d, tables)
		})
	}
}

// assertLookups checks that every statement reads the given tables by key.
func assertLookups(t *testing.T, d *database, tables []string) {
	t.Helper()
	keys := d.lookupKeys(t)
	p := newPlanner(t, d)
	for _, name := range slices.Sorted(maps.Keys(p.statements)) {
		if strings.HasPrefix(p.statements[name], "DO ") {
			continue // a block has no plan
		}
		p.plan(t, name).walk(func(n planNode) {
			assert.NotContains(t, []string{"Hash Join", "Merge Join", "Bitmap Heap Scan"}, n.Type, name)
			if !slices.Contains(tables, n.Table) {
				return
			}
			assert.NotEqual(t, "Seq Scan", n.Type, "%s scans %s", name, n.Table)
			if slices.Contains(intendedScans[name], n.Table) {
				return
			}
			for _, column := range keys[n.Index] {
				// A qualified name is a column of the other side of a join.
				assert.Regexp(t, `[( ]"?`+column+`\b`, n.Cond, "%s scans %s; see join_position in database.sql", name, n.Index)
			}
		})
	}
}

// lookupKeys returns, by index, the columns that a scan's condition must have. That is all of them,
// but only the first of a partial index, which a statement selects by repeating its predicate.
func (d *database) lookupKeys(t *testing.T) map[string][]string {
	t.Helper()
	keys := map[string][]string{}
	for _, line := range d.lines(t, `SELECT c.relname || ' ' || a.attname
		FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_attribute a ON a.attrelid = c.oid
		WHERE c.relnamespace = 'queuebox'::regnamespace AND (i.indpred IS NULL OR a.attnum = 1) ORDER BY a.attnum`) {
		index, column, _ := strings.Cut(line, " ")
		keys[index] = append(keys[index], column)
	}
	// The last column of these only distinguishes the rows of one batch, queue, group or message.
	for _, index := range []string{"batch_pkey", "claim_usage_pkey", "group_count_pkey", "settlement_pkey"} {
		keys[index] = keys[index][:len(keys[index])-1]
	}
	return keys
}

// fillTable inserts n rows into any table. They belong to one queue, and differ in every other
// column that can be part of a key.
func (d *database) fillTable(t *testing.T, table string, n int) {
	t.Helper()
	byType := map[string]string{
		"int8": "g", "int4": "0", "int2": "0", "float8": "0", "bool": "false", "text": "g::text", "bytea": "''",
		"timestamptz": "clock_timestamp()", "uuid": "gen_random_uuid()", "_int8": "'{}'", "_uuid": "'{}'",
	}
	var names, values []string
	for _, column := range d.lines(t, `SELECT column_name || ' ' || udt_name FROM information_schema.columns
		WHERE table_schema = 'queuebox' AND table_name = $1 AND is_nullable = 'NO' AND is_identity = 'NO' AND column_default IS NULL`, table) {
		name, kind, _ := strings.Cut(column, " ")
		require.Contains(t, byType, kind)
		value := byType[kind]
		if name == "queue_id" || name == "queue" {
			value = "1"
		}
		names = append(names, name)
		values = append(values, value)
	}
	d.exec(t, fmt.Sprintf("INSERT INTO queuebox.%s (%s) SELECT %s FROM generate_series(1, %d) g",
		table, strings.Join(names, ", "), strings.Join(values, ", "), n))
}

// plan returns the generic plan of the named statement, without running it.
func (p *planner) plan(t *testing.T, name string) planNode {
	t.Helper()
	prepared, err := p.conn.Prepare(t.Context(), name, p.statements[name])
	require.NoError(t, err, name)
	sql := "EXPLAIN (FORMAT JSON) EXECUTE " + pgx.Identifier{name}.Sanitize()
	if n := len(prepared.ParamOIDs); n > 0 {
		sql += "(NULL" + strings.Repeat(", NULL", n-1) + ")"
	}
	var raw []byte
	require.NoError(t, p.conn.QueryRow(t.Context(), sql, pgx.QueryExecModeSimpleProtocol).Scan(&raw), name)
	var out []struct{ Plan planNode }
	require.NoError(t, json.Unmarshal(raw, &out))
	return out[0].Plan
}
