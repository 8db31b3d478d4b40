package sqlite

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// keyRow describes a message with an ordering key. Tests insert it with plain SQL to build states
// that are hard or impossible to reach through the API.
type keyRow struct {
	id, stage int
	state     storage.State
	leased    bool // the lease has not expired
}

// writeKey inserts an ordering key with the given messages and returns its id. blockedBy is the id
// of a dead message, or nil.
func writeKey(t *testing.T, s *Store, queueID int64, key string, blockedBy any, rows ...keyRow) int64 {
	t.Helper()
	var id int64
	require.NoError(t, openDB(t, s, false).QueryRowContext(t.Context(),
		"INSERT INTO ordering_key (queue_id, name, blocked_by) VALUES (?, ?, 2 * ? + 1) RETURNING key_id", queueID, key, blockedBy).Scan(&id))
	for _, r := range rows {
		end := -1
		if r.leased {
			end = 1
		}
		_, err := openDB(t, s, false).ExecContext(t.Context(), `
			INSERT INTO message (id, queue_id, stage, neg_priority, ready_time, state, token, lease_end, attempt, max_attempts, key_id,
			                     create_time, wire_bytes, content_type, idempotency_key, payload_bytes, payload, waits_for)
			VALUES (?1, ?2, ?3, 0, 0, ?4, zeroblob(16), `+clockExpr+` + ?5 * 3600000000, 1, 0, ?6, 0, 0, '', '', 0, x'', iif(?3 = 2, 3, 0))`,
			r.id, queueID, r.stage, r.state, end, id)
		require.NoError(t, err)
	}
	return id
}

func writeDead(t *testing.T, s *Store, queueID int64, id int, state storage.State) {
	t.Helper()
	_, err := openDB(t, s, false).ExecContext(t.Context(), `
		INSERT INTO dead (id, queue_id, state, finish_time, action, dead_reason, attempt, max_attempts, priority, ready_time, create_time,
		                  worker_id, last_error, reason_code, content_type, idempotency_key, ordering_key, wire_bytes, payload_bytes, payload)
		VALUES (?1, ?2, ?3, `+clockExpr+`, 0, 1, 1, 0, 0, 0, 0, '', '', '', '', '', '', 0, 0, x'')`, id, queueID, state)
	require.NoError(t, err)
}

func orderedQueue(t *testing.T, s *Store, name string, mode storage.OrderingMode) storage.Queue {
	t.Helper()
	q, err := s.CreateQueue(t.Context(), name, storage.QueueSettings{CompletedRetention: time.Hour, Ordering: mode}, 0)
	require.NoError(t, err)
	return q
}

// A unique index allows only one head per ordering key, even if SQL bypasses the store.
//
// Rules: O1
func TestOrdering_TheDatabaseRefusesTwoHeads(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "heads", storage.OrderingSkipDead)
	writeKey(t, s, q.ID, "a", nil, keyRow{id: 1}, keyRow{id: 2, stage: stageParked})
	for _, stage := range []int{stageReady, stageDelayed} {
		_, err := openDB(t, s, false).ExecContext(t.Context(), "UPDATE message SET stage = ? WHERE id = 2", stage)
		require.ErrorContains(t, err, "UNIQUE constraint failed")
	}
	_, err := openDB(t, s, false).ExecContext(t.Context(), "UPDATE message SET stage = 1 WHERE id = 1")
	require.NoError(t, err, "the head itself may be delayed")
}

// For each initial state of an ordering key, SweepKeys must choose the correct head, unblock the
// key if its dead letter no longer blocks it, and delete the key if it is unused.
//
// Rules: O9
func TestOrdering_SweepKeysRepairsHeads(t *testing.T) {
	const gone, none = -1, 0
	live := func(stage int) keyRow { return keyRow{id: 20, stage: stage} }
	behind := keyRow{id: 30, stage: stageParked}
	processing := func(id int, leased bool) keyRow {
		return keyRow{id: id, state: storage.StateProcessing, leased: leased}
	}
	skip, block := storage.OrderingSkipDead, storage.OrderingBlockOnDead
	for _, c := range []struct {
		name      string
		mode      storage.OrderingMode
		blockedBy any
		dead      storage.State // state of the message at id 10; 0 if absent
		rows      []keyRow
		head      int // expected head id, or the constant none (no head) or gone (ordering key deleted)
		blocked   bool
	}{
		{name: "correct head", mode: skip, rows: []keyRow{live(stageReady), behind}, head: 20},
		{name: "delayed head", mode: skip, rows: []keyRow{live(stageDelayed), behind}, head: 20},
		{name: "idle", mode: skip, head: gone},
		{name: "idle after a dead message", mode: skip, dead: storage.StateDead, head: gone},
		{name: "no head", mode: skip, rows: []keyRow{live(stageParked), behind}, head: 20},
		{name: "wrong head", mode: skip, rows: []keyRow{live(stageParked), {id: 30}}, head: 20},
		{name: "wrong head with expired lease", mode: skip, rows: []keyRow{live(stageParked), processing(30, false)}, head: 20},
		{name: "wrong head with live lease", mode: skip, rows: []keyRow{live(stageParked), processing(30, true)}, head: 30},
		{name: "wrong head with settlement mark", mode: skip, rows: []keyRow{live(stageParked), {id: 30, state: storage.StateSettling}}, head: 30},
		{name: "parked message with expired lease", mode: skip, rows: []keyRow{{id: 20, stage: stageParked, state: storage.StateProcessing}, behind}, head: 20},
		{name: "blocked", mode: block, blockedBy: 10, dead: storage.StateDead, rows: []keyRow{live(stageParked), behind}, head: none, blocked: true},
		{name: "blocked and empty", mode: block, blockedBy: 10, dead: storage.StateDead, head: none, blocked: true},
		{name: "message precedes blocker", mode: block, blockedBy: 10, dead: storage.StateDead, rows: []keyRow{{id: 5, stage: stageParked}, behind}, head: 5, blocked: true},
		{name: "blocker deleted", mode: block, blockedBy: 10, rows: []keyRow{live(stageParked), behind}, head: 20},
		{name: "blocker cancelled", mode: block, blockedBy: 10, dead: storage.StateCancelled, rows: []keyRow{live(stageParked)}, head: 20},
		{name: "blocker redriven", mode: block, blockedBy: 20, rows: []keyRow{live(stageParked), behind}, head: 20},
		{name: "blocker deleted and key empty", mode: block, blockedBy: 10, head: gone},
		{name: "mode changed", mode: skip, blockedBy: 10, dead: storage.StateDead, rows: []keyRow{live(stageParked)}, head: 20},
		{name: "mode changed and key empty", mode: skip, blockedBy: 10, dead: storage.StateDead, head: gone},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
			q := orderedQueue(t, s, "repaired", c.mode)
			right := orderedQueue(t, s, "right", c.mode)
			writeKey(t, s, right.ID, "a", nil, keyRow{id: 1}, keyRow{id: 2, stage: stageParked})
			if c.dead != 0 {
				writeDead(t, s, q.ID, 10, c.dead)
			}
			before := none
			for _, r := range c.rows {
				if r.stage != stageParked {
					before = r.id
				}
			}
			id := writeKey(t, s, q.ID, "a", c.blockedBy, c.rows...)
			res, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
			require.NoError(t, err)
			wantReady := []int64(nil)
			if c.head > 0 && c.head != before {
				wantReady = []int64{q.ID}
			}
			require.Equal(t, wantReady, res.Ready)
			require.Zero(t, res.Next)
			if c.head == gone {
				require.Equal(t, 1, res.Removed)
				require.Zero(t, count(t, s, "SELECT count(*) FROM ordering_key WHERE key_id = ?", id))
				return
			}
			require.Zero(t, res.Removed)
			require.Equal(t, c.head, count(t, s, "SELECT coalesce(max(id), 0) FROM message WHERE key_id = ? AND stage < 2", id))
			require.Equal(t, len(c.rows), count(t, s, "SELECT count(*) FROM message WHERE key_id = ?", id))
			require.Equal(t, c.blocked, count(t, s, "SELECT blocked_by IS NOT NULL FROM ordering_key WHERE key_id = ?", id) == 1)
			res, err = s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
			require.NoError(t, err)
			require.Empty(t, res.Ready, "a second sweep must find nothing")
		})
	}
}

func TestOrdering_IdleSweepKeysTakesNoWriteLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := Open(t.Context(), Config{Path: path, BusyTimeout: 20 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q := orderedQueue(t, s, "idle", storage.OrderingSkipDead)
	writeKey(t, s, q.ID, "a", nil, keyRow{id: 1}, keyRow{id: 2, stage: stageParked})
	lock, err := openDB(t, openAt(t, path), false).Conn(t.Context())
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	require.NoError(t, err)
	_, err = s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "DELETE FROM message WHERE id = 1")
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "COMMIT")
	require.NoError(t, err)
	_, err = lock.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	require.NoError(t, err)
	_, err = s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
	require.ErrorIs(t, err, storage.ErrUnavailable, "a repair needs the write lock")
	_, err = lock.ExecContext(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	require.NoError(t, lock.Close())
	res, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
	require.NoError(t, err)
	require.Equal(t, []int64{q.ID}, res.Ready)
}

// One SweepKeys call handles more ordering keys than fit in a single transaction.
//
// Rules: O9
func TestOrdering_SweepKeysInBatches(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "batches", storage.OrderingSkipDead)
	const n = 2*sweepRows + 10
	for i := range n {
		writeKey(t, s, q.ID, fmt.Sprint(i), nil)
	}
	writeKey(t, s, q.ID, "used", nil, keyRow{id: 1, stage: stageParked})
	res, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: n + 1})
	require.NoError(t, err)
	require.Equal(t, n, res.Removed)
	require.Equal(t, []int64{q.ID}, res.Ready)
	require.Equal(t, 1, count(t, s, "SELECT count(*) FROM ordering_key"))
}

// A change of limits that commits just before a group's first members cannot wake the group.
//
// Rules: G5
func TestOrdering_FirstMembersSurviveConcurrentChangeOfLimits(t *testing.T) {
	for name, settings := range map[string]storage.QueueSettings{
		"paused":  {GroupOverrides: storage.NewGroupOverrides(map[string]storage.GroupLimit{"g": {Paused: true}})},
		"limited": {PerGroup: storage.GroupLimit{MaxInFlight: 1}},
	} {
		s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
		q, err := s.CreateQueue(t.Context(), name, settings, 0)
		require.NoError(t, err)
		member := storage.NewMessage{QueueID: q.ID, GroupKey: "g"}
		_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{member, member}})
		require.NoError(t, err)
		_, err = openDB(t, s, false).ExecContext(t.Context(), "UPDATE queue SET group_overrides = NULL, group_max_in_flight = 0")
		require.NoError(t, err)

		_, err = s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10, SkipScan: true})
		require.NoError(t, err)
		require.Equal(t, 2, count(t, s, "SELECT count(*) FROM message WHERE stage = 0"), name)
		require.Zero(t, count(t, s, "SELECT count(wake_time) FROM ordering_key"), name)
	}
}

// The scan corrects a group's stored number of admitted members, and deletes the group once it is
// empty.
//
// Rules: G1
func TestOrdering_SweepKeysRecountsAdmittedMembers(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q, err := s.CreateQueue(t.Context(), "recount", storage.QueueSettings{PerGroup: storage.GroupLimit{MaxInFlight: 2}}, 0)
	require.NoError(t, err)
	member := storage.NewMessage{QueueID: q.ID, GroupKey: "g"}
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{member, member, member, member}})
	require.NoError(t, err)
	scanAfter := func(damage string) {
		_, err := openDB(t, s, false).ExecContext(t.Context(), damage)
		require.NoError(t, err)
		_, err = s.SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 10})
		require.NoError(t, err)
	}
	for _, damage := range []string{"UPDATE ordering_key SET admitted = 0", "DELETE FROM message WHERE id = 1"} {
		scanAfter(damage)
		require.Equal(t, 2, count(t, s, "SELECT admitted FROM ordering_key"), damage)
		require.Equal(t, 2, count(t, s, "SELECT count(*) FROM message WHERE stage = 0"), damage)
	}
	scanAfter("DELETE FROM message")
	require.Zero(t, count(t, s, "SELECT count(*) FROM ordering_key"))
}

// fillKey inserts n parked messages behind a delayed head.
func fillKey(t *testing.T, s *Store, queueID int64, key string, n int) {
	t.Helper()
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: queueID, OrderingKey: key, Delay: time.Hour}}})
	require.NoError(t, err)
	fill(t, s, queueID, n, 0)
	_, err = openDB(t, s, false).ExecContext(t.Context(), `UPDATE message SET stage = 2, waits_for = 3, key_id = (SELECT key_id FROM ordering_key WHERE queue_id = ?1 AND name = ?2)
		WHERE queue_id = ?1 AND stage = 0`, queueID, key)
	require.NoError(t, err)
}

// A large backlog on one ordering key must not slow down other keys. Processing their messages may
// read at most three times as many database pages as in an empty queue.
func TestOrdering_CostOfAnotherKey_NoRace(t *testing.T) {
	need.NoRace(t, "fills large tables, with no concurrency")
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "cost", storage.OrderingSkipDead)
	empty := costOfKey(t, s, q.ID)
	fillKey(t, s, q.ID, "parked", scaled(200_000))
	parked := costOfKey(t, s, q.ID)
	t.Logf("pages per cycle: empty %d, with a large key %d", empty, parked)
	require.LessOrEqual(t, parked, 3*empty)

	// Promoting the next message of the backlogged ordering key must be just as cheap.
	moved := make([]int, 11)
	for i := range moved {
		head := storage.Ref{QueueID: q.ID}
		require.NoError(t, openDB(t, s, false).QueryRowContext(t.Context(),
			"SELECT 2 * id + 1, create_time FROM message ORDER BY id LIMIT 1").Scan(&head.Position, &head.Created))
		moved[i] = pagesRead(t, s, func() {
			res, err := s.Cancel(t.Context(), head)
			require.NoError(t, err)
			require.True(t, res.Ready)
		})
	}
	t.Logf("pages to cancel the head: %d", slices.Min(moved))
	require.LessOrEqual(t, slices.Min(moved), 3*empty)
	st, err := s.QueueStats(t.Context(), q.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, scaled(200_000)-11, st.Blocked)
}

// costOfKey returns the number of database pages read to enqueue, claim and complete one message
// with an ordering key. It reports the minimum of several runs.
func costOfKey(t *testing.T, s *Store, queueID int64) int {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	var pages []int
	for i := range 11 {
		pages = append(pages, pagesRead(t, s, func() {
			_, err := s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: queueID, OrderingKey: fmt.Sprint("other ", i%3)}}})
			require.NoError(t, err)
			c, err := s.Claim(ctx, storage.ClaimParams{QueueID: queueID, Calls: []storage.ClaimCall{{Max: 10, Lease: time.Hour}}})
			require.NoError(t, err)
			require.Len(t, c.Calls[0].Messages, 1)
			m := c.Calls[0].Messages[0]
			st, err := s.Settle(ctx, storage.SettleParams{Items: []storage.Settlement{{Ref: m.Message.Ref, Token: m.Token, Action: storage.ActionComplete}}})
			require.NoError(t, err)
			require.Equal(t, storage.ItemApplied, st.Items[0].Status)
		}))
	}
	return slices.Min(pages)
}
