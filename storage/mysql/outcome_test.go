package mysql_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// openProxied opens a store that connects through a fault-injecting proxy.
func openProxied(t *testing.T, d *database) (storage.Store, *proxy.Proxy) {
	t.Helper()
	p, proxyURL := proxy.ForURL(t, d.url)
	return open(t, mysql.Config{URL: proxyURL}), p
}

func isUnknown(err error) bool { return errors.Is(err, storage.ErrOutcomeUnknown) }

// awaitCut waits for the proxy to report the disconnect, which the client may notice first.
func awaitCut(t *testing.T, cut *proxy.Cutter) {
	t.Helper()
	select {
	case <-cut.Done():
	case <-time.After(hangTimeout):
		require.FailNow(t, "the connection was not cut")
	}
}

func isCommit(st proxy.Statement) bool { return strings.HasPrefix(st.SQL, "COMMIT") }

// If the response to COMMIT is lost, the store returns ErrOutcomeUnknown and does not retry. The
// caller learns whether the commit happened by repeating its request (D8).
//
// Rules: D8
func TestOutcome_LostCommitResponseIsUnknown(t *testing.T) {
	d := newDatabase(t, false)
	for _, c := range []struct {
		name string
		at   proxy.Moment
		then storage.ItemStatus
	}{
		{"committed", proxy.BeforeResponse, storage.ItemAlreadySettled},
		{"not committed", proxy.BeforeRequest, storage.ItemApplied},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, p := openProxied(t, d)
			q := queue(t, d.store, c.name)
			enqueue(t, d.store, q.ID, 1)
			claimed := claim(t, d.store, q.ID, 1, time.Hour)
			cut := p.CutAt(c.at, isCommit)
			_, err := s.Settle(t.Context(), storage.SettleParams{Items: completions(claimed)})
			require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
			awaitCut(t, cut)
			require.Eventually(t, func() bool { // The database may not have noticed the disconnect yet.
				r, err := s.Settle(t.Context(), storage.SettleParams{Items: completions(claimed)})
				return err == nil && r.Items[0].Status == c.then
			}, hangTimeout, pollEvery)

			cut = p.CutAt(c.at, proxy.Statement.Commits)
			_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: "key"}}})
			require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
			awaitCut(t, cut)
			want := map[proxy.Moment]int{proxy.BeforeResponse: 1, proxy.BeforeRequest: 0}[c.at]
			require.Equal(t, strconv.Itoa(want), d.lines(t, "SELECT COUNT(*) FROM message WHERE queue_id = ?", q.ID)[0], "the store must not retry the enqueue")
		})
	}
}

// A connection lost before COMMIT proves a rollback, so the transaction is retried (D8).
//
// Rules: D8
func TestOutcome_DisconnectBeforeCommitIsRetried(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "broken")
	for _, at := range []proxy.Moment{proxy.BeforeRequest, proxy.BeforeResponse} {
		for _, text := range []string{"START TRANSACTION", "INSERT INTO message"} {
			before := d.lines(t, "SELECT COUNT(*) FROM message")[0]
			cut := p.CutAt(at, func(st proxy.Statement) bool { return strings.Contains(st.SQL, text) })
			// An ordering key forces a transaction with a separate COMMIT.
			enqueue(t, s, q.ID, 1, withKey("key"))
			awaitCut(t, cut)
			n, err := strconv.Atoi(before)
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(n+1), d.lines(t, "SELECT COUNT(*) FROM message")[0], "%s: not twice", text)
		}
	}
}

// A read that loses its connection is retried. An unreachable database gives ErrUnavailable, not an
// unknown outcome (D3, D8).
//
// Rules: D3
func TestOutcome_Unreachable(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "away")
	cut := p.CutAt(proxy.BeforeResponse, func(st proxy.Statement) bool { return strings.Contains(st.SQL, "FROM queue") })
	_, err := s.GetQueueByID(t.Context(), q.ID)
	require.NoError(t, err, "the read ran again on another connection")
	awaitCut(t, cut)
	p.Refuse(true)
	p.Cut()
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
	p.Refuse(false)
	require.Eventually(t, func() bool { return s.Ready(t.Context()) == nil }, hangTimeout, pollEvery)
	smokeTest(t, s, "back")
}

// If the network silently drops packets, a call returns when its context ends (D3).
//
// Rules: D3
func TestOutcome_BlackHoleHonorsContext(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "hole")
	p.BlackHole(true)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.ErrorIs(t, err, storage.ErrUnavailable, "the outcome is known because no commit was sent")
	p.Cut()
	p.BlackHole(false)
	require.Eventually(t, func() bool { return s.Ready(t.Context()) == nil }, hangTimeout, pollEvery)
	require.Equal(t, "0", d.lines(t, "SELECT COUNT(*) FROM message")[0])
}

// A call whose context ends during COMMIT still succeeds if the database responds within
// commitGrace (D8).
//
// Rules: D8
func TestOutcome_CancelDuringCommit(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "leaving")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// Cancel while COMMIT is in flight.
	p.CutAt(proxy.BeforeRequest, func(st proxy.Statement) bool {
		if isCommit(st) {
			cancel()
		}
		return false
	})
	_, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: "key"}}})
	p.Disarm()
	require.NoError(t, err)
	require.Error(t, ctx.Err(), "test precondition: the context was cancelled")
	require.Equal(t, "1", d.lines(t, "SELECT COUNT(*) FROM message")[0])
}

// A call whose context ends during a lock wait returns and has no later effect.
func TestOutcome_CancelledCallHasNoEffect(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "leaving")
	items := enqueue(t, d.store, q.ID, 1)
	claimed := claim(t, d.store, q.ID, 1, time.Hour)
	release := d.lockRow(t, items[0].Ref, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	r, err := d.store.Settle(ctx, storage.SettleParams{Items: completions(claimed)})
	if err == nil {
		require.Equal(t, storage.ItemUnknown, r.Items[0].Status)
	} else {
		require.ErrorIs(t, err, storage.ErrUnavailable)
	}
	release()
	require.Eventually(t, func() bool { // The abandoned statement may briefly keep the row locked.
		r, err := d.store.Settle(t.Context(), storage.SettleParams{Items: completions(claimed)})
		require.False(t, isUnknown(err))
		return err == nil && r.Items[0].Status == storage.ItemApplied
	}, hangTimeout, pollEvery)
}

// failInserts makes the next n message inserts fail with the given error number. It counts the
// inserts with AUTO_INCREMENT, so that a rollback does not undo the count.
func (d *database) failInserts(t *testing.T, number, n int) {
	t.Helper()
	d.exec(t, "CREATE TABLE IF NOT EXISTS broken_tries (n INT AUTO_INCREMENT PRIMARY KEY)")
	d.exec(t, "TRUNCATE TABLE broken_tries")
	d.exec(t, "DROP TRIGGER IF EXISTS broken")
	d.exec(t, fmt.Sprintf(`CREATE TRIGGER broken BEFORE INSERT ON message FOR EACH ROW BEGIN
		INSERT INTO broken_tries VALUES (NULL);
		IF LAST_INSERT_ID() <= %d THEN
			SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = %d, MESSAGE_TEXT = 'on purpose';
		END IF;
		END`, n, number))
}

// tries returns the number of inserts since failInserts. It counts as one itself.
func (d *database) tries(t *testing.T) int {
	t.Helper()
	d.exec(t, "INSERT INTO broken_tries VALUES (NULL)")
	n, err := strconv.Atoi(d.lines(t, "SELECT MAX(n) - 1 FROM broken_tries")[0])
	require.NoError(t, err)
	return n
}

// The store must retry only the database errors that are safe to retry. For the others, it
// must return a storage error that shows whether the write could have committed (D8).
//
// Rules: D8
func TestOutcome_Failures(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "failures")
	one := func(key string) error {
		m := storage.NewMessage{QueueID: q.ID, IdempotencyKey: key}
		if strings.HasPrefix(key, "ordered") {
			m.OrderingKey = key
		}
		_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		return err
	}
	for _, key := range []string{"", "keyed", "ordered"} {
		for _, number := range []int{1213, 1412, 3101} {
			d.failInserts(t, number, 2)
			if key != "" {
				key += strconv.Itoa(number)
			}
			require.NoError(t, one(key), "error %d must be retried", number)
			require.Equal(t, 3, d.tries(t))
			d.failInserts(t, number, 1000)
			if key != "" {
				key += "again"
			}
			err := one(key)
			require.ErrorIs(t, err, storage.ErrLostRace, number)
			require.NotErrorIs(t, err, storage.ErrLocked)
			require.LessOrEqual(t, d.tries(t), 20, "retries must be bounded")
		}
		for _, number := range []int{1290, 1836, 1792, 1021, 1114} {
			d.failInserts(t, number, 1000)
			require.ErrorIs(t, one(key), storage.ErrUnavailable, number)
			require.Equal(t, 1, d.tries(t), "%d", number)
		}
		for _, number := range []int{1317, 1969, 3024} {
			d.failInserts(t, number, 1000)
			// Without an ordering key, one query inserts and commits, so the interruption may have
			// come after the commit.
			want := storage.ErrOutcomeUnknown
			if strings.HasPrefix(key, "ordered") {
				want = storage.ErrUnavailable
			}
			require.ErrorIs(t, one(key), want, number)
			require.Equal(t, 1, d.tries(t), "%d", number)
		}
		d.failInserts(t, 1205, 1000)
		require.ErrorIs(t, one(key), storage.ErrLocked)
		for _, number := range []int{1146, 1054} {
			d.failInserts(t, number, 1000)
			require.ErrorIs(t, one(key), storage.ErrSchema, number)
		}
		d.failInserts(t, 1690, 1000)
		err := one(key)
		require.Error(t, err)
		require.NotErrorIs(t, err, storage.ErrUnavailable, "an internal error must not be reported as an outage")
		require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
	}
}

// After a failover, open connections may still point to the old, read-only server. The store
// discards them so that it can reach the new primary (D3).
//
// Rules: D3
func TestOutcome_DiscardsReadOnlyConnections(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "failover")
	for _, key := range []string{"", "key"} {
		m := storage.NewMessage{QueueID: q.ID, IdempotencyKey: key}
		put := func() error {
			_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
			return err
		}
		d.failInserts(t, 1836, 3)
		before := p.Accepted()
		for range 3 {
			require.ErrorIs(t, put(), storage.ErrUnavailable)
		}
		require.NoError(t, put())
		require.Equal(t, 3, p.Accepted()-before, "each failure must replace one connection")
		require.NoError(t, s.Ready(t.Context()))
		require.Equal(t, 3, p.Accepted()-before, "successful calls must reuse the connection")
	}
}

// Killed sessions produce only ErrUnavailable or ErrOutcomeUnknown, and the store recovers.
//
// Rules: D3, D8
func TestOutcome_KilledSessions(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "killed")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 4)
	accepted := make(chan int, 4)
	for range 4 {
		go func() {
			n := 0
			for ctx.Err() == nil {
				_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
				switch {
				case err == nil:
					n++
				case !errors.Is(err, storage.ErrUnavailable) && !isUnknown(err):
					ended <- err
					accepted <- n
					return
				}
			}
			ended <- nil
			accepted <- n
		}()
	}
	for range 20 {
		d.disconnect(t)
	}
	cancel()
	sum := 0
	for range 4 {
		require.NoError(t, <-ended)
		sum += <-accepted
	}
	have, err := strconv.Atoi(d.lines(t, "SELECT COUNT(*) FROM message")[0])
	require.NoError(t, err)
	require.GreaterOrEqual(t, have, sum, "E10: acknowledged messages must be stored")
	require.Eventually(t, func() bool { return d.store.Ready(t.Context()) == nil }, hangTimeout, pollEvery)
}

func TestOutcome_LockTimeoutReturnsErrLocked(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "locked")
	end := d.lockIdempotencyKey(t, q.ID, "key")
	defer end(false)
	m := storage.NewMessage{QueueID: q.ID, IdempotencyKey: "key"}
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
	require.ErrorIs(t, err, storage.ErrLocked)
}

// The database ends the transaction of a replica that has gone silent, which frees its locks (W9).
//
// Rules: W9
func TestOutcome_SilentSessionLosesItsLocks(t *testing.T) {
	need.Slow(t, "waits for the session's timeout")
	d := newDatabase(t, false)
	s, _ := openProxied(t, d)
	queue(t, s, "silent")
	pool, err := mysql.Pool(d.url)
	require.NoError(t, err)
	defer func() { _ = pool.Close() }()
	silent, err := pool.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer func() { _ = silent.Rollback() }()
	const lock = "SELECT 1 FROM queue FOR UPDATE"
	_, err = silent.ExecContext(t.Context(), lock)
	require.NoError(t, err)
	_, err = pool.ExecContext(t.Context(), "SET innodb_lock_wait_timeout = 15; "+lock)
	require.NoError(t, err)
}
