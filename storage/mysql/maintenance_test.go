package mysql_test

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
)

// retainAll calls Retain until it has no more work.
func retainAll(t testing.TB, s storage.Store) (deleted int) {
	t.Helper()
	for {
		r, err := s.Retain(t.Context(), storage.RetainParams{Limit: 10000})
		require.NoError(t, err)
		deleted += r.Deleted
		if !r.More {
			return deleted
		}
	}
}

// completePastRetention completes n messages with idempotency keys and backdates them so that their
// retention period has passed.
func (d *database) completePastRetention(t testing.TB, q storage.Queue, n int) {
	t.Helper()
	enqueue(t, d.store, q.ID, n, func(i int, m *storage.NewMessage) {
		m.IdempotencyKey = fmt.Sprint("key ", i)
		m.ContentHash = sha256.Sum256([]byte(m.IdempotencyKey))
	})
	for left := n; left > 0; {
		got := claim(t, d.store, q.ID, min(left, 500), time.Minute)
		require.NotEmpty(t, got)
		settle(t, d.store, completions(got)...)
		left -= len(got)
	}
	d.exec(t, "UPDATE completed SET finish_time = SYSDATE(6) - INTERVAL 2 HOUR")
}

// queryInOpenTx runs a query in a REPEATABLE READ transaction, which keeps its locks and snapshot
// until end is called.
func (d *database) queryInOpenTx(t testing.TB, text string, args ...any) (end func()) {
	t.Helper()
	conn := d.session(t)
	ctx := context.Background()
	tx, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(t, err)
	require.NoError(t, drain(ctx, tx, text, args...))
	return func() {
		require.NoError(t, tx.Rollback())
		require.NoError(t, conn.Close())
	}
}

func drain(ctx context.Context, tx *sql.Tx, text string, args ...any) error {
	rows, err := tx.QueryContext(ctx, text, args...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	n := 0
	for rows.Next() {
		n++
	}
	if n == 0 {
		return sql.ErrNoRows
	}
	return rows.Err()
}

// Retention skips a message whose idempotency key is locked and deletes both on a later run (D6,
// E5).
//
// Rules: D6
func TestMaintenance_RetentionSkipsLockedKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	d.completePastRetention(t, q, 3)
	end := d.queryInOpenTx(t, "SELECT * FROM idempotency_key WHERE queue_id = ? AND name = 'key 1' FOR UPDATE", q.ID)
	require.Equal(t, 2, retainAll(t, d.store))
	require.Equal(t, []string{"key 1"}, d.lines(t, "SELECT name FROM idempotency_key"))
	require.Len(t, d.lines(t, "SELECT id FROM completed"), 1)
	end()
	require.Equal(t, 1, retainAll(t, d.store))
	require.Empty(t, d.lines(t, "SELECT name FROM idempotency_key"))
	require.Empty(t, d.lines(t, "SELECT id FROM completed"))
}

// Retention skips a locked row and continues past it (D6).
//
// Rules: D6
func TestMaintenance_RetentionSkipsLockedRow(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	d.completePastRetention(t, q, 5)
	first := d.lines(t, "SELECT MIN(id) FROM completed")[0]
	end := d.queryInOpenTx(t, "SELECT * FROM completed WHERE id = ? FOR UPDATE", first)
	require.Equal(t, 4, retainAll(t, d.store))
	require.Equal(t, []string{first}, d.lines(t, "SELECT id FROM completed"))
	end()
	require.Equal(t, 1, retainAll(t, d.store))
}

// While one replica runs retention, Retain on another returns without deleting anything (D6).
//
// Rules: D6
func TestMaintenance_OneReplicaAtATime(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "alone")
	d.completePastRetention(t, q, 3)
	end := d.queryInOpenTx(t, "SELECT * FROM job_lock WHERE id = 2 FOR UPDATE")
	require.Zero(t, retainAll(t, d.store))
	end()
	require.Equal(t, 3, retainAll(t, d.store))
}

// minPagesRead returns the number of buffer pool pages read during fn. It takes the minimum of
// several runs, because the counter also includes other sessions' reads.
func (d *database) minPagesRead(t testing.TB, fn func()) int {
	t.Helper()
	least := 0
	for i := range 5 {
		before := d.pagesRead(t)
		fn()
		if n := d.pagesRead(t) - before; i == 0 || n < least {
			least = n
		}
	}
	return least
}

func (d *database) pagesRead(t testing.TB) int {
	t.Helper()
	n, err := strconv.Atoi(d.rows(t, "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_read_requests'")[0]["Value"])
	require.NoError(t, err)
	return n
}

// Deleted rows stay in the indexes while a long transaction can still see them. Between searches,
// Retain must not scan their range again (D6). A row moved into that range would reveal a scan.
//
// Rules: D6
func TestMaintenance_RetentionDoesNotRescanDeletedRows(t *testing.T) {
	d := newDatabase(t, false)
	d.completePastRetention(t, queue(t, d.store, "cursor"), 3)
	d.exec(t, "UPDATE completed SET finish_time = SYSDATE(6) - INTERVAL 4 HOUR ORDER BY id LIMIT 1")
	d.exec(t, "UPDATE completed SET finish_time = SYSDATE(6) ORDER BY id DESC LIMIT 1")
	require.Equal(t, 2, retainAll(t, d.store))

	d.exec(t, "UPDATE completed SET finish_time = SYSDATE(6) - INTERVAL 3 HOUR")
	res, err := d.store.Retain(t.Context(), storage.RetainParams{Limit: 10, SearchPause: 1e8})
	require.NoError(t, err)
	require.Zero(t, res.Deleted, "the row is behind the cursor")
	require.Equal(t, 1, retainAll(t, d.store), "the next search finds the row")
}

// The search for expired rows reads a few index entries per queue, however many rows are retained.
func TestMaintenance_RetentionSearchSkipsRetainedRows(t *testing.T) {
	d := newDatabase(t, false)
	for id := 1; id <= 2; id++ {
		d.fillFinished(t, id, 2000)
	}
	queue(t, d.store, "any")
	d.rows(t, "ANALYZE TABLE completed, dead, settlement")
	conn := d.session(t)
	defer func() { _ = conn.Close() }()
	entriesRead := func() (n int) {
		require.NoError(t, conn.QueryRowContext(t.Context(), "SHOW SESSION STATUS LIKE 'Handler_read_next'").Scan(new(string), &n))
		return n
	}
	for _, kind := range []string{"completed", "dead", "cancelled", "history"} {
		text, err := mysql.Statement("retain_" + kind + "_oldest")
		require.NoError(t, err)
		before := entriesRead()
		_, err = conn.ExecContext(t.Context(), text)
		require.NoError(t, err)
		require.Less(t, entriesRead()-before, 20, kind)
	}
}

// A lookup of the first message of a queue or key does not read its backlog (C18). Unlike
// MariaDB, MySQL sorts all rows of a subquery unless ORDER BY starts with the correlated column.
//
// Rules: C18
func TestMaintenance_LookupsDoNotReadTheBacklog(t *testing.T) {
	d := newDatabase(t, false)
	d.numberedQueues(t, 3)
	d.fill(t, 1, 1000, readyShape)
	d.fill(t, 2, 1000, delayedShape)
	d.fill(t, 3, 1000, readyShape)
	d.exec(t, "UPDATE message SET expire_time = SYSDATE(6) + INTERVAL 1 DAY WHERE queue_id = 1")
	d.exec(t, "INSERT INTO ordering_key (key_id, queue_id, name) VALUES (1, 3, 'key')")
	d.exec(t, "UPDATE message SET stage = 2, waits_for = 3, key_id = 1 WHERE queue_id = 3")
	conn := d.session(t)
	defer func() { _ = conn.Close() }()
	entriesRead := func() (n int) {
		for _, name := range []string{"Handler_read_next", "Handler_icp_attempts"} {
			var more int
			_ = conn.QueryRowContext(t.Context(), "SHOW SESSION STATUS LIKE '"+name+"'").Scan(new(string), &more) // MySQL lacks the second
			n += more
		}
		return n
	}
	for _, name := range []string{"sweep_queues", "sweep_page", "quiet_queues", "claim_shared_queues", "key_status"} {
		text, err := mysql.Statement(name)
		require.NoError(t, err)
		text = strings.ReplaceAll(withLiterals(t, text), "'[]'", "'[[1], [2]]'")
		before := entriesRead()
		_, err = conn.ExecContext(t.Context(), text)
		require.NoError(t, err)
		require.Less(t, entriesRead()-before, 200, name)
	}
	require.Positive(t, entriesRead(), "the counters work")
}

// The sweep skips a locked row and handles it on the next run (C18).
//
// Rules: C18
func TestMaintenance_SweepSkipsLockedRow(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	d.fill(t, int(q.ID), 1200, "0, 1, SYSDATE(6) - INTERVAL 1 HOUR, SYSDATE(6) - INTERVAL 1 MINUTE, UNHEX(LPAD(HEX(n.i), 32, '0')), 20")
	end := d.queryInOpenTx(t, "SELECT * FROM message WHERE id = (SELECT MIN(id) FROM message) FOR UPDATE")
	sweep := func() (dead int) {
		t.Helper()
		for after := []storage.SweepCursor(nil); ; {
			r, err := d.store.Sweep(t.Context(), storage.SweepParams{After: after, Limit: 700})
			require.NoError(t, err)
			dead += r.Dead
			after = r.Next
			if len(after) == 0 {
				return dead
			}
		}
	}
	require.Equal(t, 1199, sweep())
	end()
	require.Equal(t, 1, sweep())
	require.Empty(t, d.lines(t, "SELECT id FROM message"))
}

// Each queue's statistics include only its own messages (L3).
//
// Rules: L3
func TestMaintenance_CountsByQueue(t *testing.T) {
	d := newDatabase(t, false)
	want := make(map[int64]storage.QueueStats)
	for i, n := range []int{3, 900, 0, 2500, 1, 1200} {
		q := queue(t, d.store, fmt.Sprint("queue ", i))
		d.fill(t, int(q.ID), n, readyShape)
		d.fill(t, int(q.ID), n/2, leasedShape)
		d.fillFinished(t, int(q.ID), n)
		want[q.ID] = storage.QueueStats{Ready: int64(n), Running: int64(n / 2), Completed: int64(n), Dead: int64(n / 2)}
	}
	for id, w := range want {
		st, err := d.store.QueueStats(t.Context(), id, storage.CountOptions{Completed: true})
		require.NoError(t, err)
		st.AsOf, st.OldestReady, st.OldestClaim = time.Time{}, time.Time{}, time.Time{}
		require.Equal(t, w, st)
	}
}

// A long-running transaction makes InnoDB keep obsolete row versions. They must not slow down
// claims on a queue with concurrency and rate limits (L1, L2).
//
// Rules: L1, L2
func TestMaintenance_OldSnapshotDoesNotSlowClaims(t *testing.T) {
	const rounds = 300
	d := newDatabase(t, false)
	set := settings()
	set.MaxInFlight, set.MaxClaimsPerSecond = 10, 1e6
	q, err := d.store.CreateQueue(t.Context(), "held", set, 0)
	require.NoError(t, err)
	enqueue(t, d.store, q.ID, 1)
	require.Len(t, claim(t, d.store, q.ID, 1, time.Hour), 1)
	defer d.queryInOpenTx(t, "SELECT COUNT(*) FROM claim_slot")()
	cost := func() int {
		return d.minPagesRead(t, func() {
			d.rows(t, "SELECT s.id FROM claim_slot AS s LEFT JOIN message AS m ON m.id = s.id WHERE s.queue_id = ?", q.ID)
		})
	}
	before := cost()
	for range rounds {
		enqueue(t, d.store, q.ID, 4)
		got := claim(t, d.store, q.ID, 4, time.Minute)
		require.Len(t, got, 4)
		settle(t, d.store, completions(got)...)
	}
	after := cost()
	slots := d.lines(t, "SELECT slot FROM claim_slot")
	t.Logf("%d slots; reading them takes %d pages, and %d after %d claims under an old snapshot", len(slots), before, after, rounds)
	require.LessOrEqual(t, len(slots), 10)
	require.LessOrEqual(t, after, before+100)
}

// The rows of one batched claim share a timestamp. One Maintain call must delete all of them, even
// if they span many batches.
func TestMaintenance_MaintainDeletesCallsWithEqualTimes(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, `INSERT INTO claim_call (queue_id, claim_id, claim_time, worker_id, held)
		SELECT 1, UNHEX(LPAD(HEX(n.i), 32, '0')), '2020-01-01', 'w', '' FROM `+series(450))
	require.NoError(t, d.store.Maintain(t.Context()))
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT COUNT(*) FROM claim_call"))
}

// Row-based replication and sql_require_primary_key need a primary key on every table.
func TestMaintenance_EveryTableHasPrimaryKey(t *testing.T) {
	d := newDatabase(t, false)
	require.Empty(t, d.lines(t, `SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name NOT IN (
		SELECT table_name FROM information_schema.statistics WHERE table_schema = DATABASE() AND index_name = 'PRIMARY')`))
}
