package postgres_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// fillKeys creates the ordering key "big" with n messages. It also creates the given number of
// other ordering keys, each with one leased message.
func (d *database) fillKeys(t testing.TB, queueID int64, n, others int) {
	t.Helper()
	insert := `INSERT INTO queuebox.message (queue_id, position, create_time, max_attempts, payload_bytes,
		wire_bytes, content_type, payload, ready_time, priority, key_id, stage, state, token, lease_end, lease_ms)
		SELECT k.queue_id, nextval('queuebox.message_position') + 1, now(), 20, 1, 200, '', 'x', now(), 0, k.key_id, `
	d.exec(t, fmt.Sprintf(`INSERT INTO queuebox.ordering_key (queue_id, name)
		SELECT %[1]d, 'big' UNION ALL SELECT %[1]d, 'key-' || g FROM generate_series(1, %[2]d) g`, queueID, others))
	d.exec(t, fmt.Sprintf(insert+`CASE g WHEN 1 THEN 0 ELSE 2 END, CASE g WHEN 1 THEN 1 ELSE 0 END,
		CASE g WHEN 1 THEN gen_random_uuid() END, CASE g WHEN 1 THEN now() + interval '1 hour' END, 3600000
		FROM queuebox.ordering_key k, generate_series(1, %d) g WHERE k.name = 'big' AND k.queue_id = %d`, n, queueID))
	d.exec(t, fmt.Sprintf(insert+`0, 1, gen_random_uuid(), now() + interval '1 hour', 3600000
		FROM queuebox.ordering_key k WHERE k.name LIKE 'key-%%' AND k.queue_id = %d`, queueID))
}

// serial returns an array literal of the integers 1 to n.
func serial(n int) string {
	out := make([]string, n)
	for i := range out {
		out[i] = strconv.Itoa(i + 1)
	}
	return "'{" + strings.Join(out, ",") + "}'"
}

// Statements that run while an ordering key is locked stay cheap for a key with 200,000 messages,
// regardless of table statistics.
func TestOrderPlan_OrderedPlansArePinned(t *testing.T) {
	need.Slow(t, "fills large tables")
	const followers, batch = 200000, 50
	tables := "queuebox.message, queuebox.ordering_key, queuebox.dead, queuebox.settlement, queuebox.completed, queuebox.queue"
	for _, at := range []string{"planned empty", "analysed empty", "analysed full", "analysed while nothing was leased"} {
		t.Run(at, func(t *testing.T) {
			d := newDatabase(t, false)
			// Keep autovacuum from changing the statistics.
			d.exec(t, `ALTER TABLE queuebox.message SET (autovacuum_enabled = false);
				ALTER TABLE queuebox.ordering_key SET (autovacuum_enabled = false)`)
			set := settings()
			set.Ordering = storage.OrderingBlockOnDead
			q, err := d.store.CreateQueue(t.Context(), "plans", set, 0)
			require.NoError(t, err)
			p := newPlanner(t, d)
			id := fmt.Sprint(q.ID)
			// keys stores the ordering key ids that sql returns in the queuebox.keys setting, as lock_keys
			// would after locking them.
			keys := func(sql string) {
				_, err := p.conn.Exec(t.Context(), "SELECT set_config('queuebox.keys', coalesce(("+sql+"), ''), false)")
				require.NoError(t, err)
			}
			check := func(name string, items int, limit int, args ...string) {
				t.Helper()
				plan := p.explain(t, name, args...)
				requireIndexPlan(t, name, plan)
				for range 2 {
					if again := p.explain(t, name, args...); again.buffers() < plan.buffers() {
						plan = again
					}
				}
				t.Logf("%s: %d items, %d buffers", name, items, plan.buffers())
				require.LessOrEqual(t, plan.buffers(), limit*items+40, "%s: buffers for %d items", name, items)
			}
			names := func(n int) string {
				out := []string{"big"}
				for i := range n - 1 {
					out = append(out, "key-"+strconv.Itoa(i+1))
				}
				return "'{" + strings.Join(out, ",") + "}'"
			}
			all := func(ids, positions, tokens, ordering string) {
				t.Helper()
				check("key_create_and_lock", batch, 12, repeat(batch, id), names(batch), "'100'")
				check("key_create", batch, 10, repeat(batch, id), names(batch))
				check("lock_keys_by_name", batch, 12, repeat(batch, id), names(batch))
				check("lock_keys", batch, 20, ids, positions, "''")
				check("try_lock_keys", batch, 20, ids, positions, "''")
				check("lock_completion", batch+1, 20, id, "1", repeat(batch, id), names(batch))
				check("key_pending", 0, 0, id, "'big'")
				check("complete_follow_ups", 1, 20, id, "1", "'{1,2}'")
				check("try_lock_keys_by_id", batch, 12, serial(batch))
				null, none := repeat(batch, "NULL"), "'{}'"
				keys("SELECT string_agg(key_id::text, ',') FROM queuebox.ordering_key WHERE name = ANY (" + ordering + "::text[])")
				which := serial(batch)
				if at == "planned empty" && ids == "'{}'" {
					which = repeat(batch, "0") // no keys exist yet
				}
				check("enqueue_keyed", batch, 40, "'{"+id+"}'", repeat(batch, "x"), none, none, none, none, none, none, none, none,
					repeat(batch, "100"), none, none, which, none, repeat(batch, "1"), none, none, none, none, "NULL")
				keys("SELECT string_agg(key_id::text, ',') FROM (SELECT key_id FROM queuebox.ordering_key ORDER BY key_id LIMIT 50) k")
				check("promote", batch, 16)
				check("remove_keys", batch, 16)
				check("keys_rest", batch, 8)
				check("keys_woken", 0, 0, "'-infinity'", "50")
				check("keys_woken_by_queue", 0, 0, "'-infinity'", "50")
				check("groups_claimed", batch, 8, repeat(batch, id), names(batch))
				check("queue_keys", batch, 2, id, "''", "50")
				check("key_scan", batch, 16, "'{1}'", "50", "0", "'{1000000}'", "150", "0")
				check("complete_keyed", batch, 40, ids, positions, tokens, "false")
				for _, action := range []string{"1", "3"} {
					check("settle", batch, 40, ids, positions, tokens, repeat(batch, action), null, null, null, null)
				}
				check("sweep", batch, 40, ids, positions, "500", "4194304", "true")
				keys("SELECT ''")
				check("promote", 0, 0)
			}
			switch at {
			case "planned empty":
				all("'{}'", "'{}'", "'{}'", repeat(batch, `""`))
			case "analysed empty":
				d.exec(t, "VACUUM ANALYZE "+tables)
			}
			d.fillKeys(t, q.ID, followers, 2000)
			switch at {
			case "analysed full":
				d.exec(t, "VACUUM ANALYZE "+tables)
			case "analysed while nothing was leased":
				d.exec(t, "UPDATE queuebox.message SET state = 0 WHERE stage = 0")
				d.exec(t, "VACUUM ANALYZE "+tables)
				d.exec(t, "UPDATE queuebox.message SET state = 1 WHERE stage = 0")
				d.exec(t, "VACUUM "+tables)
			}
			ids, positions, tokens := d.heldClaimArgs(t, q.ID, batch)
			all(ids, positions, tokens, names(batch))
			// Promotion must read few buffers for the ordering key "big", both after its head is
			// deleted and when a dead message blocks the key.
			d.exec(t, "DELETE FROM queuebox.message m USING queuebox.ordering_key k WHERE k.key_id = m.key_id AND k.name = 'big' AND m.stage = 0")
			keys("SELECT key_id::text FROM queuebox.ordering_key WHERE name = 'big'")
			check("promote", 1, 60)
			check("key_scan", 1, 20, "'{1}'", "1", "0", "'{1000000}'", "150", "0")
			d.exec(t, `UPDATE queuebox.ordering_key SET blocked_by = 1 WHERE name = 'big';
				INSERT INTO queuebox.dead (queue_id, position, finish_time, create_time, ready_time, priority, attempt, max_attempts,
					payload_bytes, wire_bytes, state, action, dead_reason, content_type, payload)
				SELECT queue_id, 1, now(), now(), now(), 0, 1, 1, 0, 0, 4, 0, 3, '', '' FROM queuebox.queue`)
			check("promote", 1, 20)
			// A claim does not scan the parked messages.
			d.exec(t, "UPDATE queuebox.message SET state = 0, lease_end = NULL, token = NULL WHERE stage = 0")
			check("claim", 1, 10, claimArgs(q.ID, 1)...)
		})
	}
}

// An ordering key with 200,000 messages does not slow down other keys.
func TestOrderPlan_LargeKeyDoesNotSlowOthers(t *testing.T) {
	need.Slow(t, "fills large tables")
	d := newDatabase(t, false)
	c := newCounter(t, d)
	q := queue(t, d.store, "big")
	// round processes three messages and returns the number of statements run and database pages
	// read.
	round := func() (statements, pages int) {
		statements, _ = c.measure(t, func() {
			enqueue(t, d.store, q.ID, 3, withKey("other"))
			for range 3 {
				settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
			}
		})
		got := d.lines(t, `SELECT sum(s.shared_blks_hit + s.shared_blks_read)::text FROM pg_stat_statements s
			JOIN pg_database b ON b.oid = s.dbid WHERE b.datname = current_database() AND s.query NOT LIKE '%pg_stat%'`)
		_, err := fmt.Sscan(got[0], &pages)
		require.NoError(t, err)
		return statements, pages
	}
	round()
	n, alone := round()
	require.Equal(t, 3+3*(1+2), n, "want three statements per enqueue, one per claim and two per completion")
	d.fillKeys(t, q.ID, 200000, 0)
	_, withLargeKey := round()
	t.Logf("three messages: %d pages alone, %d with 200,000 messages on another key", alone, withLargeKey)
	require.LessOrEqual(t, withLargeKey, 3*alone)
}
