package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Each replica resumes scanning for messages where its previous claim stopped. It must still find
// an earlier message when a lease that another replica granted expires.
//
// Rules: W7
func TestScanCursor_AMessageThatAnotherServerLeasedIsFound(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Servers > 1 }), func(t *testing.T, db *Database) {
		other, c := db.Start(t).Client(t), db.Start(t).Client(t)
		id := enqueue(t, c, "q", "x")
		const lease = 4 * time.Second
		first := claimOne(t, other, "q", lease)
		require.Equal(t, id, first.GetMessage().GetMessageId())
		claimed := time.Now()
		for n := 0; ; n++ {
			out := claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 200, LeaseMs: 3_600_000})
			if ms := out.GetMessages(); len(ms) > 0 && ms[0].GetMessage().GetMessageId() == id {
				late := out.GetServerTime().AsTime().Sub(first.GetLeaseExpireTime().AsTime())
				require.GreaterOrEqual(t, late, time.Duration(0), "the lease must have expired")
				t.Logf("found %s after the lease expired", late)
				return
			}
			// A regular ready probe would come after at least 15 s.
			require.Less(t, time.Since(claimed), lease+12*time.Second, "%d claims did not find it", n)
			enqueue(t, c, "q", "y")
		}
	})
}

// A released message reappears behind the scan cursors of both replicas. Only on PostgreSQL does a
// notification tell the other replica.
//
// Rules: S20, W7, W8
func TestScanCursor_AMessageThatKeptItsPlaceIsFound(t *testing.T) {
	t.Parallel()
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Servers > 1 }), func(t *testing.T, db *Database) {
		releasing, other := db.Start(t).Client(t), db.Start(t).Client(t)
		id := enqueue(t, releasing, "q", "long")
		held := claimOne(t, releasing, "q", time.Hour)
		ready := held.GetMessage().GetAvailableTime().AsTime()

		passAndRelease := func(c *Client) {
			time.Sleep(100 * time.Millisecond) // cursors stay 50 ms behind the clock
			enqueue(t, c, "q", "passes it")
			require.Len(t, claimWith(t, c, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 30_000, LeaseMs: 3_600_000}).GetMessages(), 1)

			out, err := releasing.Release(callContext(t), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: id, ClaimToken: held.GetClaimToken()})
			require.NoError(t, err)
			require.Equal(t, ready, out.GetAvailableTime().AsTime())
		}

		passAndRelease(releasing)
		enqueue(t, releasing, "q", "backlog")
		both := claim(t, releasing, "q", 2, time.Hour)
		require.Len(t, both, 2)
		held = both[0]
		require.Equal(t, id, held.GetMessage().GetMessageId(), "the releasing replica finds it at once")

		// A regular ready probe comes after 15 to 25 s. A notification must not need it.
		passAndRelease(other)
		waits := 4
		if db.Notifies {
			waits = 1
		}
		var found []*queueboxv1.ClaimedMessage
		for i := 0; i < waits && len(found) == 0; i++ {
			found = claimWith(t, other, &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 10_000}).GetMessages()
		}
		require.Len(t, found, 1, "the other replica finds it")
		require.Equal(t, id, found[0].GetMessage().GetMessageId())
		require.EqualValues(t, 1, found[0].GetMessage().GetAttempt())
	})
}

// claimCost returns the total number of PostgreSQL blocks that claim statements have accessed, and
// how many such statements have run. It recognizes "claim" and claim_ready by their CTE names.
func claimCost(t *testing.T, s *Statements) (blocks, claims float64) {
	t.Helper()
	require.NoError(t, s.conn.QueryRowContext(t.Context(), `
		SELECT coalesce(sum(shared_blks_hit + shared_blks_read), 0)::float8, coalesce(sum(calls), 0)::float8 FROM pg_stat_statements
		WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND query ~ '\m(gate|eligible) AS'`).
		Scan(&blocks, &claims))
	return blocks, claims
}

// blocksPerClaim calls do and returns the mean number of database blocks that each claim statement
// accessed meanwhile.
func blocksPerClaim(t *testing.T, s *Statements, do func()) float64 {
	t.Helper()
	blocks, claims := claimCost(t, s)
	do()
	more, n := claimCost(t, s)
	require.Greater(t, n, claims, "no claim was counted")
	return (more - blocks) / (n - claims)
}

// cycle enqueues, claims and completes ten messages per round.
func cycle(t *testing.T, c *Client, queue string, rounds int) {
	t.Helper()
	for range rounds {
		var in queueboxv1.BatchEnqueueRequest
		for range 10 {
			in.Requests = append(in.Requests, &queueboxv1.EnqueueRequest{Queue: queue})
		}
		_, err := c.BatchEnqueue(callContext(t), &in)
		require.NoError(t, err)
		var req queueboxv1.BatchSettleRequest
		for _, m := range claim(t, c, queue, 10, time.Minute) {
			req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{
				Complete: completion(queue, m),
			}})
		}
		_, err = c.BatchSettle(callContext(t), &req)
		require.NoError(t, err)
	}
}

// cycleDelayed is like cycle, but delays each message by 20 ms.
func cycleDelayed(t *testing.T, c *Client, queue string, rounds int) {
	t.Helper()
	for range rounds {
		var in queueboxv1.BatchEnqueueRequest
		for range 10 {
			in.Requests = append(in.Requests, &queueboxv1.EnqueueRequest{Queue: queue, DelayMs: 20})
		}
		_, err := c.BatchEnqueue(callContext(t), &in)
		require.NoError(t, err)
		var req queueboxv1.BatchSettleRequest
		for len(req.GetItems()) < 10 {
			for _, m := range claimWith(t, c, &queueboxv1.ClaimRequest{Queue: queue, MaxMessages: 10, WaitMs: 1000}).GetMessages() {
				req.Items = append(req.Items, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{
					Complete: completion(queue, m),
				}})
			}
		}
		_, err = c.BatchSettle(callContext(t), &req)
		require.NoError(t, err)
	}
}

// Claims must not become more expensive when the queue holds 100,000 leased messages. Only a
// replica's first claim may scan those rows.
//
// Rules: W7
func TestScanCursor_ClaimsSkipLeasedRows(t *testing.T) {
	db := Postgres(t)
	counter := CountStatements(t, db)
	c := db.Start(t).Client(t)
	enqueue(t, c, "leased", "x")
	conn := db.Open(t)
	_, err := conn.ExecContext(t.Context(), `INSERT INTO queuebox.message (queue_id, position, create_time, max_attempts, payload_bytes,
		wire_bytes, content_type, payload, stage, state, ready_time, lease_end, token, priority, lease_ms, attempt)
		SELECT (SELECT queue_id FROM queuebox.queue WHERE name = 'leased'), nextval('queuebox.message_position'), now(), 20, 100, 200, '', '\x00',
			0, 1, now() - interval '1 hour' + g * interval '1 microsecond', now() + interval '1 hour', gen_random_uuid(), 0, 3600000, 1
		FROM generate_series(1, 100000) g`)
	require.NoError(t, err)
	_, err = conn.ExecContext(t.Context(), `VACUUM ANALYZE queuebox.message`)
	require.NoError(t, err)
	first := blocksPerClaim(t, counter, func() { claimOne(t, c, "leased", time.Hour) })
	alone := blocksPerClaim(t, counter, func() { cycle(t, c, "alone", 30) })
	behind := blocksPerClaim(t, counter, func() { cycle(t, c, "leased", 30) })
	empty := blocksPerClaim(t, counter, func() {
		for range 20 {
			require.Empty(t, claim(t, c, "leased", 1, time.Minute))
		}
	})
	t.Logf("blocks per claim: %.0f first, %.0f baseline, %.0f with 100,000 leased, %.0f with nothing ready", first, alone, behind, empty)
	require.Greater(t, first, 1000.0, "the first claim must scan the leased rows, or the test proves nothing")
	require.LessOrEqual(t, behind, 3*alone)
	require.LessOrEqual(t, empty, 3*alone)
}

// A long-running transaction keeps PostgreSQL from removing old row versions, so obsolete entries
// accumulate at the start of the index that claims scan. Claims must skip those entries by resuming
// from the scan cursor.
//
// Rules: W7
func TestScanCursor_HeldSnapshotDoesNotSlowClaims(t *testing.T) {
	db := Postgres(t)
	counter := CountStatements(t, db)
	c := db.Start(t).Client(t)
	cycle(t, c, "q", 20)
	conn := db.Open(t)
	tx, err := conn.BeginTx(context.WithoutCancel(t.Context()), nil)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = tx.ExecContext(t.Context(), `SET TRANSACTION ISOLATION LEVEL REPEATABLE READ`)
	require.NoError(t, err)
	_, err = tx.ExecContext(t.Context(), `SELECT count(*) FROM queuebox.message`)
	require.NoError(t, err)
	for name, do := range map[string]func(){
		"ready":   func() { cycle(t, c, "q", 150) },
		"delayed": func() { cycleDelayed(t, c, "d", 25) },
	} {
		var costs []float64
		for range 5 {
			costs = append(costs, blocksPerClaim(t, counter, do))
		}
		t.Logf("blocks per claim (%s) in five consecutive rounds: %s", name, fmt.Sprintf("%.0f", costs))
		require.LessOrEqual(t, costs[4], 2*costs[0]+20)
	}
}
