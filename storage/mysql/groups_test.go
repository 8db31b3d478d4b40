package mysql_test

import (
	"database/sql"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// The optimizer may materialize an EXISTS subquery or sort for an ORDER BY. Either would make every
// completion read the group's whole backlog.
//
// Rules: G1
func TestGroups_AdmissionDoesNotReadTheBacklog(t *testing.T) {
	d := newDatabase(t, false)
	s := settings()
	s.PerGroup.MaxInFlight = 8
	q, err := d.store.CreateQueue(t.Context(), "groups", s, 0)
	require.NoError(t, err)
	enqueue(t, d.store, q.ID, 5000, func(_ int, m *storage.NewMessage) { m.GroupKey = "flood" })
	enqueue(t, d.store, q.ID, 500, func(_ int, m *storage.NewMessage) {
		m.GroupKey = "flood"
		m.Delay = time.Hour
	})
	d.rows(t, "ANALYZE TABLE message")
	key := d.rows(t, "SELECT key_id FROM ordering_key")[0]["key_id"]

	d.withConn(t, func(conn *sql.Conn) {
		reads := func() (sum int) {
			status, err := sqlrows.Text(t.Context(), conn, "SHOW SESSION STATUS LIKE 'Handler_read%'")
			require.NoError(t, err)
			for _, row := range status {
				n, err := strconv.Atoi(row[1])
				require.NoError(t, err)
				sum += n
			}
			return sum
		}
		values := strings.NewReplacer(":list", "'[["+key+"]]'", ":name", "'flood'", ":now", "UTC_TIMESTAMP(6)",
			":limit", "10", ":queue_id", strconv.FormatInt(q.ID, 10))
		for _, name := range []string{"group_status", "group_recount", "group_unclaimed", "group_ready", "group_waiting", "group_next"} {
			text, err := mysql.Statement(name)
			require.NoError(t, err)
			before := reads()
			rows, err := sqlrows.Text(t.Context(), conn, values.Replace(text))
			require.NoError(t, err)
			require.NotEmpty(t, rows, name)
			require.Less(t, reads()-before, 100, name)
		}
	})
}

// A group without a limit admits its whole backlog, which the scan must not count every second.
func TestGroups_ScanDoesNotCountUnlimitedGroup(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "groups")
	enqueue(t, d.store, q.ID, 2000, func(_ int, m *storage.NewMessage) { m.GroupKey = "flood" })
	rowsRead := func() int {
		n, err := strconv.Atoi(d.rows(t, "SHOW GLOBAL STATUS LIKE 'Handler_read_next'")[0]["Value"])
		require.NoError(t, err)
		return n
	}
	reads := make([]int, 5) // the counter includes other sessions
	for i := range reads {
		before := rowsRead()
		_, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
		require.NoError(t, err)
		reads[i] = rowsRead() - before
	}
	require.Less(t, slices.Min(reads), 1000)
}

// The server retries such a member alone, so that a stalled replica does not fail other calls.
//
// Rules: E6
func TestGroups_FindLockedReportsLockedGroup(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "groups")
	ms := []storage.NewMessage{{QueueID: q.ID, GroupKey: "held"}, {QueueID: q.ID, GroupKey: "free"}, {QueueID: q.ID}}
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms})
	require.NoError(t, err)
	d.begin(t).lockKey(t, q.ID, storage.GroupPrefix+"held")

	res, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: time.Millisecond, FindLocked: true})
	require.NoError(t, err)
	require.Equal(t, []storage.Enqueued{{Status: storage.EnqueueLocked}, {}, {}}, res.Items)
}

// On SQL Server, GetBatch skips an incoming row that is being deleted, and then waits for the batch's
// record only if that has already been written.
//
// Rules: F7
func TestGroups_IngestWritesBatchBeforeItDeletesRows(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	queue(t, s, "members")
	d.exec(t, `CALL queuebox_enqueue('members', 'x', '{"batch_key":"b"}', @reference)`)
	var trips roundTrips
	trips.watch(p)
	_, err := s.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	require.Regexp(t, `(?s)SET b\.unfinished_count.*DELETE i `, strings.Join(trips.drain(), ";"))
}
