package mongodb

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/queuebox/queuebox/storage"
)

func TestRecount(t *testing.T) { //nolint:tparallel // migrate and doctor examine every queue of the shared database
	t.Parallel()
	db := newDatabase(t)
	for name, test := range map[string]func(*testing.T, *database, testQueue, *hook){
		"current_database_is_not_locked":   migrateBehindLock,
		"wrong_counters_are_found":         wrongCounters,
		"queue_serves_while_it_is_counted": recountUnderTraffic,
		"correction_is_applied_once":       concurrentRecounts,
		"skipped_expired_message_is_right": skippedExpiredMessage,
		"wrong_batch_records_are_found":    wrongBatches,
	} {
		t.Run(name, func(t *testing.T) {
			h := new(hook)
			test(t, db, newQueue(t, db.open(t, h.options()), t.Name()), h)
		})
	}
}

// repairs runs Migrate and returns what it restored.
func (db *database) repairs(t *testing.T) (restored []string) {
	t.Helper()
	_, _, err := Migrate(t.Context(), Config{URL: db.url, OnRestore: func(object string) { restored = append(restored, object) }})
	require.NoError(t, err)
	return restored
}

func (q testQueue) damage(t *testing.T, change bson.D) {
	t.Helper()
	_, err := q.collection.UpdateOne(t.Context(), byIDs(q.id, queueID(q.id)), change)
	require.NoError(t, err)
}

func (q testQueue) requireCounted(t *testing.T) {
	t.Helper()
	m, err := q.findMiscount(t.Context(), q.id)
	require.NoError(t, err)
	require.Nil(t, m)
}

func migrateBehindLock(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	q.enqueue(t, 3, storage.NewMessage{})
	q.settle(t, storage.ActionComplete, q.claim(t, 2, time.Hour)[0])
	ctx, end := db.begin(t)
	_, err := db.collection.BulkWrite(ctx, touch([]id[int64]{queueID(q.id), queueID(catalogID)}))
	require.NoError(t, err)
	require.Empty(t, db.repairs(t))
	end(true)
}

func wrongCounters(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	q.enqueue(t, 3, storage.NewMessage{})
	q.settle(t, storage.ActionComplete, q.claim(t, 1, time.Hour)...)
	for _, change := range []bson.D{
		doc("$unset", doc("spans", 1)),
		doc("$inc", doc("spans.0.count", 5)),
		doc("$inc", doc("spans.1.count", -1)),
		doc("$set", doc("spans.1.from", time.Now().Add(time.Hour))),
		doc("$push", doc("spans", span{Stage: stageReady, First: 7, Last: 7, Count: 1})),
		doc("$inc", doc("enqueued", -1)),
		doc("$inc", doc("requeued", 1)),
		doc("$inc", doc("displaced", 1)),
		doc("$inc", doc("retries", 1)),
	} {
		q.damage(t, change)
		require.Contains(t, faults(t, db.url), "counters fault: the counts of queue "+t.Name(), "%v", change)
		require.Equal(t, []string{"the counts of queue " + t.Name()}, db.repairs(t), "%v", change)
	}
	require.NotContains(t, faults(t, db.url), "counters fault")
	q.enqueue(t, 1, storage.NewMessage{})
	q.claim(t, 3, time.Hour)
}

// A dump that is taken during writes holds a batch's record and its messages from different moments.
func wrongBatches(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	batch := q.batch(t, "b")
	record := batchID(keyOfBatch(batch))
	other := newQueue(t, q.Store, t.Name()+" members")
	other.enqueue(t, 3, storage.NewMessage{Batch: batch})
	q.enqueue(t, 1, storage.NewMessage{AfterBatch: "b", RequireSuccess: true})
	q.enqueue(t, 1, storage.NewMessage{AfterBatch: "b"})
	early, err := findIDs[batchRecord](t.Context(), q.Store, q.id, []id[string]{record}, false)
	require.NoError(t, err)
	claimed := other.claim(t, 3, time.Hour)
	other.settle(t, storage.ActionComplete, claimed[0])
	require.Empty(t, db.repairs(t))

	counts := "the counts of batches in queue " + t.Name()
	for _, damage := range []mongo.WriteModel{upsert(record, early[0]), deleteAll(q.id, []id[string]{record})} {
		_, err := q.collection.BulkWrite(t.Context(), []mongo.WriteModel{damage})
		require.NoError(t, err)
		require.Contains(t, faults(t, db.url), "counters fault: "+counts)
		require.Equal(t, []string{counts}, db.repairs(t))
		q.requireBatch(t, batch, 2, 1)
	}

	other.settle(t, storage.ActionComplete, claimed[1])
	_, err = q.collection.DeleteOne(t.Context(), byIDs(other.id, messageID(claimed[2].Message.Ref)))
	require.NoError(t, err)
	require.Contains(t, db.repairs(t), counts)
	require.Equal(t, 1, q.blockedAfterSweep(t), "a lost member is no success")
	require.Equal(t, &storage.BatchOutcome{Completed: 2, Cancelled: 1}, q.claim(t, 1, time.Hour)[0].Message.Flow.Outcome)
	require.Empty(t, db.repairs(t))
}

// Another replica works between any two reads. It completes a message whose lease is not counted.
func recountUnderTraffic(t *testing.T, db *database, q testQueue, h *hook) {
	t.Helper()
	const hidden = 2 * maxReadySpans
	for priority := range int32(hidden + 1) {
		q.enqueue(t, 1, storage.NewMessage{Priority: priority})
	}
	replica, held := testQueue{db.Store, q.id}, q.claim(t, 1, time.Hour)
	q.damage(t, doc("$unset", doc("spans", 1)))
	added := 0
	h.always(func(e *event.CommandStartedEvent) {
		if _, err := e.Command.LookupErr("autocommit"); err == nil {
			require.Contains(t, []string{"findAndModify", "update", "commitTransaction"}, e.CommandName, "no query runs under the lock")
		} else if e.CommandName == "aggregate" {
			replica.enqueue(t, 2, storage.NewMessage{})
			replica.settle(t, storage.ActionComplete, held...)
			held, added = replica.claim(t, 1, time.Hour), added+1
			replica.settle(t, storage.ActionComplete, held...)
			held = nil
		}
	})
	wrong, err := q.recount(t.Context(), q.id)
	h.f.Store(nil)
	require.NoError(t, err)
	require.True(t, wrong)
	stats, err := q.QueueStats(t.Context(), q.id, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, hidden+added, stats.Ready)
	require.EqualValues(t, 1+added, stats.Completed)
	q.claim(t, hidden+added, time.Hour)
}

// Subtracting the surplus twice would hide the queue's messages until the next correction.
func concurrentRecounts(t *testing.T, db *database, q testQueue, h *hook) {
	t.Helper()
	q.enqueue(t, 3, storage.NewMessage{})
	q.damage(t, doc("$inc", doc("spans.0.count", 3)))
	h.before("findAndModify", func() {
		require.Len(t, db.repairs(t), 1)
		h.before("find", func() { testQueue{db.Store, q.id}.requireCounted(t) })
	})
	_, err := q.recount(t.Context(), q.id)
	require.NoError(t, err)
	require.Nil(t, h.f.Load())
}

// A claim moves the start of a span past the messages that have expired.
func skippedExpiredMessage(t *testing.T, db *database, q testQueue, _ *hook) {
	t.Helper()
	now := time.Now().Truncate(tick)
	db.clock.Store(&now)
	defer db.clock.Store(nil)
	q.enqueue(t, 1, storage.NewMessage{ExpireTime: now.Add(time.Second)})
	db.clock.Store(new(now.Add(time.Second)))
	q.enqueue(t, 2, storage.NewMessage{})
	q.claim(t, 1, time.Hour)
	q.requireCounted(t)
}
