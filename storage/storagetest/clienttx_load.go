package storagetest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// clientTxOpen keeps a client transaction open after it has settled one message and enqueued
// others. Operations on other messages must not wait for it, even if they use the same ordering
// keys.
func clientTxOpen(t *testing.T, e *env) {
	e.enqueue(t, e.message(ordered("k1")), e.message(ordered("k1")), e.message(ordered("k2")), e.message(ordered("k2")))
	s := e.begin(t, e.anyLevel()) // connect first, because the lease is short
	mine := e.claimOneAs(t, "mine", briefLease)
	rows, err := e.mark(s, t, mine, storage.ActionComplete)
	require.NoError(t, err)
	require.Len(t, rows, 1)
	require.NoError(t, e.enqueueInTx(s, t, e.message(ordered("k2"), payload([]byte("open")))))
	require.NoError(t, e.enqueueInTx(s, t, e.message(payload([]byte("open")))))
	e.waitClock(t, mine.Message.LeaseEnd)
	requireNoLockWaits(t, func() {
		e.enqueue(t, e.message(), e.message(ordered("k2")))
		e.commitEnqueue(t, e.message(), e.message(ordered("k2")), e.message(ordered("k1")))
		require.Equal(t, 3, e.ingest(t).Inserted)
		got := e.claimN(t, 100)
		require.NotEmpty(t, got)
		for i, c := range got {
			require.NotEqual(t, mine.Message.Ref, c.Message.Ref, "the row lock holds the claim")
			require.NotEqual(t, "k1", c.Message.OrderingKey, "the marked message's key must not advance")
			if i%2 == 0 {
				e.complete(t, c)
			} else {
				e.commitMark(t, settlement(c, storage.ActionComplete))
			}
		}
		e.finishMarks(t)
		e.sweepAll(t, 100)
	})
	require.NoError(t, s.Commit())
	require.Len(t, e.finishMarks(t).Finished, 1)
	require.Equal(t, 2, e.ingest(t).Inserted)
	found := map[string]bool{}
	for _, c := range e.claimN(t, 100) {
		found[c.Message.OrderingKey] = true
	}
	require.True(t, found["k1"], "the key advances after commit")
}

// clientTxLoad is the state of a randomized load test on one queue.
type clientTxLoad struct {
	*env

	t     *testing.T
	table string
	stop  atomic.Bool
	// The lease field is the duration of each claim. preDelay is the longest pause before a client
	// transaction, and holdTime is the longest pause inside one. Without row locks an open
	// transaction blocks every writer, so the test uses a shorter holdTime and a longer lease.
	lease, preDelay, holdTime time.Duration

	mu sync.Mutex
	// The plain field counts committed messages that have no idempotency key. The idem field is the
	// set of committed idempotency keys.
	plain  int
	idem   map[string]bool
	counts map[string]int
	claims map[storage.Ref]int32
	faults []string
}

func (l *clientTxLoad) count(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[what]++
}

func (l *clientTxLoad) missing(what string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts[what] == 0
}

func (l *clientTxLoad) fault(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults = append(l.faults, fmt.Sprintf(format, args...))
}

// clientTxRandom runs client transactions at random isolation levels, and randomly delays, rolls
// back or kills them. Meanwhile, two replicas run their background jobs, and the test drops their
// connections if the backend supports that. At the end, the stored messages must match the
// committed transactions.
func clientTxRandom(t *testing.T, e *env) {
	set := settings()
	set.MaxAttempts, set.Retry = 6, storage.RetryPolicy{Min: 5 * time.Millisecond, Max: 50 * time.Millisecond, Multiplier: 2}
	e = e.withQueue(e.newQueue(t, set))
	l := &clientTxLoad{
		env: e, t: t, table: fmt.Sprintf("application_%d", e.queue.ID),
		lease: 300 * time.Millisecond, preDelay: 400 * time.Millisecond, holdTime: 700 * time.Millisecond,
		idem: map[string]bool{}, counts: map[string]int{}, claims: map[storage.Ref]int32{},
	}
	if !e.caps.RowLocks {
		l.lease, l.preDelay, l.holdTime = 1200*time.Millisecond, 1300*time.Millisecond, 30*time.Millisecond
	}
	e.in.ClientTx.Exec(t, "CREATE TABLE "+l.table+" (message_id TEXT NOT NULL, claim_token TEXT NOT NULL, outcome TEXT NOT NULL)")
	var load, jobs sync.WaitGroup
	for p := range 3 {
		load.Go(func() { l.produce(p) })
	}
	for w := range 5 {
		load.Go(func() { l.work(w) })
	}
	var stopJobs atomic.Bool
	for _, store := range []storage.Store{e.store, e.replica} {
		jobs.Go(func() { l.serve(store, &stopJobs) })
	}
	jobs.Go(func() { l.check(&stopJobs) })
	cases := []string{"mark committed", "mark rolled back", "mark killed", "mark lost", "enqueue rolled back"}
	// Run for a few seconds, and then until each event listed in cases has occurred. Give up after
	// about 60 seconds in total.
	for i := 0; i < need.Size(3, 8) || i < 60 && slices.ContainsFunc(cases, l.missing); i++ {
		time.Sleep(time.Second) // let the load run between disconnects
		if e.in.Disconnect != nil {
			e.in.Disconnect(t)
		}
	}
	l.stop.Store(true)
	load.Wait()
	stopJobs.Store(true)
	jobs.Wait()
	e.flushPools(t) // the last disconnect may have left dead connections in the pools
	l.drain()
	l.verify()
	t.Logf("%d messages; %v", l.plain+len(l.idem), l.counts)
	for _, what := range cases {
		require.NotZero(t, l.counts[what], "case not exercised: %s", what)
	}
}

func (l *clientTxLoad) level() string {
	levels := l.in.ClientTx.Levels
	return levels[rand.IntN(len(levels))]
}

func (l *clientTxLoad) produce(p int) {
	for n := 0; !l.stop.Load(); {
		s := l.begin(panicT{}, l.level())
		plain, idem := 0, []string(nil)
		var err error
		for range 1 + rand.IntN(5) {
			n++
			m := l.message(payload(fmt.Appendf(nil, "%d/%06d", p, n)))
			if rand.IntN(5) > 0 {
				m.OrderingKey = fmt.Sprintf("k%d", rand.IntN(15))
			}
			if rand.IntN(5) == 0 {
				i := rand.IntN(300)
				m.IdempotencyKey, m.OrderingKey, m.Payload = fmt.Sprintf("i%d", i), fmt.Sprintf("k%d", i%15), fmt.Appendf(nil, "i%d", i)
				idem = append(idem, m.IdempotencyKey)
			} else {
				plain++
			}
			if err = l.enqueueInTx(s, panicT{}, m); err != nil {
				break
			}
		}
		if rand.IntN(10) == 0 {
			time.Sleep(rand.N(l.holdTime)) // simulate a slow transaction
		}
		switch {
		case err != nil || rand.IntN(7) == 0:
			_ = s.Rollback()
			l.count("enqueue rolled back")
		case rand.IntN(30) == 0:
			s.Kill()
			l.count("enqueue killed")
		default:
			if err := s.Commit(); err != nil {
				if !l.in.ClientTx.Conflict(err) {
					l.fault("commit of an enqueue: %v", err)
				}
				l.count("enqueue conflict")
				continue
			}
			l.count("enqueue committed")
			l.mu.Lock()
			l.plain += plain
			for _, k := range idem {
				l.idem[k] = true
			}
			l.mu.Unlock()
		}
		time.Sleep(rand.N(40 * time.Millisecond)) // so that workers keep up
	}
}

func (l *clientTxLoad) work(w int) {
	for !l.stop.Load() {
		res, err := l.store.Claim(l.t.Context(), storage.ClaimParams{
			QueueID: l.queue.ID, Calls: []storage.ClaimCall{call(fmt.Sprint("w", w), 1+rand.IntN(4), l.lease)},
		})
		if err != nil || len(res.Calls[0].Messages) == 0 {
			time.Sleep(5 * time.Millisecond) // back off after an empty or failed claim
			continue
		}
		for _, c := range res.Calls[0].Messages {
			l.mu.Lock()
			l.claims[c.Message.Ref] = max(l.claims[c.Message.Ref], c.Message.Attempt)
			l.mu.Unlock()
			switch z := rand.IntN(100); {
			case z < 65:
				l.settleInTx(c)
			case z < 92:
				a := clientTxActions[rand.IntN(3)]
				_, _ = l.store.Settle(l.t.Context(), storage.SettleParams{Items: []storage.Settlement{
					{Ref: c.Message.Ref, Token: c.Token, Action: a, HasDelay: true},
				}})
				l.count("settled by the store")
			default:
				l.count("abandoned")
			}
		}
	}
}

// settleInTx settles c and inserts an application row in the same transaction.
func (l *clientTxLoad) settleInTx(c storage.Claimed) {
	// A slow machine runs few transactions, so each rare case is forced until it has occurred.
	if l.missing("mark lost") && !l.missing("mark committed") {
		time.Sleep(l.preDelay)
	} else if rand.IntN(8) == 0 {
		time.Sleep(rand.N(l.preDelay)) // sometimes outlasts the lease
	}
	s := l.begin(panicT{}, l.level())
	item := storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: clientTxActions[[]int{0, 0, 0, 0, 1, 2}[rand.IntN(6)]], HasDelay: rand.IntN(2) == 0}
	rows, err := l.markAs(s, panicT{}, item)
	if err == nil && len(rows) == 1 {
		_, err = s.Query(fmt.Sprintf("INSERT INTO %s VALUES ('%s', '%s', '%s')", l.table,
			wireid.Message(c.Message.Ref), wireid.Token(c.Token), rows[0][0]))
	}
	if err != nil {
		_ = s.Rollback()
		if !l.in.ClientTx.Conflict(err) {
			l.fault("mark: %v", err)
		}
		l.count("mark conflict")
		return
	}
	if len(rows) == 0 {
		_ = s.Rollback()
		l.count("mark lost")
		return
	}
	if rand.IntN(8) == 0 {
		time.Sleep(rand.N(l.holdTime)) // may keep the transaction open past the lease end
	}
	switch z := rand.IntN(100); {
	case z < 4 || l.missing("mark killed"):
		s.Kill()
		l.count("mark killed")
	case z < 16 || l.missing("mark rolled back"):
		_ = s.Rollback()
		l.count("mark rolled back")
	default:
		if err := s.Commit(); err != nil {
			if !l.in.ClientTx.Conflict(err) {
				l.fault("commit of a mark: %v", err)
			}
			l.count("mark conflict")
			return
		}
		l.count("mark committed")
	}
}

// serve runs a replica's background jobs until stop is set.
func (l *clientTxLoad) serve(store storage.Store, stop *atomic.Bool) {
	var after []storage.SweepCursor
	for !stop.Load() {
		ctx := l.t.Context()
		_, _ = store.Ingest(ctx, IngestPage(20))
		_, _ = store.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 10})
		res, err := store.Sweep(ctx, storage.SweepParams{After: after, Limit: 200})
		if err == nil {
			after = res.Next
		}
		_, _ = store.SweepKeys(ctx, storage.SweepKeysParams{Limit: 100})
		time.Sleep(rand.N(10 * time.Millisecond))
	}
}

// check polls the queue until stop is set, and records a failure if two messages with the same
// ordering key have unexpired leases (O1).
func (l *clientTxLoad) check(stop *atomic.Bool) {
	for !stop.Load() {
		res, err := l.replica.ListMessages(l.t.Context(), storage.ListMessagesParams{
			QueueID: l.queue.ID, States: []storage.State{storage.StateProcessing}, Limit: 1000,
		})
		now, errNow := l.replica.Now(l.t.Context())
		if err == nil && errNow == nil {
			held := map[string]storage.Ref{}
			for _, m := range res.Messages {
				if m.OrderingKey == "" || !m.LeaseEnd.After(now) {
					continue
				}
				if ref, ok := held[m.OrderingKey]; ok {
					l.fault("O1: %v and %v of key %s are both leased", ref, m.Ref, m.OrderingKey)
				}
				held[m.OrderingKey] = m.Ref
			}
			l.count("samples")
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// drain completes the remaining messages and records a failure if any is stuck.
func (l *clientTxLoad) drain() {
	deadline := time.Now().Add(60 * time.Second)
	for time.Now().Before(deadline) {
		ctx := l.t.Context()
		_, _ = l.store.Ingest(ctx, IngestPage(1000))
		_, _ = l.store.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 1000})
		l.sweepAll(l.t, 1000)
		_, _ = l.store.SweepKeys(ctx, storage.SweepKeysParams{Limit: 1000})
		res, err := l.store.Claim(ctx, storage.ClaimParams{QueueID: l.queue.ID, Calls: []storage.ClaimCall{call("drain", 200, lease)}})
		require.NoError(l.t, err)
		for _, c := range res.Calls[0].Messages {
			l.claims[c.Message.Ref] = max(l.claims[c.Message.Ref], c.Message.Attempt)
			l.complete(l.t, c)
		}
		stats, err := l.store.QueueStats(ctx, l.queue.ID, storage.CountOptions{Completed: true})
		require.NoError(l.t, err)
		if stats.Ready+stats.Delayed()+stats.Blocked+stats.Running+stats.LeaseExpired == 0 && len(res.Calls[0].Messages) == 0 {
			if int(stats.Completed+stats.Dead) >= l.plain+len(l.idem) {
				return
			}
		}
	}
	l.fault("O9: the queue did not drain")
}

func (l *clientTxLoad) verify() {
	t := l.t
	final := map[storage.Ref]storage.Message{}
	lastOf := map[string]int{} // last sequence number seen, by producer and ordering key
	var before int64
	for {
		res, err := l.store.ListMessages(t.Context(), storage.ListMessagesParams{QueueID: l.queue.ID, Payload: true, Before: before, Limit: 1000})
		require.NoError(t, err)
		for _, m := range res.Messages { // newest first
			final[m.Ref] = m
			var p, n int
			if _, err := fmt.Sscanf(string(m.Payload), "%d/%d", &p, &n); err != nil || m.OrderingKey == "" {
				continue
			}
			lane := strconv.Itoa(p) + "/" + m.OrderingKey
			if last, ok := lastOf[lane]; ok && n > last {
				l.fault("order of %s: %d precedes %d", lane, n, last)
			}
			lastOf[lane] = n
			if m.Attempt < l.claims[m.Ref] {
				l.fault("%v finished at attempt %d but was delivered as attempt %d", m.Ref, m.Attempt, l.claims[m.Ref])
			}
		}
		if before = res.Next; before == 0 {
			break
		}
	}
	require.Len(t, final, l.plain+len(l.idem), "every committed message must be ingested once")
	s := l.begin(t, l.anyLevel())
	rows, err := s.Query("SELECT message_id, claim_token, outcome FROM " + l.table)
	require.NoError(t, err)
	require.NotEmpty(t, rows)
	finals := map[string]string{}
	for _, r := range rows {
		got, err := s.Query(l.sqlOf(t, storage.TransactionOutcome), r[0], r[1])
		require.NoError(t, err)
		if len(got) != 1 || got[0][0] != r[2] {
			l.fault("application row has outcome %s for %s, but history has %v", r[2], r[0], got)
		}
		if r[2] == "RETRIED" {
			continue
		}
		if other, ok := finals[r[0]]; ok {
			l.fault("%s has two final outcomes: %s, %s", r[0], other, r[2])
		}
		finals[r[0]] = r[2]
		ref, err := wireid.ParseMessage(r[0])
		require.NoError(t, err)
		want := map[string]storage.State{"COMPLETED": storage.StateCompleted, "DEAD": storage.StateDead}[r[2]]
		if m := final[ref]; m.State != want {
			l.fault("%v is in state %d, but its application row has outcome %s", ref, m.State, r[2])
		}
	}
	require.NoError(t, s.Commit())
	require.Empty(t, l.faults)
}
