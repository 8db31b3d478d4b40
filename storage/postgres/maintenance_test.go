package postgres_test

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// sweepAll calls Sweep until it has scanned every message, and returns the totals.
func sweepAll(t testing.TB, s storage.Store, limit int) (sum storage.SweepResult) {
	t.Helper()
	for {
		r, err := s.Sweep(t.Context(), storage.SweepParams{After: sum.Next, Limit: limit})
		require.NoError(t, err)
		sum.Dead += r.Dead
		sum.Expired += r.Expired
		sum.Cancelled += r.Cancelled
		sum.Next = r.Next
		if r.Next == (storage.Ref{}) {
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
		sum.PartitionsDropped += r.PartitionsDropped
		if !r.More {
			return sum
		}
	}
}

const expiredShape = "0, 1, now() - interval '1 hour', now() - interval '1 minute', gen_random_uuid(), 0"

// A sweep query reads only the requested ranges of the primary key index (C12, C18).
func TestC18SweepPageReadsThePrimaryKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "plan")
	d.fill(t, q.ID, 20000, pendingShape)
	d.exec(t, "VACUUM ANALYZE queuebox.message")
	p := newPlanner(t, d)
	// Scan three ranges, two of which contribute 250 messages each.
	id := fmt.Sprint(q.ID)
	plan := p.explain(t, "sweep", "'{}'", "'{}'", repeat(3, id), "'{0,502,2002}'", "500", "500", "4194304", "false",
		repeat(3, id), "'{502,502,1000000}'", "0")
	requireIndexPlan(t, "sweep", plan)
	plan.walk(func(n planNode) {
		if n.Table == "message" && n.Index != "" {
			require.Equal(t, "message_pkey", n.Index)
		}
	})
	t.Logf("sweep: scanned 500 of 20000 rows, %d buffers", plan.buffers())
	require.LessOrEqual(t, plan.buffers(), 700)
	requireIndexPlan(t, "cancel", p.explain(t, "cancel", fmt.Sprint(q.ID), "5"))
	for name, args := range map[string][]string{
		"retain_dead": {"100", "1000000"}, "retain_completed": {"100", "1000000"}, "retain_settlement": {"100"},
	} {
		p.explain(t, name, args...).walk(func(n planNode) {
			// Only the small queue table may be scanned.
			require.False(t, n.Type == "Seq Scan" && n.Table != "queue", "%s: sequential scan of %s", name, n.Table)
		})
	}
}

// The sweep skips a locked row, dead-letters the other messages in several statements and handles
// the skipped row on the next run (C18).
func TestC18SweepSkipsLockedRow(t *testing.T) {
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

// When the sweep races with renewals and completions, each message ends exactly once (C18, S7).
func TestC18SweepRacesWorker(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "race")
	const n = 150
	enqueue(t, d.store, q.ID, n, func(_ int, m *storage.NewMessage) { m.MaxAttempts = 1 })
	claimed := claim(t, d.store, q.ID, n, 300*time.Millisecond)
	require.Len(t, claimed, n)
	var wg sync.WaitGroup
	stop := make(chan struct{})
	swept := 0
	wg.Go(func() {
		for {
			r, err := d.store.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
			if err != nil {
				return
			}
			swept += r.Dead
			select {
			case <-stop:
				return
			default:
			}
		}
	})
	applied, lost := 0, 0
	for i, c := range claimed {
		if i%2 == 0 {
			_, err := d.store.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{
				Ref: c.Message.Ref, Token: c.Token, Lease: 100 * time.Millisecond,
			}}})
			require.NoError(t, err)
		}
		switch item := settle(t, d.store, completions([]storage.Claimed{c})...)[0]; item.Status {
		case storage.ItemApplied:
			applied++
		default:
			require.Equal(t, storage.ItemLost, item.Status, "never settled by a sweep")
			require.Equal(t, storage.LostLeaseExpired, item.Cause)
			lost++
		}
	}
	require.Eventually(t, func() bool {
		return len(d.lines(t, "SELECT 'x' FROM queuebox.message")) == 0
	}, time.Minute, 5*time.Millisecond)
	close(stop)
	wg.Wait()
	t.Logf("%d completed, %d swept", applied, swept)
	require.Equal(t, lost, swept)
	require.Equal(t, n, applied+swept)
	require.Equal(t, []string{fmt.Sprint(applied)}, d.lines(t, "SELECT count(*)::text FROM queuebox.completed"))
	require.Equal(t, []string{fmt.Sprint(swept)}, d.lines(t, "SELECT count(*)::text FROM queuebox.dead WHERE dead_reason = 3 AND action = 0"))
}

// backdateCompleted moves all completed messages into a ten-hour-old partition and returns its
// name.
func (d *database) backdateCompleted(t testing.TB) (partition string) {
	t.Helper()
	hour := time.Now().UTC().Truncate(time.Hour).Add(-10 * time.Hour)
	for _, table := range []string{"completed", "settlement"} {
		d.exec(t, fmt.Sprintf("CREATE TABLE queuebox.%[1]s_%[2]s PARTITION OF queuebox.%[1]s FOR VALUES FROM ('%[3]s') TO ('%[4]s')",
			table, hour.Format("2006010215"), hour.Format(time.RFC3339), hour.Add(time.Hour).Format(time.RFC3339)))
	}
	d.exec(t, "UPDATE queuebox.completed SET finish_time = $1", hour.Add(time.Minute))
	return "completed_" + hour.Format("2006010215")
}

func keyedMessage(queueID int64, key string) storage.EnqueueParams {
	return storage.EnqueueParams{Messages: []storage.NewMessage{{
		QueueID: queueID, Payload: []byte(key), WireBytes: 100, IdempotencyKey: key, ContentHash: sha256.Sum256([]byte(key)),
	}}}
}

// Retention deletes the idempotency keys of an expired partition and then drops the partition. Live
// messages are unaffected (D6, E5).
func TestD6ExpiredPartitionsAreDropped(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "drop")
	_, err := d.store.Enqueue(t.Context(), keyedMessage(q.ID, "k"))
	require.NoError(t, err)
	settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
	partition := d.backdateCompleted(t)
	enqueue(t, d.store, q.ID, 2)
	require.Len(t, claim(t, d.store, q.ID, 1, time.Minute), 1)
	d.exec(t, "UPDATE queuebox.message SET create_time = now() - interval '1 year'")

	// One locked idempotency key prevents its message's partition from being dropped.
	tx, err := d.conn.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM queuebox.idempotency_key FOR UPDATE")
	require.NoError(t, err)
	r := retainAll(t, d.store)
	require.Equal(t, 1, r.PartitionsDropped, "only the settlement partition may be dropped")
	require.NoError(t, tx.Rollback(t.Context()))

	r = retainAll(t, d.store)
	require.Equal(t, 1, r.PartitionsDropped)
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT count(*)::text FROM pg_class WHERE relname = $1", partition))
	require.Empty(t, d.lines(t, "SELECT key FROM queuebox.idempotency_key"))
	require.Len(t, d.lines(t, "SELECT 'x' FROM queuebox.message"), 2, "pending and processing rows stay")
	again, err := d.store.Enqueue(t.Context(), keyedMessage(q.ID, "k"))
	require.NoError(t, err)
	require.Equal(t, storage.EnqueueInserted, again.Items[0].Status)
}

// A partition too large for one Retain call is dropped after several calls (D6).
func TestD6LargePartitionIsDropped(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "large")
	_, err := d.store.Enqueue(t.Context(), keyedMessage(q.ID, "k"))
	require.NoError(t, err)
	settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
	partition := d.backdateCompleted(t)
	d.exec(t, fmt.Sprintf(`INSERT INTO queuebox.completed (queue_id, position, finish_time, create_time, ready_time, token, priority,
		attempt, max_attempts, payload_bytes, content_type, payload)
		SELECT queue_id, g - 100000, finish_time, create_time, ready_time, gen_random_uuid(), 0, 1, 1, 0, '', ''
		FROM queuebox.%s, generate_series(1, 45000) g`, partition))
	r := retainAll(t, d.store)
	require.Equal(t, 2, r.PartitionsDropped, "completed messages and their history")
	require.Empty(t, d.lines(t, "SELECT key FROM queuebox.idempotency_key"), "the last row's key must be deleted")
}

// A role that cannot drop partitions deletes rows and their idempotency keys instead. A key that
// has been reused for a new message is kept (D6).
func TestD6RetentionWithoutDropPrivilege(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "restricted")
	for _, key := range []string{"k", "moved"} {
		_, err := d.store.Enqueue(t.Context(), keyedMessage(q.ID, key))
		require.NoError(t, err)
	}
	settle(t, d.store, completions(claim(t, d.store, q.ID, 2, time.Minute))...)
	partition := d.backdateCompleted(t)
	s := open(t, postgres.Config{URL: d.role(t, grants)})
	_, err := s.Enqueue(t.Context(), keyedMessage(q.ID, "moved"))
	require.NoError(t, err)
	r := retainAll(t, s)
	require.Zero(t, r.PartitionsDropped)
	require.Equal(t, 2, r.Deleted)
	require.Equal(t, []string{"1"}, d.lines(t, "SELECT count(*)::text FROM pg_class WHERE relname = $1", partition))
	require.Empty(t, d.lines(t, "SELECT 'x' FROM queuebox.completed"))
	require.Equal(t, []string{"moved"}, d.lines(t, "SELECT key FROM queuebox.idempotency_key"))
}

// While one replica runs retention, Retain on another returns without deleting anything (D6).
func TestD6OneReplicaAtATime(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "alone")
	enqueue(t, d.store, q.ID, 1)
	settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
	d.backdateCompleted(t)
	tx, err := d.conn.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT pg_advisory_xact_lock(7420742074207423)")
	require.NoError(t, err)
	r := retainAll(t, d.store)
	require.Zero(t, r.Deleted+r.PartitionsDropped)
	require.NoError(t, tx.Rollback(t.Context()))
	require.Equal(t, 2, retainAll(t, d.store).PartitionsDropped)
}
