package e2e

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// maxBatchedStatements is the maximum average number of SQL statements per message, including BEGIN
// and COMMIT, with 256 concurrent unary callers. It is above the benchmark target of 0.2 because
// batch sizes vary with machine load. Without batching, a message takes more than 2 statements.
const maxBatchedStatements = 0.3

// Although each message takes three unary RPCs, batching must keep the average below one SQL
// statement per message.
func TestBatching_ReducesStatements(t *testing.T) {
	for name, tc := range map[string]struct {
		args []string
		key  func(caller int) string
		most float64
		each int // messages per caller
	}{
		"plain":              {nil, func(int) string { return "" }, maxBatchedStatements, 20},
		"with ordering keys": {nil, func(n int) string { return fmt.Sprint("key ", n) }, 3 * maxBatchedStatements, 8},
	} {
		t.Run(name, func(t *testing.T) {
			const callers = 256
			db := Postgres(t)
			// Batches form while a commit is in progress. Fix its duration, so that their size does
			// not depend on the speed of the disk.
			Rows(t, db.Open(t), `DO $$ BEGIN
				EXECUTE format('ALTER DATABASE %I SET commit_delay = 10000', current_database());
				EXECUTE format('ALTER DATABASE %I SET commit_siblings = 0', current_database());
			END $$`)
			s := db.Start(t, tc.args...)
			clients := make([]*Client, 4)
			for i := range clients {
				clients[i] = s.Client(t)
			}
			enqueue(t, clients[0], "q", "creates the queue")
			claimOne(t, clients[0], "q", time.Hour)
			count, began := CountStatements(t, db), time.Now()
			total, what := count.During(t, func() {
				var wg sync.WaitGroup
				for caller := range callers {
					wg.Go(func() {
						c := clients[caller%len(clients)]
						for range tc.each {
							if _, err := c.Enqueue(t.Context(), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), OrderingKey: tc.key(caller)}); err != nil {
								t.Error(err)
								return
							}
							var got []*queueboxv1.ClaimedMessage
							for len(got) == 0 {
								out, err := c.Claim(t.Context(), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: 10_000})
								if err != nil {
									t.Error(err)
									return
								}
								got = out.GetMessages()
							}
							if _, err := c.Complete(t.Context(), completion("q", got[0])); err != nil {
								t.Error(err)
								return
							}
						}
					})
				}
				wg.Wait()
			})
			require.False(t, t.Failed())
			for query, calls := range what {
				// An enqueue batch sends its queue lock together with its insert. Count them as one.
				if strings.Contains(query, "/* queuebox enqueue_lock */") {
					total -= calls
				}
			}
			// Periodic jobs run about eight statements per second, however slow the machine is.
			perMessage := (float64(total) - 8*time.Since(began).Seconds()) / float64(callers*tc.each)
			t.Logf("%.3f statements per message: %v", perMessage, what)
			require.LessOrEqual(t, perMessage, tc.most)
		})
	}
}

// Three of 100 concurrent Complete requests are invalid: one has a stale token, one names an
// unknown message and one is malformed. Each must get its own error, and the rest must succeed.
//
// Rules: S11
func TestBatching_ConcurrentCallersGetIndependentResults(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		enqueueMany(t, c, "q", 99)
		enqueue(t, c, "other", "of another queue")
		got := claim(t, c, "q", 99, time.Hour)
		require.Len(t, got, 99)
		stale := completion("q", got[97])
		_, err := c.Release(callContext(t), &queueboxv1.ReleaseRequest{Queue: "q", MessageId: stale.GetMessageId(), ClaimToken: stale.GetClaimToken()})
		require.NoError(t, err)
		claimOne(t, c, "q", time.Hour)
		unknown := completion("q", got[98])
		unknown.MessageId = wireid.Message(storage.Ref{QueueID: 1 << 20, Position: 2})
		malformed := completion("q", got[98])
		malformed.ClaimToken = "malformed"

		reqs := []*queueboxv1.CompleteRequest{stale, unknown, malformed}
		for _, m := range got[:97] {
			reqs = append(reqs, completion("q", m))
		}
		errs := make([]error, len(reqs))
		var wg sync.WaitGroup
		for i, req := range reqs {
			wg.Go(func() { _, errs[i] = c.Complete(callContext(t), req) })
		}
		wg.Wait()
		RequireStatus(t, errs[0], Want{Code: codes.FailedPrecondition, Reason: "CLAIM_SETTLED"})
		RequireStatus(t, errs[1], Want{Code: codes.NotFound, Reason: "MESSAGE_NOT_FOUND"})
		RequireStatus(t, errs[2], Want{Code: codes.InvalidArgument, Reason: "INVALID_ARGUMENT", Field: "claim_token"})
		for _, err := range errs[3:] {
			require.NoError(t, err)
		}
		for _, m := range got[:97] {
			require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, message(t, c, "q", m.GetMessage().GetMessageId()).GetState())
		}
		require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_PROCESSING, message(t, c, "q", got[98].GetMessage().GetMessageId()).GetState())
	})
}

// onRowLockEngines runs test on PostgreSQL and MySQL, where a session can lock a single row.
//
// The test passes each latency and its limit to check. If one is too high, the test runs once more
// on a new database. A wait for a lock happens again, but a stall of the machine does not.
func onRowLockEngines(t *testing.T, test func(t *testing.T, db *Database, check latencyCheck)) {
	for _, engine := range []string{EnginePostgres, EngineMySQL} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			slow := false
			test(t, EngineNamed(engine).NewDatabase(t), func(took, limit time.Duration) { slow = slow || took >= limit })
			if slow {
				test(t, EngineNamed(engine).NewDatabase(t), func(took, limit time.Duration) { require.Less(t, took, limit) })
			}
		})
	}
}

type latencyCheck func(took, limit time.Duration)

// blockedThreshold returns the latency above which a request is assumed to have waited for the 2 s
// lock timeout. Its argument is the latency measured without any lock, which adjusts the threshold
// for machine load.
func blockedThreshold(alone time.Duration) time.Duration { return 1500*time.Millisecond + 4*alone }

// An idempotency key locked by an open transaction blocks only the request that uses that key.
//
// Rules: E6
func TestBatching_LockedIdempotencyKeyDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	onRowLockEngines(t, func(t *testing.T, db *Database, check latencyCheck) {
		c := db.Start(t).Client(t)
		ref, err := wireid.ParseMessage(enqueue(t, c, "q", "creates the queue"))
		require.NoError(t, err)
		keyed := func(key string) error {
			_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), IdempotencyKey: key})
			return err
		}
		alone := slowestOf(t, 128, func(i int) error { return keyed(fmt.Sprint("alone ", i)) })
		tx, err := db.Open(t).BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = tx.Rollback() }()
		_, err = tx.ExecContext(t.Context(), fmt.Sprintf(db.SQL(t, map[string]string{
			EnginePostgres: `INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
				VALUES (%d, 'held', 1, now(), decode(repeat('00', 32), 'hex'))`,
			EngineMySQL: `INSERT INTO idempotency_key (queue_id, name, position, create_time, content_hash)
				VALUES (%d, 'held', 2, SYSDATE(6), REPEAT(CHAR(0), 32))`,
		}), ref.QueueID))
		require.NoError(t, err)
		held, began := make(chan error, 1), time.Now()
		go func() { held <- keyed("held") }()
		slowest := slowestOf(t, 128, func(i int) error {
			if i%16 == 0 {
				_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("plain")})
				return err
			}
			return keyed(fmt.Sprint("key ", i))
		})
		check(slowest, blockedThreshold(alone))
		select {
		case err := <-held:
			RequireStatus(t, err, Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"})
		default:
			require.NoError(t, tx.Rollback())
			// If the lock was held for the whole lock timeout, the error may already be on its way.
			mayHaveTimedOut := time.Since(began) >= 2*time.Second
			if err := <-held; err != nil && mayHaveTimedOut {
				RequireStatus(t, err, Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"})
			} else {
				require.NoError(t, err, "the enqueue must succeed after the rollback")
			}
		}
	})
}

// A locked ordering key must not block enqueues or settlements for other keys.
//
// Rules: E6
func TestBatching_LockedOrderingKeyDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	const n = 64
	onRowLockEngines(t, func(t *testing.T, db *Database, check latencyCheck) {
		c := db.Start(t).Client(t)
		put := func(i int) error {
			_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), OrderingKey: fmt.Sprint("key", i)})
			return err
		}
		for i := range n {
			require.NoError(t, put(i))
		}
		got := claim(t, c, "q", n, time.Hour)
		require.Len(t, got, n)
		alone := slowestOf(t, n-1, func(i int) error { return put(i + 1) })
		ref, err := wireid.ParseMessage(got[0].GetMessage().GetMessageId())
		require.NoError(t, err)
		tx, err := db.Open(t).BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = tx.Rollback() }()
		_, err = tx.ExecContext(t.Context(), db.SQL(t, map[string]string{
			EnginePostgres: fmt.Sprintf(`SELECT 1 FROM queuebox.ordering_key WHERE queue_id = %d AND name = 'key0' FOR UPDATE`, ref.QueueID),
			EngineMySQL:    fmt.Sprintf(`SELECT 1 FROM ordering_key WHERE queue_id = %d AND name = 'key0' FOR UPDATE`, ref.QueueID),
		}))
		require.NoError(t, err)
		complete := func(i int) error {
			_, err := c.Complete(callContext(t), completion("q", got[i]))
			return err
		}
		held := make(chan error, 2)
		go func() { held <- put(0) }()
		check(slowestOf(t, n-1, func(i int) error { return put(i + 1) }), blockedThreshold(alone))
		go func() { held <- complete(0) }()
		check(slowestOf(t, n-1, func(i int) error { return complete(i + 1) }), blockedThreshold(alone))
		require.NoError(t, tx.Rollback())
		for range 2 {
			// The blocked calls may have timed out before the rollback.
			if err := <-held; err != nil {
				RequireStatus(t, err, Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"})
			}
		}
	})
}

// slowestOf runs n calls concurrently and returns the longest duration.
func slowestOf(t *testing.T, n int, call func(i int) error) time.Duration {
	t.Helper()
	took := make([]time.Duration, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			start := time.Now()
			if err := call(i); err != nil {
				t.Errorf("call %d: %v", i, err)
			}
			took[i] = time.Since(start)
		})
	}
	wg.Wait()
	return Percentile(took, 1)
}

// A locked message row blocks only the renewal and settlement of that message.
//
// Rules: S13
func TestBatching_LockedRowDoesNotBlockOthers(t *testing.T) {
	for _, key := range []string{"", "key"} {
		t.Run("ordering key "+key, func(t *testing.T) {
			onRowLockEngines(t, func(t *testing.T, db *Database, check latencyCheck) {
				c := db.Start(t).Client(t)
				const n = 64
				req := &queueboxv1.BatchEnqueueRequest{}
				for i := range n {
					r := &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x")}
					if key != "" {
						r.OrderingKey = fmt.Sprint(key, i)
					}
					req.Requests = append(req.Requests, r)
				}
				_, err := c.BatchEnqueue(callContext(t), req)
				require.NoError(t, err)
				got := claim(t, c, "q", n, time.Hour)
				require.Len(t, got, n)
				ref, err := wireid.ParseMessage(got[0].GetMessage().GetMessageId())
				require.NoError(t, err)
				renew := func(m *queueboxv1.ClaimedMessage) error {
					_, err := c.Renew(callContext(t), &queueboxv1.RenewRequest{Queue: "q", MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()})
					return err
				}
				alone := slowestOf(t, n-1, func(i int) error { return renew(got[i+1]) })
				tx, err := db.Open(t).BeginTx(t.Context(), nil)
				require.NoError(t, err)
				defer func() { _ = tx.Rollback() }()
				_, err = tx.ExecContext(t.Context(), db.SQL(t, map[string]string{
					EnginePostgres: fmt.Sprintf(`SELECT 1 FROM queuebox.message WHERE queue_id = %d AND position = %d FOR UPDATE`, ref.QueueID, ref.Position),
					EngineMySQL:    fmt.Sprintf(`SELECT 1 FROM message WHERE queue_id = %d AND id = %d FOR UPDATE`, ref.QueueID, ref.Position/2),
				}))
				require.NoError(t, err)
				held := make(chan error, 2)
				go func() { held <- renew(got[0]) }()
				check(slowestOf(t, n-1, func(i int) error { return renew(got[i+1]) }), blockedThreshold(alone))
				go func() {
					_, err := c.Complete(callContext(t), completion("q", got[0]))
					held <- err
				}()
				check(slowestOf(t, n-1, func(i int) error {
					_, err := c.Complete(callContext(t), completion("q", got[i+1]))
					return err
				}), blockedThreshold(alone))
				for range cap(held) {
					RequireStatus(t, <-held, Want{Code: codes.Unavailable, Reason: "STORAGE_UNAVAILABLE"})
				}
				require.NoError(t, tx.Rollback())
				_, err = c.Complete(callContext(t), completion("q", got[0]))
				require.NoError(t, err)
			})
		})
	}
}

// The server must also work with --no-batching.
func TestNoBatching(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, "--no-batching").Client(t)
		slowestOf(t, 32, func(i int) error {
			_, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte("x"), OrderingKey: fmt.Sprint(i % 2 * i)})
			return err
		})
		done := 0
		for done < 32 {
			got := claim(t, c, "q", 32, time.Hour)
			require.NotEmpty(t, got)
			slowestOf(t, len(got), func(i int) error {
				_, err := c.Complete(callContext(t), completion("q", got[i]))
				return err
			})
			done += len(got)
		}
	})
}
