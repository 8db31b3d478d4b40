package mongodb

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// query is a find command. It always names its index, so that MongoDB's query plan does not change
// with the data.
type query struct {
	index        string
	filter, sort bson.D
	skip, limit  int
	// If payload is set, the query returns payloads and results. If only result is set, it returns
	// results but not payloads.
	payload, result bool
	// fields, if set, is the projection. It overrides payload and result.
	fields bson.D
}

// each calls visit for the documents that match q, until visit returns false. If ctx carries a
// transaction, the query runs in that transaction.
func each[T any](ctx context.Context, s *Store, q query, visit func(*T) bool) error {
	o := options.Find().SetHint(q.index)
	if q.sort != nil {
		o.SetSort(q.sort)
	}
	if q.limit > 0 {
		// With a batch size above the limit, the server closes the cursor in its first response.
		o.SetLimit(int64(q.limit)).SetSkip(int64(q.skip)).SetBatchSize(int32(q.limit + 1))
	}

	switch {
	case q.fields != nil:
		o.SetProjection(q.fields)
	case q.payload:
	case q.result:
		o.SetProjection(doc("payload", 0))
	default:
		o.SetProjection(doc("payload", 0, "result", 0))
	}

	cursor, err := s.collection.Find(ctx, q.filter, o)
	if err != nil {
		return err
	}
	defer func() { _ = cursor.Close(ctx) }()

	for cursor.Next(ctx) {
		d := new(T)
		if err := cursor.Decode(d); err != nil || !visit(d) {
			return err
		}
	}
	return cursor.Err()
}

// find returns the documents that match q.
func find[T any](ctx context.Context, s *Store, q query) (all []*T, err error) {
	err = each(ctx, s, q, func(d *T) bool {
		all = append(all, d)
		return true
	})
	return all, err
}

// findOne returns the first document that matches q, or nil.
func findOne[T any](ctx context.Context, s *Store, q query) (first *T, err error) {
	q.limit = 1
	err = each(ctx, s, q, func(d *T) bool {
		first = d
		return true
	})
	return first, err
}

// findIDs returns the documents of one queue that have the given ids.
func findIDs[T, K any](ctx context.Context, s *Store, queue int64, ids []id[K], payload bool) ([]*T, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	return find[T](ctx, s, query{index: indexID, filter: byIDs(queue, ids...), limit: len(ids), payload: payload})
}

// count returns the number of documents that match q, up to q.limit if that is set.
func (s *Store) count(ctx context.Context, q query) (int64, error) {
	o := options.Count().SetHint(q.index)
	if q.limit > 0 {
		o.SetLimit(int64(q.limit))
	}
	return s.collection.CountDocuments(ctx, q.filter, o)
}

// shardTimeout is how long a search of all shards waits for one that does not respond.
const shardTimeout = 2 * time.Second

// search is like find for a query that goes to all shards. It omits the documents of shards that
// are down, and then reports that the result is incomplete.
func search[T any](ctx context.Context, s *Store, q query) (all []*T, complete bool, err error) {
	return searchWithin[T](ctx, s, q, s.shardTimeout)
}

func searchWithin[T any](ctx context.Context, s *Store, q query, timeout time.Duration) (all []*T, complete bool, err error) {
	if !s.sharded {
		all, err = find[T](ctx, s, q)
		return all, true, err
	}
	// Hide ctx's deadline from the driver. Otherwise the driver would derive maxTimeMS from the
	// deadline, leaving no time to receive partial results.
	call, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	command := doc("find", collectionName, "filter", q.filter, "hint", q.index, "projection", doc("payload", 0, "result", 0),
		"limit", q.limit, "batchSize", q.limit, "singleBatch", true, "readConcern", doc("level", "majority"),
		"allowPartialResults", true, "maxTimeMS", timeout.Milliseconds())
	if q.sort != nil {
		command = append(command, bson.E{Key: "sort", Value: q.sort})
	}
	var response struct {
		Cursor struct {
			Batch   []*T `bson:"firstBatch"`
			Partial bool `bson:"partialResultsReturned"`
		} `bson:"cursor"`
	}
	err = s.collection.Database().RunCommand(call, command).Decode(&response)
	if hasCode(err, codeMaxTimeExpired, codeNoPrimary) {
		return nil, false, nil
	}
	return response.Cursor.Batch, !response.Cursor.Partial, err
}

// tasks returns the query for the documents that have the given value in their "task" field and
// match the conditions. The query sorts them by their "at" field.
func tasks(task string, limit int, conditions ...any) query {
	return query{index: indexTask, filter: append(doc("task", task), doc(conditions...)...), sort: doc("at", 1), limit: limit}
}

// ofKind returns the query for the documents of from's queue and kind, in order, starting at from.
func ofKind(from id[string], limit int) query {
	ids := doc("$gte", from, "$lt", id[string]{from.Queue, from.Kind + "/", ""})
	return query{index: indexID, filter: doc("queue", from.Queue, "_id", ids), sort: doc("_id", 1), limit: limit}
}

// query returns the query for the documents that e covers, in index order. If until is not zero, it
// selects only those whose Due field is at or before until.
func (e *span) query(queue int64, until time.Time) query {
	due := doc("$gte", e.From)
	rank := doc("$gte", e.First, "$lte", e.Last)
	if !until.IsZero() {
		due = append(due, bson.E{Key: "$lte", Value: until})
	}
	return query{
		index: indexWork, filter: doc("queue", queue, "stage", e.Stage, "rank", rank, "due", due),
		sort: doc("rank", 1, "due", 1, "_id.key", 1),
	}
}

// where adds conditions to the filter.
func (q query) where(conditions ...any) query {
	q.filter = append(slices.Clip(q.filter), doc(conditions...)...)
	return q
}

// deliverable excludes the messages that can no longer be delivered and that Sweep has yet to
// finish. Their "at" field holds the time at which they became undeliverable.
func (q query) deliverable(now time.Time) query {
	return q.where("at", doc("$not", doc("$lte", now)))
}

func (s *Store) admin(ctx context.Context, command bson.D) *mongo.SingleResult {
	return s.client.Database("admin").RunCommand(ctx, command)
}

// readQueue returns a queue's document, or storage.ErrQueueNotFound.
func (s *Store) readQueue(ctx context.Context, id int64) (*queue, error) {
	q, err := findOne[queue](ctx, s, query{index: indexID, filter: byIDs(id, queueID(id))})
	if err == nil && !q.exists() {
		err = storage.ErrQueueNotFound
	}
	return q, err
}

// view is a queue's document and the database time, read without a lock.
type view struct {
	*queue

	now time.Time
}

func (s *Store) view(ctx context.Context, id int64) (v view, err error) {
	if v.queue, err = s.readQueue(ctx, id); err == nil {
		v.now, err = s.Now(ctx)
	}
	return v, err
}

// readMessages reads the listed messages of one queue into a map keyed by position.
func (s *Store) readMessages(ctx context.Context, queue int64, refs []storage.Ref) (map[int64]*message, error) {
	found, err := findIDs[message](ctx, s, queue, core.Map(refs, messageID), false)
	byPosition := make(map[int64]*message, len(found))
	for _, m := range found {
		byPosition[m.ID.Key] = m
	}
	return byPosition, err
}

// byQueue maps each queue id to the slice indexes of the items that belong to that queue.
func byQueue[T any](items []T, ref func(T) storage.Ref) map[int64][]int {
	groups := map[int64][]int{}
	for i, it := range items {
		groups[ref(it).QueueID] = append(groups[ref(it).QueueID], i)
	}
	return groups
}

func self(ref storage.Ref) storage.Ref { return ref }

// ignoreDeleted drops the error for a queue that was deleted.
func ignoreDeleted(err error) error {
	if errors.Is(err, storage.ErrQueueNotFound) {
		return nil
	}
	return err
}
