package postgres_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// session runs the store's statements, with its settings, in transactions that the test controls.
type session struct {
	*pgx.Conn

	statements map[string]string
}

func (d *database) session(t testing.TB) *session {
	t.Helper()
	s := &session{Conn: d.connect(t)}
	var err error
	s.statements, err = postgres.Statements()
	require.NoError(t, err)
	_, err = s.Exec(t.Context(), postgres.SessionSettings)
	require.NoError(t, err)
	return s
}

// run runs a statement by name.
func (s *session) run(t testing.TB, name string, args ...any) {
	t.Helper()
	_, err := s.Exec(context.WithoutCancel(t.Context()), s.statements[name], args...)
	require.NoError(t, err, name)
}

func (s *session) exec(t testing.TB, how string) {
	t.Helper()
	_, err := s.Exec(context.WithoutCancel(t.Context()), how)
	require.NoError(t, err)
}

// claimByHand claims one message in the session's current transaction.
func (s *session) claimByHand(t testing.TB, queueID int64) {
	t.Helper()
	call := "EXECUTE claim(" + strings.Join(claimArgs(queueID, 1), ", ") + ")"
	_, err := s.Prepare(t.Context(), "claim", s.statements["claim"])
	require.NoError(t, err)
	_, err = s.Exec(t.Context(), call, pgx.QueryExecModeSimpleProtocol)
	require.NoError(t, err)
}

// awaitLockWait blocks until some session is waiting for a lock.
func (d *database) awaitLockWait(t testing.TB, what string) {
	t.Helper()
	require.Eventually(t, func() bool {
		return d.lines(t, `SELECT count(*)::text FROM pg_stat_activity
			WHERE datname = current_database() AND wait_event_type = 'Lock'`)[0] != "0"
	}, 20*time.Second, 2*time.Millisecond, what)
}

// background runs f in a goroutine and delivers its result on the returned channel.
func background[T any](f func() (T, error)) <-chan result[T] {
	done := make(chan result[T], 1)
	go func() {
		v, err := f()
		done <- result[T]{v, err}
	}()
	return done
}

type result[T any] struct {
	value T
	err   error
}

// simulateRedrive locks an ordering key, inserts a parked message at the given position and runs
// promotion.
func (d *database) simulateRedrive(t testing.TB, queueID int64, key string, position int64) storage.Ref {
	t.Helper()
	s := d.session(t)
	s.exec(t, "BEGIN")
	s.run(t, "lock_keys_by_name", []int64{queueID}, []string{key})
	_, err := s.Exec(t.Context(), `INSERT INTO queuebox.message (queue_id, position, key_id, ready_time, create_time, priority,
		max_attempts, payload_bytes, wire_bytes, stage, content_type, payload)
		SELECT queue_id, $1, key_id, now(), 'epoch', 0, 20, 1, 100, 2, '', 'x' FROM queuebox.ordering_key WHERE name = $2`, position, key)
	require.NoError(t, err)
	s.run(t, "promote")
	s.exec(t, "COMMIT")
	return storage.Ref{QueueID: queueID, Position: position}
}

// If an earlier message of an ordering key is redriven while an uncommitted claim holds the key's
// head, the earlier message must not be delivered until that claim ends (O2).
//
// Rules: O2
func TestOrderRace_EarlierMessageDuringOpenClaim(t *testing.T) {
	for _, end := range []string{"COMMIT", "ROLLBACK"} {
		t.Run(end, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "open")
			refs := refsOf(enqueue(t, d.store, q.ID, 2, withKey("a")))
			s := d.session(t)
			s.exec(t, "BEGIN")
			s.claimByHand(t, q.ID)
			early := d.simulateRedrive(t, q.ID, "a", 1)
			require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "the open claim holds the key")
			_, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
			require.NoError(t, err)
			require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "the sweep must not release the key")
			s.exec(t, end)
			if end == "COMMIT" {
				require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "one live lease")
				require.Equal(t, "1", d.row(t, refs[0])["state"])
				_, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
				require.NoError(t, err)
				require.Empty(t, claim(t, d.store, q.ID, 10, time.Minute), "one live lease")
				return
			}
			r, err := d.store.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 100})
			require.NoError(t, err)
			require.Equal(t, []int64{q.ID}, r.Ready)
			held := claim(t, d.store, q.ID, 10, time.Minute)
			require.Equal(t, []storage.Ref{early}, claimedRefs(held))
			settle(t, d.store, completions(held)...)
			require.Equal(t, refs[:1], claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
		})
	}
}

// A claim statement must not lease a message that was parked after the statement started but before
// it locked the row (O2).
//
// Rules: O2
func TestOrderRace_ClaimRechecksUnderLock(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "again")
	// Replace the clock function with one that waits for an advisory lock. This pauses the claim
	// statement after it has started but before it locks any row.
	d.exec(t, `CREATE SCHEMA gate;
		CREATE FUNCTION gate.clock_timestamp() RETURNS timestamptz LANGUAGE plpgsql AS
		$$ BEGIN PERFORM pg_advisory_xact_lock_shared(4711); RETURN pg_catalog.clock_timestamp(); END $$;`)
	s := d.session(t)
	s.exec(t, "SET search_path = gate, pg_catalog")
	// On a busy machine, the pause can outlast the default lock timeout.
	s.exec(t, "SET lock_timeout = '1min'")
	s.claimByHand(t, q.ID) // caches the plan
	refs := refsOf(enqueue(t, d.store, q.ID, 2, withKey("a")))
	gate := d.connect(t)
	_, err := gate.Exec(t.Context(), "SELECT pg_advisory_lock(4711)")
	require.NoError(t, err)
	done := background(func() (int64, error) {
		tag, err := s.Exec(context.WithoutCancel(t.Context()), "EXECUTE claim("+strings.Join(claimArgs(q.ID, 10), ", ")+")", pgx.QueryExecModeSimpleProtocol)
		return tag.RowsAffected(), err
	})
	d.awaitLockWait(t, "the claim must block on the advisory lock")
	early := d.simulateRedrive(t, q.ID, "a", 1)
	require.Equal(t, "2", d.row(t, refs[0])["stage"], "the old head must be parked")
	require.Equal(t, "0", d.row(t, early)["stage"])
	_, err = gate.Exec(t.Context(), "SELECT pg_advisory_unlock(4711)")
	require.NoError(t, err)
	r := await(t, done, "the claim")
	require.NoError(t, r.err)
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT count(*)::text FROM queuebox.message WHERE state = 1"))
	require.Equal(t, []storage.Ref{early}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
}

// Settling a head waits for an uncommitted enqueue on the same ordering key, and promotes the new
// message if that enqueue commits (O9).
//
// Rules: O9
func TestOrderRace_SettleDuringOpenEnqueue(t *testing.T) {
	for _, end := range []string{"COMMIT", "ROLLBACK"} {
		t.Run(end, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "open")
			enqueue(t, d.store, q.ID, 1, withKey("a"))
			held := claim(t, d.store, q.ID, 10, time.Minute)
			s := d.session(t)
			s.exec(t, "BEGIN")
			s.enqueueByHand(t, q.ID, "a")
			done := background(func() (storage.SettleResult, error) {
				return d.store.Settle(context.WithoutCancel(t.Context()), storage.SettleParams{Items: completions(held)})
			})
			d.awaitLockWait(t, "the settlement waits for the key")
			s.exec(t, end)
			r := await(t, done, "the settlement")
			require.NoError(t, r.err)
			require.Equal(t, storage.ItemApplied, r.value.Items[0].Status)
			next := claim(t, d.store, q.ID, 10, time.Minute)
			if end == "COMMIT" {
				require.Equal(t, []int64{q.ID}, r.value.Ready)
				require.Len(t, next, 1)
				return
			}
			require.Empty(t, r.value.Ready)
			require.Empty(t, next)
		})
	}
}

// A message enqueued during the settlement of its ordering key's head becomes the new head (O9).
//
// Rules: O9
func TestOrderRace_EnqueueDuringOpenSettlement(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "open")
	enqueue(t, d.store, q.ID, 1, withKey("a"))
	held := claim(t, d.store, q.ID, 10, time.Minute)
	ref := held[0].Message.Ref
	s := d.session(t)
	s.exec(t, "BEGIN")
	s.run(t, "lock_keys", []int64{ref.QueueID}, []int64{ref.Position}, "")
	_, err := s.Exec(t.Context(), "DELETE FROM queuebox.message WHERE position = $1", ref.Position)
	require.NoError(t, err)
	s.run(t, "promote")
	done := background(func() (storage.EnqueueResult, error) {
		return d.store.Enqueue(context.WithoutCancel(t.Context()), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: "a"}}})
	})
	d.awaitLockWait(t, "the enqueue waits for the key")
	s.exec(t, "COMMIT")
	r := await(t, done, "the enqueue")
	require.NoError(t, r.err)
	require.Equal(t, []storage.Ref{r.value.Items[0].Ref}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
}

func (s *session) enqueueByHand(t testing.TB, queueID int64, key string) {
	t.Helper()
	s.run(t, "key_create_and_lock", []int64{queueID}, []string{key}, "")
	s.run(t, "enqueue_keyed", []int64{queueID}, [][]byte{{}}, []int32{}, []string{}, []*string{}, []int32{}, []*int64{},
		[]*time.Time{}, []int32{}, []*time.Time{}, []int32{1}, []*string{}, []*string{}, []int32{1}, []bool{},
		[]int16{1}, []*string{}, []*string{}, []*int64{}, []string{}, nil)
}

// If SweepKeys deletes an idle ordering key after an enqueue has found it but before it is locked,
// the enqueue retries and recreates the key.
func TestOrderRace_EnqueueRecreatesDeletedKey(t *testing.T) {
	for _, idempotency := range []string{"", "once"} {
		t.Run("idempotency key "+idempotency, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "vanish")
			enqueue(t, d.store, q.ID, 1, withKey("a"))
			settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
			old := d.lines(t, "SELECT key_id::text FROM queuebox.ordering_key")
			s := d.session(t)
			s.exec(t, "BEGIN")
			s.run(t, "lock_keys_by_name", []int64{q.ID}, []string{"a"})
			done := background(func() (storage.EnqueueResult, error) {
				return d.store.Enqueue(context.WithoutCancel(t.Context()), storage.EnqueueParams{Messages: []storage.NewMessage{
					{QueueID: q.ID, OrderingKey: "a", IdempotencyKey: idempotency}, {QueueID: q.ID}, {QueueID: q.ID, OrderingKey: "a"},
				}})
			})
			d.awaitLockWait(t, "the enqueue waits for the key")
			s.run(t, "remove_keys")
			s.exec(t, "COMMIT")
			r := await(t, done, "the enqueue")
			require.NoError(t, r.err)
			require.Len(t, r.value.Items, 3)
			now := d.lines(t, "SELECT key_id::text FROM queuebox.ordering_key")
			require.Len(t, now, 1)
			require.NotEqual(t, old, now, "test precondition")
			require.Equal(t, []storage.Ref{r.value.Items[0].Ref, r.value.Items[1].Ref}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
		})
	}
	// If the ordering key is still missing after every retry, Enqueue fails with a retryable error.
	d := newDatabase(t, false)
	q := queue(t, d.store, "vanish")
	d.exec(t, `CREATE FUNCTION queuebox.never() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
		CREATE TRIGGER never BEFORE INSERT ON queuebox.ordering_key FOR EACH ROW EXECUTE FUNCTION queuebox.never()`)
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: "a"}}})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotErrorIs(t, err, storage.ErrQueueNotFound)
}

// Settle must not keep an ordering key locked while it waits for a locked message row.
func TestOrderRace_RowWaitDoesNotLockKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "wait")
	enqueue(t, d.store, q.ID, 2, withKey("a"))
	held := claim(t, d.store, q.ID, 1, time.Minute)
	conn := d.connect(t)
	tx, err := conn.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM queuebox.message WHERE position = $1 FOR UPDATE", held[0].Message.Ref.Position)
	require.NoError(t, err)
	settled := background(func() (storage.SettleResult, error) {
		return d.store.Settle(context.WithoutCancel(t.Context()), storage.SettleParams{Items: completions(held)})
	})
	d.awaitLockWait(t, "the settlement waits for the row")
	enqueue(t, d.store, q.ID, 1, withKey("a"))
	require.Empty(t, settled, "test precondition")
	require.NoError(t, tx.Rollback(t.Context()))
	r := await(t, settled, "the settlement")
	require.NoError(t, r.err)
	require.Equal(t, storage.ItemApplied, r.value.Items[0].Status)
	require.Equal(t, []int64{q.ID}, r.value.Ready)
}

// A settlement keeps waiting if a second transaction takes the row lock after the first. Giving up
// would make the worker repeat its work.
func TestOrderRace_RowWaitSurvivesLockHandover(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "wait")
	hasWaiters := func(n int) bool {
		return d.lines(t, `SELECT count(*)::text FROM pg_stat_activity
			WHERE datname = current_database() AND wait_event_type = 'Lock'`)[0] == strconv.Itoa(n)
	}
	waiters := func(n int) {
		require.Eventually(t, func() bool { return hasWaiters(n) }, 20*time.Second, 2*time.Millisecond)
	}
	ctx := context.WithoutCancel(t.Context())
	for _, followUp := range []bool{false, true} {
		enqueue(t, d.store, q.ID, 1, withKey("a"))
		items := completions(claim(t, d.store, q.ID, 1, time.Minute))
		if followUp {
			items[0].FollowUps = []storage.NewMessage{{QueueID: q.ID, WireBytes: 100, Delay: time.Hour}}
		}
		lock := "SELECT 1 FROM queuebox.message WHERE position = " + strconv.FormatInt(items[0].Ref.Position, 10) + " FOR UPDATE"
		first, second := d.session(t), d.session(t)
		first.exec(t, "BEGIN")
		first.exec(t, lock)
		settled := background(func() (storage.SettleResult, error) {
			return d.store.Settle(ctx, storage.SettleParams{Items: items})
		})
		waiters(1)
		second.exec(t, "BEGIN")
		has := background(func() (int, error) {
			_, err := second.Exec(ctx, lock)
			return 0, err
		})
		waiters(2)
		first.exec(t, "ROLLBACK")
		require.NoError(t, await(t, has, "the row").err)
		require.Eventually(t, func() bool { return len(settled) > 0 || hasWaiters(1) }, 20*time.Second, 2*time.Millisecond)
		second.exec(t, "ROLLBACK")
		r := await(t, settled, "the settlement")
		require.NoError(t, r.err)
		require.Equal(t, storage.ItemApplied, r.value.Items[0].Status)
	}
}

// Ordering keys are locked in a fixed order regardless of request order.
func TestOrderRace_NoDeadlockInAnyOrder(t *testing.T) {
	const keys, rounds = 40, 40
	d := newDatabase(t, false)
	q := queue(t, d.store, "deadlock")
	names := make([]string, keys)
	back := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("key-%d", i)
		back[keys-1-i] = names[i]
	}
	sessions := func() string {
		return d.lines(t, "SELECT count(*)::text FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'queuebox'")[0]
	}
	s := d.store
	done := make(chan error)
	ctx := context.WithoutCancel(t.Context())
	for w := range 6 {
		go func() {
			done <- func() error {
				order := names
				if w%2 == 1 {
					order = back
				}
				for range rounds {
					p := storage.EnqueueParams{}
					for _, k := range order {
						p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.ID, OrderingKey: k, WireBytes: 100})
					}
					if _, err := s.Enqueue(ctx, p); err != nil {
						return err
					}
					r, err := s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: keys / 2, Lease: time.Minute}}})
					if err != nil {
						return err
					}
					items := completions(r.Calls[0].Messages)
					if w%2 == 1 {
						for i, j := 0, len(items)-1; i < j; i, j = i+1, j-1 {
							items[i], items[j] = items[j], items[i]
						}
					}
					if _, err := s.Settle(ctx, storage.SettleParams{Items: items}); err != nil {
						return err
					}
					if _, err := s.SweepKeys(ctx, storage.SweepKeysParams{Limit: 1000}); err != nil {
						return err
					}
				}
				return nil
			}()
		}()
	}
	for range 6 {
		require.NoError(t, <-done)
	}
	// Closing the sessions flushes their statistics.
	require.NoError(t, s.Close())
	require.Eventually(t, func() bool { return sessions() == "0" }, 20*time.Second, 5*time.Millisecond)
	require.Equal(t, []string{"0"}, d.lines(t, "SELECT deadlocks::text FROM pg_stat_database WHERE datname = current_database()"))
	require.Empty(t, d.lines(t, "SELECT key_id::text FROM queuebox.message WHERE key_id IS NOT NULL GROUP BY key_id HAVING min(stage) = 2"), "keys without a head")
}

// An ordering key is deleted and recreated while an enqueue waits for an idempotency key. The
// enqueue must lock the recreated ordering key and then allocate a new position for its message
// (O1, O5).
//
// Rules: O5
func TestOrderRace_KeyRecreatedDuringEnqueue(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "came back")
	d.lines(t, `INSERT INTO queuebox.ordering_key (queue_id, name) VALUES ($1, 'a') RETURNING name`, q.ID)
	release := d.lockIdempotencyKey(t, q.ID, "held")
	sweep := d.session(t)
	sweep.exec(t, "BEGIN")
	sweep.exec(t, "DELETE FROM queuebox.ordering_key")
	first := background(func() (storage.EnqueueResult, error) {
		m := storage.NewMessage{QueueID: q.ID, Payload: []byte("x"), WireBytes: 100, OrderingKey: "a", IdempotencyKey: "held"}
		// The enqueue must keep waiting until the second one has committed, even on a busy machine.
		return d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}, LockWait: time.Minute})
	})
	d.awaitLockWait(t, "the first enqueue waits for the key that is being removed")
	sweep.exec(t, "COMMIT")
	require.Eventually(t, func() bool {
		return d.lines(t, `SELECT count(*)::text FROM pg_stat_activity WHERE datname = current_database()
			AND wait_event_type = 'Lock' AND query LIKE '%idempotency_key%'`)[0] == "1"
	}, 20*time.Second, 2*time.Millisecond, "the first enqueue waits for the idempotency key")
	second := enqueue(t, d.store, q.ID, 1, withKey("a"))[0]
	release(false)
	got := <-first
	require.NoError(t, got.err)
	require.Equal(t, storage.EnqueueInserted, got.value.Items[0].Status)
	require.Greater(t, got.value.Items[0].Ref.Position, second.Ref.Position, "the position must be allocated under the key lock")
	claimed := claim(t, d.store, q.ID, 10, time.Minute)
	require.Len(t, claimed, 1)
	require.Equal(t, second.Ref, claimed[0].Message.Ref)
}
