package mysql_test

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mysql"
)

// rowsRead returns the number of rows and index entries that the named statement reads. cursor is
// the scan cursor, written as two SQL literals: "neg_priority, ready_time".
func (d *database) rowsRead(t testing.TB, name string, queueID int, cursor string) (n int) {
	t.Helper()
	text, err := mysql.Statement(name)
	require.NoError(t, err)
	urgency, ready, _ := strings.Cut(cursor, ", ")
	text = strings.NewReplacer(
		":queue_id", fmt.Sprint(queueID), ":neg_priority", urgency, ":ready_time", ready, ":last_neg_priority", "9999999999",
		":first_neg_priority", "-9999999999", ":limit", "10", ":claim_ids", "'[]'", ":now", "SYSDATE(6)",
	).Replace(strings.ReplaceAll(text, ":now", fmt.Sprintf("TIMESTAMP'%s'", d.lines(t, "SELECT SYSDATE(6)")[0])))
	d.withConn(t, func(conn *sql.Conn) {
		defer func() { _, _ = conn.ExecContext(t.Context(), "ROLLBACK") }()
		for _, text := range []string{"FLUSH STATUS", "START TRANSACTION"} {
			_, err := conn.ExecContext(t.Context(), text)
			require.NoError(t, err)
		}
		rows, err := conn.QueryContext(t.Context(), text)
		require.NoError(t, err)
		for rows.Next() {
		}
		require.NoError(t, rows.Err())
		require.NoError(t, rows.Close())
		rows, err = conn.QueryContext(t.Context(), "SHOW SESSION STATUS LIKE 'Handler\\_read\\_%'")
		require.NoError(t, err)
		defer func() { _ = rows.Close() }()
		for rows.Next() {
			var counter string
			var value int
			require.NoError(t, rows.Scan(&counter, &value))
			n += value
		}
		require.NoError(t, rows.Err())
	})
	return n
}

const fromStart = "-9999999999, TIMESTAMP'1970-01-01 00:00:00'"

// A claim reads few rows beyond the messages that it claims. It never scans delayed messages, and
// only the non-locking claim_poll statement scans past leased messages.
func TestClaim_ReadsFewRows(t *testing.T) {
	d := newDatabase(t, false)
	d.numberedQueues(t, 4)
	d.fill(t, 1, 5000, readyShape)
	d.fill(t, 2, 5000, delayedShape)
	d.fill(t, 3, 5000, leasedShape)
	d.exec(t, "UPDATE message SET neg_priority = -5 WHERE queue_id = 3")
	d.fill(t, 3, 20, readyShape)
	for range 2 {
		const few = 60
		require.LessOrEqual(t, d.rowsRead(t, "claim_poll", 1, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_lock", 1, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_poll", 2, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_lock", 2, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_due", 2, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_due_priority", 2, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_due_level", 2, "0, NULL"), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_next", 2, fromStart), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_lock", 3, "0, TIMESTAMP'1970-01-01 00:00:00'"), few)
		require.LessOrEqual(t, d.rowsRead(t, "claim_poll", 3, "-5, TIMESTAMP'9999-01-01 00:00:00'"), few, "the scan must skip to the cursor")
		require.LessOrEqual(t, d.rowsRead(t, "claim_shared_peek", 3, fromStart), few, "leased messages count toward the limit")
		require.LessOrEqual(t, d.rowsRead(t, "claim_shared_peek", 3, "-5, TIMESTAMP'9999-01-01 00:00:00'"), few, "the scan must skip to the cursor")
		require.Greater(t, d.rowsRead(t, "claim_poll", 3, fromStart), 5000, "control: the counters must detect a long scan")
		// Update the optimizer statistics for the second iteration.
		d.rows(t, "ANALYZE TABLE message")
	}
	for name, index := range map[string]string{
		"claim_lock": "message_ready", "claim_shared_peek": "message_ready", "claim_due": "message_delayed", "claim_next": "message_delayed",
		"claim_due_priority": "message_ready", "claim_due_level": "message_ready", "claim_due_range": "message_ready",
	} {
		text, err := mysql.Statement(name)
		require.NoError(t, err)
		for _, row := range d.rows(t, "EXPLAIN FORMAT=TRADITIONAL "+withLiterals(t, text)) {
			require.Equal(t, index, row["key"], name)
			if name == "claim_shared_peek" {
				require.Equal(t, "range", row["type"], "the scan must start at the cursor")
			}
			require.NotContains(t, row["Extra"], "filesort", "%s: the index must provide the order (C9)", name)
		}
	}
}
