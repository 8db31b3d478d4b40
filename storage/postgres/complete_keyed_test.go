package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// If an ordering key's next message is locked, a completion neither waits for it nor promotes a
// later one. SweepKeys promotes the message afterward (O5, O9).
//
// Rules: O5
func TestCompleteKeyed_PromotionStopsAtLockedMessage(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "locked")
	refs := refsOf(enqueue(t, d.store, q.ID, 3, withKey("a")))
	held := claim(t, d.store, q.ID, 10, time.Minute)
	s := d.session(t)
	s.exec(t, "BEGIN")
	_, err := s.Exec(t.Context(), "SELECT FROM queuebox.message WHERE position = $1 FOR UPDATE", refs[1].Position)
	require.NoError(t, err)
	r, err := d.store.Settle(t.Context(), storage.SettleParams{Items: completions(held)})
	require.NoError(t, err)
	require.Equal(t, storage.ItemApplied, r.Items[0].Status)
	require.Empty(t, r.Ready)
	require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute))
	s.exec(t, "ROLLBACK")
	swept, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
	require.NoError(t, err)
	require.Equal(t, []int64{q.ID}, swept.Ready)
	require.Equal(t, refs[1:2], claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
}

// A completion promotes the next message unless an earlier dead message still blocks the ordering
// key (O7).
//
// Rules: O7
func TestCompleteKeyed_CompletionOnBlockedKey(t *testing.T) {
	for _, c := range []struct {
		name      string
		mode      storage.OrderingMode
		blockedBy int // index of the blocking message
		dead      bool
		advances  bool
	}{
		{"blocker precedes the next message", storage.OrderingBlockOnDead, 1, true, false},
		{"blocker follows the next message", storage.OrderingBlockOnDead, 3, true, true},
		{"blocker deleted", storage.OrderingBlockOnDead, 1, false, true},
		{"skip-dead mode", storage.OrderingSkipDead, 1, true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := newDatabase(t, false)
			set := settings()
			set.Ordering = c.mode
			q, err := d.store.CreateQueue(t.Context(), "blocked", set, 0)
			require.NoError(t, err)
			refs := refsOf(enqueue(t, d.store, q.ID, 4, withKey("a")))
			held := claim(t, d.store, q.ID, 10, time.Minute)
			// Simulate the state after a redrive, in which the ordering key's head comes before the
			// dead message that blocks the key.
			at := refs[c.blockedBy].Position
			if c.dead {
				d.exec(t, `INSERT INTO queuebox.dead (queue_id, position, finish_time, create_time, ready_time, priority, attempt,
					max_attempts, payload_bytes, wire_bytes, state, action, dead_reason, content_type, ordering_key, payload)
					SELECT queue_id, position, now(), create_time, ready_time, priority, 1, 1, 0, 0, 4, 2, 2, '', 'a', ''
					FROM queuebox.message WHERE position = $1`, at)
			}
			d.exec(t, "DELETE FROM queuebox.message WHERE position = $1", at)
			d.exec(t, "UPDATE queuebox.ordering_key SET blocked_by = $1", at)
			r, err := d.store.Settle(t.Context(), storage.SettleParams{Items: completions(held)})
			require.NoError(t, err)
			require.Equal(t, storage.ItemApplied, r.Items[0].Status)
			next := claim(t, d.store, q.ID, 10, time.Minute)
			if !c.advances {
				require.Empty(t, r.Ready)
				require.Empty(t, next)
				return
			}
			require.Equal(t, []int64{q.ID}, r.Ready)
			require.Len(t, next, 1)
		})
	}
}
