package mongodb

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// outbox is a queue name, a store, and an application that enqueues to that name. The conformance
// suite tests ingestion through SQL, so it skips MongoDB.
type outbox struct {
	*Store

	db   *database
	hook *hook
	name string
}

func TestIngest(t *testing.T) {
	db, h := newDatabase(t), new(hook)
	s := db.open(t, h.options())
	for name, test := range map[string]func(outbox, *testing.T){
		"order_holds_across_pages":                  outbox.pages,
		"message_waits_for_one_that_a_scan_missed":  outbox.missed,
		"idle_key_costs_one_read":                   outbox.idleKey,
		"new_queue_retries_refused_messages":        outbox.missingQueue,
		"refusal_yields_to_a_new_queue":             outbox.refusalAfterCreation,
		"refused_message_does_not_block_its_key":    outbox.refused,
		"commit_after_deletion_reaches_a_successor": outbox.afterDeletion,
		"deletion_counts_incoming_messages":         outbox.deletion,
		"size_has_room_for_errors":                  outbox.wireSize,
		"queue_id_hashes_next_to_its_name":          outbox.placement,
	} {
		t.Run(name, func(t *testing.T) { test(outbox{s, db, h, name}, t) })
	}
}

func TestIngest_MessagesThatNoServerReads(t *testing.T) {
	t.Parallel()
	db := migrated(t, testdb.MongoDB(t))
	outbox{db: db, name: "q"}.insert(t.Context(), t, "", "order")
	require.Regexp(t, "maintenance fault: .* no server reads them: 1; .* another database", faults(t, db.url))
}

// insert does what mongotx.Enqueue does. The payload is also the idempotency key.
func (o outbox) insert(ctx context.Context, t *testing.T, orderingKey, payload string, fields ...any) {
	t.Helper()
	_, err := o.db.collection.InsertOne(ctx, append(doc("queue", o.name, "task", taskIngest, "at", bson.Timestamp{},
		"reference", payload, "orderingKey", orderingKey, "payload", []byte(payload), "payloadBytes", len(payload)), doc(fields...)...))
	require.NoError(t, err)
}

func (o outbox) params() storage.IngestParams {
	return storage.IngestParams{Rows: storage.IncomingFilter{Queue: o.name, Limit: 10}, MaxPayloadBytes: 10}
}

func (o outbox) keyParams(key string) storage.IngestParams {
	return storage.IngestParams{Rows: storage.IncomingFilter{Keys: []storage.OrderingKey{{Queue: o.name, Name: key}}, Limit: 10}, MaxPayloadBytes: 10}
}

func (o outbox) ingest(t *testing.T, p storage.IngestParams) storage.IngestResult {
	t.Helper()
	res, err := o.Ingest(t.Context(), p)
	require.NoError(t, err)
	return res
}

func (o outbox) list(t *testing.T, f storage.IncomingFilter) []storage.Incoming {
	t.Helper()
	f.Queue, f.Limit = o.name, 10
	rows, err := o.ListIncoming(t.Context(), f)
	require.NoError(t, err)
	return rows
}

// requireDelivered claims and completes the queue's next messages one at a time.
func (o outbox) requireDelivered(t *testing.T, payloads ...string) {
	t.Helper()
	stored, err := o.GetQueue(t.Context(), o.name)
	require.NoError(t, err)
	q := testQueue{o.Store, stored.ID}
	for _, want := range payloads {
		claimed := q.claim(t, 1, time.Hour)[0]
		require.Equal(t, want, string(claimed.Message.Payload))
		q.settle(t, storage.ActionComplete, claimed)
	}
}

func (o outbox) pages(t *testing.T) {
	t.Helper()
	// The transaction that begins first enqueues and commits last.
	ctx, end := o.db.begin(t)
	_, err := o.db.collection.InsertOne(ctx, doc("queue", "an application's document"))
	require.NoError(t, err)
	for i := range 4 {
		o.insert(t.Context(), t, "k", strconv.Itoa(i))
	}
	o.insert(ctx, t, "k", "4")
	end(true)
	p := storagetest.IngestPage(2)
	p.NewQueue = &storage.QueueSettings{Ordering: storage.OrderingSkipDead}
	res := o.ingest(t, p)
	require.Len(t, res.Created, 1)
	for res.More {
		res = o.ingest(t, p)
	}
	o.requireDelivered(t, "0", "1", "2", "3", "4")
}

// The first message appears behind the scan, as it does if its transaction commits meanwhile.
func (o outbox) missed(t *testing.T) {
	t.Helper()
	newQueue(t, o.Store, o.name)
	ctx, end := o.db.begin(t)
	o.insert(ctx, t, "k", "first")
	o.insert(t.Context(), t, "k", "second")
	o.insert(t.Context(), t, "other", "other")
	o.hook.before("findAndModify", func() { end(true) })
	res := o.ingest(t, o.params())
	require.Equal(t, 1, res.Inserted, "only the other key proceeds")
	require.True(t, res.Left)
	o.requireDelivered(t, "other")
	require.False(t, o.ingest(t, o.params()).Left)
	o.requireDelivered(t, "first", "second")
}

func (o outbox) idleKey(t *testing.T) {
	t.Helper()
	newQueue(t, o.Store, o.name)
	for i := range 5 {
		o.insert(t.Context(), t, "busy", strconv.Itoa(i))
	}
	var commands []bson.Raw
	o.hook.always(func(e *event.CommandStartedEvent) { commands = append(commands, e.Command) })
	res := o.ingest(t, o.keyParams("idle"))
	o.hook.f.Store(nil)
	require.Zero(t, res)
	require.Len(t, commands, 1)
	plan, err := o.collection.Database().RunCommand(t.Context(), doc("explain", explainable(t, commands[0])[0], "verbosity", "executionStats")).Raw()
	require.NoError(t, err)
	require.LessOrEqual(t, plan.Lookup("executionStats", "totalKeysExamined").AsInt64(), int64(1))
	require.Equal(t, 5, o.ingest(t, o.keyParams("busy")).Inserted)
}

func (o outbox) missingQueue(t *testing.T) {
	t.Helper()
	o.insert(t.Context(), t, "k", "first")
	require.Equal(t, 1, o.ingest(t, o.params()).Refused)
	counts, err := o.CountRefused(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, counts[o.name])
	o.insert(t.Context(), t, "k", "second")
	newQueue(t, o.Store, o.name)
	require.Equal(t, 2, o.ingest(t, o.keyParams("k")).Inserted)
	o.requireDelivered(t, "first", "second")
}

func (o outbox) refusalAfterCreation(t *testing.T) {
	t.Helper()
	o.insert(t.Context(), t, "k", "first")
	o.hook.before("findAndModify", func() { newQueue(t, o.db.Store, o.name) })
	res := o.ingest(t, o.params())
	require.Zero(t, res.Refused)
	require.True(t, res.Left)
	require.Equal(t, 1, o.ingest(t, o.params()).Inserted)
}

func (o outbox) refused(t *testing.T) {
	t.Helper()
	newQueue(t, o.Store, o.name)
	o.insert(t.Context(), t, "k", "far too large")
	o.insert(t.Context(), t, "k", "malformed", "attributes", "[")
	o.insert(t.Context(), t, "k", "valid")
	require.Equal(t, 2, o.ingest(t, o.params()).Refused)
	o.requireDelivered(t, "valid")

	rows := o.list(t, storage.IncomingFilter{Refused: true})
	require.Equal(t, []string{"far too large", "malformed"}, core.Map(rows, func(r storage.Incoming) string { return r.IdempotencyKey }))
	require.Contains(t, rows[0].Refusal, "--max-payload-bytes")
	require.Equal(t, rows[1:], o.list(t, storage.IncomingFilter{Refused: true, After: rows[0].Seq}))
	for key, discard := range map[string]bool{"far too large": false, "malformed": true} {
		res, err := o.ResolveRefused(t.Context(), storage.RefusedParams{
			Rows: storage.IncomingFilter{Queue: o.name, Refused: true, IdempotencyKey: key, Limit: 10}, Discard: discard,
		})
		require.NoError(t, err)
		require.Equal(t, storage.RefusedResult{Count: 1}, res)
	}
	require.Empty(t, o.list(t, storage.IncomingFilter{Refused: true}))
	p := o.params()
	p.MaxPayloadBytes = 100
	res := o.ingest(t, p)
	require.Equal(t, []int{1, 0}, []int{res.Inserted, res.Refused})
	o.requireDelivered(t, "far too large")
}

func (o outbox) afterDeletion(t *testing.T) {
	t.Helper()
	q := newQueue(t, o.Store, o.name)
	ctx, end := o.db.begin(t)
	o.insert(ctx, t, "k", "late")
	_, err := o.DeleteQueue(t.Context(), o.name, false)
	require.NoError(t, err)
	newQueue(t, o.Store, o.name)
	end(true)
	clearDeleted(t, o.db, q)
	require.Equal(t, 1, o.ingest(t, o.keyParams("k")).Inserted)
	o.requireDelivered(t, "late")
}

func (o outbox) deletion(t *testing.T) {
	t.Helper()
	newQueue(t, o.Store, o.name)
	o.insert(t.Context(), t, "", "far too large")
	_, err := o.DeleteQueue(t.Context(), o.name, false)
	require.ErrorIs(t, err, storage.ErrQueueNotEmpty, "a waiting message")
	require.Equal(t, 1, o.ingest(t, o.params()).Refused)
	_, err = o.DeleteQueue(t.Context(), o.name, false)
	require.ErrorIs(t, err, storage.ErrQueueNotEmpty, "a refused message")
	o.insert(t.Context(), t, "", "waiting")
	_, err = o.DeleteQueue(t.Context(), o.name, true)
	require.NoError(t, err)
	n, err := o.collection.CountDocuments(t.Context(), doc("queue", o.name))
	require.NoError(t, err)
	require.Zero(t, n)
}

// A retry can add 2,000 bytes of error text to a message, so two messages may not fit in 4,000
// bytes (C13).
func (o outbox) wireSize(t *testing.T) {
	t.Helper()
	q := newQueue(t, o.Store, o.name)
	o.insert(t.Context(), t, "", "1")
	o.insert(t.Context(), t, "", "2")
	o.ingest(t, o.params())
	for range 2 {
		res, err := q.Claim(t.Context(), storage.ClaimParams{
			QueueID: q.id, MaxWireBytes: 4000, Calls: []storage.ClaimCall{{Max: 2, Lease: time.Hour, WorkerID: "worker"}},
		})
		require.NoError(t, err)
		require.Len(t, res.Calls[0].Messages, 1)
	}
}

func (o outbox) placement(t *testing.T) {
	t.Helper()
	q := newQueue(t, o.Store, o.name)
	cursor, err := o.collection.Aggregate(t.Context(), []bson.D{
		doc("$match", byIDs(q.id, queueID(q.id))),
		doc("$project", doc("_id", 0, "id", doc("$toHashedIndexKey", "$queue"), "name", doc("$toHashedIndexKey", "$name"))),
	})
	require.NoError(t, err)
	var hashes []struct{ ID, Name int64 }
	require.NoError(t, cursor.All(t.Context(), &hashes))
	// The distance exceeds this bound with a probability of exp(-64).
	require.Less(t, uint64(hashes[0].Name-hashes[0].ID), uint64(1<<64/idCandidates*64))
}
