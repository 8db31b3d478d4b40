package postgres_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// A replica deletes an ordering key only after it has observed the key to be unused for IdleFor
// (O9).
//
// Rules: O9
func TestSweepKeys_KeepsRecentlyUsedKeys(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "keys")
	other := open(t, d.config)
	other.KeepKeys()
	d.store.(*postgres.Store).KeepKeys()
	began := time.Now()
	sweep := func(s storage.Store, at, idle time.Duration) int {
		t.Helper()
		r, err := s.(*postgres.Store).SweepKeysAt(t.Context(), storage.SweepKeysParams{Limit: 100, IdleFor: idle}, began.Add(at))
		require.NoError(t, err)
		return r.Removed
	}
	use := func(keys ...string) {
		t.Helper()
		for _, key := range keys {
			enqueue(t, d.store, q.ID, 1, withKey(key))
		}
		settle(t, d.store, completions(claim(t, d.store, q.ID, 10, time.Minute))...)
	}
	rows := func() []string { return d.lines(t, "SELECT name FROM queuebox.ordering_key ORDER BY name") }
	const idle = 8 * time.Second
	use("a", "b", "c")
	require.Zero(t, sweep(d.store, 0, idle), "the idle time is not yet known")
	require.Zero(t, sweep(d.store, idle-1, idle))
	use("b")
	enqueue(t, d.store, q.ID, 1, withKey("d"))
	require.Zero(t, sweep(other, idle, idle), "each replica measures idle time separately")
	require.Equal(t, 2, sweep(d.store, idle, idle))
	require.Equal(t, []string{"b", "d"}, rows())
	require.Zero(t, sweep(d.store, idle+1, idle), "b was used recently")
	// Using the deleted ordering key "a" recreates it. By the next sweep, the second replica has
	// observed a whole idle period and can delete keys too.
	use("a")
	require.Equal(t, 1, sweep(other, 2*idle, idle), "only b has been unused since this replica's first sweep")
	require.Equal(t, []string{"a", "d"}, rows())
	require.Equal(t, 2, sweep(d.store, 2*idle, 0), "at once")
	require.Empty(t, rows())
}

// SweepKeys deletes idle ordering keys even if that takes several calls and VACUUM has frozen their
// rows (O9).
//
// Rules: O9
func TestSweepKeys_RemovesManyIdleKeys(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "keys")
	d.store.(*postgres.Store).KeepKeys()
	const n = 5000
	d.exec(t, "INSERT INTO queuebox.ordering_key (queue_id, name) SELECT "+strconv.FormatInt(q.ID, 10)+", 'k' || g FROM generate_series(1, 5000) g")
	d.exec(t, "SELECT 1 FROM queuebox.ordering_key FOR UPDATE")
	began := time.Now()
	pass := func(at time.Duration) (removed int) {
		for p := (storage.SweepKeysParams{Limit: 1000, IdleFor: time.Minute}); ; {
			r, err := d.store.(*postgres.Store).SweepKeysAt(t.Context(), p, began.Add(at))
			require.NoError(t, err)
			removed += r.Removed
			if p.After = r.Next; p.After == 0 {
				return removed
			}
		}
	}
	require.Zero(t, pass(0))
	require.Zero(t, pass(59*time.Second))
	d.exec(t, "VACUUM FREEZE queuebox.ordering_key")
	require.Equal(t, n, pass(time.Minute))
}

// A change of ordering mode can pass a key before the transaction that blocks the key commits.
//
// Rules: O7
func TestSweepKeys_NewlyBlockedKeyIsExaminedAgain(t *testing.T) {
	d := newDatabase(t, false)
	set := settings()
	set.Ordering = storage.OrderingBlockOnDead
	q, err := d.store.CreateQueue(t.Context(), "keys", set, 0)
	require.NoError(t, err)
	_, err = d.store.Import(t.Context(), storage.ImportParams{Messages: []storage.Imported{{
		NewMessage: storage.NewMessage{QueueID: q.ID, OrderingKey: "imported", IdempotencyKey: "used"},
		State:      storage.StateDead,
		DeadReason: storage.DeadReasonRejected,
		BlocksKey:  true,
	}}})
	require.NoError(t, err)
	d.exec(t, "SELECT queuebox.enqueue('keys', 'other'::text, ordering_key => 'ingested', idempotency_key => 'used')")
	require.Empty(t, d.ingestAndClaim(t, q))
	enqueue(t, d.store, q.ID, 2, withKey("imported", "ingested"))
	require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "both keys are blocked")

	d.exec(t, "UPDATE queuebox.queue SET ordering_mode = 1")
	_, err = d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true})
	require.NoError(t, err)
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 2)
}

// A restore or a failover can bring back a wake time that the key sweep has long passed.
//
// Rules: O9
func TestSweepKeys_OldWakeTimeIsFound(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "keys")
	enqueue(t, d.store, q.ID, 1, withKey("a"))
	began := time.Now()
	wokenAfter := func(at time.Duration) []string {
		_, err := d.store.(*postgres.Store).SweepKeysAt(t.Context(), storage.SweepKeysParams{Limit: 100, SkipScan: true}, began.Add(at))
		require.NoError(t, err)
		return d.lines(t, "SELECT name FROM queuebox.ordering_key WHERE wake_time IS NOT NULL")
	}
	require.Empty(t, wokenAfter(0))
	d.exec(t, "UPDATE queuebox.ordering_key SET wake_time = now() - interval '1 hour'")
	require.Equal(t, []string{"a"}, wokenAfter(time.Second), "most calls skip the old index entries")
	require.Empty(t, wokenAfter(time.Minute))
}
