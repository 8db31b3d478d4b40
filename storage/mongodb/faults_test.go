package mongodb

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/storagetest"
)

func TestFaults(t *testing.T) {
	t.Parallel()
	db := newDatabase(t)
	run := func(name string, test func(*testing.T, *database, testQueue, *hook)) {
		t.Run(name, func(t *testing.T) {
			h := new(hook)
			test(t, db, newQueue(t, db.open(t, h.options()), name), h)
		})
	}
	run("E10_repeated_change_waits_for_a_majority", repeatedChange)
	run("S1_large_messages_settle_in_several_transactions", largeSettlement)
	run("I3_E12_deleted_queue_does_not_delay_marks", marksOfDeletedQueue)
	run("O9_waiting_repairs_do_not_delay_others", waitingRepairs)
	run("C14_maintenance_reads_few_leases", oldClaimIDs)
	run("D6_purge_of_a_long_history_is_bounded", longHistory)
	run("dropped_database_can_be_migrated", droppedDatabase) // must be last
}

// A transaction can read a change that a failover would undo. Only its commit rules that out.
func repeatedChange(t *testing.T, _ *database, q testQueue, h *hook) {
	t.Helper()
	res, err := q.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.id}}})
	require.NoError(t, err)
	stored, err := q.GetQueueByID(t.Context(), q.id)
	require.NoError(t, err)
	commits := 0
	h.always(func(e *event.CommandStartedEvent) {
		if e.CommandName == "commitTransaction" {
			commits++
		}
	})
	for range 2 {
		_, err = q.Cancel(t.Context(), res.Items[0].Ref)
		require.NoError(t, err)
		_, err = q.SetPaused(t.Context(), stored.Name, true)
		require.NoError(t, err)
	}
	require.Equal(t, 4, commits)
}

func largeSettlement(t *testing.T, db *database, q testQueue, h *hook) {
	t.Helper()
	q.enqueue(t, 5, storage.NewMessage{})
	claimed := q.claim(t, 5, time.Hour)
	for _, c := range claimed {
		db.update(t.Context(), t, c.Message.Ref, doc("$set", doc("payloadBytes", maxPayload)))
	}
	commits := 0
	h.always(func(e *event.CommandStartedEvent) {
		if e.CommandName == "commitTransaction" {
			commits++
		}
	})
	q.settle(t, storage.ActionComplete, claimed...)
	require.Equal(t, 3, commits)
}

// A deleted queue has more than a page of marks, and they are older than another queue's.
func marksOfDeletedQueue(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	const page = 2
	now, deleted := time.Now(), newQueue(t, q.Store, "deleted")
	deleted.enqueue(t, page+1, storage.NewMessage{})
	for _, c := range deleted.claim(t, page+1, time.Hour) {
		db.mark(t, c.Message.Ref, now.Add(-time.Second))
	}
	q.enqueue(t, 1, storage.NewMessage{})
	ref := q.claim(t, 1, time.Hour)[0].Message.Ref
	db.mark(t, ref, now)
	_, err := q.DeleteQueue(t.Context(), "deleted", true)
	require.NoError(t, err)
	var finished []storage.AppliedMark
	for more := true; more; {
		res, err := q.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: page})
		require.NoError(t, err)
		finished, more = append(finished, res.Finished...), res.More
	}
	require.Equal(t, []storage.AppliedMark{{Ref: ref, Outcome: storage.OutcomeCompleted}}, finished)
}

// A full page of repairs waits for live leases, while a later repair can finish.
func waitingRepairs(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	now := time.Now().Truncate(tick)
	db.clock.Store(&now)
	defer db.clock.Store(nil)
	redriveBehindLeases := func(q testQueue, keys int, lease time.Duration) []storage.Claimed {
		var p storage.EnqueueParams
		for i := range 2 * keys {
			p.Messages = append(p.Messages, storage.NewMessage{QueueID: q.id, OrderingKey: strconv.Itoa(i % keys)})
		}
		_, err := q.Enqueue(t.Context(), p)
		require.NoError(t, err)
		dead := q.claim(t, keys, time.Hour)
		q.settle(t, storage.ActionDeadLetter, dead...)
		q.claim(t, keys, lease)
		res, err := storagetest.RedriveMatching(t.Context(), q, storage.ListMessagesParams{QueueID: q.id})
		require.NoError(t, err)
		require.Equal(t, keys, res.Count)
		return dead
	}
	redriveBehindLeases(q, maintenanceBatch, time.Hour)
	other := newQueue(t, q.Store, "other")
	redriven := redriveBehindLeases(other, 1, time.Second)[0]
	db.clock.Store(new(now.Add(time.Second)))
	for range 2 {
		_, err := q.SweepKeys(t.Context(), storage.SweepKeysParams{})
		require.NoError(t, err)
	}
	require.Equal(t, redriven.Message.Ref, other.claim(t, 1, time.Hour)[0].Message.Ref)
}

// Maintain reads the messages of the old claim ids or the queue's leases, whichever are fewer.
func oldClaimIDs(t *testing.T, db *database, q testQueue, h *hook) {
	t.Helper()
	const many = 50
	now := time.Now().Truncate(tick)
	db.clock.Store(&now)
	defer db.clock.Store(nil)
	claim := func(q testQueue, id byte, n int) []storage.Claimed {
		q.enqueue(t, n, storage.NewMessage{})
		res, err := q.Claim(t.Context(), storage.ClaimParams{QueueID: q.id, Calls: []storage.ClaimCall{
			{Max: n, Lease: 2 * core.ClaimIDRetention, WorkerID: "worker", ClaimID: storage.ClaimID{id}},
		}})
		require.NoError(t, err)
		return res.Calls[0].Messages
	}
	busy, idle := q, newQueue(t, q.Store, "idle")
	claim(busy, 0, many) // a zero claim id is not recorded
	busy.settle(t, storage.ActionComplete, claim(busy, 1, 1)...)
	idle.settle(t, storage.ActionComplete, claim(idle, 1, many)...)
	claim(busy, 2, 1)
	claim(idle, 2, 1)
	db.clock.Store(new(now.Add(core.ClaimIDRetention + time.Second)))
	var finds []bson.D
	h.always(func(e *event.CommandStartedEvent) {
		if _, err := e.Command.LookupErr("autocommit"); err == nil && e.CommandName == "find" {
			finds = append(finds, explainable(t, e.Command)...)
		}
	})
	require.NoError(t, q.Maintain(t.Context()))
	h.f.Store(nil)
	require.NotEmpty(t, finds)
	for _, command := range finds {
		plan, err := db.collection.Database().RunCommand(t.Context(), doc("explain", command, "verbosity", "executionStats")).Raw()
		require.NoError(t, err)
		require.LessOrEqual(t, plan.Lookup("executionStats", "totalDocsExamined").AsInt64(), int64(2), "%v", command)
	}
	for _, q := range []testQueue{busy, idle} {
		ids := []id[[]byte]{claimCallID(q.id, storage.ClaimID{1}), claimCallID(q.id, storage.ClaimID{2})}
		kept, err := findIDs[claimCall](t.Context(), db.Store, q.id, ids, false)
		require.NoError(t, err)
		require.Len(t, kept, 1)
		require.Equal(t, ids[1], kept[0].ID, "its claim is still held")
	}
}

func longHistory(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	q.enqueue(t, 1, storage.NewMessage{})
	c := q.claim(t, 1, time.Hour)[0]
	q.settle(t, storage.ActionDeadLetter, c)
	_, err := q.withMessage(t.Context(), "add history", c.Message.Ref, func(t *tx, q *queue, m *message) {
		for i := range maxPurgedSettlements {
			t.record(q, m, storage.Token{byte(i), byte(i >> 8)}, core.Record{Action: storage.ActionDeadLetter, SettleTime: t.now})
		}
	})
	require.NoError(t, err)
	res, err := storagetest.PurgeMatching(t.Context(), q, storage.ListMessagesParams{QueueID: q.id, States: []storage.State{storage.StateDead}})
	require.NoError(t, err)
	require.Equal(t, 1, res.Count)
	left := query{index: indexWork, filter: doc("queue", q.id, "stage", stageSettlement)}
	n, err := q.count(t.Context(), left)
	require.NoError(t, err)
	require.EqualValues(t, 1, n)

	db.clock.Store(new(time.Now().Add(2 * time.Hour)))
	defer db.clock.Store(nil)
	batch, err := q.deleteExpired(t.Context(), core.HistoryRows, q.id, time.Time{}, maintenanceBatch)
	require.NoError(t, err)
	require.Equal(t, 1, batch.Rows)
}

func droppedDatabase(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	require.NoError(t, db.collection.Database().Drop(t.Context()))
	require.ErrorIs(t, q.Ready(t.Context()), storage.ErrNoSchema)
	require.ErrorIs(t, q.PutRecord(t.Context(), storage.PutRecordParams{Kind: "k", Name: "a", Body: []byte("x")}), storage.ErrNoSchema)
	_, _, err := Migrate(t.Context(), Config{URL: db.url})
	require.NoError(t, err)
	require.NoError(t, q.Ready(t.Context()))
}
