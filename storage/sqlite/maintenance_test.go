package sqlite

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// retentionQueue creates a queue that retains completed messages for one hour and dead ones for
// two.
func retentionQueue(t *testing.T, s *Store, name string) storage.Queue {
	t.Helper()
	q, err := s.CreateQueue(t.Context(), name, storage.QueueSettings{
		CompletedRetention: time.Hour, DeadRetention: 2 * time.Hour,
	}, 0)
	require.NoError(t, err)
	return q
}

// count runs a query that returns one integer.
func count(t *testing.T, s *Store, text string, a ...any) int {
	t.Helper()
	var n int
	require.NoError(t, openDB(t, s, false).QueryRowContext(t.Context(), text, a...).Scan(&n))
	return n
}

// fillCompleted inserts n completed messages with plain SQL. Their finish time is the current time
// minus age.
func fillCompleted(t *testing.T, s *Store, queueID int64, n int, age time.Duration) {
	t.Helper()
	_, err := openDB(t, s, false).ExecContext(t.Context(), `
		WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
		INSERT INTO completed (id, queue_id, finish_time, token, attempt, max_attempts, priority, ready_time, create_time, worker_id,
		                       last_error, reason_code, content_type, idempotency_key, ordering_key, payload_bytes, payload)
		SELECT (SELECT last FROM message_sequence) + i, ?2, `+clockExpr+` - ?3, x'00', 1, 1, 0, 0, 0, '', '', '', '', 'k' || i, '', 100, zeroblob(100)
		FROM n`, n, queueID, age.Microseconds())
	require.NoError(t, err)
	_, err = openDB(t, s, false).ExecContext(t.Context(), "UPDATE message_sequence SET last = last + ?", n)
	require.NoError(t, err)
}

// Sweep must give the expected outcome for every combination of state, lease, cancellation, expiry
// and attempts.
//
// Rules: C18, E7, S14
func TestMaintenance_SweepOutcomes(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "mix")
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	past, future := now.Add(-time.Minute).UnixMicro(), now.Add(time.Hour).UnixMicro()
	type want struct {
		state  storage.State
		reason storage.DeadReason
	}
	wants := map[int64]want{}
	var sum storage.SweepResult
	id := int64(0)
	for _, state := range []storage.State{storage.StatePending, storage.StateProcessing, storage.StateSettling} {
		for _, leaseEnd := range []int64{past, future} {
			for _, cancel := range []bool{false, true} {
				for _, expire := range []any{nil, past, future} {
					for _, attempts := range [][2]int{{1, 0}, {1, 1}, {1, 2}} {
						id++
						w := want{state: state}
						used := state == storage.StateProcessing && attempts[1] > 0 && attempts[0] >= attempts[1]
						held := state == storage.StateSettling || state == storage.StateProcessing && leaseEnd == future
						switch {
						case held:
						case cancel:
							w = want{storage.StateCancelled, storage.DeadReasonNone}
							sum.Cancelled++
						case expire == past:
							w = want{storage.StateDead, storage.DeadReasonExpired}
							sum.Expired++
						case used:
							w = want{storage.StateDead, storage.DeadReasonLeaseExpired}
							sum.Dead++
						}
						wants[id] = w
						_, err := openDB(t, s, false).ExecContext(t.Context(), `
							INSERT INTO message (id, queue_id, stage, neg_priority, ready_time, state, token, lease_end, attempt, max_attempts,
							                     cancel_requested, create_time, expire_time, wire_bytes, content_type, idempotency_key, payload_bytes, payload)
							VALUES (?1, ?2, 0, 0, 0, ?3, zeroblob(16), ?4, ?5, ?6, ?7, 0, ?8, 0, '', '', 0, x'')`,
							id, q.ID, state, leaseEnd, attempts[0], attempts[1], cancel, expire)
						require.NoError(t, err)
					}
				}
			}
		}
	}
	var got storage.SweepResult
	pages := 0
	for p := (storage.SweepParams{Limit: 10}); ; pages++ {
		res, err := s.Sweep(t.Context(), p)
		require.NoError(t, err)
		got.Dead, got.Expired, got.Cancelled = got.Dead+res.Dead, got.Expired+res.Expired, got.Cancelled+res.Cancelled
		p.After = res.Next
		if len(p.After) == 0 {
			break
		}
	}
	require.Equal(t, sum, got)
	require.Equal(t, (sum.Dead+sum.Expired+sum.Cancelled)/10, pages, "Limit must bound the page size")
	for id, w := range wants {
		var g want
		live := count(t, s, "SELECT count(*) FROM message WHERE id = ?", id)
		if live == 1 {
			require.NoError(t, openDB(t, s, false).QueryRowContext(t.Context(), "SELECT state FROM message WHERE id = ?", id).Scan(&g.state))
		} else {
			require.NoError(t, openDB(t, s, false).QueryRowContext(t.Context(), "SELECT state, dead_reason FROM dead WHERE id = ? AND action = 0", id).
				Scan(&g.state, &g.reason))
		}
		require.Equal(t, w, g, "id %d", id)
	}
	require.Equal(t, len(wants), count(t, s, "SELECT (SELECT count(*) FROM message) + (SELECT count(*) FROM dead)"))
}

// Rules: C18
func TestMaintenance_SweepIgnoresDuplicateRefs(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "twice")
	e, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, ExpireTime: time.UnixMilli(1)}}})
	require.NoError(t, err)
	ref := e.Items[0].Ref
	foreign := storage.Ref{QueueID: q.ID + 1, Position: ref.Position}
	res, err := s.Sweep(t.Context(), storage.SweepParams{Refs: []storage.Ref{foreign}, Limit: 10})
	require.NoError(t, err)
	require.Zero(t, res.Expired, "the reference names another queue")
	res, err = s.Sweep(t.Context(), storage.SweepParams{Refs: []storage.Ref{ref, foreign, ref}, Limit: 10})
	require.NoError(t, err)
	require.Equal(t, 1, res.Expired)
}

func TestMaintenance_IdleMaintenanceTakesNoWriteLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := Open(t.Context(), Config{Path: path, BusyTimeout: 20 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q := retentionQueue(t, s, "idle")
	fill(t, s, q.ID, 100, 0)
	fillCompleted(t, s, q.ID, 10, 0)
	lock, err := openDB(t, openAt(t, path), false).Conn(t.Context())
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	require.NoError(t, err)

	swept, err := s.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Zero(t, swept.Dead+swept.Expired+swept.Cancelled)
	retained, err := s.Retain(t.Context(), storage.RetainParams{Limit: 1000})
	require.NoError(t, err)
	require.Zero(t, retained.Deleted)
	require.False(t, retained.More)

	// A sweep that finds an expired message must take the write lock.
	_, err = lock.ExecContext(t.Context(), "UPDATE message SET expire_time = 1 WHERE id = 1")
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "COMMIT")
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	require.NoError(t, err)
	_, err = s.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	_, err = lock.ExecContext(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	require.NoError(t, lock.Close())
	swept, err = s.Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, 1, swept.Expired)
}

// A large Retain call must not starve writers on this store or on another one.
//
// Rules: D6
func TestMaintenance_RetainDoesNotStarveWriters(t *testing.T) {
	const rows = 4000
	path := filepath.Join(t.TempDir(), "q.db")
	s, peer := openAt(t, path), openAt(t, path)
	q := retentionQueue(t, s, "old")
	fillCompleted(t, s, q.ID, rows, 2*time.Hour)
	fillCompleted(t, s, q.ID, 7, 50*time.Minute)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	type writer struct {
		writes int
		err    error
	}
	done := make(chan writer, 2)
	for _, w := range []*Store{s, peer} {
		go func() {
			var res writer
			for ctx.Err() == nil && res.err == nil {
				_, res.err = w.Enqueue(context.WithoutCancel(ctx), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
				res.writes++
			}
			done <- res
		}()
	}
	res, err := s.Retain(t.Context(), storage.RetainParams{Limit: rows})
	stop()
	require.NoError(t, err)
	require.Equal(t, rows, res.Deleted)
	writes := 0
	for range 2 {
		w := <-done
		require.NoError(t, w.err)
		require.Positive(t, w.writes, "each writer must make progress")
		writes += w.writes
	}
	// Scheduling decides which store writes between two Retain transactions, so check the combined
	// number of writes.
	require.Greater(t, writes, rows/retainRows/4, "writes between batches")
	require.Equal(t, 7, count(t, s, "SELECT count(*) FROM completed"), "messages within retention must remain")
}

// Retain frees an idempotency key only if it still belongs to the deleted message. It also checks
// the retention period again at the time of deletion.
//
// Rules: D6, E5
func TestMaintenance_RetentionFreesTheKey(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "keys")
	fillCompleted(t, s, q.ID, 2, 90*time.Minute)
	_, err := openDB(t, s, false).ExecContext(t.Context(), `INSERT INTO idempotency_key (queue_id, name, position, content_hash, create_time)
		VALUES (?1, 'k1', 2, x'', 0), (?1, 'k2', 77, x'', 0)`, q.ID)
	require.NoError(t, err)

	longer := q.QueueSettings
	longer.CompletedRetention = 3 * time.Hour
	r := &pacedRunner{runner: runner{s}, t: t, before: func() {
		_, err := s.UpdateQueue(t.Context(), q.Name, longer, 0)
		require.NoError(t, err)
	}}
	res, err := newShared(r, s.cfg).Retain(t.Context(), storage.RetainParams{Limit: 10})
	require.NoError(t, err)
	require.Equal(t, 1, r.writes)
	require.Zero(t, res.Deleted, "retention was extended after the search")
	_, err = s.UpdateQueue(t.Context(), q.Name, q.QueueSettings, 0)
	require.NoError(t, err)

	res, err = s.Retain(t.Context(), storage.RetainParams{Limit: 1})
	require.NoError(t, err)
	require.Equal(t, 1, res.Deleted)
	require.True(t, res.More)
	res, err = s.Retain(t.Context(), storage.RetainParams{Limit: 10})
	require.NoError(t, err)
	require.Equal(t, 1, res.Deleted)
	require.False(t, res.More)
	require.Zero(t, count(t, s, "SELECT count(*) FROM idempotency_key WHERE name = 'k1'"))
	require.Equal(t, 1, count(t, s, "SELECT count(*) FROM idempotency_key WHERE name = 'k2'"), "the key belongs to another message")
}

// Settlement history is kept for at least ten minutes, and its deletion respects Limit.
//
// Rules: D6, S5
func TestMaintenance_HistoryIsDeletedInBatches(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	brief, err := s.CreateQueue(t.Context(), "brief", storage.QueueSettings{CompletedRetention: time.Minute}, 0)
	require.NoError(t, err)
	long := retentionQueue(t, s, "long")
	const old = 2*retainRows + 10
	add := func(queueID int64, from, n int, age time.Duration) {
		_, err := openDB(t, s, false).ExecContext(t.Context(), `
			WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?3)
			INSERT INTO settlement (id, token, queue_id, action, outcome, dead_reason, settle_time)
			SELECT ?2 + i, zeroblob(16), ?1, 2, 2, 0, `+clockExpr+` - ?4 FROM n`, queueID, from, n, age.Microseconds())
		require.NoError(t, err)
	}
	add(brief.ID, 0, 5, 9*time.Minute)
	add(brief.ID, 1000, old, 11*time.Minute)
	add(long.ID, 3000, 5, 50*time.Minute)
	left := func() int { return count(t, s, "SELECT count(*) FROM settlement") }

	res, err := s.Retain(t.Context(), storage.RetainParams{Limit: old - 20})
	require.NoError(t, err)
	require.Equal(t, old-20, res.Deleted)
	require.True(t, res.More)
	require.Equal(t, 30, left())
	res, err = s.Retain(t.Context(), storage.RetainParams{Limit: old})
	require.NoError(t, err)
	require.False(t, res.More)
	require.Equal(t, 10, left(), fmt.Sprint("records within retention must remain:", res))
}
