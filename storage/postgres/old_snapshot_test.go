package postgres_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// snapshot keeps a transaction open in another session, so that PostgreSQL cannot clean up deleted
// rows. The returned function ends the transaction.
func (d *database) snapshot(t *testing.T) (end func()) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	tx, err := d.connect(t).Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
	require.NoError(t, err)
	_, err = tx.Exec(ctx, "SELECT 1 FROM queuebox.message LIMIT 1")
	require.NoError(t, err)
	return func() { require.NoError(t, tx.Rollback(ctx)) }
}

// sweeper runs a store's sweeps on a simulated local clock.
type sweeper struct {
	*postgres.Store

	now time.Time
}

func (d *database) sweeper(t *testing.T) *sweeper {
	t.Helper()
	s := d.store.(*postgres.Store)
	s.ZeroCostThresholds()
	return &sweeper{Store: s, now: time.Now()}
}

// pass advances the clock by four seconds and sweeps all ordering keys.
func (k *sweeper) pass(t *testing.T) {
	t.Helper()
	k.now = k.now.Add(4 * time.Second)
	for p := (storage.SweepKeysParams{Limit: 100, IdleFor: time.Minute}); ; {
		r, err := k.SweepKeysAt(t.Context(), p, k.now)
		require.NoError(t, err)
		if p.After = r.Next; p.After == 0 {
			return
		}
	}
}

// blocks returns the average number of blocks read by statements whose SQL contains the given text.
func (d *database) blocks(t *testing.T, part string) (blocks float64) {
	t.Helper()
	_, err := fmt.Sscan(d.lines(t, `SELECT (sum(shared_blks_hit + shared_blks_read) / sum(calls))::text FROM pg_stat_statements
		WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND position($1 IN regexp_replace(query, '\s+', ' ', 'g')) > 0`, part)[0], &blocks)
	require.NoError(t, err, part)
	return blocks
}

const resetStats = "SELECT pg_stat_statements_reset(0, (SELECT oid FROM pg_database WHERE datname = current_database()), 0)"

// A long-running transaction keeps deleted messages in the indexes. The cost of a sweep must not
// grow with their number, and a message that it misses for that reason waits 30 seconds (C18).
//
// Rules: C18
func TestOldSnapshot_DoesNotSlowSweep(t *testing.T) {
	d := newDatabase(t, false)
	newCounter(t, d)
	q := queue(t, d.store, "held")
	defer d.snapshot(t)()
	now := time.Now()
	d.store.(*postgres.Store).SlowSweeps(func() time.Time { return now })
	d.fill(t, q.ID, 5000, expiredShape)
	d.exec(t, "UPDATE queuebox.message SET max_attempts = 1")
	d.exec(t, "DELETE FROM queuebox.message")
	sweep := func() (blocks float64, expired int) {
		d.exec(t, resetStats)
		expired = sweepAll(t, d.store, 100).Expired
		return d.blocks(t, "AS took_us"), expired
	}
	sweep()
	whole, _ := sweep()
	recent, _ := sweep()
	require.Less(t, recent, whole/5)

	for _, age := range []time.Duration{0, time.Hour} {
		enqueue(t, d.store, q.ID, 1, func(_ int, m *storage.NewMessage) { m.ExpireTime = time.Now().Add(-age) })
		now = now.Add(15 * time.Second)
		_, expired := sweep()
		require.Equal(t, 1, expired, "a message that expired %s ago", age)
	}
}

// A long-running transaction keeps deleted messages in the indexes. SweepKeys, enqueues and
// settlements must not slow down as those messages accumulate for an ordering key (O9).
//
// Rules: O9
func TestOldSnapshot_DoesNotSlowKeys(t *testing.T) {
	d := newDatabase(t, false)
	newCounter(t, d)
	q := queue(t, d.store, "held")
	defer d.snapshot(t)()
	k := d.sweeper(t)
	names := make([]string, 10)
	for i := range names {
		names[i] = fmt.Sprint("key-", i)
	}
	statements := []string{"CROSS JOIN unnest($1::bigint[], $4::bigint[])", "INSERT INTO queuebox.message", "successors AS MATERIALIZED"}
	var read [5][]float64
	for part := range read {
		d.exec(t, resetStats)
		for range 4 {
			for range 25 {
				enqueue(t, d.store, q.ID, len(names), withKey(names...))
				settle(t, d.store, completions(claim(t, d.store, q.ID, len(names), time.Minute))...)
			}
			k.pass(t)
		}
		for _, what := range statements {
			read[part] = append(read[part], d.blocks(t, what))
		}
	}
	for i, what := range statements {
		t.Logf("blocks per statement: %.0f %.0f %.0f %.0f %.0f %s", read[0][i], read[1][i], read[2][i], read[3][i], read[4][i], what)
		require.LessOrEqual(t, read[4][i], 2*read[0][i]+100, what)
	}
}
