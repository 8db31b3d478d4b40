package postgres_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// finishAll moves all of a queue's messages directly into the dead or completed table.
func (d *database) finishAll(t testing.TB, queueID int64, table string) {
	t.Helper()
	columns := `queue_id, position, finish_time, create_time, ready_time, token, priority, attempt, max_attempts, payload_bytes,
		content_type, payload`
	values := `queue_id, position, create_time + position * interval '1 microsecond', create_time, ready_time, gen_random_uuid(), 0, 1, 20,
		payload_bytes, '', payload`
	if table == "dead" {
		columns += ", wire_bytes, state, action, dead_reason, reason_code"
		values += ", wire_bytes, 4, 3, 1, 'X'"
	}
	d.exec(t, fmt.Sprintf(`WITH m AS (DELETE FROM queuebox.message WHERE queue_id = %d RETURNING *)
		INSERT INTO queuebox.%s (%s) SELECT %s FROM m`, queueID, table, columns, values))
	d.exec(t, fmt.Sprintf(`INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, action, outcome, dead_reason)
		SELECT queue_id, position, token, finish_time, 3, 3, 1 FROM queuebox.%s WHERE queue_id = %d`, table, queueID))
}

// Redrive and purge use index lookups and read a bounded number of database buffers, regardless of
// table statistics (D6).
func TestRedrive_AndPurgePlans(t *testing.T) {
	const rows, batch = 20000, 100
	for _, at := range []string{"empty", "full"} {
		t.Run("analysed "+at, func(t *testing.T) {
			d := newDatabase(t, false)
			live, dead, done := queue(t, d.store, "live"), queue(t, d.store, "dead"), queue(t, d.store, "done")
			analyse := func() {
				d.exec(t, "ANALYZE queuebox.message, queuebox.completed, queuebox.dead, queuebox.settlement, queuebox.idempotency_key, queuebox.queue")
			}
			if at == "empty" {
				analyse()
			}
			for _, q := range []int64{dead.ID, done.ID, live.ID} {
				d.fill(t, q, rows, pendingShape)
			}
			d.finishAll(t, dead.ID, "dead")
			d.finishAll(t, done.ID, "completed")
			d.exec(t, "VACUUM queuebox.message, queuebox.dead, queuebox.completed, queuebox.settlement")
			if at == "full" {
				analyse()
			}
			p := newPlanner(t, d)
			some := func(table string, queueID int64, column string) string {
				return "'{" + strings.Join(d.lines(t, fmt.Sprintf(
					`SELECT '"' || %s::text || '"' FROM queuebox.%s WHERE queue_id = $1 ORDER BY position OFFSET 10000 LIMIT %d`, column, table, batch,
				), queueID), ",") + "}'"
			}
			check := func(name string, buffers int, args ...string) {
				t.Helper()
				plan := p.explain(t, name, args...)
				requireIndexPlan(t, name, plan)
				for range 2 {
					if again := p.explain(t, name, args...); again.buffers() < plan.buffers() {
						plan = again
					}
				}
				t.Logf("%s: %d buffers", name, plan.buffers())
				require.LessOrEqual(t, plan.buffers(), buffers, name)
			}
			seen := func(table string, queueID int64, columns ...string) []string {
				args := []string{
					fmt.Sprint(queueID), some(table, queueID, "position"), some(table, queueID, "create_time"), some(table, queueID, "attempt"), "4194304",
				}
				for _, column := range columns {
					args = append(args, some(table, queueID, column))
				}
				return args
			}
			check("dead_keys", 10*batch, fmt.Sprint(dead.ID), some("dead", dead.ID, "position"))
			// The buffer limit allows for writing the moved rows and their index entries.
			check("redrive", 30*batch, append(seen("dead", dead.ID, "finish_time"), "0", "1000", "0", "NULL", "NULL")...)
			check("purge_dead", 30*batch, append(seen("dead", dead.ID, "finish_time"), "4")...)
			check("purge_completed", 30*batch, seen("completed", done.ID, "finish_time")...)
			check("unfinished", 10*batch, some("message", live.ID, "queue_id"), some("message", live.ID, "position"))
			d.exec(t, "UPDATE queuebox.message SET claim_time = now() WHERE position = ANY ("+some("message", live.ID, "position")+")")
			pending := seen("message", live.ID, "state", "claim_time", "ready_time", "false")
			check("reschedule", 30*batch, append(pending, "NULL")...)
			check("purge_pending", 30*batch, pending...)
			check("cancel_messages", 30*batch, pending...)
		})
	}
}

// Redrive and purge skip the messages of a locked ordering key and process the rest.
func TestRedrive_AndPurgeSkipLockedKey(t *testing.T) {
	ctx := t.Context()
	d := newDatabase(t, false)
	q := queue(t, d.store, "held")
	enqueue(t, d.store, q.ID, 4, func(i int, m *storage.NewMessage) { m.OrderingKey = []string{"a", "b", "", "c"}[i] })
	for _, c := range claim(t, d.store, q.ID, 10, time.Hour) {
		settle(t, d.store, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionDeadLetter})
	}
	other := d.connect(t)
	hold := func() {
		_, err := other.Exec(ctx, "BEGIN")
		require.NoError(t, err)
		_, err = other.Exec(ctx, "SELECT 1 FROM queuebox.ordering_key WHERE name = 'b' FOR UPDATE")
		require.NoError(t, err)
	}
	free := func() {
		_, err := other.Exec(ctx, "COMMIT")
		require.NoError(t, err)
	}
	p := storage.ListMessagesParams{QueueID: q.ID}
	hold()
	res, err := storagetest.RedriveMatching(ctx, d.store, p)
	require.NoError(t, err)
	require.Equal(t, [2]int{3, 1}, [2]int{res.Count, res.Left})
	free()
	res, err = storagetest.RedriveMatching(ctx, d.store, p)
	require.NoError(t, err)
	require.Equal(t, [2]int{1, 0}, [2]int{res.Count, res.Left})
	hold()
	purged, err := storagetest.PurgeMatching(ctx, d.store, p)
	require.NoError(t, err)
	require.Equal(t, [2]int{3, 1}, [2]int{purged.Count, purged.Left})
	free()
	purged, err = storagetest.PurgeMatching(ctx, d.store, p)
	require.NoError(t, err)
	require.Equal(t, [2]int{1, 0}, [2]int{purged.Count, purged.Left})
}
