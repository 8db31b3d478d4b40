package postgres_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// planNode is a node of EXPLAIN (FORMAT JSON).
type planNode struct {
	Type  string  `json:"Node Type"`
	Table string  `json:"Relation Name"`
	Index string  `json:"Index Name"`
	Cond  string  `json:"Index Cond"`
	Hit   int     `json:"Shared Hit Blocks"`
	Read  int     `json:"Shared Read Blocks"`
	CTE   string  `json:"CTE Name"`
	Sub   string  `json:"Subplan Name"`
	Loops float64 `json:"Actual Loops"`
	// Average number of rows discarded per loop.
	FilterDropped float64    `json:"Rows Removed by Filter"`
	JoinDropped   float64    `json:"Rows Removed by Join Filter"`
	Plans         []planNode `json:"Plans"`
}

func (n planNode) walk(f func(planNode)) {
	f(n)
	for _, p := range n.Plans {
		p.walk(f)
	}
}

// buffers returns the number of buffers that a statement accessed. It adds unreferenced
// data-modifying CTEs, which the root node's total omits.
func (n planNode) buffers() int {
	read := map[string]bool{}
	n.walk(func(c planNode) { read["CTE "+c.CTE] = true })
	sum := n.Hit + n.Read
	n.walk(func(c planNode) {
		if c.Type == "ModifyTable" && strings.HasPrefix(c.Sub, "CTE ") && !read[c.Sub] {
			sum += c.Hit + c.Read
		}
	})
	return sum
}

// planner explains statements in a session that has the store's settings.
type planner struct {
	conn       *pgx.Conn
	statements map[string]string
}

func newPlanner(t *testing.T, d *database) *planner {
	t.Helper()
	p := &planner{conn: d.connect(t)}
	var err error
	p.statements, err = postgres.Statements()
	require.NoError(t, err)
	_, err = p.conn.Exec(t.Context(), postgres.SessionSettings)
	require.NoError(t, err)
	return p
}

// explain runs EXPLAIN ANALYZE on the named statement and rolls back. args are SQL literals. It
// plans the statement first to warm the catalog caches.
func (p *planner) explain(t *testing.T, name string, args ...string) planNode {
	t.Helper()
	ctx := t.Context()
	_, err := p.conn.Prepare(ctx, name, p.statements[name])
	require.NoError(t, err)
	call := "EXECUTE " + name
	if len(args) > 0 {
		call += "(" + strings.Join(args, ", ") + ")"
	}
	_, err = p.conn.Exec(ctx, "EXPLAIN "+call, pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err, name)
	tx, err := p.conn.Begin(ctx)
	require.NoError(t, err)
	var raw string
	sql := "EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON) " + call
	require.NoError(t, tx.QueryRow(ctx, sql, pgx.QueryExecModeSimpleProtocol).Scan(&raw), name)
	require.NoError(t, tx.Rollback(context.WithoutCancel(ctx)))
	var out []struct{ Plan planNode }
	require.NoError(t, json.Unmarshal([]byte(raw), &out))
	return out[0].Plan
}

// requireIndexPlan fails the test if a plan has a sequential scan, bitmap scan, hash join or merge
// join.
func requireIndexPlan(t *testing.T, name string, plan planNode) {
	t.Helper()
	plan.walk(func(n planNode) {
		require.NotEqual(t, "Seq Scan", n.Type, "%s: sequential scan of %s", name, n.Table)
		require.NotContains(t, n.Type, "Bitmap", "%s: on %s", name, n.Table)
		require.NotEqual(t, "Hash Join", n.Type, name)
		require.NotEqual(t, "Merge Join", n.Type, name)
	})
}

func repeat(n int, value string) string {
	return "'{" + strings.TrimSuffix(strings.Repeat(value+",", n), ",") + "}'"
}

func claimArgs(queueID int64, n int) []string {
	return []string{
		fmt.Sprint(queueID), fmt.Sprint(n), "0", "0", repeat(n, "1"), "'{30000000}'", "'{w}'", "'{NULL}'", "'{0}'",
		"'{2147483647}'", "'{-2147483648}'", "'{-infinity}'", "'-infinity'", "0",
		repeat(n, "6f1c9a52-3b7e-4d0f-9a51-0c2d7be84f13"), "true",
	}
}

func cursorArgs(queueID int64, n int, cursor string) []string {
	a := claimArgs(queueID, n)
	a[8] = "'{0,0,0}'"
	a[9], a[10], a[11] = "'{2147483647,0,-1}'", "'{1,0,-2147483648}'", "ARRAY['-infinity',"+cursor+",'-infinity']::timestamptz[]"
	return a
}

// readyArgs converts the arguments of "claim" to those of claim_ready.
func readyArgs(a []string) []string {
	return []string{
		"'{" + a[0] + "}'", "'{" + a[1] + "}'", "'{0}'", "'{-infinity}'", "'{0}'", "'{0}'", "'{1}'", "'{3}'",
		a[9], a[10], a[11], a[8], a[14], a[4], a[5], a[6],
	}
}

// findArgs returns the arguments of message_find that select the messages of a queue by status.
func findArgs(queueID int64, rows int, status storage.Status) []string {
	window := []string{fmt.Sprint(queueID), "0", "9223372036854775807", fmt.Sprint(rows)}
	unfinished := status.State() <= storage.StateProcessing
	deadStates := "NULL"
	if status.State() >= storage.StateDead {
		deadStates = fmt.Sprintf("'{%d}'", status.State())
	}
	statuses := []string{fmt.Sprint(1 << status), fmt.Sprint(unfinished), deadStates}
	return slices.Concat(window, statuses, slices.Repeat([]string{"NULL"}, 14), []string{"false"})
}

// fill inserts n messages directly. shape holds SQL expressions for the stage, state, ready time,
// lease end, token and priority.
func (d *database) fill(t testing.TB, queueID int64, n int, shape string) {
	t.Helper()
	d.exec(t, fmt.Sprintf(`INSERT INTO queuebox.message (queue_id, position, create_time, max_attempts, payload_bytes,
		wire_bytes, content_type, payload, stage, state, ready_time, lease_end, token, priority, lease_ms, attempt)
		SELECT %d, nextval('queuebox.message_position'), now(), 20, 100, 200, '', decode(repeat('ab', 100), 'hex'), %s, 86400000, 1
		FROM generate_series(1, %d) g`, queueID, shape, n))
}

const (
	pendingShape = "0, 0, now() - interval '1 hour' + g * interval '1 microsecond', NULL, NULL, 0"
	leasedShape  = "0, 1, now() - interval '1 hour' + g * interval '1 microsecond', now() + interval '1 hour', gen_random_uuid(), 0"
	delayedShape = "1, 0, now() + interval '1 hour' + g * interval '1 microsecond', NULL, NULL, 0"
)

// heldClaimArgs returns array literals that identify n claims, for the renew and settle statements.
func (d *database) heldClaimArgs(t testing.TB, queueID int64, n int) (ids, positions, tokens string) {
	t.Helper()
	got := d.lines(t, `SELECT string_agg(position::text, ',') || ' ' || string_agg(token::text, ',') FROM (
		SELECT position, token FROM queuebox.message WHERE queue_id = $1 AND state = 1
		ORDER BY md5(position::text) LIMIT $2) s`, queueID, n)
	p, k, _ := strings.Cut(got[0], " ")
	return repeat(n, fmt.Sprint(queueID)), "'{" + p + "}'", "'{" + k + "}'"
}

// Hot-path plans do not depend on table statistics.
func TestPlans_ArePinned(t *testing.T) {
	const rows, batch = 20000, 100
	d := newDatabase(t, false)
	// Disable autovacuum, whose snapshot would keep PostgreSQL from pruning the row versions left
	// by rolled-back statements.
	d.exec(t, "ALTER TABLE queuebox.message SET (autovacuum_enabled = false)")
	q := queue(t, d.store, "plans")
	other := queue(t, d.store, "other")
	for _, at := range []string{"empty", "full", "all leased"} {
		t.Run("analysed "+at, func(t *testing.T) {
			d.exec(t, "TRUNCATE queuebox.message, queuebox.completed, queuebox.dead, queuebox.settlement")
			switch at {
			case "full":
				d.fill(t, q.ID, rows, pendingShape)
			case "all leased":
				d.fill(t, q.ID, rows, leasedShape)
			}
			d.exec(t, "VACUUM ANALYZE queuebox.message")
			d.exec(t, "ANALYZE queuebox.completed, queuebox.dead, queuebox.settlement, queuebox.queue, queuebox.claim_call")
			p := newPlanner(t, d)
			// Add rows that the statistics do not reflect.
			d.fill(t, q.ID, rows, pendingShape)
			d.fill(t, other.ID, rows, leasedShape)
			ids, positions, tokens := d.heldClaimArgs(t, other.ID, batch)

			check := func(name string, items int, args ...string) {
				t.Helper()
				plan := p.explain(t, name, args...)
				requireIndexPlan(t, name, plan)
				// Index page splits and the pruning of old row versions occasionally touch extra
				// buffers, so take the best of several runs.
				limit := 10*items + 40
				for n := range 12 {
					if n > 1 && plan.buffers() <= limit {
						break
					}
					if n > 1 {
						time.Sleep(250 * time.Millisecond)
					}
					if again := p.explain(t, name, args...); again.buffers() < plan.buffers() {
						plan = again
					}
				}
				t.Logf("%s: %d items, %d buffers", name, items, plan.buffers())
				require.LessOrEqual(t, plan.buffers(), limit, "%s: buffers for %d items", name, items)
			}
			if at != "all leased" {
				check("claim", 1, claimArgs(q.ID, 1)...)
				check("claim", batch, claimArgs(q.ID, batch)...)
				check("claim_requeue", batch, fmt.Sprint(q.ID), fmt.Sprint(batch), "'{0}'", "'{0}'", "'{-infinity}'", "'{0}'")
				check("claim_ready", 1, readyArgs(claimArgs(q.ID, 1))...)
				check("claim_ready", batch, readyArgs(claimArgs(q.ID, batch))...)
			}
			cursor := "(SELECT max(ready_time) FROM queuebox.message WHERE queue_id = " + fmt.Sprint(q.ID) + ") - interval '10 milliseconds'"
			got := d.lines(t, "SELECT ("+cursor+")::text")
			check("claim", batch, cursorArgs(q.ID, batch, "'"+got[0]+"'")...)
			check("claim_ready", batch, readyArgs(cursorArgs(q.ID, batch, "'"+got[0]+"'"))...)
			check("claim_ready_ids", batch, append(readyArgs(cursorArgs(q.ID, batch, "'"+got[0]+"'")), "ARRAY[gen_random_uuid()]")...)
			check("quiet_queues", max(batch, 33), fmt.Sprintf("'{%d}'", q.ID))
			// Check the ready probe's plan with and without a scan cursor (W7).
			at := "ARRAY['" + got[0] + "']::timestamptz[]"
			for _, args := range [][]string{
				{"'{5}'", at, "'{0}'", "'{2147483647,4}'", "'{6,-2147483648}'"}, {"'{}'", "'{}'", "'{}'", "'{2147483647}'", "'{-2147483648}'"},
			} {
				plan := p.explain(t, "probe_ready", append(append([]string{fmt.Sprint(q.ID)}, args...), "64", "now()")...)
				requireIndexPlan(t, "probe_ready", plan)
				plan.walk(func(n planNode) {
					require.Contains(t, []string{"", "message_ready", "message_delayed"}, n.Index, "probe_ready")
				})
			}
			check("renew", batch, ids, positions, tokens, repeat(batch, "30000000"), repeat(batch, "0"), repeat(batch, "0"), "'{}'", "'{}'", "'{}'")
			check("renew_wait", batch, ids, positions, tokens, repeat(batch, "30000000"), repeat(batch, "0"), repeat(batch, "0"), "'{}'", "'{}'", "'{}'")
			for _, name := range []string{"settle", "settle_wait"} {
				for _, action := range []string{"1", "2", "3", "4"} {
					plan := p.explain(t, name, ids, positions, tokens, repeat(batch, action), repeat(batch, "NULL"),
						repeat(batch, "NULL"), repeat(batch, "NULL"), repeat(batch, "NULL"))
					requireIndexPlan(t, name, plan)
					// The buffer limit allows for inserting a history row and its index entries.
					t.Logf("%s %s: %d buffers", name, action, plan.buffers())
					require.LessOrEqual(t, plan.buffers(), 25*batch, "%s %s", name, action)
				}
			}
			complete := p.explain(t, "complete", ids, positions, tokens)
			requireIndexPlan(t, "complete", complete)
			t.Logf("complete: %d buffers", complete.buffers())
			require.LessOrEqual(t, complete.buffers(), 25*batch, "complete")
			plan := p.explain(t, "unclaim", fmt.Sprint(other.ID), positions, tokens, "NULL")
			requireIndexPlan(t, "unclaim", plan)
			require.LessOrEqual(t, plan.buffers(), 20*batch, "unclaim writes the ready index too")
			for _, name := range []string{"refund_live", "refund_dead"} {
				plan = p.explain(t, name, fmt.Sprint(other.ID), positions, tokens, "NULL")
				requireIndexPlan(t, name, plan)
				require.LessOrEqual(t, plan.buffers(), 10*batch, name)
			}
			plan = p.explain(t, "diagnose", ids, positions, tokens)
			requireIndexPlan(t, "diagnose", plan)
			plan = p.explain(t, "enqueue", "'{"+fmt.Sprint(q.ID)+"}'", repeat(batch, "x"), "'{}'", "'{}'", "'{}'", "'{}'", "'{}'", "'{}'",
				"'{}'", "'{}'", repeat(batch, "100"), "'{}'", "'{}'")
			requireIndexPlan(t, "enqueue", plan)
			require.LessOrEqual(t, plan.buffers(), 15*batch, "enqueue")
			plan = p.explain(t, "message_get", fmt.Sprint(q.ID), "1", "true")
			requireIndexPlan(t, "message_get", plan)
			check("message_find", 101, findArgs(q.ID, 101, storage.StatusReady)...)
			check("message_find_oldest", 101, findArgs(q.ID, 101, storage.StatusReady)...)
			check("message_find_by_id", batch, fmt.Sprint(q.ID), positions)
			check("message_list", batch, fmt.Sprint(q.ID), positions, "false", "true")
		})
	}
}

// The cost of a claim does not grow with the number of delayed or leased messages.
func TestPlan_ClaimCost(t *testing.T) {
	need.Slow(t, "fills large tables")
	d := newDatabase(t, false)
	empty, delayed, leased := queue(t, d.store, "empty"), queue(t, d.store, "delayed"), queue(t, d.store, "leased")
	d.fill(t, delayed.ID, 300000, delayedShape)
	d.fill(t, leased.ID, 100000, leasedShape)
	d.exec(t, "VACUUM ANALYZE queuebox.message")
	p := newPlanner(t, d)
	base := p.explain(t, "claim", claimArgs(empty.ID, 1)...).buffers()
	require.LessOrEqual(t, p.explain(t, "claim", claimArgs(delayed.ID, 1)...).buffers(), 3*base, "an empty claim of 300k delayed messages")
	// If some delayed messages are due, only those are read.
	d.fill(t, delayed.ID, 3, "1, 0, now(), NULL, NULL, 0")
	due := p.explain(t, "claim", claimArgs(delayed.ID, 1)...).buffers()
	t.Logf("three due among 300k delayed: %d buffers", due)
	require.LessOrEqual(t, due, base+100)
	d.exec(t, "DELETE FROM queuebox.message WHERE stage = 1 AND ready_time <= now()")
	for _, q := range []int64{empty.ID, delayed.ID, leased.ID} {
		d.fill(t, q, 1, "0, 0, now(), NULL, NULL, 0")
	}
	base = p.explain(t, "claim", claimArgs(empty.ID, 1)...).buffers()
	got := p.explain(t, "claim", claimArgs(delayed.ID, 1)...).buffers()
	t.Logf("one ready message: %d buffers alone, %d with 300k delayed", base, got)
	require.LessOrEqual(t, got, 3*base)
	fromStart := p.explain(t, "claim", claimArgs(leased.ID, 1)...).buffers()
	hasCursor := p.explain(t, "claim", cursorArgs(leased.ID, 1, "now() - interval '5 minutes'")...).buffers()
	t.Logf("one ready message behind 100k leased: %d buffers without a cursor, %d with one", fromStart, hasCursor)
	require.LessOrEqual(t, hasCursor, 3*base)
	for _, q := range []int64{empty.ID, delayed.ID} {
		ready := p.explain(t, "claim_ready", readyArgs(claimArgs(q, 1))...).buffers()
		require.LessOrEqual(t, ready, base+10, "claim_ready of one message")
	}
	ready := p.explain(t, "claim_ready", readyArgs(cursorArgs(leased.ID, 1, "now() - interval '5 minutes'"))...).buffers()
	t.Logf("claim_ready: %d buffers with a cursor", ready)
	require.LessOrEqual(t, ready, 3*base)
	require.Greater(t, fromStart, hasCursor, "control: a claim without a cursor must scan the leased rows")
}

// A claim among many due messages reads neither those that it leaves, nor the future messages of a
// higher priority, nor the dead index entries before its cursor (C9).
func TestPlan_ClaimAmongDueMessagesReadsFewEntries(t *testing.T) {
	const rows = 5000
	d := newDatabase(t, false)
	q := queue(t, d.store, "due")
	defer d.snapshot(t)()
	const lowDue = "1, 0, '2020-01-01Z', NULL, NULL, 0"
	d.fill(t, q.ID, rows, lowDue)
	position := d.lines(t, "SELECT max(position)::text FROM queuebox.message")[0]
	d.exec(t, "DELETE FROM queuebox.message")
	d.fill(t, q.ID, rows, lowDue)
	d.fill(t, q.ID, 1, "1, 0, now(), NULL, NULL, 9")
	d.fill(t, q.ID, rows, "1, 0, now() + interval '1 hour', NULL, NULL, 9")
	args := claimArgs(q.ID, 1)
	args[12] = "'2020-01-01Z'"
	args[13] = position
	for range 2 {
		buffers := map[string]int{}
		newPlanner(t, d).explain(t, "claim", args...).walk(func(n planNode) { buffers[n.Index] += n.Hit + n.Read })
		t.Log(buffers)
		require.Positive(t, buffers["message_due"])
		require.Less(t, buffers["message_due"], 25)
		require.Less(t, buffers["message_delayed"], 250)
		d.exec(t, "ANALYZE queuebox.message")
	}
}

// An old snapshot can leave a drained queue with large indexes and statistics that report no rows.
// The planner then estimates that it is cheaper to sort the whole queue than to use message_ready.
func TestPlans_SurviveAnalyzeOfDrainedQueue(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "drained")
	d.fill(t, q.ID, 40000, pendingShape)
	_, err := d.connect(t).Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1", pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err)
	d.exec(t, "DELETE FROM queuebox.message")
	d.exec(t, "ANALYZE queuebox.message")
	p := newPlanner(t, d)
	args := cursorArgs(q.ID, 1, "now()")
	for name, args := range map[string][]string{
		"claim": args, "claim_ready": readyArgs(args), "claim_ready_ids": append(readyArgs(args), "'{NULL}'"),
		"claim_requeue": {fmt.Sprint(q.ID), "1", "'{0}'", "'{0}'", "ARRAY[now()]", "'{0}'"},
		"quiet_queues":  {fmt.Sprintf("'{%d}'", q.ID)},
		"probe_ready":   {fmt.Sprint(q.ID), "'{5}'", "ARRAY[now()]", "'{0}'", "'{9}'", "'{6}'", "64", "now()"},
	} {
		p.explain(t, name, args...).walk(func(n planNode) { require.NotEqual(t, "message_pkey", n.Index, name) })
	}
}
