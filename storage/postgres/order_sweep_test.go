package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// The sweep skips the messages of a locked ordering key and handles them on the next run.
func TestOrderSweep_SweepSkipsLockedKeys(t *testing.T) {
	d := newDatabase(t, true)
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	d.setClock(t, now)
	q := queue(t, d.store, "held")
	refs := refsOf(enqueue(t, d.store, q.ID, 2, withKey("a", "b"), func(_ int, m *storage.NewMessage) {
		m.ExpireTime = now.Add(time.Second)
	}))
	d.setClock(t, now.Add(time.Second))
	conn := d.connect(t)
	tx, err := conn.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM queuebox.ordering_key WHERE name = 'a' FOR UPDATE")
	require.NoError(t, err)
	r, err := d.store.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, 1, r.Expired)
	require.NotNil(t, d.row(t, refs[0]))
	k, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, 1, k.Removed, "only key b may be removed")
	require.NoError(t, tx.Rollback(t.Context()))
	r, err = d.store.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, 1, r.Expired)
}

// SweepKeys deletes unused ordering keys. It also promotes a parked message that could not be
// promoted earlier because its row was locked (O9).
func TestSweepKeys(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "keys")
	sweep := func() storage.SweepKeysResult {
		var sum storage.SweepKeysResult
		for {
			r, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{After: sum.Next, Limit: 2})
			require.NoError(t, err)
			sum.Removed += r.Removed
			sum.Ready = append(sum.Ready, r.Ready...)
			sum.Next, sum.Now = r.Next, r.Now
			if r.Next == 0 {
				return sum
			}
		}
	}
	enqueue(t, d.store, q.ID, 2, withKey("a"))
	enqueue(t, d.store, q.ID, 1, withKey("b"))
	enqueue(t, d.store, q.ID, 1, withKey("c"))
	for range 2 {
		require.Zero(t, sweep().Removed, "all keys are in use")
	}
	for range 2 {
		settle(t, d.store, completions(claim(t, d.store, q.ID, 10, time.Minute))...)
	}
	require.Equal(t, 3, sweep().Removed)
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT count(*)::text FROM queuebox.ordering_key"))

	// Lock the ordering key's next message while its head is settled.
	a := refsOf(enqueue(t, d.store, q.ID, 2, withKey("a")))
	head := claim(t, d.store, q.ID, 10, time.Minute)
	conn := d.connect(t)
	tx, err := conn.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM queuebox.message WHERE position = $1 FOR UPDATE", a[1].Position)
	require.NoError(t, err)
	settle(t, d.store, completions(head)...)
	require.Empty(t, sweep().Ready, "still locked")
	require.NoError(t, tx.Rollback(t.Context()))
	require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "test precondition")
	require.Equal(t, []int64{q.ID}, sweep().Ready)
	require.Equal(t, a[1:], claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))

	// SweepKeys unblocks an ordering key after its dead message is deleted or the ordering mode
	// changes.
	for _, lift := range []string{"DELETE FROM queuebox.dead", "UPDATE queuebox.queue SET ordering_mode = 1"} {
		set := settings()
		set.Ordering = storage.OrderingBlockOnDead
		q, err := d.store.CreateQueue(t.Context(), "block "+lift, set, 0)
		require.NoError(t, err)
		refs := refsOf(enqueue(t, d.store, q.ID, 2, withKey("x")))
		enqueue(t, d.store, q.ID, 1, withKey("y"))
		dead := completions(claim(t, d.store, q.ID, 10, time.Minute))
		dead[0].Action, dead[1].Action = storage.ActionDeadLetter, storage.ActionDeadLetter
		settle(t, d.store, dead...)
		r := sweep()
		require.Zero(t, r.Removed, "both keys are blocked")
		require.Empty(t, r.Ready)
		d.exec(t, lift)
		r = sweep()
		require.Equal(t, []int64{q.ID}, r.Ready)
		require.Equal(t, 1, r.Removed, "the key without a message")
		require.Equal(t, refs[1:], claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
	}
}
