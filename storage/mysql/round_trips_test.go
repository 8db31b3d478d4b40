package mysql_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// roundTrips records the commands that a store sends through a proxy.
type roundTrips struct {
	mu   sync.Mutex
	sent []string
}

func (r *roundTrips) watch(p *proxy.Proxy) {
	p.CutAt(proxy.BeforeRequest, func(st proxy.Statement) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.sent = append(r.sent, st.SQL)
		return false
	})
}

// drain returns and clears the recorded commands.
func (r *roundTrips) drain() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	sent := r.sent
	r.sent = nil
	return sent
}

func (r *roundTrips) of(call func()) []string {
	r.drain()
	call()
	return r.drain()
}

// Each operation must stay within a fixed number of database round trips. These operations send
// COMMIT alone, so that its response cannot be confused with another statement's (D8).
//
// Rules: D8
func TestRoundTrip_Budgets(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	set := settings()
	set.Retry.Min = time.Hour // the retried messages must not become ready before the last claim
	q, err := s.CreateQueue(t.Context(), "round trips", set, 0)
	require.NoError(t, err)
	require.Empty(t, claim(t, s, q.ID, 1, time.Minute)) // opens the connection
	var trips roundTrips
	trips.watch(p)
	limit := func(what string, n int, call func()) {
		t.Helper()
		sent := trips.of(call)
		t.Logf("%s: %d round trips", what, len(sent))
		require.LessOrEqual(t, len(sent), n, "%s: %s", what, strings.Join(sent, "\n--\n"))
		for _, text := range sent {
			if strings.Contains(text, "COMMIT") {
				require.Equal(t, "COMMIT", text)
			}
		}
	}
	var claimed []storage.Claimed
	take := func(at, n int, id storage.ClaimID) func() {
		return func() {
			r, err := s.Claim(t.Context(), storage.ClaimParams{
				QueueID: q.ID, Calls: []storage.ClaimCall{{Max: at, Lease: time.Minute, WorkerID: "w", ClaimID: id}},
			})
			require.NoError(t, err)
			claimed = r.Calls[0].Messages
			require.Len(t, claimed, n)
		}
	}
	apply := func(action storage.Action, status storage.ItemStatus) func() {
		return func() {
			items := completions(claimed)
			for i := range items {
				items[i].Action = action
			}
			for _, it := range settle(t, s, items...) {
				require.Equal(t, status, it.Status)
			}
		}
	}
	held := func() []storage.HeldClaim {
		var out []storage.HeldClaim
		for _, c := range claimed {
			out = append(out, storage.HeldClaim{Ref: c.Message.Ref, Token: c.Token})
		}
		return out
	}
	limit("an empty claim", 1, take(1, 0, storage.ClaimID{}))
	limit("enqueue", 2, func() { enqueue(t, s, q.ID, 100) })
	limit("claim", 4, take(10, 10, storage.ClaimID{}))
	limit("renew", 3, func() {
		r, err := s.Renew(t.Context(), storage.RenewParams{Items: []storage.Renewal{{Ref: claimed[0].Message.Ref, Token: claimed[0].Token}}})
		require.NoError(t, err)
		require.Equal(t, storage.ItemApplied, r.Items[0].Status)
	})
	limit("check claims", 1, func() {
		r, err := s.CheckClaims(t.Context(), held())
		require.NoError(t, err)
		require.False(t, r.Now.IsZero())
	})
	limit("complete", 3, apply(storage.ActionComplete, storage.ItemApplied))
	limit("complete again", 5, apply(storage.ActionComplete, storage.ItemAlreadySettled))
	limit("claim with a claim id", 4, take(10, 10, storage.ClaimID{1}))
	limit("release", 3, apply(storage.ActionRelease, storage.ItemApplied))
	limit("claim", 4, take(10, 10, storage.ClaimID{}))
	limit("dead letter", 3, apply(storage.ActionDeadLetter, storage.ItemApplied))
	limit("claim", 4, take(10, 10, storage.ClaimID{}))
	limit("retry", 4, apply(storage.ActionRetry, storage.ItemApplied))
	limit("claim with a claim id", 4, take(10, 10, storage.ClaimID{2}))
	limit("unclaim", 3, func() {
		r, err := s.Unclaim(t.Context(), storage.UnclaimParams{QueueID: q.ID, ClaimID: storage.ClaimID{2}, Claims: held()})
		require.NoError(t, err)
		require.Equal(t, 10, r.Unclaimed)
		require.False(t, r.Now.IsZero())
	})
	enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Delay = time.Microsecond }) // the delay elapses before the next claim
	limit("claim of a delayed message", 5, take(100, 71, storage.ClaimID{}))
	p.Disarm()
}

// A cycle with an idempotency key and a claim id takes nine round trips.
func TestRoundTrips_CycleRoundTrips(t *testing.T) {
	s, p := openProxied(t, newDatabase(t, false))
	q := queue(t, s, "cycle")
	var trips roundTrips
	trips.watch(p)
	defer p.Disarm()
	keyed := func(prefix string) func(int, *storage.NewMessage) {
		return func(i int, m *storage.NewMessage) { m.IdempotencyKey = prefix + strconv.Itoa(i) }
	}
	require.Len(t, trips.of(func() { enqueue(t, s, q.ID, 1, keyed("single")) }), 2)
	r, err := s.Claim(t.Context(), storage.ClaimParams{
		QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Minute, WorkerID: "w", ClaimID: storage.ClaimID{1}}},
		ScanFrom: []storage.ScanCursor{{ReadyTime: time.Unix(1, 0)}},
	})
	require.NoError(t, err)
	require.Len(t, trips.drain(), 4)
	require.Equal(t, storage.ItemApplied, settle(t, s, completions(r.Calls[0].Messages)...)[0].Status)
	require.Len(t, trips.drain(), 3)

	require.Len(t, trips.of(func() { enqueue(t, s, q.ID, 1, keyed("single")) }), 4, "a duplicate")
	require.Len(t, trips.of(func() { enqueue(t, s, q.ID, 10, keyed("batch")) }), 4, "a batch")
}

// A single message is inserted and committed in one query together with its idempotency key. If the
// key cannot be inserted, the message must not be committed, either then or by a later query (E1).
//
// Rules: E1
func TestRoundTrips_FailedKeyInsertRollsBackMessage(t *testing.T) {
	d := newDatabase(t, false)
	s, _ := openProxied(t, d)
	q := queue(t, s, "atomic")
	d.exec(t, "ALTER TABLE idempotency_key ADD CONSTRAINT rejected CHECK (name <> 'rejected')")
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: "rejected"}}})
	require.Error(t, err)
	enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.IdempotencyKey = "accepted" })
	require.Equal(t, []string{"accepted"}, d.lines(t, "SELECT idempotency_key FROM message"))
	require.Equal(t, []string{"accepted"}, d.lines(t, "SELECT k.name FROM idempotency_key k JOIN message m ON k.position = 2 * m.id"))
}

// Statements with very large arguments must be sent one per query. The driver prepares such
// statements instead of inlining the arguments, and a multi-statement query cannot be prepared.
//
// Rules: C13
func TestRoundTrips_LargeStatementsAreSentSeparately_NoRace(t *testing.T) {
	need.NoRace(t, "large statements would reach MariaDB's idle transaction timeout")
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "large")
	enqueue(t, s, q.ID, 3)
	claimed := claim(t, s, q.ID, 3, time.Hour)
	items := completions(claimed)
	for i := range items {
		items[i].Result = make([]byte, 3<<20) // hex encoding doubles the size
	}
	var trips roundTrips
	trips.watch(p)
	sent := trips.of(func() {
		for _, it := range settle(t, s, items...) {
			require.Equal(t, storage.ItemApplied, it.Status)
		}
	})
	p.Disarm()
	require.Len(t, sent, 6, "want lock, three copies, delete and commit")
	require.Equal(t, []string{"3"}, d.lines(t, "SELECT COUNT(*) FROM completed WHERE LENGTH(result) = ?", 3<<20))
}

// A large first statement is sent separately from START TRANSACTION but must still be part of the
// transaction.
func TestRoundTrips_LargeFirstStatementIsTransactional_NoRace(t *testing.T) {
	need.NoRace(t, "large statements would reach MariaDB's idle transaction timeout")
	d := newDatabase(t, false)
	db, err := mysql.Pool(d.url)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	d.exec(t, "CREATE TABLE sizes (n INT NOT NULL) ENGINE=InnoDB")
	for _, size := range []int{1, 9 << 20} {
		conn, err := db.Conn(t.Context())
		require.NoError(t, err)
		tx, err := mysql.Begin(t.Context(), conn)
		require.NoError(t, err)
		result, err := tx.ExecContext(t.Context(), "INSERT INTO sizes (n) VALUES (LENGTH(?))", strings.Repeat("'", size)) // escaping doubles the size
		require.NoError(t, err)
		n, err := result.RowsAffected()
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
		require.NoError(t, tx.Rollback(t.Context()))
		require.NoError(t, conn.Close())
		require.Equal(t, []string{"0"}, d.lines(t, "SELECT COUNT(*) FROM sizes"), "a statement of %d bytes is part of the transaction", size)
	}
}
