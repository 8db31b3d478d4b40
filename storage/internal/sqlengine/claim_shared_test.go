package sqlengine_test

import (
	"database/sql"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// fixture is a MySQL store, the only kind that shares claims, and a second pool on its database.
type fixture struct {
	*sqlengine.Store

	t      *testing.T
	db     *sql.DB
	queues int
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	raw := testdb.MySQL(t)
	s, err := mysql.Open(t.Context(), mysql.Config{URL: raw, Migrate: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	u, err := url.Parse(raw)
	require.NoError(t, err)
	db, err := sql.Open("mysql", testdb.MySQLConfig(u).FormatDSN())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return &fixture{Store: s, t: t, db: db}
}

// queue creates a queue with one message for each priority, whose payloads are "0", "1" and so on.
// It returns a claim for two messages.
func (f *fixture) queue(priorities ...int32) storage.ClaimParams {
	f.t.Helper()
	f.queues++
	q, err := f.CreateQueue(f.t.Context(), fmt.Sprint("q", f.queues), storage.QueueSettings{
		DefaultLease: time.Minute, MinLease: time.Second, MaxLease: time.Hour, Ordering: storage.OrderingSkipDead,
		Retry: storage.RetryPolicy{Min: time.Second, Max: time.Hour, Multiplier: 2},
	}, 0)
	require.NoError(f.t, err)
	var p storage.EnqueueParams
	for i, priority := range priorities {
		p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.ID, Priority: priority, Payload: fmt.Append(nil, i), WireBytes: 10})
	}
	_, err = f.Enqueue(f.t.Context(), p)
	require.NoError(f.t, err)
	return storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Hour, WorkerID: "w", ClaimID: storage.ClaimID{1}}}}
}

// exec runs a statement whose only parameter is the queue of p.
func (f *fixture) exec(p storage.ClaimParams, text string) storage.ClaimParams {
	f.t.Helper()
	_, err := f.db.ExecContext(f.t.Context(), text, p.QueueID)
	require.NoError(f.t, err)
	return p
}

// hold is like exec, but leaves the statement's transaction open until the test ends.
func (f *fixture) hold(p storage.ClaimParams, text string) storage.ClaimParams {
	f.t.Helper()
	tx, err := f.db.BeginTx(f.t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	require.NoError(f.t, err)
	_, err = tx.ExecContext(f.t.Context(), text, p.QueueID)
	require.NoError(f.t, err)
	return p
}

func (f *fixture) count(p storage.ClaimParams, from string) (n int) {
	f.t.Helper()
	require.NoError(f.t, f.db.QueryRowContext(f.t.Context(), "SELECT COUNT(*) FROM "+from, p.QueueID).Scan(&n))
	return n
}

func payloads(out storage.ClaimOutcome) []string {
	return core.Map(out.Messages, func(c storage.Claimed) string { return string(c.Message.Payload) })
}

// Rules: C9
func TestClaimShared_ServesEachQueueInOneTransaction(t *testing.T) {
	f := newFixture(t)
	const lease = "UPDATE message SET state = 1, lease_end = '2999-01-01' WHERE queue_id = ? AND payload = '0'"
	calls := f.exec(f.queue(0, 0, 5, 0, 0), lease)
	calls.Calls = append(calls.Calls, storage.ClaimCall{Max: 1, Lease: time.Minute, WorkerID: "other"})
	cursors := f.queue(-1, 0, 3, 7, 5)
	cursors.Calls[0].Max = 10
	cursors.ScanFrom = []storage.ScanCursor{{Priority: 5, ReadyTime: time.Unix(1, 0)}, {Priority: 0, ReadyTime: time.Now().Add(time.Hour)}}
	capped := f.exec(f.queue(0), "UPDATE queue SET max_attempt_us = 5000000 WHERE queue_id = ?")
	delayed := f.exec(f.queue(0), "UPDATE message SET stage = 1, ready_time = '2999-01-01' WHERE queue_id = ?")
	paused := f.exec(f.queue(0), "UPDATE queue SET paused = 1 WHERE queue_id = ?")
	transactions := 0
	f.BeforeWrite(func() { transactions++ })

	res, err := f.ClaimTogether(t.Context(), delayed, paused)
	require.NoError(t, err)
	require.Zero(t, transactions)
	require.True(t, res[0].End)
	require.Equal(t, 2999, res[0].NextReady.Year())
	require.False(t, res[1].End)

	res, err = f.ClaimTogether(t.Context(), calls, cursors, capped, delayed, paused)
	require.NoError(t, err)
	require.Equal(t, 1, transactions)
	require.Equal(t, []string{"2", "1"}, payloads(res[0].Calls[0]))
	require.Equal(t, []string{"3"}, payloads(res[0].Calls[1]))
	require.Equal(t, "other", res[0].Calls[1].Messages[0].Message.WorkerID)
	require.Equal(t, []bool{true, false}, []bool{res[0].More, res[0].End})
	require.Equal(t, []string{"3", "4", "2", "0"}, payloads(res[1].Calls[0]))
	require.Equal(t, []bool{false, true}, []bool{res[1].More, res[1].End})
	m := res[2].Calls[0].Messages[0].Message
	require.Equal(t, 5*time.Second, m.LeaseEnd.Sub(m.ClaimTime), "R8")
	require.Empty(t, res[3].Calls[0].Messages)
	require.Empty(t, res[4].Calls[0].Messages)

	again, err := f.Claim(t.Context(), cursors)
	require.NoError(t, err)
	require.Equal(t, storage.ClaimOutcome{Status: storage.ClaimReplayed, Messages: res[1].Calls[0].Messages}, again.Calls[0], "C14")
}

// A shared claim changes nothing in a queue that needs more than its pending messages, and serves the rest.
func TestClaimShared_LeavesUnusualQueuesAlone(t *testing.T) {
	f := newFixture(t)
	change := func(text string) storage.ClaimParams { return f.exec(f.queue(0, 0), text) }
	missing, small, replayed := f.queue(), f.queue(0, 0), f.queue(0, 0)
	missing.QueueID, small.MaxWireBytes = -1, 15
	_, err := f.Claim(t.Context(), replayed)
	require.NoError(t, err)
	locked, moved, taken := f.queue(0, 0), f.queue(0, 0), f.queue(0, 0)
	unusual := map[string]storage.ClaimParams{
		"missing": missing, "response limit": small, "replay": replayed, "moved after the read": moved, "taken after the read": taken,
		"in-flight limit": change("UPDATE queue SET max_in_flight = 1 WHERE queue_id = ?"),
		"rate limit":      change("UPDATE queue SET max_claims_per_second = 1 WHERE queue_id = ?"),
		"due":             change("UPDATE message SET stage = 1 WHERE queue_id = ? AND payload = '0'"),
		"expired lease":   change("UPDATE message SET state = 1, lease_end = '2001-01-01' WHERE queue_id = ? AND payload = '0'"),
		"large messages":  change("UPDATE message SET wire_bytes = 8000000 WHERE queue_id = ?"),
		"long scan": f.exec(f.queue(append(make([]int32, sqlengine.PeekSlack+2), -1)...),
			"UPDATE message SET state = 1, lease_end = '2999-01-01' WHERE queue_id = ? AND neg_priority = 0"),
		"locked row": f.hold(locked, "UPDATE message AS m JOIN (SELECT MIN(id) AS id FROM message WHERE queue_id = ?) AS j USING (id) SET m.progress = 'x'"),
	}
	names, claims := []string{"usual"}, []storage.ClaimParams{f.queue(0, 0)}
	for name, p := range unusual {
		names, claims = append(names, name), append(claims, p)
	}
	f.BeforeWrite(func() {
		f.exec(moved, "UPDATE message SET ready_time = ready_time + INTERVAL 1 MICROSECOND WHERE queue_id = ? AND payload = '0'")
		f.exec(taken, "UPDATE message SET state = 1, lease_end = '2999-01-01' WHERE queue_id = ? AND payload = '0'")
	})
	res, err := f.ClaimTogether(t.Context(), claims...)
	require.NoError(t, err)
	require.Equal(t, []string{"0", "1"}, payloads(res[0].Calls[0]))
	for i, p := range claims[1:] {
		require.Nil(t, res[i+1], names[i+1])
		if p.QueueID != replayed.QueueID {
			require.Zero(t, f.count(p, "message WHERE queue_id = ? AND attempt > 0")+f.count(p, "claim_call WHERE queue_id = ?"), names[i+1])
		}
	}
}

const insertCall = "INSERT INTO claim_call (queue_id, claim_id, claim_time, worker_id, held) VALUES (?, X'01', SYSDATE(6), 'w', '')"

// Rules: C14
func TestClaimShared_YieldsToConcurrentUseOfClaimID(t *testing.T) {
	f := newFixture(t)
	usual, open, raced := f.queue(0), f.hold(f.queue(0), insertCall), f.queue(0)
	transactions := 0
	f.BeforeWrite(func() {
		transactions++
		f.exec(raced, insertCall)
	})
	_, err := f.ClaimTogether(t.Context(), usual, open)
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Zero(t, transactions, "the insert would wait")

	res, err := f.ClaimTogether(t.Context(), usual, raced)
	require.Error(t, err)
	require.Equal(t, []*storage.ClaimResult{nil, nil}, res)
	require.Zero(t, f.count(usual, "message WHERE queue_id = ? AND attempt > 0"), "C10")
}

// Concurrent claims share transactions, and a queue whose claim fails does not fail the others.
func TestClaimShared_ConcurrentClaimsShareTransactions(t *testing.T) {
	f := newFixture(t)
	const rounds = 50
	claims := make([]storage.ClaimParams, 16)
	for i := range claims {
		claims[i] = f.queue(make([]int32, 2*rounds)...)
		claims[i].Combine, claims[i].Calls[0].Max, claims[i].Calls[0].ClaimID = true, 1, storage.ClaimID{}
	}
	broken := f.exec(f.queue(0), "UPDATE message SET attributes = 'not JSON' WHERE queue_id = ?")
	broken.Combine = true
	var transactions atomic.Int64
	f.BeforeWrite(func() { transactions.Add(1) })
	claimed := 0
	round := func(claims ...storage.ClaimParams) {
		var g sync.WaitGroup
		got := make([]storage.ClaimResult, len(claims))
		errs := make([]error, len(claims))
		for i, p := range claims {
			g.Go(func() { got[i], errs[i] = f.Claim(t.Context(), p) })
		}
		g.Wait()
		for i, p := range claims {
			if p.QueueID == broken.QueueID {
				require.Error(t, errs[i])
				continue
			}
			require.NoError(t, errs[i])
			require.Equal(t, []string{fmt.Sprint(claimed)}, payloads(got[i].Calls[0]))
			require.Equal(t, p.QueueID, got[i].Calls[0].Messages[0].Message.Ref.QueueID)
		}
		claimed++
	}
	// Which claims meet depends on the scheduler, so repeat until some have.
	for int(transactions.Load()) >= claimed*len(claims) {
		require.Less(t, claimed, rounds, "no claims shared a transaction")
		round(claims...)
	}
	for range 3 {
		round(slices.Insert(claims, len(claims)/2, broken)...)
	}
}
