package mysql_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	driver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// testTx is a transaction that the test keeps open while the store runs.
type testTx struct{ conn *sql.Conn }

func (d *database) begin(t testing.TB) *testTx {
	t.Helper()
	o := &testTx{d.session(t)}
	t.Cleanup(func() { _ = o.conn.Close() })
	o.run(t, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	o.run(t, "START TRANSACTION")
	return o
}

func (o *testTx) run(t testing.TB, text string, args ...any) {
	t.Helper()
	_, err := o.conn.ExecContext(context.WithoutCancel(t.Context()), text, args...)
	require.NoError(t, err, text)
}

// lockKey locks the row of an ordering key.
func (o *testTx) lockKey(t testing.TB, queueID int64, name string) (id int64) {
	t.Helper()
	err := o.conn.QueryRowContext(context.WithoutCancel(t.Context()),
		"SELECT key_id FROM ordering_key WHERE queue_id = ? AND name = ? FOR UPDATE", queueID, name).Scan(&id)
	require.NoError(t, err)
	return id
}

// awaitWaiters blocks until exactly n sessions are waiting for locks.
func (d *database) awaitWaiters(t testing.TB, n int, what string) {
	t.Helper()
	require.Eventually(t, func() bool { return d.waiting(t) == n }, hangTimeout, pollEvery, what)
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

func await[T any](t testing.TB, done <-chan result[T], what string) result[T] {
	t.Helper()
	select {
	case r := <-done:
		return r
	case <-time.After(hangTimeout):
		require.FailNow(t, "timed out waiting for "+what)
		return result[T]{}
	}
}

func claimedRefs(claimed []storage.Claimed) []storage.Ref {
	refs := make([]storage.Ref, 0, len(claimed))
	for _, c := range claimed {
		refs = append(refs, c.Message.Ref)
	}
	return refs
}

// A unique index ensures that an ordering key has at most one head, the message that can be claimed
// next (O1).
//
// Rules: O1
func TestOrder_TwoHeadsAreImpossible(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "heads")
	enqueue(t, d.store, q.ID, 2, withKey("a"))
	d.withConn(t, func(conn *sql.Conn) {
		_, err := conn.ExecContext(t.Context(), "UPDATE message SET stage = 1 WHERE stage = 2")
		refused, ok := errors.AsType[*driver.MySQLError](err)
		require.True(t, ok, "%v", err)
		require.EqualValues(t, 1062, refused.Number)
	})
}

// Settling the head of an ordering key waits for an uncommitted enqueue with the same key. If that
// enqueue commits, its message becomes the new head (O9).
//
// Rules: O9
func TestOrder_SettleDuringOpenEnqueue(t *testing.T) {
	for _, end := range []string{"COMMIT", "ROLLBACK"} {
		t.Run(end, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "open")
			enqueue(t, d.store, q.ID, 1, withKey("a"))
			held := claim(t, d.store, q.ID, 10, time.Minute)
			o := d.begin(t)
			o.lockKey(t, q.ID, "a")
			o.run(t, `INSERT INTO message (queue_id, stage, neg_priority, ready_time, create_time, key_id, max_attempts, payload_bytes, wire_bytes,
				content_type, idempotency_key, payload, waits_for) SELECT queue_id, 2, 0, SYSDATE(6), SYSDATE(6), key_id, 20, 0, 100, '', '', '', 3 FROM ordering_key`)
			done := background(func() (storage.SettleResult, error) {
				return d.store.Settle(context.WithoutCancel(t.Context()), storage.SettleParams{Items: completions(held)})
			})
			d.awaitWaiters(t, 1, "the settlement waits for the key")
			o.run(t, end)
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

// A message enqueued while the head of its ordering key is being settled becomes the new head (O9).
//
// Rules: O9
func TestOrder_EnqueueDuringOpenSettlement(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "open")
	enqueue(t, d.store, q.ID, 1, withKey("a"))
	claim(t, d.store, q.ID, 10, time.Minute)
	o := d.begin(t)
	o.lockKey(t, q.ID, "a")
	o.run(t, "DELETE FROM message")
	done := background(func() (storage.EnqueueResult, error) {
		return d.store.Enqueue(context.WithoutCancel(t.Context()), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: "a"}}})
	})
	d.awaitWaiters(t, 1, "the enqueue waits for the key")
	o.run(t, "COMMIT")
	r := await(t, done, "the enqueue")
	require.NoError(t, r.err)
	require.Equal(t, []storage.Ref{r.value.Items[0].Ref}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
}

// SweepKeys can delete an unused ordering key between an enqueue's lookup of the key and its
// attempt to lock it. The enqueue must then retry and recreate the key.
func TestOrder_EnqueueRecreatesDeletedKey(t *testing.T) {
	for _, idempotency := range []string{"", "once"} {
		t.Run("idempotency key "+idempotency, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "vanish")
			enqueue(t, d.store, q.ID, 1, withKey("a"))
			settle(t, d.store, completions(claim(t, d.store, q.ID, 1, time.Minute))...)
			o := d.begin(t)
			old := o.lockKey(t, q.ID, "a")
			done := background(func() (storage.EnqueueResult, error) {
				return d.store.Enqueue(context.WithoutCancel(t.Context()), storage.EnqueueParams{Messages: []storage.NewMessage{
					{QueueID: q.ID, OrderingKey: "a", IdempotencyKey: idempotency}, {QueueID: q.ID}, {QueueID: q.ID, OrderingKey: "a"},
				}})
			})
			d.awaitWaiters(t, 1, "the enqueue waits for the key")
			o.run(t, "DELETE FROM ordering_key WHERE key_id = ?", old)
			o.run(t, "COMMIT")
			r := await(t, done, "the enqueue")
			require.NoError(t, r.err)
			require.Len(t, r.value.Items, 3)
			keys := d.lines(t, "SELECT key_id FROM ordering_key")
			require.Len(t, keys, 1)
			require.NotEqual(t, strconv.FormatInt(old, 10), keys[0], "test precondition")
			require.Equal(t, []storage.Ref{r.value.Items[0].Ref, r.value.Items[1].Ref}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
		})
	}
}

// If two transactions create the same ordering key, the second waits for the first. It then reuses
// the row, or inserts the row itself if the first rolled back.
func TestOrder_ConcurrentKeyCreation(t *testing.T) {
	for _, end := range []string{"COMMIT", "ROLLBACK"} {
		t.Run(end, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "make")
			o := d.begin(t)
			o.run(t, "INSERT INTO ordering_key (queue_id, name) VALUES (?, 'a')", q.ID)
			done := background(func() (storage.EnqueueResult, error) {
				return d.store.Enqueue(context.WithoutCancel(t.Context()), storage.EnqueueParams{Messages: []storage.NewMessage{
					{QueueID: q.ID, OrderingKey: "a"}, {QueueID: q.ID, OrderingKey: "b"},
				}})
			})
			d.awaitWaiters(t, 1, "the enqueue waits for the key")
			o.run(t, end)
			r := await(t, done, "the enqueue")
			require.NoError(t, r.err)
			require.Equal(t, []string{"a", "b"}, d.lines(t, "SELECT name FROM ordering_key ORDER BY name"))
			require.Len(t, claim(t, d.store, q.ID, 10, time.Minute), 2)
		})
	}
}

// Settle, Cancel and Revoke must not keep an ordering key locked while they wait for a message's
// row lock.
func TestOrder_RowWaitDoesNotLockKey(t *testing.T) {
	for _, how := range []string{"settle", "settle with a follow-up", "cancel", "revoke"} {
		t.Run(how, func(t *testing.T) {
			d := newDatabase(t, false)
			q := queue(t, d.store, "wait")
			enqueue(t, d.store, q.ID, 2, withKey("a"))
			held := claim(t, d.store, q.ID, 1, time.Minute)
			ref := held[0].Message.Ref
			o := d.begin(t)
			o.run(t, "SELECT 1 FROM message WHERE id = ? FOR UPDATE", ref.Position/2)
			ctx := context.WithoutCancel(t.Context())
			done := background(func() (bool, error) {
				switch how {
				case "cancel":
					r, err := d.store.Cancel(ctx, ref)
					return r.State == storage.StateProcessing, err
				case "revoke":
					r, err := d.store.Revoke(ctx, storage.RevokeParams{Ref: ref, ClaimTime: held[0].Message.ClaimTime})
					return r.Revoked, err
				}
				items := completions(held)
				if how != "settle" {
					items[0].FollowUps = []storage.NewMessage{{QueueID: q.ID, WireBytes: 100, OrderingKey: "a"}}
				}
				r, err := d.store.Settle(ctx, storage.SettleParams{Items: items})
				return err == nil && r.Items[0].Status == storage.ItemApplied && slices.Equal(r.Ready, []int64{q.ID}), err
			})
			d.awaitWaiters(t, 1, "the call waits for the row")
			enqueue(t, d.store, q.ID, 1, withKey("a"))
			require.Empty(t, done, "test precondition")
			o.run(t, "ROLLBACK")
			r := await(t, done, "the call")
			require.NoError(t, r.err)
			require.True(t, r.value)
		})
	}
}

// A settlement keeps waiting if its message's row lock passes from one transaction to another.
// Giving up would cause the message to be processed again.
func TestOrder_RowWaitSurvivesLockHandover(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "wait")
	ctx := context.WithoutCancel(t.Context())
	for _, followUp := range []bool{false, true} {
		enqueue(t, d.store, q.ID, 1, withKey("a"))
		items := completions(claim(t, d.store, q.ID, 1, time.Minute))
		if followUp {
			items[0].FollowUps = []storage.NewMessage{{QueueID: q.ID, WireBytes: 100, Delay: time.Hour}}
		}
		lock := fmt.Sprintf("SELECT 1 FROM message WHERE id = %d FOR UPDATE", items[0].Ref.Position/2)
		first, second := d.begin(t), d.begin(t)
		first.run(t, lock)
		settled := background(func() (storage.SettleResult, error) {
			return d.store.Settle(ctx, storage.SettleParams{Items: items})
		})
		d.awaitWaiters(t, 1, "the settlement waits")
		has := background(func() (int, error) {
			_, err := second.conn.ExecContext(ctx, lock)
			return 0, err
		})
		d.awaitWaiters(t, 2, "the second transaction waits too")
		first.run(t, "ROLLBACK")
		require.NoError(t, await(t, has, "the row").err)
		second.run(t, "ROLLBACK")
		r := await(t, settled, "the settlement")
		require.NoError(t, r.err)
		require.Equal(t, storage.ItemApplied, r.value.Items[0].Status)
	}
}

// Ordering keys are locked in a fixed order, regardless of their order in the request.
// Otherwise these operations would deadlock until they ran out of retries. The test allows a few
// deadlocks, because InnoDB's uniqueness check on message_head also locks the next index entry.
func TestOrder_NoDeadlockInAnyOrder(t *testing.T) {
	const keys, rounds = 40, 20
	d := newDatabase(t, false)
	q := queue(t, d.store, "deadlock")
	names := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("key-%d", i)
	}
	back := slices.Clone(names)
	slices.Reverse(back)
	deadlocks := func() int {
		n, err := strconv.Atoi(d.lines(t, "SELECT count FROM information_schema.innodb_metrics WHERE name = 'lock_deadlocks'")[0])
		require.NoError(t, err)
		return n
	}
	before := deadlocks()
	ctx := context.WithoutCancel(t.Context())
	round := func(order []string, reverse bool) error {
		p := storage.EnqueueParams{}
		for _, k := range order {
			p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.ID, OrderingKey: k, WireBytes: 100})
		}
		if _, err := d.store.Enqueue(ctx, p); err != nil {
			return err
		}
		r, err := d.store.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: keys / 2, Lease: time.Minute}}})
		if err != nil {
			return err
		}
		items := completions(r.Calls[0].Messages)
		if reverse {
			slices.Reverse(items)
		}
		if _, err := d.store.Settle(ctx, storage.SettleParams{Items: items}); err != nil {
			return err
		}
		_, err = d.store.SweepKeys(ctx, storage.SweepKeysParams{Limit: 1000})
		return err
	}
	work := func(order []string, reverse bool) error {
		for range rounds {
			err := round(order, reverse)
			// A worker that stalls while it holds the ordering keys makes the others reach the lock
			// timeout. InnoDB detects deadlocks at once, so they never cause ErrLocked.
			if errors.Is(err, storage.ErrLocked) {
				err = round(order, reverse)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	done := make(chan error)
	for w := range 6 {
		go func() {
			if w%2 == 1 {
				done <- work(back, true)
				return
			}
			done <- work(names, false)
		}()
	}
	for range 6 {
		require.NoError(t, <-done)
	}
	require.Less(t, deadlocks()-before, 6*rounds/5)
	require.Empty(t, d.lines(t, "SELECT key_id FROM message WHERE key_id IS NOT NULL GROUP BY key_id HAVING MIN(stage) = 2"), "keys without a head")
}
