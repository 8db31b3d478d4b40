package mssql_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A duplicate enqueue must not report the outcome of a client transaction that may still roll back.
//
// Rules: E1
func TestDirtyReads_DuplicateReportsNoUncommittedState(t *testing.T) {
	tr := readFile(t, "message_states").tree
	var states []string
	for _, d := range all[*ast.DeleteSpecification](tr.statements) {
		if tb := namedTable(all[*ast.NamedTableReference](d.FromClause)[0]); slices.Contains(tb.hints, "NOLOCK") {
			require.Equal(t, "m.state = 3", tr.source(d.WhereClause.SearchCondition))
			states = append(states, tr.source(d.OutputIntoClause.SelectColumns[2]))
		}
	}
	require.Equal(t, []string{"1"}, states, "the dirty read reports only PROCESSING")
}

// dirtyReads lists the statements that read changing data with NOLOCK, by the call whose result can
// show it. The reason why each of the others is safe is its exemption in wants.
var dirtyReads = map[string]string{
	"GetQueueStats": `count_live count_ready count_delayed count_parked count_completed count_dead count_extent
		count_sample_live count_sample_completed count_sample_dead`,
	"ListGroups":     "groups_largest",
	"ExplainMessage": "explain_message explain_ahead explain_limit",
	"ExplainQueue":   "sample_ready sample_delayed sample_keys sample_deferred sample_callbacks",
	"WaitMessage":    "unfinished",
	"": `enqueue_keys key_status key_pending key_page quiet_queues diagnose_live message_exists clear_find_dead
		group_status group_recount group_verify group_unclaimed group_ready group_waiting group_due group_next
		replace_find replace_find_dead
		callback_find batch_incoming_inherited batches_woken batches_next_wake keys_next_wake
		keys_first_wake keys_woken queues_woken queue_keys_woken queue_keys
		message_states limit_leased maintain_held page_live page_completed page_dead purge_keys_existing
		sweep_queues sweep_page clock_last clock_page
		page_live_oldest page_completed_oldest page_dead_oldest
		retain_completed_keys retain_dead_keys dead_keys
		retain_completed_oldest retain_dead_oldest retain_cancelled_oldest retain_history_oldest`,
}

// No dirty read may reach a caller unless the reference page says so.
func TestDirtyReads_AreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/sqlserver.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Uncommitted reads\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var listed, exempt []string
	for call, statements := range dirtyReads {
		assert.Contains(t, section, call)
		listed = append(listed, strings.Fields(statements)...)
	}
	for name, w := range wants {
		if w.exemptions["hints"] != "" {
			exempt = append(exempt, name)
		}
	}
	assert.ElementsMatch(t, exempt, listed, "add each dirty read to dirtyReads")
	assert.Contains(t, section, "A queue's settings", "any statement may read them with NOLOCK; see dirtyReadable")
}

// A read that skips a moving row must not be followed by a snapshot that lacks the row too.
func TestDirtyReads_MovingMessageIsNotMissed(t *testing.T) {
	require.Contains(t, readFile(t, "key_position").tree.tables()[0].hints, "READCOMMITTEDLOCK",
		"the lookup by key follows incoming_by_queue, which skips")
	for _, name := range []string{"ids_completed", "ids_cancelled", "find_completed", "find_dead"} {
		var hints []string
		for _, tb := range readFile(t, name).tree.tables() {
			if tb.name == "completed" || tb.name == "dead" {
				hints = append(hints, tb.hints...)
			}
		}
		require.Contains(t, hints, "READCOMMITTEDLOCK", "%s follows ids_marked, which skips", name)
		require.NotContains(t, hints, "READPAST", name)
	}
}

// A member whose deletion rolls back must find its group, or it would never be admitted.
//
// Rules: G1
func TestDirtyReads_GroupIsNotDeletedOnDirtyRead(t *testing.T) {
	var checked []string
	for _, a := range readFile(t, "key_delete").tree.accesses() {
		if a.index() == "message_group" {
			require.Equal(t, []string{"FORCESEEK", "INDEX(MESSAGE_GROUP)", "NOWAIT"}, a.hints)
			checked = append(checked, a.conditions...)
		}
	}
	require.Subset(t, checked, []string{"m.waits_for = 1", "m.waits_for = 2"})
}

// The row of a committed member is locked while it is refused, but its entry in the index is not.
//
// Rules: F5
func TestDirtyReads_SkippingCountReadsOnlyTheIndex(t *testing.T) {
	text := readFile(t, "batch_incoming_inherited").text
	require.Contains(t, text, "incoming AS i WITH (READPAST")
	require.NotContains(t, text, "i.flow")
}

// The record of a busy batch is nearly always locked. A transaction that skipped it would learn too
// late that the batch is cancelled, and would start again without end.
//
// Rules: F7
func TestDirtyReads_BatchRecordIsNotSkipped(t *testing.T) {
	for _, name := range statementNames(t) {
		for _, tb := range readFile(t, name).tree.tables() {
			if tb.name == "batch" && !slices.Contains(tb.hints, "UPDLOCK") {
				assert.NotContains(t, tb.hints, "READPAST", name)
			}
		}
	}
}

// A scan that waited for the marks would wait for client transactions in every queue.
//
// Rules: E12
func TestDirtyReads_ListingSkipsOpenSettlements(t *testing.T) {
	require.Contains(t, readFile(t, "ids_marked").tree.tables()[0].hints, "READPAST")
}
