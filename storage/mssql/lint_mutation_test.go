package mssql_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Each case introduces one defect into a statement and checks that the linter reports it.
func TestLint_DetectsStatementDefects_NoRace(t *testing.T) {
	need.NoRace(t, "analyzes source files, with no concurrency")
	l := readSchema(t)
	source := readEngineSource(t)
	for _, c := range []struct{ what, name, old, broken, problem string }{
		{"blocking lock", "claim_lock", "READPAST, ", "", "tables and hints are"},
		{"missing lock", "claim_lock", "UPDLOCK, ", "", "READPAST without READCOMMITTEDLOCK"},
		{"page lock", "lease_try_lock", ", ROWLOCK,", ",", "UPDLOCK without ROWLOCK"},
		{"two granularity hints", "key_position", "(READCOMMITTEDLOCK)", "(READCOMMITTEDLOCK, ROWLOCK)", "only one granularity hint"},
		{"read without an access mode", "key_position", " WITH (READCOMMITTEDLOCK)", "", "idempotency_key has no access mode"},
		{"index without an access mode", "record_count", " /* snapshot */", "", "shared_record has no access mode"},
		{"join without an access mode", "message_dead", "(queue_key)) /* snapshot */", "(queue_key))", "queue has no access mode"},
		{"subquery without an access mode", "ingest_scan", " /* snapshot */", "", "queue has no access mode"},
		{"APPLY without an access mode", "retain_dead_oldest", "NOLOCK, ", "", "dead has no access mode"},
		{"INSERT source without an access mode", "finish_history", "ROWLOCK, ", "", "message has no access mode"},
		{"UPDATE source without an access mode", "key_park", "ROWLOCK, ", "", "message has no access mode"},
		{"DELETE source without an access mode", "retain_dead_free", "ROWLOCK, ", "", "dead has no access mode"},
		{"UPDATE target without an access mode", "queue_pause", " WITH (ROWLOCK)", "", "queue has no access mode"},
		{"DELETE target without an access mode", "queue_delete", " WITH (ROWLOCK)", "", "queue has no access mode"},
		{"misspelled hint", "lease_try_lock", "READPAST", "READPASST", "the parser saw"},
		{"no token in the fence", "renew", "AND m.token = j.token", "", "without the condition on token"},
		{"fence accepts the lease end", "renew", "m.lease_end > ", "m.lease_end >= ", "without the condition on lease_end"},
		{"fence uses the wrong clock", "renew", "m.lease_end > {{now}}", "m.lease_end > m.claim_time", "without the condition on lease_end"},
		{"a settling message passes the fence", "settle_requeue", "m.state = 1", "m.state IN (1, 3)", "without the condition on state"},
		{"a copy without the fence", "complete_copy", "m.lease_end > {{now}}", "m.lease_end > 0", "without the condition on lease_end"},
		{"parameterized state", "cancel_request", "state = 1", "state = @state", "state = @state"},
		{"no condition at all", "cancel_request", "WHERE id = @id AND queue_id = @queue_id AND state = 1", "", "without a condition"},
		{"unbounded write", "cancel_request", "id = @id AND ", "", "of any number of rows"},
		{"no schema", "queue_get", "queuebox.queue", "queue", "has no schema"},
		{"unknown table", "queue_get", "queuebox.queue", "queuebox.queues", "no table"},
		{"misspelled column", "renew", "m.token = j.token", "m.tokn = j.token", "no column m.tokn"},
		{"column that a derived table omits", "claim_lock", "m.state, m.attempt, ", "m.state, ", "no column attempt in the derived table m"},
		{"unknown list column", "renew", "m.token = j.token", "m.token = j.claim", "no column j.claim"},
		{"missing required column", "settle_history", ", outcome, dead_reason)", ", outcome)", "settlement.dead_reason is required"},
		{"fewer values than columns", "settle_history", ", j.outcome, j.reason", ", j.outcome", "8 columns and 7 values"},
		{"unpinned join", "key_park", "INNER LOOP JOIN", "INNER JOIN", "needs a LOOP JOIN"},
		{"join may scan", "renew", "FORCESEEK, ", "", "add the hints"},
		{"subquery may scan", "dead_copy", " WITH (NOLOCK, FORCESEEK, INDEX (ordering_key_key))", "", "add the hints"},
		{"index of another table", "renew", "(message_id)", "(dead_id)", "has no index dead_id"},
		{"seek reads the whole queue", "purge_history", "(settlement_key)", "(settlement_time)", "needs a value for settle_time"},
		{"lock through a secondary index", "bulk_lock_dead", "(dead_id)", "(dead_queue)", "use the primary key"},
		{"filtered index forced", "key_status", "AS o WITH (NOLOCK)", "AS o WITH (NOLOCK, FORCESEEK, INDEX (message_head))", "a hint forces the filtered index"},
		{"no index serves a lookup", "key_status", " AND o.waits_for < 3", "", "add the hints"},
		{"collation conflict", "settle_dead", "CAST(j.error AS nvarchar(2000)) COLLATE Latin1_General_100_BIN2", "j.error", "j.error needs COLLATE"},
		{"a subquery on the list", "message_delete", "ON m.id = j.id", "ON m.id = j.id WHERE m.id IN (SELECT x.id FROM queuebox.message AS x)", "by a scan"},
		{"invalid hint on write target", "cancel_request", "WITH (ROWLOCK)", "WITH (ROWLOCK, FORCESEEK)", "not allowed on the target"},
		{"lookups in no order", "diagnose_live", "READPAST, READCOMMITTEDLOCK", "READCOMMITTEDLOCK", "one of several lookups of a message waits"},
		{"tables in no order", "diagnose_finished", "queuebox.completed", "queuebox.message", "a union of live and finished messages"},
		{"ranges in no order", "replace_find_refused", "\nOPTION (FORCE ORDER);\nINSERT INTO @found (id, flow)", "\nUNION ALL", "both waits for and skips"},
		{"unknown column of a table variable", "limit_slots", "ON m.id = g.id", "ON m.id = g.held", "no column g.held"},
		{"a cursor with OR", "claim_lock", "m.ready_time >= @ready_time", "(m.neg_priority > @neg_priority OR m.ready_time >= @ready_time)", "split into ranges"},
		{"text cut by code unit", "finish_retry", "Latin1_General_100_CI_AS_SC", "Latin1_General_100_BIN2", "may split a character"},
		{"unbound parameter", "queue_get", "@name", "@nam", `Go passes ["name"]`},
		{"no count", "cancel_request", "SELECT @@ROWCOUNT AS changed;", "", "no count"},
		{"row count of the wrong statement", "cancel_request", "SELECT @@ROWCOUNT", "SELECT COUNT(*) FROM queuebox.queue; SELECT @@ROWCOUNT", "the row count does not follow a write"},
		{"dirty read", "message_live", "AS m /* snapshot */", "AS m WITH (NOLOCK)", "before it is committed"},
		{"nondeterministic TOP", "claim_lock", "ORDER BY m.neg_priority, m.ready_time, m.id", "", "TOP without ORDER BY"},
		{"microseconds as an int", "claim_lease", "DATEADD(microsecond, CAST(j.lease_us % 1000000 AS int),", "DATEADD(microsecond, j.lease_us,", "may overflow"},
		{"local time", "now", "{{now}}", "GETDATE()", "is not the clock"},
		{"hard-coded clock", "now", "{{now}}", "SYSUTCDATETIME()", "cannot set it"},
		{"base64 that is not decoded", "key_ids", "varbinary(max)", "varbinary(255)", "is base64 and"},
		{"comparison prevents index seek", "key_ids", "k.name = CAST(j.name AS varbinary(256))", "k.name = j.name", "no index serves"},
		{"text comparison ignores trailing spaces", "cancel_request", "AND state = 1", "AND state = 1 AND worker_id = N'w'", "is text in"},
		{"a common table expression", "queue_get", "SELECT", "WITH c AS (SELECT 1 AS one) SELECT", "a common table expression"},
		{"MERGE", "queue_pause", "UPDATE queuebox.queue", "MERGE queuebox.queue AS t USING queuebox.queue AS s ON t.queue_id = s.queue_id WHEN MATCHED THEN DELETE; UPDATE queuebox.queue", "MERGE"},
		{"stray word", "cancel_request", "SELECT @@ROWCOUNT AS changed;", "rowcount;", "a stray word was parsed as a procedure call"},
		{"extra statement", "cancel_request", "SELECT @@ROWCOUNT", "DELETE FROM queuebox.message WHERE id = @id; SELECT @@ROWCOUNT", "statement kinds are UPDATE DELETE SELECT"},
		{"subquery that runs twice", "ingest_scan", "ISNULL(", "COALESCE(", "runs a subquery twice"},
		{"every column", "queue_get", "q.queue_id,", "*,", "SELECT *"},
		{"isolation level not restored", "message_live", "\nSET TRANSACTION ISOLATION LEVEL READ COMMITTED;", "", "isolation level not restored"},
		{"no index named", "queue_get", "Index: queue_name.", "", "the header comment names no index"},
	} {
		t.Run(c.what, func(t *testing.T) {
			whole := readFile(t, c.name)
			require.Empty(t, problems(whole, wants[c.name], l, source.calls[c.name]), "the unmodified SQL must pass")
			require.Contains(t, whole.raw, c.old)
			broken := newFile(t, c.name, strings.Replace(whole.raw, c.old, c.broken, 1))
			found := strings.Join(problems(broken, wants[c.name], l, source.calls[c.name]), "\n")
			require.Contains(t, found, c.problem)
		})
	}
}

// Each case introduces one defect into the migration and checks that the linter reports it.
func TestLint_DetectsSchemaDefects_NoRace(t *testing.T) {
	need.NoRace(t, "analyzes source files, with no concurrency")
	whole := migrations(t)
	require.Empty(t, schemaProblems(parseSchema(t, whole)), "the unmodified SQL must pass")
	require.Empty(t, markProblems(parseSchema(t, whole)), "the unmodified SQL must pass")
	for _, c := range []struct{ what, old, broken, problem string }{
		{"lock escalation", "ALTER TABLE queuebox.message SET (LOCK_ESCALATION = DISABLE);", "", "message: lock escalation"},
		{"an index with page locks", "(queue_id, stage, neg_priority, ready_time, id) WITH (ALLOW_PAGE_LOCKS = OFF)", "(queue_id, stage, neg_priority, ready_time, id)", "message_ready may lock pages"},
		{"a key with page locks", "PRIMARY KEY CLUSTERED (queue_id, name) WITH (ALLOW_PAGE_LOCKS = OFF)", "PRIMARY KEY CLUSTERED (queue_id, name)", "idempotency_key_name may lock pages"},
		{"text key", "name                    varbinary(255) NOT NULL", "name                    nvarchar(255) COLLATE Latin1_General_100_BIN2 NOT NULL", "name is text"},
		{"default collation", "worker_id         nvarchar(255) COLLATE Latin1_General_100_BIN2", "worker_id         nvarchar(255)", "worker_id has the collation"},
		{"ticks of 100 ns", "lease_end         datetime2(6)", "lease_end         datetime2", "lease_end is datetime2"},
		{"no schema", "CREATE TABLE queuebox.dead (", "CREATE TABLE dead (", "dead has no schema"},
		{"the clock before the lock", "SET @now = SYSUTCDATETIME();\n    IF @state = 1", "IF @state = 1", "the order is"},
		{"fence checked without a lock", "WITH (UPDLOCK, ROWLOCK, REPEATABLEREAD)", "WITH (ROWLOCK, REPEATABLEREAD)", "the order is"},
		{"a mark without the token", "state = 1 AND token = @token AND lease_end > @now;", "state = 1 AND lease_end > @now;", "without the condition on token"},
		{"a mark after the lease", "state = 1 AND token = @token AND lease_end > @now;", "state = 1 AND token = @token;", "without the condition on lease_end"},
	} {
		t.Run(c.what, func(t *testing.T) {
			require.Contains(t, whole, c.old)
			l := parseSchema(t, strings.Replace(whole, c.old, c.broken, 1))
			require.Contains(t, strings.Join(append(schemaProblems(l), markProblems(l)...), "\n"), c.problem)
		})
	}
}
