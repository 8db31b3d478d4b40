package postgres_test

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// sweepAll calls Sweep until its work is done, and returns the totals.
func sweepAll(t testing.TB, s storage.Store, limit int) (sum storage.SweepResult) {
	t.Helper()
	for {
		r, err := s.Sweep(t.Context(), storage.SweepParams{After: sum.Next, Limit: limit})
		require.NoError(t, err)
		sum.Dead += r.Dead
		sum.Expired += r.Expired
		sum.Cancelled += r.Cancelled
		sum.Next = r.Next
		if len(r.Next) == 0 {
			return sum
		}
	}
}

// retainAll calls Retain until it has no more work.
func retainAll(t testing.TB, s storage.Store) (sum storage.RetainResult) {
	t.Helper()
	for {
		r, err := s.Retain(t.Context(), storage.RetainParams{Limit: 100})
		require.NoError(t, err)
		sum.Deleted += r.Deleted
		if !r.More {
			return sum
		}
	}
}

const expiredShape = "0, 1, now() - interval '1 hour', now() - interval '1 minute', gen_random_uuid(), 0"

// The sweep reads no message that is not due, and a correction reads only its page (C18, D20).
//
// Rules: C18
func TestMaintenance_SweepReadsOnlyWhatIsDue(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "plan")
	d.fill(t, q.ID, 10000, pendingShape)
	d.exec(t, "UPDATE queuebox.message SET expire_time = now() + interval '1 day' WHERE position % 8 = 0")
	d.fill(t, q.ID, 5, expiredShape)
	d.exec(t, "UPDATE queuebox.message SET max_attempts = 1 WHERE state = 1")
	d.exec(t, "VACUUM ANALYZE queuebox.message")
	p := newPlanner(t, d)
	id := fmt.Sprint(q.ID)
	check := func(name string, buffers int, args ...string) {
		plan := p.explain(t, name, args...)
		requireIndexPlan(t, name, plan)
		require.LessOrEqual(t, plan.buffers(), buffers, name)
	}
	check("sweep_queues", 20, "'{}'", "NULL", "true", "'1'", "'1'")
	check("sweep_page", 20, repeat(1, id), "'{0}'", "'{-infinity}'", "1000")
	check("correct_times", 700, id, "0", "500")
	requireIndexPlan(t, "cancel", p.explain(t, "cancel", id, "5", "now()"))
}

// The sweep skips a locked row, dead-letters the other messages in several statements and handles
// the skipped row on the next run (C18).
//
// Rules: C18
func TestMaintenance_SweepSkipsLockedRow(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	d.fill(t, q.ID, 1200, expiredShape)
	d.exec(t, "UPDATE queuebox.message SET max_attempts = 1")
	var first int64
	require.NoError(t, d.conn.QueryRow(t.Context(), "SELECT min(position) FROM queuebox.message").Scan(&first))
	held := storage.Ref{QueueID: q.ID, Position: first}
	release := d.lockRow(t, held, storagetest.LockOnly)
	require.Equal(t, 1199, sweepAll(t, d.store, 2000).Dead)
	require.NotNil(t, d.row(t, held))
	release()
	require.Equal(t, 1, sweepAll(t, d.store, 2000).Dead)
}

// backdateCompleted makes all completed messages ten hours older.
func (d *database) backdateCompleted(t testing.TB) {
	t.Helper()
	d.exec(t, "UPDATE queuebox.completed SET finish_time = finish_time - interval '10 hours'")
}

func idempotentMessage(queueID int64, key string) storage.EnqueueParams {
	return storage.EnqueueParams{Messages: []storage.NewMessage{{
		QueueID: queueID, Payload: []byte(key), WireBytes: 100, IdempotencyKey: key, ContentHash: sha256.Sum256([]byte(key)),
	}}}
}

// Retention skips a message whose row or idempotency key is locked, and deletes both later (D6, E5).
//
// Rules: D6
func TestMaintenance_RetentionSkipsLockedRows(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "locked")
	for _, key := range []string{"locked key", "locked row", "free"} {
		_, err := d.store.Enqueue(t.Context(), idempotentMessage(q.ID, key))
		require.NoError(t, err)
		settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
	}
	d.backdateCompleted(t)
	d.exec(t, `BEGIN; SELECT FROM queuebox.idempotency_key WHERE key = 'locked key' FOR UPDATE;
		SELECT FROM queuebox.completed WHERE idempotency_key = 'locked row' FOR UPDATE`)
	require.Equal(t, 1, retainAll(t, d.store).Deleted)
	d.exec(t, "ROLLBACK")
	require.Equal(t, []string{"locked key", "locked row"}, d.lines(t, "SELECT key FROM queuebox.idempotency_key ORDER BY key"))
	require.Equal(t, 2, retainAll(t, d.store).Deleted)
	require.Empty(t, d.lines(t, "SELECT key FROM queuebox.idempotency_key"))
}

// Each statement stops at its byte limit, and the next one continues with the remaining rows (D6).
//
// Rules: D6
func TestMaintenance_RetentionLimitsBytes(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "large")
	enqueue(t, d.store, q.ID, 5)
	settle(t, d.store, completions(claim(t, d.store, q.ID, 5, time.Minute))...)
	d.backdateCompleted(t)
	d.exec(t, `UPDATE queuebox.completed SET payload_bytes = 10 << 20;
		CREATE TABLE deletion (xid xid8);
		CREATE FUNCTION record_deletion() RETURNS trigger LANGUAGE plpgsql AS
			$$ BEGIN INSERT INTO public.deletion VALUES (pg_current_xact_id()); RETURN OLD; END $$;
		CREATE TRIGGER record_deletion AFTER DELETE ON queuebox.completed FOR EACH ROW EXECUTE FUNCTION record_deletion()`)
	retainAll(t, d.store)
	require.Equal(t, []string{"2", "2", "1"}, d.lines(t, "SELECT count(*)::text FROM deletion GROUP BY xid ORDER BY xid"))
}

// Retention uses indexes, whether its statements were planned on empty or on full tables (D6).
//
// Rules: D6
func TestMaintenance_RetentionPlans(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "plans")
	check := func() {
		d.exec(t, "ANALYZE queuebox.queue, queuebox.completed, queuebox.dead, queuebox.settlement, queuebox.idempotency_key")
		p := newPlanner(t, d)
		args := []string{fmt.Sprint(q.ID), "'-infinity'", "100", "1000000"}
		for name, args := range map[string][]string{
			"retain_completed": args, "retain_dead": args, "retain_cancelled": args, "retain_history": args[:3],
			"retain_search": {"'completed'"},
		} {
			p.explain(t, name, args...).walk(func(n planNode) {
				// Only the small queue table may be scanned.
				require.False(t, n.Type == "Seq Scan" && n.Table != "queue", "%s: sequential scan of %s", name, n.Table)
			})
		}
	}
	check()
	d.fill(t, q.ID, 2000, pendingShape)
	d.finishAll(t, q.ID, "dead")
	d.addHistory(t, 100_000, 2000, "24 hours")
	check()
}
