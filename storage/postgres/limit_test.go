package postgres_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func limitedQueue(t testing.TB, s storage.Store, name string, inFlight int32, rate float64) storage.Queue {
	t.Helper()
	set := settings()
	set.MaxInFlight, set.MaxClaimsPerSecond = inFlight, rate
	q, err := s.CreateQueue(t.Context(), name, set, 0)
	require.NoError(t, err)
	return q
}

// usageArgs returns the arguments of record_limits.
func usageArgs(queueID int64) []string {
	return []string{"0", "1000", "true", "NULL", "5", "'{1,2,3,4,5}'", fmt.Sprint(queueID)}
}

// The statements for queues with an in-flight or rate limit use index lookups.
//
// Rules: L1
func TestLimit_PlansArePinned(t *testing.T) {
	const rows, slots = 20000, 100
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "plans", slots, 1000)
	// The statements must not read this second queue's rows.
	other := limitedQueue(t, d.store, "other", 10000, 1000)
	d.fill(t, q.ID, rows, pendingShape)
	d.fill(t, other.ID, rows, leasedShape)
	// A second after the limit was set, limit_fill would list the leases again.
	d.exec(t, fmt.Sprintf("UPDATE queuebox.claim_limit SET fill_time = NULL WHERE queue_id = %d", q.ID))
	for range 20 {
		require.Len(t, claim(t, d.store, q.ID, 4, time.Minute), 4)
	}
	d.exec(t, fmt.Sprintf(`INSERT INTO queuebox.claim_usage (queue_id, rate, full_ns, listed, positions)
		SELECT queue_id, 1, 1, 1, ARRAY[position] FROM queuebox.message WHERE queue_id = %d`, other.ID))
	for _, at := range []string{"never", "now"} {
		t.Run("analysed "+at, func(t *testing.T) {
			if at == "now" {
				d.exec(t, "VACUUM ANALYZE queuebox.message, queuebox.claim_usage, queuebox.claim_limit, queuebox.queue")
			}
			p := newPlanner(t, d)
			check := func(name string, most int, args ...string) {
				t.Helper()
				plan := p.explain(t, name, args...)
				requireIndexPlan(t, name, plan)
				for range 2 {
					if again := p.explain(t, name, args...); again.buffers() < plan.buffers() {
						plan = again
					}
				}
				t.Logf("%s: %d buffers", name, plan.buffers())
				require.LessOrEqual(t, plan.buffers(), most, name)
			}
			id := fmt.Sprint(q.ID)
			check("limit_lock", 10, id)
			check("limit_fill", 10, id)
			// The limit has room for 20 messages. Only a larger claim looks up the 80 leases.
			check("limit_state", 20, id, "20")
			check("limit_state", 80*8+40, id, "21")
			check("claim_limited", 10*10+120, append(claimArgs(q.ID, 10), usageArgs(q.ID)...)...)
			check("claim_ready_limited", 10*10+120, slices.Concat(readyArgs(claimArgs(q.ID, 10)), []string{"'{NULL}'"}, usageArgs(q.ID))...)
			check("maintain_usage", 1000, "100")
			plan := p.explain(t, "limit_fill", fmt.Sprint(other.ID))
			requireIndexPlan(t, "limit_fill", plan)
		})
	}
}

// A claim on a queue with in-flight and rate limits runs four statements.
//
// Rules: L1
func TestLimit_ClaimStatementCount(t *testing.T) {
	d := newDatabase(t, false)
	c := newCounter(t, d)
	q := limitedQueue(t, d.store, "count", 10, 1000)
	d.exec(t, "UPDATE queuebox.claim_limit SET fill_time = NULL")
	enqueue(t, d.store, q.ID, 100)
	for range 3 {
		claim(t, d.store, q.ID, 1, time.Minute)
	}
	n, wal := c.measure(t, func() { require.Len(t, claim(t, d.store, q.ID, 5, time.Minute), 5) })
	require.Equal(t, 4, n, "lock, fill, state, claim")
	t.Logf("limited claim: %d WAL bytes per message", wal/5)
	require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 2)
	n, _ = c.measure(t, func() { require.Empty(t, claim(t, d.store, q.ID, 5, time.Minute)) })
	require.Equal(t, 4, n, "lock, fill, state, ROLLBACK")
}

// A claim gives up if a limit disappears and returns while it runs. Any caller that may declare the
// queue can cause that, so the error must not blame the database.
func TestLimit_ChangingLimitsDuringAClaimIsALostRace(t *testing.T) {
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "changing", 5, 0)
	enqueue(t, d.store, q.ID, 2)
	claim(t, d.store, q.ID, 1, time.Hour) // the store learns that the queue has a limit

	toggled := false
	gate := func(work func() error) error {
		if toggled {
			return work()
		}
		toggled = true
		d.exec(t, "UPDATE queuebox.queue SET max_in_flight = 0")
		defer d.exec(t, "UPDATE queuebox.queue SET max_in_flight = 5")
		return work()
	}
	_, err := d.store.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Gate: gate, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}})
	require.ErrorIs(t, err, storage.ErrLostRace)

	require.Len(t, claim(t, d.store, q.ID, 1, time.Hour), 1, "a retry succeeds")
}

// Below its limits, a queue uses the fast statement unless that would lease nothing.
//
// Rules: L1
func TestLimit_ClaimsBelowTheLimitUseTheFastStatement(t *testing.T) {
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "fast", 10, 0)
	enqueue(t, d.store, q.ID, 20)
	claim(t, d.store, q.ID, 1, time.Hour) // the store learns that the queue has a limit
	// Make the fast statement count its runs.
	d.exec(t, "CREATE SEQUENCE queuebox.fast_runs")
	d.store.(*postgres.Store).RewriteStatements(func(name, sql string) string {
		if name != "claim_ready_limited" {
			return sql
		}
		return sql + " UNION ALL SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, l.* FROM (SELECT nextval('queuebox.fast_runs') n) r LEFT JOIN leased l ON false WHERE r.n < 0"
	})
	check := func(ask, want int, fastRuns, why string) {
		t.Helper()
		require.Len(t, claim(t, d.store, q.ID, ask, time.Hour), want, why)
		require.Equal(t, []string{fastRuns}, d.lines(t, "SELECT last_value::text FROM queuebox.fast_runs WHERE is_called"), why)
	}
	check(2, 2, "1", "below the limit")
	enqueue(t, d.store, q.ID, 1)
	d.exec(t, "UPDATE queuebox.message SET stage = 1 WHERE position = (SELECT max(position) FROM queuebox.message)")
	check(1, 1, "2", "a due message that does not fit needs the general statement as well")
	check(1, 1, "2", "the general statement stays in use until a claim finds no due message")
	d.exec(t, "UPDATE queuebox.message SET lease_end = claim_time WHERE position = (SELECT min(position) FROM queuebox.message)")
	check(1, 1, "3", "an expired lease needs the general statement as well")
	check(10, 5, "3", "the limit cuts the claim short")
}

// Far below the limit, claims drop ended leases from the lease list only now and then. The leases
// that remain must survive that, and Maintain.
//
// Rules: L1
func TestLimit_LeaseListStaysShortAndComplete(t *testing.T) {
	const limit, batch, rounds = 100_000, 500, 10
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "list", limit, 0)
	d.exec(t, "UPDATE queuebox.claim_limit SET fill_time = NULL")
	for range rounds {
		enqueue(t, d.store, q.ID, batch)
		got := claim(t, d.store, q.ID, batch, time.Hour)
		require.Len(t, got, batch)
		settle(t, d.store, completions(got[1:])...)
		require.NoError(t, d.store.Maintain(t.Context()))
		require.Equal(t, []string{"true"}, d.lines(t, `SELECT (sum(cardinality(positions)) = max(listed) AND max(listed) < 2000)::text
			FROM queuebox.claim_usage`))
	}
	d.exec(t, fmt.Sprintf("UPDATE queuebox.queue SET max_in_flight = %d", rounds+3))
	enqueue(t, d.store, q.ID, 5)
	require.Len(t, claim(t, d.store, q.ID, 5, time.Hour), 3, "each round left one lease")
}

// A claim at the limit does not copy the lease list to drop a few entries.
//
// Rules: L1
func TestLimit_FullQueueExtendsItsLeaseList(t *testing.T) {
	const limit = 100
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "full", limit, 0)
	d.exec(t, "UPDATE queuebox.claim_limit SET fill_time = NULL")
	enqueue(t, d.store, q.ID, 2*limit)
	held := claim(t, d.store, q.ID, limit, time.Hour)
	for i := range 14 {
		settle(t, d.store, completions(held[i:i+1])...)
		require.Len(t, claim(t, d.store, q.ID, 5, time.Hour), 1)
	}
	require.Equal(t, []string{"100", "100"}, d.lines(t, "SELECT listed::text FROM queuebox.claim_usage WHERE first_seq IS NULL"),
		"only the first claim and one other start a list")
}

// Obsolete row versions that a long-running transaction preserves must not slow down claims on a
// queue with in-flight and rate limits.
//
// Rules: L1, L2
func TestLimit_OldSnapshotDoesNotSlowClaims(t *testing.T) {
	need.Slow(t, "makes thousands of claims")
	const rounds = 2000
	d := newDatabase(t, false)
	q := limitedQueue(t, d.store, "held", 10, 1e6)
	enqueue(t, d.store, q.ID, 1)
	long := claim(t, d.store, q.ID, 1, time.Hour) // scans must not keep starting at this lease's row
	require.Len(t, long, 1)
	ctx := context.WithoutCancel(t.Context())
	conn := d.connect(t)
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	_, err = tx.Exec(ctx, "SELECT count(*) FROM queuebox.claim_usage")
	require.NoError(t, err)
	p := newPlanner(t, d)
	cost := func() int { return p.explain(t, "limit_state", fmt.Sprint(q.ID), "10").buffers() }
	before := cost()
	most := 0
	var from []storage.ScanCursor
	for i := range rounds {
		enqueue(t, d.store, q.ID, 4)
		r, err := d.store.Claim(t.Context(), storage.ClaimParams{
			QueueID: q.ID, ScanFrom: from, Calls: []storage.ClaimCall{{Max: 4, Lease: time.Minute, WorkerID: "w"}},
		})
		require.NoError(t, err)
		got := r.Calls[0].Messages
		require.Len(t, got, 4)
		from = []storage.ScanCursor{{ReadyTime: got[3].Message.ReadyTime}}
		settle(t, d.store, completions(got)...)
		if i%100 == 99 {
			most = max(most, cost())
		}
	}
	require.NoError(t, tx.Rollback(ctx))
	t.Logf("limit_state: %d buffers initially, at most %d during %d claims under an old snapshot", before, most, rounds)
	require.LessOrEqual(t, most, before+150, "claims must not rescan earlier lease lists")
}
