package sqlite

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// plans holds text that a statement's query plan must contain. It lists the statements that read a
// range of an index. The others are checked for scans and for searches of a whole queue.
var plans = map[string]string{
	"claim_poll":            fromCursor,
	"claim_lock":            fromCursor,
	"claim_unleased":        fromCursor,
	"claim_due":             "message_delayed (queue_id=? AND ready_time<?)",
	"claim_due_priority":    "message_ready (queue_id=? AND stage=? AND neg_priority>? AND neg_priority<?)",
	"claim_due_level":       "message_ready (queue_id=? AND stage=? AND neg_priority=? AND ready_time<?)",
	"claim_due_range":       "message_ready (queue_id=? AND stage=? AND neg_priority>? AND neg_priority<?)",
	"claim_next":            "message_delayed (queue_id=? AND ready_time>?)",
	"probe_priority":        "message_ready (queue_id=? AND stage=? AND neg_priority>?)",
	"quiet_queues":          "message_ready (queue_id=? AND stage=?)",
	"probe_ready":           "message_ready (queue_id=? AND stage=? AND neg_priority=? AND ready_time<?)",
	"explain_ahead":         "message_ready (queue_id=? AND stage=? AND neg_priority=? AND ready_time<?)",
	"sample_ready":          "message_ready (queue_id=? AND stage=? AND neg_priority>?)",
	"sample_delayed":        "message_delayed (queue_id=?)",
	"sample_keys":           "ordering_key_name (queue_id=?)",
	"key_pending":           "message_key (key_id=?)",
	"key_status":            "message_head (key_id=?)",
	"group_status":          members + ")",
	"group_recount":         members + ")",
	"group_verify":          members + ")",
	"group_unclaimed":       members + " AND wait_rank=?)",
	"group_ready":           members + " AND wait_rank=?)",
	"group_waiting":         members + ")",
	"group_due":             members + " AND wait_rank=? AND wait_time<?)",
	"group_next":            members + " AND wait_rank=? AND wait_time>?)",
	"callback_find":         members + ")",
	"sample_deferred":       "message_group (queue_id=? AND waits_for=? AND wait_name>?)",
	"sample_callbacks":      "message_group (queue_id=? AND waits_for=? AND wait_name>?)",
	"batches_woken":         "batch_wake (wake_time<?)",
	"batches_next_wake":     "batch_wake (wake_time>?)",
	"batch_incoming":        "incoming_batch (batch_queue=? AND batch_key=?)",
	"keys_next_wake":        "ordering_key_wake (wake_time>?)",
	"keys_first_wake":       "ordering_key_wake (wake_time>?)",
	"keys_woken":            "ordering_key_wake (wake_time<?)",
	"queues_woken":          "ordering_key_turn (queue_id=? AND wake_time<?)",
	"queue_keys_woken":      "ordering_key_turn (queue_id=? AND wake_time<?)",
	"queues_changed":        "queue_changed (key_cursor>?)",
	"queue_keys":            "ordering_key_name (queue_id=? AND name>?)",
	"replace_find_dead":     "dead_key (queue_id=? AND ordering_key=? AND rowid<?)",
	"replace_find_refused":  "incoming_key (refused=? AND queue=? AND ordering_key=? AND id<?)",
	"replace_find":          "message_key (key_id=? AND rowid<?)",
	"key_page":              "INTEGER PRIMARY KEY (rowid>?)",
	"limit_leased":          "message_ready (queue_id=? AND stage=?)",
	"limit_slots":           "PRIMARY KEY (queue_id=?)",
	"limit_clear":           "PRIMARY KEY (queue_id=?)",
	"explain_limit":         "PRIMARY KEY (queue_id=?)",
	"maintain_calls":        "claim_call_time (claim_time>? AND claim_time<?)",
	"count_live":            "message_ready (queue_id=?)",
	"count_ready":           "message_ready (queue_id=? AND stage=? AND neg_priority>?)",
	"count_parked":          "message_ready (queue_id=? AND stage=? AND neg_priority>?)",
	"count_delayed":         "message_delayed (queue_id=?)",
	"count_incoming":        "incoming_queue (refused=? AND queue=?)",
	"count_completed":       "completed_finish (queue_id=? AND finish_time>?)",
	"count_dead":            "dead_finish (queue_id=? AND state=? AND finish_time>?)",
	"queue_in_use":          "message_ready (queue_id=?)",
	"queue_list":            "queue_name (name>?)",
	"ids_live":              "message_ready (queue_id=?)",
	"ids_marked":            "marked_queue (queue_id=?)",
	"ids_completed":         "completed_finish (queue_id=?)",
	"ids_cancelled":         "dead_finish (queue_id=? AND state=?)",
	"find_live":             "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"find_completed":        "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"find_dead":             "dead_queue (queue_id=? AND rowid>? AND rowid<?)",
	"page_live":             "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"page_live_oldest":      "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"page_completed":        "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"page_completed_oldest": "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
	"page_dead":             "dead_queue (queue_id=? AND rowid>? AND rowid<?)",
	"page_dead_oldest":      "dead_queue (queue_id=? AND rowid>? AND rowid<?)",
	"sweep_queues":          "message_sweep (queue_id=? AND sweep_time<?)",
	"sweep_page":            "message_sweep (queue_id=? AND sweep_time>? AND sweep_time<?)",
	"probe_leases":          "message_ready (queue_id=? AND stage=? AND neg_priority=? AND ready_time<?)",
	"clock_last":            "INTEGER PRIMARY KEY (rowid>?)",
	"clock_page":            "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",

	"retain_completed":        "completed_finish (queue_id=? AND finish_time>? AND finish_time<?)",
	"retain_dead":             "dead_finish (queue_id=? AND state=? AND finish_time>? AND finish_time<?)",
	"retain_cancelled":        "dead_finish (queue_id=? AND state=? AND finish_time>? AND finish_time<?)",
	"retain_history":          "settlement_time (queue_id=? AND settle_time>? AND settle_time<?)",
	"retain_completed_oldest": "completed_finish (queue_id=?)",
	"retain_dead_oldest":      "dead_finish (queue_id=? AND state=?)",
	"retain_cancelled_oldest": "dead_finish (queue_id=? AND state=?)",
	"retain_history_oldest":   "settlement_time (queue_id=?)",
	"clear_completed":         "completed_finish (queue_id=?)",
	"clear_batches":           "batch_name (queue_id=?)",
	"clear_find_dead":         "dead_queue (queue_id=?)",
	"clear_history":           "settlement_time (queue_id=?)",
	"clear_keys":              "PRIMARY KEY (queue_id=?)",
	"clear_slots":             "PRIMARY KEY (queue_id=?)",
}

const members = "message_group (queue_id=? AND waits_for=? AND wait_name=?"

const fromCursor = "message_ready (queue_id=? AND stage=? AND (neg_priority,ready_time)>(?,?) AND neg_priority<?)"

// mayScan maps a statement to the small table, or the subquery with a limit, that it may scan in
// full. Retention scans the queue table because each queue has its own retention period.
var mayScan = map[string]string{
	"queue_count": "queue", "tombstone_list": "t", "sweep_queues": "timed",
	"count_completed": "s", "count_dead": "s",
	"count_live": "s", "count_ready": "s", "count_delayed": "s", "count_parked": "s", "count_incoming": "s",
	"queues_woken":  "q",
	"explain_ahead": "u", "batch_incoming": "s", "batch_incoming_inherited": "s", "batch_incoming_by_name": "s", "groups_largest": "s",
	"retain_completed_oldest": "q", "retain_dead_oldest": "q", "retain_cancelled_oldest": "q", "retain_history_oldest": "q",
}

var (
	// scans matches a full scan in a query plan.
	scans = regexp.MustCompile(`\bSCAN (\w+)`)
	// parameters matches the sources that hold only a statement's own parameters.
	parameters = regexp.MustCompile(`^(list|jsonb?_each|CONSTANT)$`)
	// clientTables matches the stored tables that the statements of client transactions read.
	clientTables = regexp.MustCompile(`^(message|settlement|completed|dead|queue|q)$`)
	// wholeQueue matches a search that may read all of a queue's rows, or builds its own index.
	wholeQueue = regexp.MustCompile(`\(queue_id=\?( AND sta(ge|te)=\?)?\)|AUTOMATIC|ANY\(`)
)

// Every statement must use its expected query plan, both without planner statistics and after
// ANALYZE on a queue that is empty, full or fully leased.
func TestPlans(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q, err := s.CreateQueue(t.Context(), "plans", storage.QueueSettings{CompletedRetention: time.Hour}, 0)
	require.NoError(t, err)
	checkPlans(t, s, "no statistics")
	// Add queues, because the planner would reasonably scan a one-row table.
	for i := range 50 {
		_, err := s.CreateQueue(t.Context(), fmt.Sprint("other ", i), storage.QueueSettings{}, 0)
		require.NoError(t, err)
	}
	analyze(t, s)
	checkPlans(t, s, "analyzed empty")
	fill(t, s, q.ID, 2000, 0)
	fill(t, s, q.ID, 2000, time.Hour)
	analyze(t, s)
	checkPlans(t, s, "analyzed full")
	_, err = s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 2000, Lease: time.Hour}}})
	require.NoError(t, err)
	analyze(t, s)
	checkPlans(t, s, "analyzed all leased")
}

func checkPlans(t *testing.T, s *Store, when string) {
	t.Helper()
	for name := range plans {
		require.Contains(t, s.queries, name)
	}
	for name, st := range s.queries {
		plan := explainPlan(t, s, st.Text)
		client := strings.HasPrefix(name, "client/")
		for _, m := range scans.FindAllStringSubmatch(plan, -1) {
			allowed := parameters.MatchString(m[1]) || mayScan[name] == m[1] || client && !clientTables.MatchString(m[1])
			assert.True(t, allowed, "%s, %s: scans %s:\n%s", name, when, m[1], plan)
		}
		if want, ok := plans[name]; ok {
			assert.Contains(t, plan, want, "%s, %s", name, when)
			assert.NotRegexp(t, "TEMP B-TREE FOR .*ORDER BY", plan, "%s, %s", name, when)
		} else if !client {
			assert.NotRegexp(t, wholeQueue, plan, "%s, %s", name, when)
		}
	}
}

func explainPlan(t *testing.T, s *Store, text string) string {
	t.Helper()
	nulls := make([]any, strings.Count(text, "?"))
	rows, err := openDB(t, s, false).QueryContext(t.Context(), "EXPLAIN QUERY PLAN "+text, nulls...)
	require.NoError(t, err, text)
	defer func() { _ = rows.Close() }()
	var b strings.Builder
	for rows.Next() {
		var id, parent, unused int
		var detail string
		require.NoError(t, rows.Scan(&id, &parent, &unused, &detail))
		fmt.Fprintln(&b, detail)
	}
	require.NoError(t, rows.Err())
	return b.String()
}

func analyze(t *testing.T, s *Store) {
	t.Helper()
	_, err := openDB(t, s, false).ExecContext(t.Context(), "ANALYZE")
	require.NoError(t, err)
}

func openAt(t *testing.T, path string) *Store {
	t.Helper()
	s, err := Open(t.Context(), Config{Path: path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// fill inserts messages with plain SQL, which is faster than Enqueue.
func fill(t *testing.T, s *Store, queueID int64, n int, delay time.Duration) {
	t.Helper()
	stage := stageReady
	if delay > 0 {
		stage = stageDelayed
	}
	_, err := openDB(t, s, false).ExecContext(t.Context(), `
		WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
		INSERT INTO message (id, queue_id, stage, neg_priority, ready_time, max_attempts, create_time, wire_bytes,
		                     content_type, idempotency_key, payload_bytes, payload)
		SELECT (SELECT last FROM message_sequence) + i, ?2, ?3, 0, `+clockExpr+` + ?4, 0, `+clockExpr+`, 200, '', '', 100, zeroblob(100)
		FROM n`, n, queueID, stage, delay.Microseconds())
	require.NoError(t, err)
	_, err = openDB(t, s, false).ExecContext(t.Context(), "UPDATE message_sequence SET last = last + ?", n)
	require.NoError(t, err)
}

// Statements must read the clock through {{now}} so that tests can replace it.
func TestPlan_QueriesShareTheClock(t *testing.T) {
	queries, err := loadQueries("42")
	require.NoError(t, err)
	for name, st := range queries {
		require.NotRegexp(t, `'subsec'|'now'|unixepoch\(\)`, st.Text, "%s reads the clock directly", name)
	}
}

// Claiming from a queue with many delayed or leased messages reads at most three times as many
// database pages as claiming from an otherwise empty queue.
func TestPlan_CostOfAClaim_NoRace(t *testing.T) {
	need.NoRace(t, "fills large tables, with no concurrency")
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q, err := s.CreateQueue(t.Context(), "cost", storage.QueueSettings{CompletedRetention: time.Hour}, 0)
	require.NoError(t, err)
	empty := costOfClaim(t, s, q.ID, nil)
	fill(t, s, q.ID, scaled(300_000), time.Hour)
	delayed := costOfClaim(t, s, q.ID, nil)

	fill(t, s, q.ID, scaled(100_000), 0)
	for range scaled(100) {
		_, err = s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1000, Lease: time.Hour}}})
		require.NoError(t, err)
	}
	time.Sleep(2 * time.Millisecond) // the scan cursor must be later than the leased messages' ready times
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	noCursor := costOfClaim(t, s, q.ID, nil)
	leased := costOfClaim(t, s, q.ID, []storage.ScanCursor{{ReadyTime: now}})
	t.Logf("pages per claim: empty %d, delayed %d, leased %d, leased without cursor %d", empty, delayed, leased, noCursor)
	require.Greater(t, noCursor, 3*empty, "the measurement must detect a scan")
	require.LessOrEqual(t, delayed, 3*empty)
	require.LessOrEqual(t, leased, 3*empty)
}

// costOfClaim returns the median number of database pages read to claim one message.
func costOfClaim(t *testing.T, s *Store, queueID int64, cursors []storage.ScanCursor) int {
	t.Helper()
	var pages []int
	for range 11 {
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: queueID}}})
		require.NoError(t, err)
		pages = append(pages, pagesRead(t, s, func() {
			c, err := s.Claim(t.Context(), storage.ClaimParams{
				QueueID: queueID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}, ScanFrom: cursors,
			})
			require.NoError(t, err)
			require.Len(t, c.Calls[0].Messages, 1)
		}))
	}
	slices.Sort(pages)
	return pages[len(pages)/2]
}
